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

// stagedAppend is an append that is written but not yet committed.
type stagedAppend struct {
	runs  []segmentWrite
	bytes int
	end   writePosition
}

// restage implements [Stager.Stage].
func (w *logWriter) restage(batches []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.contents.checkWritable(); err != nil {
		return err
	}
	if err := w.unstageLocked(); err != nil {
		return err
	}
	return w.stageLocked(batches)
}

// stageLocked writes batches after those that are already staged, and adds them to the queue.
func (w *logWriter) stageLocked(batches []byte) error {
	w.modified.Store(true)
	from := w.contents.end.Load()
	if n := len(w.staged); n > 0 {
		from = w.staged[n-1].end.next
	}
	info, err := w.parse(batches, from, AppendOptions{})
	if err == nil && (info.Batches == 0 || info.End-from > math.MaxInt32) {
		// Reject an empty input, and batches that end 2^31 or more offsets above the log end. Such a
		// gap requires a new segment that could not be removed if the batches were discarded.
		err = ErrOffsetOutOfRange
	}
	if err != nil {
		return fmt.Errorf("stage batches in %s: %w", w.files.info.TopicPartition, err)
	}
	runs, end := w.planSegmentWrites(w.headers, len(batches), w.contents.config())
	// Log.Sync syncs only the segments that are already part of the log. So if these batches end in a
	// later segment, sync them as they are written.
	if err := w.writeBatches(batches, runs, end.seg != w.contents.lockAndGetActiveSegment()); err != nil {
		return err
	}
	w.staged = append(w.staged, stagedAppend{runs, len(batches), end})
	w.hasStaged.Store(true)
	return nil
}

// isOldestStaged reports whether info describes the append at the head of the queue.
func (w *logWriter) isOldestStaged(info AppendInfo) bool {
	return len(w.staged) > 0 && w.staged[0].bytes == info.Bytes && w.staged[0].end.next == info.End
}

// dequeueStaged forgets the n oldest staged appends. Committed ones must already be visible to readers, or
// a concurrent Log.Sync could miss them.
func (w *logWriter) dequeueStaged(n int) {
	w.staged = slices.Delete(w.staged, 0, n)
	w.hasStaged.Store(len(w.staged) > 0)
}

// unstage implements [Stager.Unstage].
func (w *logWriter) unstage() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.staged) == 0 {
		return nil
	}
	if err := w.contents.checkWritable(); err != nil {
		return err
	}
	return w.unstageLocked()
}

// unstageLocked removes all staged batches from disk and syncs the removal. Without the sync, they could
// reappear after a power failure and overlap a later segment. The caller must not hold flusher.mu.
func (w *logWriter) unstageLocked() error {
	if len(w.staged) == 0 {
		return nil
	}
	for _, s := range slices.Backward(w.staged) {
		if err := w.rollBackWrite(s.runs, nil); err != nil {
			return storageError("discard staged batches", w.files.dir, err)
		}
	}
	if r := w.staged[0].runs[0]; !r.created {
		if err := w.files.syncCached(r.seg.log); err != nil {
			return w.contents.markFailed(err)
		}
	}
	w.dequeueStaged(len(w.staged))
	return nil
}

// forgetStagedLocked closes the segments that staging created and leaves the uncommitted batches on disk.
func (w *logWriter) forgetStagedLocked() {
	for _, s := range w.staged {
		for _, r := range s.runs {
			if r.created {
				w.files.dropFiles(r.seg)
			}
		}
	}
	w.dequeueStaged(len(w.staged))
}
