package persistence

import (
	"fmt"
	"math"
	"slices"
)

// Stager is the part of a [Log] that stores batches before replication has committed them.
//
// Staged batches are written to their final place in the segment files, but no reader, index or
// producer state knows them yet. A log that is reopened cannot tell them from appended batches,
// so the caller must then truncate the log to an offset that it knows to be committed.
type Stager interface {
	// Stage writes batches after the log end and replaces any staged earlier. Sync makes them
	// durable, and an Append with AppendOptions.Staged makes them readable. Any other Append, a
	// truncation or a Renew of a failed log discards them.
	Stage(batches []byte) error
	// Unstage durably discards the staged batches, if there are any.
	Unstage() error
	// Tails returns the store in which a replica saves the log's last batches before it truncates
	// them during crash recovery, so that it can restore the committed ones.
	Tails() *Tails
}

func (l *segmentLog) Stage(batches []byte) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.beginChange(); err != nil {
		return err
	}
	if err := l.unstageLocked(); err != nil {
		return err
	}
	info, err := l.parseAppend(batches, AppendOptions{})
	if err == nil && (info.Batches == 0 || info.End-l.End() > math.MaxInt32) {
		// Reject an empty input, and batches that end 2^31 or more offsets above the log end. Such a
		// gap requires a new segment that could not be removed if the batches were discarded.
		err = ErrOffsetOutOfRange
	}
	if err != nil {
		return fmt.Errorf("stage batches in %s: %w", l.info.TopicPartition, err)
	}
	runs, err := l.planSegmentWrites(l.headers, len(batches), l.config())
	if err != nil {
		return err
	}
	// Log.Sync syncs only the segments that are already part of the log. So if these batches start a
	// new segment, sync them as they are written.
	rolls := slices.ContainsFunc(runs, func(r segmentWrite) bool { return r.created })
	if err := l.writeBatches(batches, runs, rolls); err != nil {
		return err
	}
	l.mu.Lock()
	l.staged = runs
	l.mu.Unlock()
	return nil
}

func (l *segmentLog) Unstage() error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if l.staged == nil {
		return nil
	}
	if err := l.checkWritable(); err != nil {
		return err
	}
	return l.unstageLocked()
}

// unstageLocked removes the staged (written but uncommitted) batches from disk and syncs the
// removal. Without the sync, they could reappear after a power failure and overlap a later segment.
// The caller holds writeMu.
func (l *segmentLog) unstageLocked() error {
	if l.staged == nil {
		return nil
	}
	if err := l.rollBackWrite(l.staged, nil); err != nil {
		return storageError("discard staged batches", l.dir, err)
	}
	if r := l.staged[0]; !r.created {
		if err := l.m.cache.sync(r.seg.log); err != nil {
			return l.markFailed(storageError("sync", r.seg.log.path(), err))
		}
	}
	l.mu.Lock()
	l.staged = nil
	l.mu.Unlock()
	return nil
}

// forgetStagedLocked closes the segments that Stage created and leaves the uncommitted batches on
// disk. The caller holds writeMu and mu.
func (l *segmentLog) forgetStagedLocked() {
	for _, r := range l.staged {
		if r.created {
			l.m.cache.drop(r.seg.log)
		}
	}
	l.staged = nil
}
