package messages

// Guest describes the temporary broker that Kagami registers with the target.
type Guest struct {
	BrokerID  int32  `json:"brokerId"`
	Rack      string `json:"rack"`      // the rack of one of the target's brokers, or empty
	Listener  string `json:"listener"`  // name of the target's inter-broker listener
	Protocol  string `json:"protocol"`  // its security protocol, such as SASL_SSL
	Mechanism string `json:"mechanism"` // its SASL mechanism, or empty
}

// FollowerFetch is one partition of a Fetch request that one of the target's brokers sends to the guest.
type FollowerFetch struct {
	Broker      int32
	BrokerEpoch int64
	TopicID     TopicID // on the target
	Partition   int32
	LeaderEpoch int32 // the partition's current leader epoch, as the follower knows it
	Offset      int64 // the follower's log end offset
	LastEpoch   int32 // the latest leader epoch in the follower's log, or NoEpoch
	// MaxBytes limits the batches. If AtLeastOne is set, the first batch may exceed it.
	MaxBytes   int
	AtLeastOne bool
}

// FollowerRead is Kagami's response to a [FollowerFetch].
type FollowerRead struct {
	LogStart, HighWatermark int64
	// Truncate tells the follower to truncate its log to TruncateTo, the end of DivergingEpoch.
	Truncate       bool
	DivergingEpoch int32
	TruncateTo     int64
	Batches        []byte
	// Release, if not nil, must be called once Batches is no longer needed.
	Release func()
}

// GuestOffsets describes a partition that the guest leads.
type GuestOffsets struct {
	// End is how far the target's brokers may fetch, and HighWatermark how far they have the records.
	Start, End, HighWatermark int64
	LeaderEpoch               int32
}
