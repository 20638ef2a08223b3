package persistence

import (
	"errors"
	"fmt"
	"path/filepath"

	"go.uber.org/zap"
)

// errCleaning means that Renew found a compaction running. The caller can retry, because compaction
// stops soon after the log has failed.
var errCleaning = errors.New("the log is being compacted")

// Renew runs crash recovery on a failed log and rewrites its unsynced batches. The rewrite is
// needed because the kernel marks pages clean after a failed fsync: they remain readable from the
// page cache, but no later fsync writes them.
func (l *segmentLog) Renew() error {
	l.contents.mu.RLock()
	failure := l.contents.failure
	closed := l.contents.closed
	l.contents.mu.RUnlock()
	if (failure == nil && !l.unloadable.Load()) || closed {
		return nil
	}
	if !l.compactMu.TryLock() {
		return fmt.Errorf("renew %s: %w", l.files.info.TopicPartition, errCleaning)
	}
	defer l.compactMu.Unlock()
	l.freeze()
	defer l.thaw()
	// Do nothing if the log is closed, or if a truncation ran out of disk space. The caller completes
	// such a truncation by repeating it.
	if l.contents.checkOpen() != nil || l.writer.unfinished != nil {
		return nil
	}
	if err := l.renewLocked(); err != nil {
		return fmt.Errorf("renew %s: %w", l.files.info.TopicPartition, err)
	}
	return nil
}

func (l *segmentLog) renewLocked() error {
	l.writer.forgetStagedLocked()
	l.contents.mu.Lock()
	l.contents.version++ // make concurrent reads retry
	old := l.contents.segs
	before := l.contents.end.Load()
	failure := l.contents.failure
	l.contents.mu.Unlock()
	// Recreate a deleted directory; its batches are then copied from a peer.
	if l.contents.config().Replicated && !exists(l.files.fs, l.files.dir) {
		if err := l.files.fs.MkdirAll(l.files.dir); err != nil {
			return storageError("create", l.files.dir, err)
		}
		l.flusher.identitySynced = false
		l.flusher.creationNumber = 0
	}
	if !l.flusher.identitySynced {
		if err := createFile(l.files.fs, filepath.Join(l.files.dir, partitionFile),
			encodePartitionMetadata(l.files.info.Key.TopicID)); err != nil {
			return err
		}
	}
	l.files.dropFiles(old...) // a file that is being read stays open until its readers finish
	found, err := readLayout(l.files.fs, l.files.dir, l.files.info.Key, nil)
	if err != nil {
		return err
	}
	fresh := &logContents{files: &l.files, cfg: l.contents.config()}
	r := newRecovery(&logReader{files: &l.files, contents: fresh}, found)
	r.renew = l.loaded.Load() // a log that was never loaded gets the recovery of a start
	r.endMax = before
	if err := r.run(); err != nil {
		l.files.dropFiles(fresh.segs...)
		return err
	}
	l.flusher.set = r.set
	l.flusher.checkpointPos = 0
	l.contents.replaceWith(fresh)
	l.loaded.Store(true)
	l.unloadable.Store(false)
	l.writer.markModified()
	if err := l.flusher.flushLocked(flushAll, nil); err != nil {
		return err
	}
	l.files.logger().Warn("log recovered from a disk failure and accepts writes again",
		zap.NamedError("failure", failure), zap.Int64("old_end", before), zap.Int64("new_end", l.End()))
	return nil
}

// replaceWith replaces the contents of a failed log with the recovered ones.
func (c *logContents) replaceWith(fresh *logContents) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.segs = fresh.segs
	c.epochs = fresh.epochs
	c.producers = fresh.producers
	c.epochsDirty = true
	c.dirDirty = true
	c.failure = nil
	c.version++
	if fresh.end.Load() < c.end.Load() {
		c.truncations++
	}
	c.start.Store(fresh.start.Load())
	c.end.Store(fresh.end.Load())
	c.recoveryPoint.Store(fresh.recoveryPoint.Load())
	c.updateTotals()
}
