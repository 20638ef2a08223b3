package handback

import "kagami/messages"

// Position is what a Fetch request from one of the target's brokers reveals about that broker's log.
type Position struct {
	Offset    int64 // the broker's log end offset
	LastEpoch int32 // the latest leader epoch in its log, or NoEpoch if the log is empty
}

// MustTruncate reports whether one of the target's brokers (host) still has its own records beyond
// p.CopyFrom. If so, the broker must truncate to p.CopyFrom, and epoch is the diverging epoch
// (KIP-595) that makes it do so. localStart is this cluster's log start offset. p.Epoch must be set.
//
// Every batch that Kagami serves has the leader epoch p.Epoch, in which none of the target's brokers
// was the leader. A broker's last epoch therefore shows whether it has already truncated, even after
// Kagami restarts.
func MustTruncate(p messages.HandbackPartition, host Position, localStart int64) (epoch int32, must bool) {
	switch {
	case host.LastEpoch == p.Epoch, host.Offset <= p.CopyFrom:
		return 0, false
	case host.LastEpoch == messages.NoEpoch:
		// The broker's log is empty. If it begins above the local log start, the broker would skip
		// records, so it must truncate. Use the diverging epoch 0, because Kafka ignores a negative one.
		return 0, host.Offset > localStart
	default:
		return host.LastEpoch, true
	}
}
