package persistence

import (
	"context"
	"os"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/compact"
)

// Log is one replica's log of one partition.
//
// # Concurrency
//
// The caller serializes Append, Truncate, RestartAt, RaiseLogStart, ApplyRetention, Flush, Sync
// and Close. Any number of readers may run concurrently with them. Readers see only complete
// batches below the log end. A [Chunk] stays valid until it is released, even if the log is
// truncated, compacted, deleted or closed.
//
// # Durability
//
// Appended batches survive a process crash at once, and a power loss after Flush or Sync. Truncate
// and RestartAt are durable when they return, so removed records cannot reappear. A new log start
// offset survives a process crash at once. It survives a power loss after the next flush, or at
// once if segments were deleted.
//
// # Errors
//
// Corrupt data wraps [ErrCorrupt], a disk failure wraps [ErrStorage], an offset outside [LogStart,
// End] wraps [ErrOffsetOutOfRange], and use after Close wraps [ErrClosed].
//
// A failed fsync may have dropped pages. After a failed sync, truncation or segment deletion, the
// log therefore rejects writes until Renew is called or it is reopened.
//
// A call that failed because the disk was full can be retried. Append and RaiseLogStart roll back.
// A truncation may stay half done, and the log then rejects other changes until the same call is
// repeated.
type Log interface {
	Stager

	// Append writes record batches (magic 2) unchanged at the log end, and updates the producer
	// state, transaction index and epoch cache. Offsets must be increasing and at or above End;
	// gaps are allowed. The new End is the last batch's last offset plus one, whatever its record
	// count. On error, End is unchanged. A MIRROR_PID_RESET batch clears the producer state.
	Append(batches []byte, opts AppendOptions) (AppendInfo, error)

	// Read returns complete batches, starting with the first one whose last offset is at or above
	// offset. All of them end below the offset upTo, and their total size is at most maxBytes. With
	// minOne, the first batch is returned even if it is larger. The chunk is empty if offset equals
	// End or is at or above upTo. The caller must release the chunk.
	//
	// The chunk ends before a damaged batch, and a read that starts at one wraps ErrCorrupt.
	Read(offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, error)

	// Truncate removes every batch whose last offset is at or above offset, and rebuilds epochs
	// and producer state. The new End is the end of the last remaining batch, and at least
	// LogStart, so it may be below offset. An offset at or above End changes nothing. An offset
	// below LogStart acts like RestartAt.
	Truncate(offset int64) (Truncation, error)

	// PlanTruncation returns what Truncate(offset) would return, without changing the log. The
	// caller serializes it with writes.
	PlanTruncation(offset int64) (Truncation, error)

	// WithExtents calls the given function with the byte ranges of the segment files that hold the
	// offsets [from, to). The files do not change until the function returns. The function must
	// not call methods of the log.
	WithExtents(from, to int64, use func([]Extent) error) error

	// RestartAt empties the log and sets both LogStart and End to offset, like Kafka's
	// truncateFullyAndStartAt.
	RestartAt(offset int64) (Truncation, error)

	// RaiseLogStart advances the log start offset and deletes the segments and epochs entirely
	// below it. It ignores an offset below LogStart and rejects one above End.
	RaiseLogStart(offset int64) error

	// Roll starts a new segment unless the active one is empty, so that RaiseLogStart can delete
	// the old one. It does nothing while the log has staged (written but uncommitted) batches.
	Roll() error

	// LogStart returns the log start offset, and End the log end offset.
	LogStart() int64
	End() int64
	// RecoveryPoint returns the offset below which all batches are synced to disk.
	RecoveryPoint() int64
	// Damaged reports whether a segment is known to have damaged batches that are not yet repaired.
	Damaged() bool
	// GivenUp returns the ranges whose loss an operator has accepted on this replica, or nil while the log is not
	// loaded. They may have been removed or filled again since. The caller must not modify the result.
	GivenUp() []OffsetRange
	// SizeBytes is the size of all .log files.
	SizeBytes() int64

	// LatestEpoch is the newest epoch in the epoch cache, NoEpoch if empty.
	LatestEpoch() int32
	// EpochEndOffset returns the largest cached leader epoch that does not exceed the requested
	// one, and the offset at which that epoch ends: the start of the next epoch, or the log end.
	// If there is no such epoch, it returns -1, -1 and false.
	EpochEndOffset(epoch int32) (e int32, end int64, found bool)
	// EpochForOffset returns the leader epoch that contains offset, or NoEpoch if it is unknown.
	EpochForOffset(offset int64) int32
	// Epochs is a copy of the epoch cache, oldest first.
	Epochs() []EpochEntry

	// OffsetForTimestamp returns the first record at or above LogStart whose timestamp is at least
	// ts, or false if there is none. It decompresses batches if necessary.
	OffsetForTimestamp(ts int64) (TimestampOffset, bool, error)
	// MaxTimestamp returns the first record with the largest timestamp (ListOffsets timestamp -3),
	// or false if the log is empty.
	MaxTimestamp() (TimestampOffset, bool, error)

	// FirstUnstable returns the first offset of the oldest open transaction, or false if none is
	// open. The last stable offset is the minimum of this offset and the high watermark.
	FirstUnstable() (int64, bool)
	// OpenTransactions returns the open transactions, ordered by first offset.
	OpenTransactions() []OpenTransaction
	// OpenTransactionsAt returns those that would be open if the log ended at a batch boundary. It reads up to a
	// segment of batch headers.
	OpenTransactionsAt(offset int64) ([]OpenTransaction, error)
	// AbortedTxns returns the aborted transactions that overlap [from, to), ordered by first
	// offset.
	AbortedTxns(from, to int64) ([]AbortedTxn, error)

	// Producers returns a copy of the producer state, ordered by producer ID. It omits the producers that
	// have not written since MIRROR_PID_RESET, of which only CheckProducer still knows.
	Producers() []ProducerEntry
	Producer(id int64) (ProducerEntry, bool)
	// CheckProducer validates a client's batch with Kafka's rules for idempotent producers. It
	// returns a *DuplicateError if the batch is already stored. A rejection wraps
	// ErrOutOfOrderSequence, ErrInvalidProducerEpoch or ErrInvalidTxnState. Batches without a
	// producer ID always pass.
	CheckProducer(b batch.Header) error

	// ApplyRetention deletes the oldest segments by time and size, and returns their number. If
	// the active segment has expired too, it is rolled and deleted.
	ApplyRetention(ctx context.Context, p RetentionPolicy) (deleted int, err error)
	// PlanRetention returns the log start offset that ApplyRetention would produce, without
	// deleting anything.
	PlanRetention(ctx context.Context, p RetentionPolicy) (int64, error)
	// ExpireProducers removes producers that have no open transaction and have been idle for
	// ProducerExpiryMs. ApplyRetention and Compact also do this. It does not load a log that has
	// been unused since it was opened.
	ExpireProducers(nowMillis int64)

	// Compact removes superseded records if compaction is due according to p. It follows Kafka's
	// rules for tombstones, transactions and producers, and stops at the active segment, the high
	// watermark and the first open transaction. Offsets, LogStart and End do not change.
	//
	// Compact may run concurrently with writes. If the log is truncated or closed meanwhile, it
	// returns early without an error. Segments are replaced atomically, even across a crash. A
	// full disk or a corrupt batch leaves the affected segments unchanged.
	Compact(ctx context.Context, p CompactionPolicy) (Compaction, error)
	// PurgedTo returns the offset below which Compact may have removed tombstones or transaction
	// markers. Another replica whose log ends below that offset can no longer fetch those records
	// from this log, so that replica must discard its data and copy the whole log again.
	PurgedTo() int64
	// CleanerDependsOn reports whether Compact may have removed records below offset because of a
	// newer value or a transaction marker at or above offset. If so, truncating to offset would
	// remove the newer record without bringing the older ones back.
	CleanerDependsOn(offset int64) (bool, error)

	// Flush makes everything appended so far durable and moves RecoveryPoint.
	Flush() error
	// Sync makes all appended batches and all staged (written but uncommitted) batches durable, but
	// need not advance RecoveryPoint. It usually costs one fsync, where Flush costs several.
	Sync() error
	// Renew recovers a log in place after a disk failure, so that it accepts writes again. It
	// verifies, rewrites and syncs all batches above the recovery point, and completes a failed
	// Truncate or RestartAt. The log is truncated at the first corrupt batch, so End may decrease.
	// A replicated log also counts as failed if damage kept it from being loaded on its first use.
	//
	// Renew does nothing if the log has not failed, or if a truncation is waiting for disk space.
	// It may be called concurrently with writes.
	Renew() error
	// SetConfig changes segment and flush settings from the next batch on.
	SetConfig(Config)
	// Close flushes the log with its indexes and producer state, and closes the files. It is
	// idempotent.
	Close() error
}

