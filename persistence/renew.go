package persistence

import (
	"errors"
	"fmt"
	"math"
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
	if l.config().Replicated && !l.m.exists(l.dir) { // recreate a deleted directory; its batches are then copied from a peer
		if err := l.m.fs.MkdirAll(l.dir); err != nil {
			return storageError("create", l.dir, err)
		}
		l.identitySynced, l.creationNumber = false, 0
	}
	if !l.identitySynced {
		if err := l.m.createFile(l.dir+"/"+partitionFile, encodePartitionMetadata(l.info.Key.TopicID)); err != nil {
			return err
		}
	}
	fresh := l.m.newLog(l.info, filepath.Base(l.dir), l.config())
	// fresh is a temporary log and must stay out of the background flush. Marking it as already
	// queued for that flush keeps it from ever being added to the queue.
	fresh.dirty.Store(true)
	r := &recovery{l: fresh, truncateTo: math.MaxInt64, renew: true, endMax: before}
	for _, s := range old {
		for _, cf := range s.files() {
			l.m.cache.drop(cf) // a file that is being read stays open until its readers finish
		}
	}
	if err := r.run(); err != nil {
		fresh.closeFiles()
		return err
	}
	l.adoptRecoveredState(fresh)
	if err := l.flushLocked(flushAll, nil); err != nil {
		return err
	}
	l.m.markDirty(l)
	end := l.end.Load()
	l.logger().Warn("log recovered from a disk failure and accepts writes again", zap.NamedError("failure", failure), zap.Int64("old_end", before), zap.Int64("new_end", end))
	return nil
}

// adoptRecoveredState replaces the log's state with the recovered one. The caller holds writeMu
// and flushMu.
func (l *segmentLog) adoptRecoveredState(fresh *segmentLog) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state, l.savedRecoveryPoint, l.startUnsynced, l.savedSize = fresh.state, fresh.savedRecoveryPoint, true, fresh.savedSize
	l.flushDeferred, l.checkpointPos, l.unfinished = false, fresh.checkpointPos, nil
	l.segs, l.epochs, l.producers = fresh.segs, fresh.epochs, fresh.producers
	l.epochsDirty, l.dirDirty, l.failure = true, true, nil
	l.version++
	if fresh.end.Load() < l.end.Load() {
		l.truncations++
	}
	l.start.Store(fresh.start.Load())
	l.end.Store(fresh.end.Load())
	l.recoveryPoint.Store(fresh.recoveryPoint.Load())
	l.updateTotals()
	l.modified.Store(true)
}

// rewriteBatch writes an unsynced batch over itself, so that the next fsync persists it even
// though an earlier one failed. It does nothing unless Renew started the recovery.
func (r *recovery) rewriteBatch(sc *scanner, f File, last, pos int64, size int) error {
	if !r.renew || last < r.state.recoveryPoint {
		return nil
	}
	b, err := sc.readBatch(pos, size)
	if err != nil {
		return err
	}
	if _, err := f.WriteAt(b, pos); err != nil {
		return storageError("write", r.l.dir, err)
	}
	return nil
}

// rewriteSize grows and shrinks the file by one byte, so that the next fsync writes the file size
// again. A size change may have been lost with the failed sync. It does nothing unless Renew
// started the recovery.
func (r *recovery) rewriteSize(f File, size int64) error {
	if !r.renew {
		return nil
	}
	if err := errors.Join(f.Truncate(size+1), f.Truncate(size)); err != nil {
		return storageError("truncate", r.l.dir, err)
	}
	return nil
}
