package persistence

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// Truncate marks the truncation as in progress in the state file before it changes any segment, and
// clears the mark afterwards. Recovery can therefore complete a truncation that a crash
// interrupted.
func (l *segmentLog) Truncate(offset int64) (Truncation, error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if result, same, err := l.resumeTruncation(false, offset); same || err != nil {
		return result, err
	}
	if err := l.beginChange(); err != nil {
		return Truncation{}, err
	}
	if err := l.unstageLocked(); err != nil {
		return Truncation{}, err
	}
	end := l.End()
	if offset >= end {
		return Truncation{From: end, To: end}, nil
	}
	if offset < l.LogStart() {
		return l.restartLocked(false, offset)
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	result, err := l.truncateLocked(offset)
	if err != nil {
		return Truncation{}, fmt.Errorf("truncate %s to %d: %w", l.info.TopicPartition, offset, err)
	}
	l.logger().Info("log truncated", zap.Int64("old_end", result.To), zap.Int64("new_end", result.From), zap.Int64("removed_records", result.Records))
	return result, nil
}

func (l *segmentLog) beginChange() error {
	if err := l.checkWritable(); err != nil {
		return err
	}
	if err := l.ensureLoadedLocked(); err != nil {
		return err
	}
	l.modified.Store(true)
	return nil
}

// truncationPoint locates a truncation within the segments.
type truncationPoint struct {
	keep    int // number of segments that remain; the last one is truncated at byte pos
	pos     int64
	end     int64 // new log end
	records int64
	bytes   int64
}

func (l *segmentLog) truncateLocked(offset int64) (Truncation, error) {
	// Flush first. The truncation rewrites the leader epoch checkpoint file, which must not refer to
	// batches that a crash could still lose.
	if err := l.flushLocked(flushAll, nil); err != nil {
		return Truncation{}, err
	}
	p, err := l.findTruncationPoint(offset)
	if err != nil {
		return Truncation{}, err
	}
	snap, err := l.pickSnapshot(p.end, l.segs[0].base)
	if err != nil {
		return Truncation{}, err
	}
	active, err := l.recordAfterTruncation(p)
	if err != nil {
		return Truncation{}, err
	}
	to, before := l.End(), l.state
	l.state.active = active
	l.state.truncateTo = offset
	l.state.recoveryPoint = min(l.state.recoveryPoint, p.end)
	l.state.indexCheckpoint = min(l.state.indexCheckpoint, snap)
	l.state.cleanedTo, l.state.purgedTo = min(l.state.cleanedTo, p.end), min(l.state.purgedTo, p.end)
	l.state.cleaningTo = min(l.state.cleaningTo, p.end)
	if err := l.saveTruncationIntent(before); err != nil {
		return Truncation{}, err
	}
	removed := l.hideTruncatedBatches(p)
	u := &pendingTruncation{
		offset: offset, result: Truncation{From: p.end, To: to, Records: p.records, Bytes: p.bytes},
		finish: func() error { return l.completeTruncation(offset, p, snap, removed) },
	}
	if err := l.finishTruncationLocked(u); err != nil {
		return Truncation{}, err
	}
	return u.result, nil
}

// completeTruncation deletes the truncated data from disk, rebuilds the producer state and marks
// the truncation as finished in the state file. It is idempotent.
func (l *segmentLog) completeTruncation(offset int64, p truncationPoint, snap int64, removed []*segment) error {
	if err := l.truncateFiles(p, removed); err != nil {
		return err
	}
	prod, err := l.producerStateAt(snap, p.end)
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.producers = prod
	l.epochsDirty = l.epochs.truncateEnd(p.end) || l.epochsDirty
	l.updateTotals()
	l.mu.Unlock()
	if err := l.syncDirAndEpochs(p.end); err != nil {
		return err
	}
	l.state.truncateTo = messages.NoOffset
	if err := l.trySaveState(true); err != nil {
		l.state.truncateTo = offset
		return err
	}
	return nil
}

// saveTruncationIntent syncs the state file, in which the caller has marked a truncation as in
// progress. If the disk is full, it restores the previous in-memory state.
func (l *segmentLog) saveTruncationIntent(before logState) error {
	err := l.trySaveState(true)
	if isRetriableWrite(err) {
		l.state = before
	}
	return err
}

// findTruncationPoint locates the first batch whose last offset is at or above offset, and counts
// what would be removed.
func (l *segmentLog) findTruncationPoint(offset int64) (truncationPoint, error) {
	i := segmentIndexFor(l.segs, offset)
	p := truncationPoint{keep: i + 1, end: l.segs[i].base}
	v, err := l.view(l.segs[i])
	if err != nil {
		return p, err
	}
	f, err := l.m.cache.acquire(v.log, false)
	if err != nil {
		return p, storageError("open", v.log.path(), err)
	}
	defer l.m.cache.release(v.log, false)
	from, err := v.floorPosition(f, offset-1)
	if errors.Is(err, errBadIndex) {
		from, err = 0, nil
	}
	if err != nil {
		return p, err
	}
	sc := newScanner(f, v.log.path(), from, v.size)
	defer sc.close()
	for p.pos = from; ; {
		h, at, err := sc.next(false)
		if errors.Is(err, io.EOF) {
			p.pos = at
			break
		}
		if err == nil && (at > from || at == 0) {
			err = v.checkOffsets(h, boundary{pos: at, next: p.end})
		}
		if err != nil {
			return p, l.reportDamage(v.seg, v.version, err)
		}
		if h.LastOffset() >= offset {
			p.pos = at
			break
		}
		p.end, p.pos = h.LastOffset()+1, sc.pos
	}
	p.end = max(p.end, l.LogStart())
	return l.countRemoved(p)
}

// countRemoved counts the records and bytes from p to the log end, except for batches entirely
// below the log start. Corrupt data counts as bytes only.
func (l *segmentLog) countRemoved(p truncationPoint) (truncationPoint, error) {
	from, start := p.pos, l.LogStart()
	for _, s := range l.segs[p.keep-1:] {
		p.bytes += s.size - from
		err := l.scan(s, from, s.size, false, func(h batch.Header, _ int64, _ *scanner) error {
			if h.LastOffset() < start {
				p.bytes -= int64(h.Size())
				return nil
			}
			p.records += int64(h.Records)
			return nil
		})
		var damaged *CorruptError
		if err != nil && !errors.As(err, &damaged) {
			return p, err
		}
		from = 0
	}
	return p, nil
}

// hideTruncatedBatches hides the batches after p from readers. It returns the segments that it
// took out of the log.
func (l *segmentLog) hideTruncatedBatches(p truncationPoint) (removed []*segment) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.version++
	l.truncations++
	removed = l.segs[p.keep:]
	l.segs = slices.Clone(l.segs[:p.keep])
	s := l.activeSegment()
	s.size, s.next, s.digest = p.pos, p.end, l.state.active.digest
	if p.pos == 0 {
		s.next = max(s.base, p.end)
	}
	s.tsKnown = false
	l.end.Store(p.end)
	l.recoveryPoint.Store(min(l.recoveryPoint.Load(), p.end))
	return removed
}

