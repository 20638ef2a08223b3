package persistence

import (
	"errors"
	"fmt"
	"io"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

// readAttempts limits how often a read is retried after a concurrent truncation or an index
// rebuild.
const readAttempts = 16

func (l *segmentLog) Read(offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, error) {
	if err := l.ensureLoaded(); err != nil {
		return Chunk{}, err
	}
	for range readAttempts {
		c, version, seg, err := l.readOnce(offset, maxBytes, upTo, minOne)
		l.mu.RLock()
		changed := l.version != version
		l.mu.RUnlock()
		switch {
		case changed:
			c.Release()
		case errors.Is(err, errBadIndex):
			if err := l.rebuildIndexes(seg); err != nil {
				return Chunk{}, err
			}
		default:
			return c, l.reportDamage(seg, version, err)
		}
	}
	return Chunk{}, storageError("read", l.dir, errBadIndex)
}

func (l *segmentLog) readOnce(offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, uint64, *segment, error) {
	empty := Chunk{FirstOffset: offset, NextOffset: offset}
	l.mu.RLock()
	closed, version, segs := l.closed, l.version, l.segs
	start, end := l.start.Load(), l.end.Load()
	l.mu.RUnlock()
	switch {
	case closed:
		return Chunk{}, version, nil, fmt.Errorf("%s: %w", l.info.TopicPartition, ErrClosed)
	case offset < start || offset > end:
		return Chunk{}, version, nil, fmt.Errorf("read %s at %d: %w [%d, %d]", l.info.TopicPartition, offset, ErrOffsetOutOfRange, start, end)
	case offset == end || offset >= upTo:
		return empty, version, nil, nil
	}
	for _, s := range segs[segmentIndexFor(segs, offset):] {
		v, err := l.view(s)
		if err != nil {
			return Chunk{}, version, s, err
		}
		if v.next <= max(offset, v.base) {
			continue
		}
		c, err := l.readSegment(v, offset, maxBytes, upTo, minOne)
		if errors.Is(err, io.EOF) {
			continue // compaction removed the rest of this segment, so try the next one
		}
		return c, version, s, err
	}
	return empty, version, nil, nil
}

// readSegment performs a Read within one segment. It returns io.EOF if the segment has no batch at
// or above offset.
func (l *segmentLog) readSegment(v segView, offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, error) {
	f, err := l.m.cache.acquire(v.log, false)
	if err != nil {
		return Chunk{}, storageError("open", v.log.path(), err)
	}
	defer l.m.cache.release(v.log, false)
	if err := l.verifyGaps(v, offset); err != nil {
		return Chunk{}, err
	}
	var first batch.Header
	pos, hit := l.cachedReadPosition(v, offset)
	if hit {
		first, err = headerAt(f, v.log.path(), pos, v.size)
		hit = err == nil && v.checkOffsets(first, boundary{next: offset}) == nil
	}
	if !hit {
		if first, pos, err = v.findBatch(f, offset); err != nil {
			return Chunk{}, err
		}
	}
	empty := Chunk{FirstOffset: offset, NextOffset: offset}
	if first.LastOffset() >= upTo || (first.Size() > maxBytes && !minOne) {
		return empty, nil
	}
	endPos, next := pos+int64(first.Size()), first.LastOffset()+1
	if limit := min(pos+int64(maxBytes), v.size); limit > endPos {
		// Add the following batches to the read, up to maxBytes. If they are damaged, return only the
		// first batch instead of failing.
		if p, n, err := v.extendRead(f, endPos, next, limit, upTo); err == nil {
			endPos, next = p, n
		} else if !isDamage(err) && !v.seg.damaged.Load() {
			return Chunk{}, err
		}
	}
	c := Chunk{Pos: pos, Len: int(endPos - pos), FirstOffset: first.BaseOffset, NextOffset: next}
	if c, err = l.verifyChunk(v, c); err != nil {
		return Chunk{}, err
	}
	l.cacheReadPosition(v, c.NextOffset, c.Pos+int64(c.Len))
	return l.attachChunkData(v, c)
}

// extendRead extends a read that so far ends at byte endPos, before nextOffset. It adds every batch
// that ends at or before byte maxPos and below offsetLimit, and returns the new endPos and
// nextOffset.
func (v segView) extendRead(f File, endPos, nextOffset, maxPos, offsetLimit int64) (int64, int64, error) {
	if maxPos == v.size && offsetLimit >= v.next {
		return v.size, v.next, nil
	}
	n, err := v.off.search(func(b []byte) bool {
		e := decodeOffsetEntry(v.base, b)
		return e.pos <= maxPos && e.offset < offsetLimit
	})
	if err != nil {
		return 0, 0, err
	}
	from := endPos
	// n index entries lie within the limits. Start scanning at the second-to-last of them, because
	// the batch of the last one may end beyond maxPos.
	if n >= 2 {
		e, err := v.readOffsetEntry(f, n-2)
		if err != nil {
			return 0, 0, err
		}
		if e.pos > maxPos || e.offset >= offsetLimit {
			return 0, 0, errBadIndex
		}
		from = max(from, e.pos)
	}
	sc := newLookupScanner(f, v.log.path(), from, v.size)
	defer sc.close()
	for {
		h, _, err := sc.next(false)
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, 0, err
		}
		if err != nil || sc.pos > maxPos || h.LastOffset() >= offsetLimit {
			return endPos, nextOffset, nil
		}
		endPos, nextOffset = sc.pos, h.LastOffset()+1
	}
}

