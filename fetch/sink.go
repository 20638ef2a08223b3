package fetch

import (
	"context"
	"errors"

	"kagami/messages"
)

// Sink is the local log into which a worker mirrors one partition. The worker never writes to it
// concurrently, nor after [Worker.Remove] has succeeded.
type Sink interface {
	LocalLog
	SinkWriter
	// ExpiredBelow returns the offset, at most sourceStart, below which the topic's retention explains
	// that the source has removed the records. sourceEnd is the source's high watermark.
	ExpiredBelow(sourceStart, sourceEnd int64) int64
}

// LocalLog is read access to the local log of one partition.
type LocalLog interface {
	// State returns a consistent snapshot of the log's offsets and epochs.
	State() LocalState
	// EpochEndOffset finds the largest epoch <= epoch in the log's epoch cache and
	// the offset at which it ends; found is false if there is none.
	EpochEndOffset(epoch int32) (e int32, end int64, found bool)
	// EpochForOffset returns the leader epoch of the record at offset, or NoEpoch.
	EpochForOffset(offset int64) int32
	// ReadBatches returns up to maxBytes of whole batches, starting with the first one that
	// ends at or after offset. It returns that batch even if it is larger than maxBytes.
	ReadBatches(offset int64, maxBytes int) ([]byte, error)
}

// SinkWriter is write access to the local log. An error that wraps messages.ErrNotLeader,
// ErrFencedLeaderEpoch or ErrReadOnlyTopic means that the partition's leader has changed or that
// its log no longer accepts mirrored batches. The worker then drops the data and fetches it again
// after a backoff. Any other error fails the partition.
//
// The worker only asks for records to be removed; the sink decides whether removing them is safe.
// The sink may refuse with a *messages.HoldError, which waits for an operator's approval. It may
// also truncate further than requested, or ignore RaiseLogStart.
type SinkWriter interface {
	// AppendMirror appends complete batches unchanged. It fails unless the log ends at
	// expectedEnd. The first batch may start at a higher offset because of compaction. The
	// implementation must not retain the slice.
	AppendMirror(ctx context.Context, expectedEnd int64, batches []byte) (Appended, error)
	// Truncate removes the batch that contains offset and all later batches.
	Truncate(ctx context.Context, offset int64, why messages.Removal) (Truncation, error)
	// RestartAt empties the log and sets its start and end to offset. At a gap, it may keep the records below offset.
	RestartAt(ctx context.Context, offset int64, why messages.Removal) (Truncation, error)
	// RaiseLogStart moves the log start up to offset. It returns [ErrRetained] if it can do so only later.
	RaiseLogStart(ctx context.Context, offset int64, why messages.Removal) error
}

// LocalState is a snapshot of the local log's offsets and epochs.
type LocalState struct {
	LogStart      int64
	HighWatermark int64
	End           int64
	LeaderEpoch   int32 // current leader epoch of the local partition
	LatestEpoch   int32 // newest epoch in the log, NoEpoch when empty
	// Retained counts the offsets below LogStart that the log still has, because their removal is delayed.
	Retained int64
}

// Appended is the result of an append.
type Appended struct {
	End int64 // new log end offset
}

// Truncation describes what Truncate or RestartAt removed. From equals To if the log did not
// change.
type Truncation struct {
	From    int64 // new log end offset
	To      int64 // previous log end offset
	Records int64
	Bytes   int64
}

// Assignment describes a partition that a worker should mirror.
type Assignment struct {
	TopicPartition messages.TopicPartition
	// TopicID is the id that the source topic had when mirroring began. It must not be taken from
	// current source metadata, or a recreated topic would go unnoticed. It is zero only if the
	// source has no topic ids.
	TopicID     messages.TopicID
	LeaderEpoch int32 // leader epoch on the source, or NoEpoch if not reported
	Sink        Sink
	// Lag, if set, is updated by the worker for as long as it fetches the partition.
	Lag *Lag
	// Notify receives the partition's events, one at a time and from any goroutine. It must not
	// block or call the worker, which may still be processing a response.
	Notify func(Event)
	// Throttled is set if mirror.replication.throttled.replicas lists this replica.
	Throttled bool
}

// ErrRetained means that records which the source has deleted are still needed here.
var ErrRetained = errors.New("the records are retained")