// truncateFiles removes the segments, index entries and producer snapshots after p from disk. If a
// reader is still using bytes past p, the segment is copied instead of being truncated in place.
func (l *segmentLog) truncateFiles(p truncationPoint, removed []*segment) error {
	if err := l.removeSegments(removed); err != nil {
		return err
	}
	s := l.activeSegment()
	if l.m.cache.hasReaderAbove(s.log, p.pos) {
		if err := l.copyPrefix(s, p.pos); err != nil {
			return err
		}
	} else if err := l.truncateAndSync(s.log, p.pos); err != nil {
		return err
	}
	if err := l.truncateIndexes(s, p); err != nil {
		return err
	}
	if err := l.removeSnapshots(func(off int64) bool { return off > p.end }); err != nil {
		return err
	}
	s.synced = false
	return l.syncDir()
}

func (d *logFiles) syncDir() error {
	if err := d.fs.SyncDir(d.dir); err != nil {
		return storageError("sync", d.dir, err)
	}
	return nil
}

func (l *segmentLog) truncateAndSync(cf *cachedFile, size int64) error {
	f, err := l.m.cache.acquire(cf, false)
	if err != nil {
		return storageError("open", cf.path(), err)
	}
	defer l.m.cache.release(cf, false)
	if err := f.Truncate(size); err != nil {
		return storageError("truncate", cf.path(), err)
	}
	if err := l.m.cache.syncAcquired(cf, f); err != nil {
		return storageError("sync", cf.path(), err)
	}
	return nil
}

