package persistence

import (
	"errors"
	"io"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

// replay rebuilds the log's state from the batches at or above replayOffset. startPos locates the
// first of those batches in its segment. The log is truncated at the first invalid batch.
func (r *recovery) replay(replayOffset int64, startPos boundary) error {
	segs := r.log.segs
	r.batchEnd = startPos.next
	for i := segmentIndexFor(segs, replayOffset); ; i++ {
		s := segs[i]
		truncated, err := r.replaySegment(s, replayOffset, startPos)
		r.changed = r.changed || truncated
		if err != nil || i+1 == len(segs) {
			return err
		}
		// A segment is rolled where it ends, so one that falls short has lost its unflushed end.
		next := segs[i+1].base
		if truncated || next > r.endMax || r.hasLostEnd(s, next) {
			r.files.logger().Warn("deleting unflushed segments that follow lost or corrupt data",
				zap.Int("segments", len(segs)-i-1), zap.Int64("first_base_offset", next))
			r.files.dropFiles(segs[i+1:]...)
			r.log.mu.Lock()
			r.log.segs = slices.Clip(segs[:i+1])
			r.changed = true
			r.log.mu.Unlock()
			return r.set.discardFrom(next)
		}
		if err := r.sealSegment(s, next); err != nil {
			return err
		}
		startPos = boundary{next: next}
	}
}

// hasLostEnd reports whether an incomplete segment ends before next, the base offset of the following one.
func (r *recovery) hasLostEnd(s *segment, next int64) bool {
	return max(s.next, r.set.logStart) < next && !r.set.isComplete(r.set.find(s.base))
}

// sealSegment finishes the recovery of a segment that is not the last one. It writes the segment's
// indexes, and the producer snapshot at nextBase, the base offset of the following segment.
func (r *recovery) sealSegment(s *segment, nextBase int64) error {
	r.log.mu.Lock()
	s.indexMaxTimestamp()
	data := r.log.producers.encode()
	s.next = nextBase
	r.log.mu.Unlock()
	if err := r.log.writeIndexes(s, 0); err != nil {
		return err
	}
	return writeFileAtomic(r.files.fs, r.files.snapshotName(nextBase), data, false)
}

// replaySegment rebuilds indexes, epochs and producer state from one segment. It truncates the
// segment at an invalid batch or at r.endMax.
func (r *recovery) replaySegment(s *segment, from int64, at boundary) (truncated bool, err error) {
	size := s.size
	if err := r.resetSegment(s, from, at); err != nil {
		return false, err
	}
	f, err := r.files.cache.acquire(s.log, false)
	if err != nil {
		return false, storageError("open", s.log.path(), err)
	}
	defer r.files.cache.release(s.log, r.renew)
	sc := newScanner(f, s.log.path(), at.pos, size)
	defer sc.close()
	s.digest = digest{known: at.pos == 0}
	for flushed := r.set.find(s.base); ; {
		if !s.digest.known && s.size == flushed.size {
			s.digest = flushed.digest // replay began inside the segment, and has now reached its flushed size
		}
		h, pos, err := sc.next(s.next >= r.set.recoveryPoint)
		if errors.Is(err, io.EOF) {
			return false, r.rewriteSize(f, size)
		}
		hasValidOffsets := h.BaseOffset >= s.next && h.LastOffset() >= h.BaseOffset &&
			h.LastOffset()-s.base <= math.MaxInt32
		if err == nil && !hasValidOffsets {
			err = &CorruptError{File: s.log.path(), Pos: pos, Offset: h.BaseOffset, Reason: "offsets out of order"}
		}
		if errors.Is(err, ErrCorrupt) {
			r.files.logger().Warn("recovery found an incomplete or corrupt batch; truncating the log at that batch",
				zap.Error(err), zap.Int64("removed_segment_bytes", size-pos))
			return true, r.files.truncateAndSync(s.log, pos)
		}
		if err != nil {
			return false, err
		}
		if h.LastOffset() >= r.endMax {
			return true, r.files.truncateAndSync(s.log, pos)
		}
		body, err := readIfControlBatch(h, pos, sc)
		if err == nil {
			err = r.rewriteBatch(sc, f, h.LastOffset(), pos, h.Size())
		}
		if err != nil {
			return false, err
		}
		r.log.mu.Lock()
		r.restoreEpochsInGap(h)
		r.log.applyBatchLocked(s, h, body)
		r.log.mu.Unlock()
		r.batchEnd = h.LastOffset() + 1
		if err := r.log.writeIndexes(s, pendingIndexBytes); err != nil {
			return false, err
		}
	}
}

// resetSegment prepares s for replay by dropping its index entries for the batches from position at
// onwards. If the offset index is corrupt, it rebuilds the offset and time indexes up to that
// position.
func (r *recovery) resetSegment(s *segment, from int64, at boundary) error {
	s.synced = false
	s.digest.known = false
	if err := r.log.statIndexes(s); err != nil {
		return err
	}
	if at.pos == 0 || at.badIndex {
		r.log.mu.Lock()
		s.size = 0
		s.next = s.base
		s.firstTS = noTimestamp
		s.maxTS = noTimestamp
		s.maxTSOffset = s.base
		s.tsKnown = true
		s.lastIndexedTS = noTimestamp
		s.sinceIndex = 0
		r.log.mu.Unlock()
		for _, ix := range []*indexFile{s.off, s.time} {
			if err := r.clearIndex(ix); err != nil {
				return err
			}
		}
		if err := r.truncateTxnIndex(s, max(from, s.base)); err != nil {
			return err
		}
		return r.log.scan(s, 0, at.pos, func(h batch.Header, _ int64, _ *scanner) error {
			r.log.mu.Lock()
			s.trackBatch(h, r.log.cfg.IndexIntervalBytes)
			r.log.mu.Unlock()
			return r.log.writeIndexes(s, pendingIndexBytes)
		})
	}
	r.log.mu.Lock()
	s.size = at.pos
	s.next = at.next
	r.log.mu.Unlock()
	return r.log.truncateIndexes(s, at)
}

// clearIndex truncates an index file to zero length if it exists.
func (r *recovery) clearIndex(ix *indexFile) error {
	if _, err := r.files.fs.Stat(ix.cf.path()); isNotExist(err) {
		ix.count = 0
		return nil
	}
	f, err := r.files.cache.acquire(&ix.cf, false)
	if err == nil {
		err = f.Truncate(0)
		r.files.cache.release(&ix.cf, true)
	}
	if err != nil {
		return storageError("truncate", ix.cf.path(), err)
	}
	ix.count = 0
	ix.pending = nil
	return nil
}

// truncateTxnIndex drops the entries of transactions that ended at or above offset.
func (r *recovery) truncateTxnIndex(s *segment, offset int64) error {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	return r.log.truncateIndex(s.txn, txnEndsBelow(offset))
}

// rewriteBatch writes an unsynced batch over itself, so that the next fsync persists it even
// though an earlier one failed. It does nothing unless Renew started the recovery.
func (r *recovery) rewriteBatch(sc *scanner, f File, last, pos int64, size int) error {
	if !r.renew || last < r.set.recoveryPoint {
		return nil
	}
	b, err := sc.readBatch(pos, size)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, pos)
	return storageError("write", r.files.dir, err)
}

// rewriteSize grows and shrinks the file by one byte, so that the next fsync writes the file size
// again. A size change may have been lost with the failed sync. It does nothing unless Renew
// started the recovery.
func (r *recovery) rewriteSize(f File, size int64) error {
	if !r.renew {
		return nil
	}
	return storageError("truncate", r.files.dir, errors.Join(f.Truncate(size+1), f.Truncate(size)))
}
