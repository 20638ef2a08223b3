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

// pickSnapshot returns the offset of the newest valid producer snapshot in [first, limit], or
// first if there is none.
func (l *segmentLog) pickSnapshot(limit, first int64) (int64, error) {
	list, err := l.snapshots()
	if err != nil {
		return 0, err
	}
	for _, offset := range slices.Backward(list) {
		if offset > limit || offset < first {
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
		l.logger().Warn("ignoring corrupt producer snapshot", zap.String("file", name))
	}
	return first, nil
}

// readSnapshot reads the snapshot that pickSnapshot chose. It can be missing or corrupt only at
// the start of the first segment, where the producer state then begins empty.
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

// producersAt returns the producer state at offset end by replaying batches onto the snapshot at
// from.
func (l *segmentLog) producersAt(from, end int64) (producerState, error) {
	prod, err := l.readSnapshot(from)
	if err != nil {
		return prod, err
	}
	for _, s := range l.segs[segAt(l.segs, from):] {
		if s.base >= end {
			break
		}
		at, err := l.boundary(s, from)
		if err != nil {
			return prod, err
		}
		err = l.scan(s, at.pos, s.size, false, func(h batch.Header, pos int64, sc *scanner) error {
			if h.BaseOffset >= end {
				return nil
			}
			body, err := controlBody(h, pos, sc)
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
	prod, err := l.producersAt(from, offset)
	if err != nil {
		return err
	}
	if err := writeFileAtomic(l.m.fs, name, prod.encode(), true); err != nil {
		return storageError("write", name, err)
	}
	return nil
}

// controlBody reads the batch if it is a control batch.
func controlBody(h batch.Header, at int64, sc *scanner) ([]byte, error) {
	if !h.IsControl() {
		return nil, nil
	}
	return sc.body(at, h.Size())
}

// replay rebuilds the log's state from the batches at or after offset from, whose position is at.
// It truncates the log at the first invalid batch.
func (r *recovery) replay(from int64, at boundary) error {
	l := r.l
	first := segAt(l.segs, from)
	end := at.next
	for i := first; i < len(l.segs); i++ {
		s := l.segs[i]
		// Above the recovery point, each segment starts where the previous one ends (see plan). A
		// gap therefore means that the crash lost a segment.
		if i > first && s.base > end && s.base > r.state.recoveryPoint {
			return r.dropFrom(i, "a segment is missing before this one")
		}
		if i > first {
			if s.base > r.truncateTo {
				return r.dropFrom(i, reasonTruncation)
			}
			if err := r.seal(l.segs[i-1], s.base); err != nil {
				return err
			}
			at = boundary{next: s.base}
		}
		reason, err := r.replaySegment(s, from, at)
		if err != nil {
			return err
		}
		end = s.next
		if reason != "" {
			return r.dropFrom(i+1, reason)
		}
	}
	return nil
}

const reasonTruncation = "truncation finished"

// seal writes the indexes of a replayed segment, and the producer snapshot for the following
// segment at next.
func (r *recovery) seal(s *segment, next int64) error {
	l := r.l
	l.mu.Lock()
	s.indexMaxTimestamp()
	data := l.producers.encode()
	s.next = next
	l.mu.Unlock()
	if err := l.writeIndexes(s, 0); err != nil {
		return err
	}
	if err := writeFileAtomic(l.m.fs, l.snapshotName(next), data, false); err != nil {
		return storageError("write", l.snapshotName(next), err)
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
	for {
		h, pos, err := sc.next(s.next >= r.state.recoveryPoint)
		if errors.Is(err, io.EOF) {
			return "", r.rewriteSize(f, size)
		}
		if err == nil && (h.BaseOffset < s.next || h.LastOffset() < h.BaseOffset || h.LastOffset()-s.base > math.MaxInt32) {
			err = &CorruptError{File: s.log.path(), Pos: pos, Offset: h.BaseOffset, Reason: "offsets out of order"}
		}
		if c, damaged := asCorrupt(err); damaged {
			l.logger().Warn("truncating log at the first corrupt batch", zap.Error(c), zap.Int64("bytes", size-pos))
			return c.Reason, l.shorten(s.log, pos)
		}
		if err != nil {
			return "", err
		}
		if h.LastOffset() >= r.truncateTo {
			return reasonTruncation, l.shorten(s.log, pos)
		}
		body, err := controlBody(h, pos, sc)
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

// restoreEpochsInGap restores the epochs that start between offset from and batch h. Compaction
// removed their first batches, so only the checkpoint file has their start offsets.
func (r *recovery) restoreEpochsInGap(from int64, h batch.Header) {
	for len(r.storedEpochs) > 0 && r.storedEpochs[0].StartOffset < h.BaseOffset {
		e := r.storedEpochs[0]
		if r.storedEpochs = r.storedEpochs[1:]; e.StartOffset >= from && e.Epoch <= h.LeaderEpoch && e.Epoch >= r.l.epochs.latest() {
			r.l.epochs.assign(e.Epoch, e.StartOffset)
		}
	}
}

func (r *recovery) applyBatch(s *segment, h batch.Header, body []byte) {
	l := r.l
	l.mu.Lock()
	defer l.mu.Unlock()
	r.restoreEpochsInGap(s.next, h)
	s.add(h, l.cfg.IndexIntervalBytes)
	l.epochs.assign(h.LeaderEpoch, h.BaseOffset)
	for _, t := range l.producers.apply(h, body) {
		s.txn.pending = appendTxnEntry(s.txn.pending, t)
	}
}

// resetSegment drops the index entries of s at or after the boundary. If the offset index is
// corrupt, it rebuilds the offset and time indexes up to the boundary.
func (r *recovery) resetSegment(s *segment, from int64, at boundary) error {
	l := r.l
	s.synced = false
	if err := l.statIndexes(s); err != nil {
		return err
	}
	if at.pos == 0 || at.badIndex {
		l.mu.Lock()
		s.size, s.next, s.firstTS, s.maxTS, s.maxTSOffset, s.tsKnown = 0, s.base, noTimestamp, noTimestamp, s.base, true
		s.lastIndexedTS, s.sinceIndex = noTimestamp, 0
		l.mu.Unlock()
		for _, ix := range []*indexFile{s.off, s.time} {
			if err := l.emptyIndex(ix); err != nil {
				return err
			}
		}
		if err := l.truncateTxnIndex(s, max(from, s.base)); err != nil {
			return err
		}
		return l.scan(s, 0, at.pos, false, func(h batch.Header, _ int64, _ *scanner) error {
			l.mu.Lock()
			s.add(h, l.cfg.IndexIntervalBytes)
			l.mu.Unlock()
			return l.writeIndexes(s, pendingIndexBytes)
		})
	}
	l.mu.Lock()
	s.size, s.next = at.pos, at.next
	l.mu.Unlock()
	return l.truncateIndexes(s, truncationPoint{pos: at.pos, end: at.next})
}

// emptyIndex truncates an index file to zero length if it exists.
func (l *segmentLog) emptyIndex(ix *indexFile) error {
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
	return l.truncateIndex(s.txn, txnBelow(offset))
}

// dropFrom removes the segments from index i on.
func (r *recovery) dropFrom(i int, reason string) error {
	l := r.l
	if i >= len(l.segs) {
		return nil
	}
	if reason != reasonTruncation {
		l.logger().Warn("deleting segments that follow lost or corrupt data", zap.Int("count", len(l.segs)-i), zap.Int64("first", l.segs[i].base), zap.String("reason", reason))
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
	a := l.active()
	start := l.start.Load()
	if a.size == 0 {
		a.next = max(a.next, a.base)
	}
	end := max(a.next, start)
	l.end.Store(end)
	rp := min(max(r.state.recoveryPoint, start), end)
	l.recoveryPoint.Store(rp)
	l.epochs.truncateStart(start)
	l.dirDirty = true // a segment's directory entry may be visible but not yet durable
	l.updateTotals()
	l.mu.Unlock()
	snaps, err := l.snapshots()
	if err != nil {
		return err
	}
	for _, off := range snaps {
		if off > end || (off > from && !l.startsAt(off)) {
			if err := r.remove(segmentName(off, snapshotSuffix)); err != nil {
				return err
			}
		}
	}
	if err := l.loadActive(); err != nil {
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
	// The newest state slot may be unsynced, and the older one may still hold the intent of a
	// completed truncation. Make the first flush sync the state file, so that a power loss cannot
	// repeat that truncation.
	l.startUnsynced = true
	if r.hasState && from == end && rp == end && !r.dirDirty && r.state.truncateTo < 0 && !r.epochsChanged {
		// The log was idle and fully checkpointed, so there is nothing to write.
		l.savedRecoveryPoint, l.savedSize, l.checkpointPos = rp, l.size.Load(), l.active().size
		return nil
	}
	l.mu.Lock()
	l.epochsDirty = true
	l.mu.Unlock()
	l.modified.Store(true)
	l.m.markDirty(l)
	return l.saveState(r.state.truncateTo >= 0 || r.dirDirty)
}

func (l *segmentLog) startsAt(offset int64) bool {
	for _, s := range l.segs {
		if s.base == offset {
			return true
		}
	}
	return false
}

// loadActive loads the index sizes and timestamps that appends to the active segment need.
func (l *segmentLog) loadActive() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.active()
	for _, ix := range a.indexes() {
		if err := ix.stat(l.m.cache); err != nil {
			return err
		}
	}
	if a.tsKnown {
		return nil
	}
	return l.reloadTimes(a)
}