// AppendOptions holds the options of [Log.Append].
type AppendOptions struct {
	CheckCRC bool // check every batch's CRC first; a mismatch wraps ErrCorrupt
	Staged   bool // Log.Stage has already written these batches, so they need not be written again
}

// AppendInfo is the result of [Log.Append].
type AppendInfo struct {
	FirstOffset  int64 // base offset of the first batch
	LastOffset   int64 // last offset of the last batch
	End          int64 // log end offset after the append
	MaxTimestamp int64 // largest batch timestamp appended, ms
	Bytes        int
	Batches      int
	MaxEpoch     int32 // highest leader epoch among the appended batches
}

// Chunk is the result of [Log.Read]: either a range of a segment file or bytes in memory. If Len
// is positive, exactly one of File and Bytes is set.
type Chunk struct {
	File  *os.File // holds the batches at [Pos, Pos+Len); shared, so do not seek
	Pos   int64
	Bytes []byte
	Len   int

	FirstOffset int64 // base offset of the first batch
	// NextOffset is the offset for the next read. It may skip a compaction gap after the last
	// batch.
	NextOffset int64
	release    func()
}

// NewChunk returns c with a function for Release to call. release may be nil.
func NewChunk(c Chunk, release func()) Chunk { c.release = release; return c }

// Release drops the chunk's reference to its file. It is idempotent.
func (c *Chunk) Release() {
	if c.release != nil {
		c.release()
		c.release = nil
	}
}

