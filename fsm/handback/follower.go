package handback

import "kagami/messages"

// Position is what a host's Fetch request reveals about its log.
type Position struct {
	Offset    int64 // the host's log end offset
	LastEpoch int32 // the latest leader epoch in its log, or NoEpoch if the log is empty
}

// MustTruncate reports whether a host has records that are not part of the copy. If so, the host
// must truncate to p.CopyFrom, and epoch is the diverging epoch (KIP-595) that makes it do so.
// localStart is this cluster's log start offset. p must be touched.
//
// Every batch that the guest serves has the leader epoch p.Epoch, which no host has ever used. The
// last epoch therefore shows whether a host has already truncated, even after the guest restarts.
func MustTruncate(p messages.HandbackPartition, host Position, localStart int64) (epoch int32, must bool) {
	switch {
	case host.LastEpoch == p.Epoch, host.Offset <= p.CopyFrom:
		return 0, false
	case host.LastEpoch == messages.NoEpoch:
		// An empty log skips no record unless it begins above the local log start. Kafka ignores a
		// negative diverging epoch, so respond with 0.
		return 0, host.Offset > localStart
	default:
		return host.LastEpoch, true
	}
}
