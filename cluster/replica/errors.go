package replica

import (
	"errors"
	"fmt"

	"kagami/cluster/journal"
	"kagami/messages"
)

var (
	// ErrNotLogEnd: an append whose base offset isn't the log end. The author read
	// an older state; it reads the log end again and starts from there.
	ErrNotLogEnd = journal.ErrNotLogEnd
	// ErrWritable: a cut of a partition that clients may write to. Seal it first.
	ErrWritable = errors.New("partition is writable")
	// ErrMultiNodeData: the data folder is that of a node of several, and the node was
	// started as one alone. Configure its peers.
	ErrMultiNodeData = errors.New("data folder of a node of a cluster of several: set cluster.peers")
	// ErrNoReplica: no node has a replica of the partition that isn't behind itself.
	ErrNoReplica = errors.New("no replica to copy from")
	// ErrDamaged: the checkpoint file can't be read as one.
	ErrDamaged = errors.New("checkpoint file is damaged")
)

// EpochAheadError refuses mirrored batches whose epoch is above the claimed
// leader epoch: DLE >= batch epoch is an invariant (spec: fetcher.md, step 5a).
// The way out is a bump of the leader epoch.
type EpochAheadError struct {
	Partition  messages.TopicPartition
	BatchEpoch int32 // highest epoch of the refused batches
	Claimed    int32 // the partition's leader epoch
}

// Error names both epochs.
func (e *EpochAheadError) Error() string {
	return fmt.Sprintf("append to %s: batch epoch %d is above leader epoch %d", e.Partition, e.BatchEpoch, e.Claimed)
}

// Unwrap makes errors.Is(err, messages.ErrUnknownLeaderEpoch) true.
func (e *EpochAheadError) Unwrap() error { return messages.ErrUnknownLeaderEpoch }