// ReadAll returns the chunk's bytes: Bytes itself, or a fresh read of the file.
func (c *Chunk) ReadAll() ([]byte, error) {
	if c.File == nil {
		return c.Bytes, nil
	}
	b := make([]byte, c.Len)
	if _, err := c.File.ReadAt(b, c.Pos); err != nil {
		return nil, storageError("read chunk", c.File.Name(), err)
	}
	return b, nil
}

// ReadBatches reads whole batches from offset up to end, and at most maxBytes. It returns at least
// one batch, even if that batch is larger.
func ReadBatches(log Log, offset int64, maxBytes int, end int64) ([]byte, error) {
	chunk, err := log.Read(offset, maxBytes, end, true)
	if err != nil {
		return nil, err
	}
	defer chunk.Release()
	return chunk.ReadAll()
}

// Truncation describes what Truncate or RestartAt removed. A Truncate that removes nothing has
// From equal to To.
type Truncation struct {
	From    int64 // new log end
	To      int64 // previous log end
	Records int64 // records removed, including control records
	Bytes   int64
}

// EpochEntry is one line of the leader epoch checkpoint.
type EpochEntry struct {
	Epoch       int32
	StartOffset int64
}

// TimestampOffset is the result of a lookup by timestamp.
type TimestampOffset struct {
	Timestamp int64
	Offset    int64
	Epoch     int32 // partition leader epoch of its batch
}

// OpenTransaction is a transaction that has no COMMIT or ABORT marker yet.
type OpenTransaction struct {
	ProducerID    int64
	ProducerEpoch int16
	FirstOffset   int64
}

// AbortedTxn is an entry of the transaction index.
type AbortedTxn = compact.Aborted

// ProducerEntry is the state of one producer id.
type ProducerEntry struct {
	ProducerID       int64
	ProducerEpoch    int16
	CoordinatorEpoch int32
	LastTimestamp    int64
	TxnFirstOffset   int64           // NoOffset if no transaction is open
	Batches          []ProducerBatch // up to five most recent batches, oldest first
}

// ProducerBatch describes a recent batch of a producer, for duplicate detection.
type ProducerBatch struct {
	FirstSequence int32
	LastSequence  int32
	FirstOffset   int64
	LastOffset    int64
	Timestamp     int64
}

// Config holds the settings of a log. Zero fields take their defaults.
type Config struct {
	SegmentBytes       int   // segment.bytes; default 1 GiB
	SegmentMillis      int64 // segment.ms, measured by record timestamps; default 7 days
	IndexBytesMax      int   // segment.index.bytes; default 10 MiB
	IndexIntervalBytes int   // bytes between index entries; default 4096
	FlushAlways        bool  // flush before Append returns; used for internal topics
	ProducerExpiryMs   int64 // producer.id.expiration.ms; default 86400000
	// Replicated means that other nodes have replicas of the log. Recovery may then truncate damaged
	// flushed batches, so that they are copied again.
	Replicated bool
	// MustExist means that the caller has had the log before. Manager.Open then reports a missing
	// directory as damage, so that the log does not silently start again at offset 0.
	MustExist bool
}

// RetentionPolicy holds the parameters of [Log.ApplyRetention].
type RetentionPolicy struct {
	NowMillis     int64
	Millis        int64 // retention.ms, -1 = no limit by time
	Bytes         int64 // retention.bytes, -1 = no limit by size
	HighWatermark int64 // records at or above this offset are never deleted
}

// Info identifies a log on disk.
type Info struct {
	TopicPartition messages.TopicPartition
	// Key identifies the partition by topic ID. Key.CreatedAt, the topic's offset in the metadata
	// log, is 0 if the log's directory has lost its manifest.
	Key messages.PartitionKey
}
