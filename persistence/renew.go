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
	l.mu.RLock()
	failure, closed := l.failure, l.closed
	l.mu.RUnlock()
	if failure == nil || closed {
		return nil
	}
	if !l.compactMu.TryLock() {
		return fmt.Errorf("renew %s: %w", l.info.TopicPartition, errCleaning)
	}
	defer l.compactMu.Unlock()
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	// Do nothing if the log is closed, or if a truncation ran out of disk space. The caller completes
	// such a truncation by repeating it.
	if l.checkOpen() != nil || l.unfinished != nil {
		return nil
	}
	if err := l.renewLocked(); err != nil {
		return fmt.Errorf("renew %s: %w", l.info.TopicPartition, err)
	}
	return nil
}

func (l *segmentLog) renewLocked() error {
	l.mu.Lock()
	l.forgetStagedLocked()
	l.version++ // make concurrent reads retry
	old, before, failure := l.segs, l.end.Load(), l.failure
	l.mu.Unlock()
	if l.config().Replicated && !exists(l.fs, l.dir) { // recreate a deleted directory; its batches are then copied from a peer
		if err := l.fs.MkdirAll(l.dir); err != nil {
			return storageError("create", l.dir, err)
		}
		l.identitySynced, l.creationNumber = false, 0
	}
	if !l.identitySynced {
		if err := createFile(l.fs, filepath.Join(l.dir, partitionFile), encodePartitionMetadata(l.info.Key.TopicID)); err != nil {
			return err
		}
	}
	l.dropFiles(old...) // a file that is being read stays open until its readers finish
	found, err := readLayout(l.fs, l.dir, l.info.Key, nil)
	if err != nil {
		return err
	}
	fresh := &logContents{files: &l.logFiles, cfg: l.config()}
	r := newRecovery(&logReader{files: &l.logFiles, contents: fresh}, found)
	r.renew, r.endMax = true, before
	if err := r.run(); err != nil {
		l.dropFiles(fresh.segs...)
		return err
	}
	l.set, l.flushDeferred, l.checkpointPos = r.set, false, 0
	l.replaceWith(fresh)
	l.markModified()
	if err := l.flushLocked(flushAll, nil); err != nil {
		return err
	}
	l.logger().Warn("log recovered from a disk failure and accepts writes again", zap.NamedError("failure", failure), zap.Int64("old_end", before), zap.Int64("new_end", l.End()))
	return nil
}

// replaceWith replaces the contents of a failed log with the recovered ones.
func (c *logContents) replaceWith(fresh *logContents) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.segs, c.epochs, c.producers = fresh.segs, fresh.epochs, fresh.producers
	c.epochsDirty, c.dirDirty, c.failure = true, true, nil
	c.version++
	if fresh.end.Load() < c.end.Load() {
		c.truncations++
	}
	c.start.Store(fresh.start.Load())
	c.end.Store(fresh.end.Load())
	c.recoveryPoint.Store(fresh.recoveryPoint.Load())
	c.updateTotals()
}
