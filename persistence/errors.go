package persistence

import (
	"errors"
	"fmt"

	"kagami/messages/batch"
)

// Errors returned by [Log] and [Manager].
var (
	ErrCorrupt              = batch.ErrCorrupt
	ErrStorage              = errors.New("storage failure")
	ErrOffsetOutOfRange     = errors.New("offset out of range")
	ErrClosed               = errors.New("log is closed")
	ErrExists               = errors.New("log exists")
	ErrNotFound             = errors.New("log not found")
	ErrLocked               = errors.New("data directory is in use by another process")
	ErrForeignDir           = errors.New("data directory belongs to another cluster or node")
	ErrNewerFormat          = errors.New("data directory has a newer format")
	ErrOlderFormat          = errors.New("data directory has an older format")
	ErrOutOfOrderSequence   = errors.New("out of order sequence")
	ErrInvalidProducerEpoch = errors.New("invalid producer epoch")
	ErrInvalidTxnState      = errors.New("invalid transaction state in the log")
)

// ErrDifferentBatches means that another replica's batches cannot restore a damaged segment,
// usually because the two logs were compacted at different times.
var ErrDifferentBatches = errors.New("the other replica does not have the segment's original batches")

// DuplicateError reports that a producer's batch is already in the log, at the given offsets.
type DuplicateError struct {
	FirstOffset int64
	LastOffset  int64
	Timestamp   int64
}

// Error returns a message with the offsets of the stored batch.
func (e *DuplicateError) Error() string {
	return fmt.Sprintf("duplicate batch: stored at offsets %d to %d", e.FirstOffset, e.LastOffset)
}

// CorruptError describes the location and kind of corruption in a file.
type CorruptError struct {
	File   string
	Pos    int64 // byte position in the file, -1 if unknown
	Offset int64 // Kafka offset, -1 if unknown
	Reason string
}

// Error returns a message with the file, position and reason.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("corrupt data in %s at byte %d, offset %d: %s", e.File, e.Pos, e.Offset, e.Reason)
}

// Unwrap makes errors.Is(err, ErrCorrupt) true.
func (e *CorruptError) Unwrap() error { return ErrCorrupt }

// corruptFileError returns a CorruptError without a position or an offset.
func corruptFileError(name, reason string) error {
	return &CorruptError{File: name, Pos: -1, Offset: -1, Reason: reason}
}

// retriableWriteError is a failed write of an index, snapshot or manifest that left the previous
// content intact, usually because the disk is full. The next flush retries the write. Failures that
// leave the content on disk unknown must not use this type.
type retriableWriteError struct{ err error }

func (e *retriableWriteError) Error() string { return e.err.Error() }
func (e *retriableWriteError) Unwrap() error { return e.err }

func isRetriableWrite(err error) bool {
	var u *retriableWriteError
	return errors.As(err, &u)
}

// storageError wraps the error of a file operation in ErrStorage. It returns nil if err is nil.
func storageError(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w: %w", verb, name, ErrStorage, err)
}
