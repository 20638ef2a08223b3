package persistence

import (
	"errors"
	"io"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// pickSnapshot returns the offset of the newest valid producer snapshot in [minOffset, maxOffset],
// or minOffset if there is none.
func (l *segmentLog) pickSnapshot(maxOffset, minOffset int64) (int64, error) {
	list, err := l.listSnapshotOffsets()
	if err != nil {
		return 0, err
	}
	for _, offset := range slices.Backward(list) {
		if offset > maxOffset || offset < minOffset {
			continue
		}
		name := l.snapshotName(offset)
		b, err := l.m.fs.ReadFile(name)
		if err != nil {
			return 0, storageError("read", name, err)
		}
		if _, err := decodeProducers(name, b); err == nil {
			return offset, nil
		}
		l.logger().Warn("ignoring corrupt producer snapshot; producer state will be rebuilt from the log", zap.String("file", name))
	}
	return minOffset, nil
}

// readSnapshot reads the producer snapshot at an offset that pickSnapshot returned. If
// pickSnapshot found no valid snapshot, the file is missing or corrupt, and the result is an empty
// producer state.
func (l *segmentLog) readSnapshot(offset int64) (producerState, error) {
	name := l.snapshotName(offset)
	b, err := l.m.fs.ReadFile(name)
	if isNotExist(err) {
		return producerState{}, nil
	}
	if err != nil {
		return producerState{}, storageError("read", name, err)
	}
	prod, err := decodeProducers(name, b)
	if err != nil {
		l.logger().Warn("oldest producer snapshot is corrupt; producer state before the log start is lost", zap.Error(err))
		return producerState{}, nil
	}
	return prod, nil
}

// producerStateAt returns the producer state as of endOffset. It loads the producer snapshot taken at
// snapshotOffset and applies the batches between the two offsets.
func (l *segmentLog) producerStateAt(snapshotOffset, endOffset int64) (producerState, error) {
	prod, err := l.readSnapshot(snapshotOffset)
	if err != nil {
		return prod, err
	}
	for _, s := range l.segs[segmentIndexFor(l.segs, snapshotOffset):] {
		if s.base >= endOffset {
			break
		}
		at, err := l.findBatchBoundary(s, snapshotOffset)
		if err != nil {
			return prod, err
		}
		err = l.scan(s, at.pos, s.size, false, func(h batch.Header, pos int64, sc *scanner) error {
			if h.BaseOffset >= endOffset {
				return nil
			}
			body, err := readIfControlBatch(h, pos, sc)
			if err != nil {
				return err
			}
			prod.apply(h, body)
			return nil
		})
		if err != nil {
			return prod, err
		}
	}
	return prod, nil
}

// ensureDurableSnapshot syncs the producer snapshot at a segment's base offset, rebuilding it if
// necessary. It must run before the earlier segments are deleted.
func (l *segmentLog) ensureDurableSnapshot(offset int64) error {
	name := l.snapshotName(offset)
	b, err := l.m.fs.ReadFile(name)
	if err == nil {
		_, err = decodeProducers(name, b)
	}
	if err == nil {
		if err := syncFile(l.m.fs, name); err != nil {
			return storageError("sync", name, err)
		}
		return l.syncDir()
	}
	from, err := l.pickSnapshot(offset-1, l.segs[0].base)
	if err != nil {
		return err
	}
	prod, err := l.producerStateAt(from, offset)
	if err != nil {
		return err
	}
	if err := writeFileAtomic(l.m.fs, name, prod.encode(), true); err != nil {
		return storageError("write", name, err)
	}
	return nil
}

// readIfControlBatch returns the bytes of a control batch. It returns nil for a data batch, whose
// header is enough to update the producer state.
func readIfControlBatch(h batch.Header, at int64, sc *scanner) ([]byte, error) {
	if !h.IsControl() {
		return nil, nil
	}
	b, err := sc.readBatch(at, h.Size())
	if err == nil && batch.CheckCRC(b) != nil {
		err = &CorruptError{File: sc.name, Pos: at, Offset: h.BaseOffset, Reason: "CRC mismatch"}
	}
	return b, err
}

// replay rebuilds the log's state from the batches at or above replayOffset. startPos locates the
// first of those batches in its segment. The log is truncated at the first invalid batch.
func (r *recovery) replay(replayOffset int64, startPos boundary) error {
	l := r.l
	first := segmentIndexFor(l.segs, replayOffset)
	end := startPos.next
	r.batchEnd = end
	for i := first; i < len(l.segs); i++ {
		s := l.segs[i]
		// Above the recovery point, each segment is created to start where the previous one ends.
		// Missing offsets between two segments therefore mean that the crash lost data, so drop the
		// segments after the gap.
		if i > first && s.base > end && s.base > r.state.recoveryPoint {
			return r.dropSegmentsFrom(i, "a segment is missing before this one")
		}
		if i > first {
			if s.base > r.truncateTo {
				return r.dropSegmentsFrom(i, reasonTruncation)
			}
			if err := r.sealSegment(l.segs[i-1], s.base); err != nil {
				return err
			}
			startPos = boundary{next: s.base}
		}
		reason, err := r.replaySegment(s, replayOffset, startPos)
		if err != nil {
			return err
		}
		end = s.next
		if reason != "" {
			return r.dropSegmentsFrom(i+1, reason)
		}
	}
	return nil
}

const reasonTruncation = "truncation finished"

// sealSegment finishes the recovery of a segment that is not the last one. It writes the segment's
// indexes, and the producer snapshot at nextBase, the base offset of the following segment.
func (r *recovery) sealSegment(s *segment, nextBase int64) error {
	l := r.l
	l.mu.Lock()
	s.indexMaxTimestamp()
	data := l.producers.encode()
	s.next = nextBase
	l.mu.Unlock()
	if err := l.writeIndexes(s, 0); err != nil {
		return err
	}
	if err := writeFileAtomic(l.m.fs, l.snapshotName(nextBase), data, false); err != nil {
		return storageError("write", l.snapshotName(nextBase), err)
	}
	return nil
}

// replaySegment rebuilds indexes, epochs and producer state from one segment. If it truncates the
// segment, at an invalid batch or at r.truncateTo, it returns the reason.
func (r *recovery) replaySegment(s *segment, from int64, at boundary) (reason string, err error) {
	l := r.l
	size := s.size
	if err := r.resetSegment(s, from, at); err != nil {
		return "", err
	}
	f, err := l.m.cache.acquire(s.log, false)
	if err != nil {
		return "", storageError("open", s.log.path(), err)
	}
	defer l.m.cache.release(s.log, r.renew)
	sc := newScanner(f, s.log.path(), at.pos, size)
	defer sc.close()
	s.digest = digest{known: at.pos == 0}
	for {
		r.resumeDigest(s)
		h, pos, err := sc.next(s.next >= r.state.recoveryPoint)
		if errors.Is(err, io.EOF) {
			return "", r.rewriteSize(f, size)
		}
		if err == nil && (h.BaseOffset < s.next || h.LastOffset() < h.BaseOffset || h.LastOffset()-s.base > math.MaxInt32) {
			err = &CorruptError{File: s.log.path(), Pos: pos, Offset: h.BaseOffset, Reason: "offsets out of order"}
		}
		if c, damaged := asCorrupt(err); damaged {
			l.logger().Warn("recovery found an incomplete or corrupt batch; truncating the log at that batch", zap.Error(c), zap.Int64("removed_segment_bytes", size-pos))
			return c.Reason, l.truncateAndSync(s.log, pos)
		}
		if err != nil {
			return "", err
		}
		if h.LastOffset() >= r.truncateTo {
			return reasonTruncation, l.truncateAndSync(s.log, pos)
		}
		body, err := readIfControlBatch(h, pos, sc)
		if err == nil {
			err = r.rewriteBatch(sc, f, h.LastOffset(), pos, h.Size())
		}
		if err != nil {
			return "", err
		}
		r.applyBatch(s, h, body)
		if err := l.writeIndexes(s, pendingIndexBytes); err != nil {
			return "", err
		}
	}
}

func asCorrupt(err error) (*CorruptError, bool) {
	var c *CorruptError
	ok := errors.As(err, &c)
	return c, ok
}

// restoreEpochsInGap restores the leader epochs that start between the previous batch and batch h.
// Compaction removed the first batches of those epochs, so only the checkpoint file has their start
// offsets.
func (r *recovery) restoreEpochsInGap(h batch.Header) {
	for len(r.storedEpochs) > 0 && r.storedEpochs[0].StartOffset < h.BaseOffset {
		e := r.storedEpochs[0]
		if r.storedEpochs = r.storedEpochs[1:]; e.StartOffset >= r.batchEnd && e.Epoch <= h.LeaderEpoch && e.Epoch >= r.l.epochs.latest() {
			r.l.epochs.assign(e.Epoch, e.StartOffset)
		}
	}
}

func (r *recovery) applyBatch(s *segment, h batch.Header, body []byte) {
	l := r.l
	l.mu.Lock()
	defer l.mu.Unlock()
	r.restoreEpochsInGap(h)
	r.batchEnd = h.LastOffset() + 1
	s.trackBatch(h, l.cfg.IndexIntervalBytes)
	l.epochs.assign(h.LeaderEpoch, h.BaseOffset)
	for _, t := range l.producers.apply(h, body) {
		s.trackAborted(t)
	}
}

// resetSegment prepares s for replay by dropping its index entries for the batches from position at
// onwards. If the offset index is corrupt, it rebuilds the offset and time indexes up to that
// position.
func (r *recovery) resetSegment(s *segment, from int64, at boundary) error {
	l := r.l
	s.synced, s.digest.known = false, false
	if err := l.statIndexes(s); err != nil {
		return err
	}
	if at.pos == 0 || at.badIndex {
		l.mu.Lock()
		s.size, s.next, s.firstTS, s.maxTS, s.maxTSOffset, s.tsKnown = 0, s.base, noTimestamp, noTimestamp, s.base, true
		s.lastIndexedTS, s.sinceIndex = noTimestamp, 0
		l.mu.Unlock()
		for _, ix := range []*indexFile{s.off, s.time} {
			if err := l.clearIndex(ix); err != nil {
				return err
			}
		}
		if err := l.truncateTxnIndex(s, max(from, s.base)); err != nil {
			return err
		}
		return l.scan(s, 0, at.pos, false, func(h batch.Header, _ int64, _ *scanner) error {
			l.mu.Lock()
			s.trackBatch(h, l.cfg.IndexIntervalBytes)
			l.mu.Unlock()
			return l.writeIndexes(s, pendingIndexBytes)
		})
	}
	l.mu.Lock()
	s.size, s.next = at.pos, at.next
	l.mu.Unlock()
	return l.truncateIndexes(s, truncationPoint{pos: at.pos, end: at.next})
}

// clearIndex truncates an index file to zero length if it exists.
func (l *segmentLog) clearIndex(ix *indexFile) error {
	if _, err := l.m.fs.Stat(ix.cf.path()); isNotExist(err) {
		ix.count = 0
		return nil
	}
	f, err := l.m.cache.acquire(&ix.cf, false)
	if err == nil {
		err = f.Truncate(0)
		l.m.cache.release(&ix.cf, true)
	}
	if err != nil {
		return storageError("truncate", ix.cf.path(), err)
	}
	ix.count, ix.pending = 0, nil
	return nil
}

// truncateTxnIndex drops the entries of transactions that ended at or above offset.
func (l *segmentLog) truncateTxnIndex(s *segment, offset int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.truncateIndex(s.txn, txnEndsBelow(offset))
}

// dropSegmentsFrom removes the segments from index i on.
func (r *recovery) dropSegmentsFrom(i int, reason string) error {
	l := r.l
	if i >= len(l.segs) {
		return nil
	}
	if reason != reasonTruncation {
		l.logger().Warn("deleting segments that follow lost or corrupt data", zap.Int("segments", len(l.segs)-i), zap.Int64("first_base_offset", l.segs[i].base), zap.String("reason", reason))
	}
	for _, s := range l.segs[i:] {
		for _, cf := range s.files() {
			l.m.cache.drop(cf)
		}
		if err := r.dropSegment(s.base); err != nil {
			return err
		}
	}
	l.mu.Lock()
	l.segs = l.segs[:i:i]
	l.mu.Unlock()
	return nil
}

// finish sets the recovered offsets, deletes stale producer snapshots and writes the state file.
func (r *recovery) finish(from int64) error {
	l := r.l
	l.mu.Lock()
	a := l.activeSegment()
	start := l.start.Load()
	if a.size == 0 {
		a.next = max(a.next, a.base)
	}
	end := max(a.next, start)
	l.end.Store(end)
	rp := min(max(r.state.recoveryPoint, start), end)
	l.recoveryPoint.Store(rp)
	l.epochs.truncateStart(start)
	// Make the next flush sync the directory. After a process crash, a segment file may exist
	// although its directory entry is not durable yet.
	l.dirDirty = true
	l.updateTotals()
	l.mu.Unlock()
	snaps, err := l.listSnapshotOffsets()
	if err != nil {
		return err
	}
	for _, off := range snaps {
		if off > end || (off > from && !l.hasSegmentStartingAt(off)) {
			if err := r.remove(segmentName(off, snapshotSuffix)); err != nil {
				return err
			}
		}
	}
	if err := l.loadActiveSegment(); err != nil {
		return err
	}
	if r.dirDirty || r.truncateTo != math.MaxInt64 {
		if err := l.syncDir(); err != nil {
			return err
		}
	}
	l.state = r.state
	l.state.key = l.info.Key
	l.state.recoveryPoint, l.state.indexCheckpoint = rp, min(from, end)
	l.state.truncateTo, l.state.restartAt = messages.NoOffset, messages.NoOffset
	l.state.cleanedTo, l.state.purgedTo = min(l.state.cleanedTo, end), min(l.state.purgedTo, end)
	l.checkpointPos = 0
	// Setting this flag makes the first flush sync the state file. That file holds two copies of the
	// state. If the newer copy were lost in a power failure, recovery would read the older one, which
	// may mark a completed truncation as in progress, and would repeat that truncation.
	l.startUnsynced = true
	if r.hasState && from == end && rp == end && !r.dirDirty && r.state.truncateTo < 0 && !r.epochsChanged {
		// Recovery replayed no batches and changed no files, so the state file is still correct.
		l.savedRecoveryPoint, l.savedSize, l.checkpointPos = rp, l.size.Load(), l.activeSegment().size
		return nil
	}
	l.mu.Lock()
	l.epochsDirty = true
	l.mu.Unlock()
	l.modified.Store(true)
	l.m.markDirty(l)
	return l.saveState(r.state.truncateTo >= 0 || r.dirDirty)
}

func (l *segmentLog) hasSegmentStartingAt(offset int64) bool {
	for _, s := range l.segs {
		if s.base == offset {
			return true
		}
	}
	return false
}

// loadActiveSegment loads the index sizes and timestamps that appends to the active segment need.
func (l *segmentLog) loadActiveSegment() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.activeSegment()
	for _, ix := range a.indexes() {
		if err := ix.loadEntryCount(l.m.cache); err != nil {
			return err
		}
	}
	if a.tsKnown {
		return nil
	}
	return l.reloadTimestamps(a)
}
