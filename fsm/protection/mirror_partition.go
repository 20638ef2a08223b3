package protection

import (
	"time"

	"kagami/messages"
)

// MirrorPartition is one row of DescribeClusterMirrors.
type MirrorPartition struct {
	Topic     string
	Partition int32
	// SourceOffset, DestinationOffset and Lag are -1 while the partition is not being fetched.
	// SourceOffset and Lag are also -1 while Stale is true.
	SourceOffset      int64
	DestinationOffset int64
	Lag               int64
	LeaderEpoch       int32 // -1 if unknown
	OpenTransactions  int32 // -1 if unknown
	LogEnd            int64 // local log end offset, reported in every mirror state; -1 if unknown
	// SeenSourceOffset is the last high watermark received from the source, and SeenSourceAge is
	// the time since it was received. Both are set in every mirror state, and are -1 if the source
	// has never responded.
	SeenSourceOffset int64
	SeenSourceAge    time.Duration
	SeenLag          int64
	// Stale means that the source offset is out of date, and Stalled that mirroring makes no
	// progress. State.Error has the cause.
	Stale, Stalled bool
	CompactionRisk bool // true if the initial copy may have missed tombstones that the source compacted
	// Jump is the offset jump of the stop, or else the one that a failover would make now.
	Jump       messages.OffsetJump
	State      messages.PartitionState
	Protection Partition
}