// attachChunkData attaches the segment file to the chunk, or reads the batches into memory.
func (l *segmentLog) attachChunkData(v segView, c Chunk) (Chunk, error) {
	f, err := l.m.cache.acquireChunk(v.log, c.Pos+int64(c.Len))
	if err != nil {
		return Chunk{}, storageError("open", v.log.path(), err)
	}
	release := func() { l.m.cache.releaseChunk(v.log) }
	// Return the file itself, for sendfile, unless too many files are open. In that case the batches
	// are copied into memory below. A returned file stays open until it has been sent, and one Fetch
	// can include more partitions than the file descriptor limit allows.
	if of := f.OS(); of != nil && l.m.cache.openFiles() <= l.m.opts.OpenFilesMax {
		c.File = of
		return NewChunk(c, release), nil
	}
	defer release()
	c.Bytes = make([]byte, c.Len)
	if _, err := f.ReadAt(c.Bytes, c.Pos); err != nil {
		return Chunk{}, storageError("read", v.log.path(), err)
	}
	c.Pos = 0
	return c, nil
}

// hint caches the file position at which a read ended, so that a sequential consumer needs no
// index lookup.
type hint struct {
	seg     *segment
	version uint64
	offset  int64
	pos     int64
}

const hintSlots = 4

func (l *segmentLog) cachedReadPosition(v segView, offset int64) (int64, bool) {
	h := l.hints[offset%hintSlots].Load()
	if h == nil || h.seg != v.seg || h.version != v.version || h.offset != offset {
		return 0, false
	}
	return h.pos, true
}

func (l *segmentLog) cacheReadPosition(v segView, offset, pos int64) {
	l.hints[offset%hintSlots].Store(&hint{v.seg, v.version, offset, pos})
}

// rebuildIndexes rebuilds a segment's offset and time indexes from its batch headers.
func (l *segmentLog) rebuildIndexes(s *segment) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if !l.hasSegment(s) {
		// The segment was removed. Do not rebuild its index, because a new segment may be using the
		// same file name.
		return nil
	}
	if err := l.verifyBeforeRebuild(s); err != nil {
		return err
	}
	l.logger().Warn("rebuilding missing or corrupt offset and time indexes", zap.String("file", s.log.path()))
	l.mu.RLock()
	interval, size := l.cfg.IndexIntervalBytes, s.size
	l.mu.RUnlock()
	fresh := newEmptySegment(l.dir, s.base)
	f, err := l.m.cache.acquire(s.log, false)
	if err != nil {
		return storageError("open", s.log.path(), err)
	}
	defer l.m.cache.release(s.log, false)
	sc := newScanner(f, s.log.path(), 0, size)
	defer sc.close()
	for {
		h, _, err := sc.next(false)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		fresh.trackBatch(h, interval)
	}
	if s != l.activeSegment() {
		fresh.indexMaxTimestamp()
	}
	if err := l.replaceIndexes(s, fresh); err != nil {
		return l.failUnlessRetriable(err)
	}
	return nil
}

// replaceIndexes replaces the offset and time indexes of s with the rebuilt ones, on disk and in
// memory.
func (l *segmentLog) replaceIndexes(s, rebuilt *segment) error {
	for _, ix := range []*indexFile{rebuilt.off, rebuilt.time} {
		if err := writeFileAtomic(l.m.fs, ix.cf.path(), ix.pending, true); err != nil {
			return storageError("write", ix.cf.path(), err)
		}
		ix.count, ix.pending = ix.entryCount(), nil
	}
	l.mu.Lock()
	old := [2]*indexFile{s.off, s.time}
	s.off, s.time, s.sinceIndex, s.lastIndexedTS = rebuilt.off, rebuilt.time, rebuilt.sinceIndex, rebuilt.lastIndexedTS
	s.maxTS, s.maxTSOffset, s.firstTS, s.tsKnown = rebuilt.maxTS, rebuilt.maxTSOffset, rebuilt.firstTS, true
	l.mu.Unlock()
	for _, ix := range old {
		l.m.cache.drop(&ix.cf)
	}
	return nil
}
