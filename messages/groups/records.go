package groups

// Record is a decoded record of __consumer_offsets. Unless it is a tombstone, the value pointer
// that corresponds to Kind is set.
type Record struct {
	Group string
	// Kind determines which of Topic, Partition, Member and Pattern are part of the key, in
	// addition to Group.
	Kind      RecordKind
	Topic     string
	Partition int32
	Member    string
	Pattern   string
	Tombstone bool
	Offset    *Offset
	State     *State
	// The values of the consumer protocol's records.
	Consumer       *ConsumerGroup
	ConsumerMember *ConsumerMember
	TargetEpoch    *TargetEpoch
	Target         *Target
	Current        *Current
	Regex          *Regex
	// The values of share groups' records.
	Share           *ShareGroup
	SharePartitions *SharePartitions
	ShareMember     *ShareMemberInfo
}

// RecordKind is the type of a __consumer_offsets record.
type RecordKind int8

// The kinds of record. KindOffset is a committed offset, and KindGroup is the state of a classic
// group.
const (
	KindOffset RecordKind = iota + 1
	KindGroup
	KindConsumer           // a group of the consumer protocol
	KindConsumerPartitions // written by Kafka 4.0; its value is ignored
	KindConsumerMember
	KindTargetEpoch
	KindTarget
	KindCurrent
	KindRegex
	KindShare
	KindSharePartitions
	KindShareMember
)

// IsShare reports whether records of this kind belong to a share group.
func (k RecordKind) IsShare() bool { return k >= KindShare }

// String returns a readable name for the kind.
func (k RecordKind) String() string {
	switch k {
	case KindOffset:
		return "offset"
	case KindGroup:
		return "group"
	case KindConsumer:
		return "consumer group"
	case KindConsumerPartitions:
		return "partition metadata"
	case KindConsumerMember:
		return "member"
	case KindTargetEpoch:
		return "target epoch"
	case KindTarget:
		return "target assignment"
	case KindCurrent:
		return "current assignment"
	case KindRegex:
		return "regular expression"
	case KindShare:
		return "share group"
	case KindSharePartitions:
		return "partitions of a share group"
	case KindShareMember:
		return "member of a share group"
	default:
		return "unknown"
	}
}

// Offset is a committed offset as stored in __consumer_offsets.
type Offset struct {
	Offset       int64
	LeaderEpoch  int32 // -1 if not known
	Metadata     string
	CommitMillis int64
	// ExpireMillis is the expiry time requested with OffsetCommit v4 or older, or -1 for the
	// broker's default retention.
	ExpireMillis int64
	// Mirrored is set if offset sync copied the offset from a mirror's source, and no client of this
	// cluster has committed since.
	Mirrored bool
}

// State is the value of a classic group's record. It describes the group after a completed
// rebalance.
type State struct {
	ProtocolType string
	Generation   int32
	Protocol     string
	Leader       string
	SinceMillis  int64 // when the group came into this state; -1 if not known
	Members      []MemberState
}

// MemberState is the stored state of one member of a classic group.
type MemberState struct {
	Member          string
	Instance        string
	ClientID        string
	ClientHost      string
	RebalanceMillis int32
	SessionMillis   int32
	Metadata        []byte // the member's metadata for the selected protocol
	Assignment      []byte
}