// copyPrefix replaces the segment file with a copy of its first size bytes. Readers that have the
// old file open are not affected.
func (l *segmentLog) copyPrefix(s *segment, size int64) error {
	name := s.log.path()
	src, err := l.m.cache.acquire(s.log, false)
	if err != nil {
		return storageError("open", name, err)
	}
	defer l.m.cache.release(s.log, false)
	tmp, err := l.m.fs.OpenFile(name+truncateSuffix, true)
	if err == nil {
		err = copyBytes(tmp, src, size)
		err = errors.Join(err, tmp.Close())
	}
	if err != nil {
		return storageError("copy", name, &retriableWriteError{err})
	}
	if err := l.m.fs.Rename(name+truncateSuffix, name); err != nil {
		return storageError("copy", name, err)
	}
	l.m.cache.drop(s.log)
	l.mu.Lock()
	s.log = &cachedFile{dir: l.dir, base: s.base, suffix: logSuffix}
	l.mu.Unlock()
	return nil
}

func copyBytes(dst, src File, size int64) error {
	if err := dst.Truncate(0); err != nil {
		return err
	}
	buf := make([]byte, min(size, 1<<20))
	for pos := int64(0); pos < size; {
		n := min(size-pos, int64(len(buf)))
		if _, err := src.ReadAt(buf[:n], pos); err != nil {
			return err
		}
		if _, err := dst.WriteAt(buf[:n], pos); err != nil {
			return err
		}
		pos += n
	}
	return dst.Sync()
}

// truncateIndexes drops the index entries of s at or after p.
func (l *segmentLog) truncateIndexes(s *segment, p truncationPoint) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ix := range s.indexes() {
		if err := ix.loadEntryCount(l.m.cache); err != nil {
			return err
		}
	}
	below := [3]func(b []byte) bool{
		func(b []byte) bool {
			e := decodeOffsetEntry(s.base, b)
			return e.pos < p.pos && e.offset < p.end
		},
		func(b []byte) bool { return decodeTimeEntry(s.base, b).offset < p.end },
		txnEndsBelow(p.end),
	}
	for i, ix := range s.indexes() {
		if err := l.truncateIndex(ix, below[i]); err != nil {
			return err
		}
	}
	s.sinceIndex = 0
	return l.reloadTimestamps(s)
}

func txnEndsBelow(offset int64) func(b []byte) bool {
	return func(b []byte) bool {
		t, err := decodeTxnEntry(b)
		return err == nil && t.LastOffset < offset
	}
}

// truncateIndex drops the index entries starting with the first one for which keep returns false.
// The caller holds mu.
func (l *segmentLog) truncateIndex(ix *indexFile, keep func(b []byte) bool) error {
	n, err := indexView{l.m.cache, ix, ix.count, ix.pending}.search(keep)
	if err != nil {
		return err
	}
	if n >= ix.count {
		ix.pending = slices.Clip(ix.pending[:(n-ix.count)*int64(ix.entrySize)])
		return nil
	}
	ix.pending = nil
	if err := l.truncateAndSync(&ix.cf, n*int64(ix.entrySize)); err != nil {
		return err
	}
	ix.count = n
	return nil
}

// reloadTimestamps recomputes the timestamp fields of the active segment from disk. The caller holds
// mu.
func (l *segmentLog) reloadTimestamps(s *segment) error {
	s.maxTS, s.maxTSOffset, s.firstTS, s.lastIndexedTS, s.tsKnown = noTimestamp, s.base, noTimestamp, noTimestamp, false
	if err := s.loadStats(l.m.cache); err != nil {
		return err
	}
	tv := s.view(l.m.cache).time
	if n := tv.entryCount(); n > 0 {
		b, err := tv.read(n-1, n)
		if err != nil {
			return err
		}
		s.lastIndexedTS = decodeTimeEntry(s.base, b).ts
	}
	if s.size == 0 {
		return nil
	}
	f, err := l.m.cache.acquire(s.log, false)
	if err != nil {
		return storageError("open", s.log.path(), err)
	}
	defer l.m.cache.release(s.log, false)
	h, err := headerAt(f, s.log.path(), 0, s.size)
	if _, damaged := asCorrupt(err); damaged {
		return nil // ignore the damage: the first timestamp only decides when the segment is rolled
	}
	s.firstTS = h.MaxTimestamp
	return err
}

