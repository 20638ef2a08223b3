package replica

import (
	"errors"
	"fmt"

	"kagami/cluster/journal"
	"kagami/messages"
)

var (
	// ErrNotLogEnd means that an append's base offset is not the log end. The caller should reread
	// the log end and retry.
	ErrNotLogEnd = journal.ErrNotLogEnd
	// ErrWritable means that a truncation was refused because the partition accepts client writes.
	// The caller must first block them by switching the partition to ModeSealed.
	ErrWritable = errors.New("partition is writable")
	// ErrMultiNodeData means that a node without peers was started on the data directory of a
	// multi-node cluster.
	ErrMultiNodeData = errors.New("data directory belongs to a multi-node cluster: set cluster.peers")
	// ErrNoReplica means that no in-sync replica is available to copy from.
	ErrNoReplica = errors.New("no replica to copy from")
)

// EpochAheadError rejects mirrored batches whose epoch is above the local leader epoch, which must
// never be lower than an epoch in the log. The caller must bump the leader epoch first.
type EpochAheadError struct {
	Partition  messages.TopicPartition
	BatchEpoch int32 // highest epoch of the refused batches
	Claimed    int32 // the partition's leader epoch
}

// Error implements the error interface.
func (e *EpochAheadError) Error() string {
	return fmt.Sprintf("append to %s: batch epoch %d is above leader epoch %d", e.Partition, e.BatchEpoch, e.Claimed)
}

// Unwrap makes errors.Is(err, messages.ErrUnknownLeaderEpoch) true.
func (e *EpochAheadError) Unwrap() error { return messages.ErrUnknownLeaderEpoch }