func (l *segmentLog) RestartAt(offset int64) (Truncation, error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if result, same, err := l.resumeTruncation(true, offset); same || err != nil {
		return result, err
	}
	if err := l.beginChange(); err != nil {
		return Truncation{}, err
	}
	if err := l.unstageLocked(); err != nil {
		return Truncation{}, err
	}
	return l.restartLocked(true, offset)
}

func (l *segmentLog) restartLocked(restart bool, offset int64) (Truncation, error) {
	if offset < 0 || offset == math.MaxInt64 {
		return Truncation{}, fmt.Errorf("restart %s at %d: %w", l.info.TopicPartition, offset, ErrOffsetOutOfRange)
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	p, err := l.countRemoved(truncationPoint{keep: 1, end: l.LogStart()})
	if err != nil {
		return Truncation{}, err
	}
	if err := l.syncIdentity(); err != nil {
		return Truncation{}, l.markFailed(err)
	}
	result := Truncation{From: offset, To: l.End(), Records: p.records, Bytes: p.bytes}
	before := l.state
	l.state.restartAt = offset
	if err := l.saveTruncationIntent(before); err != nil {
		return Truncation{}, err
	}
	fresh := newEmptySegment(l.dir, offset)
	l.mu.Lock()
	l.version++
	l.truncations++
	old := l.segs
	l.segs = []*segment{fresh}
	l.producers, l.epochs, l.epochsDirty = producerState{}, epochCache{}, true
	l.start.Store(offset)
	l.end.Store(offset)
	l.recoveryPoint.Store(offset)
	l.updateTotals()
	l.mu.Unlock()
	u := &pendingTruncation{restart: restart, offset: offset, result: result, finish: func() error { return l.completeRestart(old, fresh) }}
	if err := l.finishTruncationLocked(u); err != nil {
		return Truncation{}, err
	}
	l.logger().Info("log emptied and restarted at a new offset", zap.Int64("new_start", offset), zap.Int64("old_end", result.To))
	return result, nil
}

// completeRestart deletes the old segments, creates the new one and marks the RestartAt call as
// finished in the state file. It is idempotent.
func (l *segmentLog) completeRestart(old []*segment, fresh *segment) error {
	if err := l.replaceAllSegmentFiles(old, fresh); err != nil {
		return err
	}
	before := l.state
	l.state = newLogState(l.info.Key, fresh.base)
	l.state.sequence = before.sequence
	if err := l.trySaveState(true); err != nil {
		l.state = before
		return err
	}
	return nil
}

func (l *segmentLog) replaceAllSegmentFiles(old []*segment, fresh *segment) error {
	if err := l.removeSegments(old); err != nil {
		return err
	}
	if err := l.removeSnapshots(func(int64) bool { return true }); err != nil {
		return err
	}
	if err := l.createSegmentFile(fresh); err != nil {
		return &retriableWriteError{err} // creating an empty file is safe to retry
	}
	if err := l.m.cache.sync(fresh.log); err != nil {
		return storageError("sync", fresh.log.path(), err)
	}
	return l.syncDirAndEpochs(fresh.base)
}

func (l *segmentLog) PlanTruncation(offset int64) (Truncation, error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.ensureLoadedLocked(); err != nil {
		return Truncation{}, err
	}
	end := l.End()
	if offset >= end {
		return Truncation{From: end, To: end}, nil
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	var p truncationPoint
	var err error
	from := offset
	if offset < l.LogStart() {
		p, err = l.countRemoved(truncationPoint{keep: 1})
	} else {
		p, err = l.findTruncationPoint(offset)
		from = p.end
	}
	if err != nil {
		return Truncation{}, fmt.Errorf("plan truncation of %s to %d: %w", l.info.TopicPartition, offset, err)
	}
	return Truncation{From: from, To: end, Records: p.records, Bytes: p.bytes}, nil
}
