package persistence

import (
	"errors"
	"io"

	"kagami/messages/batch"
)

// recordBytesMax limits the decompressed size of a batch in a lookup by timestamp. For a larger
// batch, the lookup returns its first offset.
const recordBytesMax = 256 << 20

func (l *segmentLog) OffsetForTimestamp(ts int64) (TimestampOffset, bool, error) {
	return l.searchSegments(func(v segView, start int64) (TimestampOffset, bool, error) {
		if v.maxTS < ts {
			return TimestampOffset{}, false, nil
		}
		return l.findRecordByTimestamp(v, ts, start)
	})
}

func (l *segmentLog) MaxTimestamp() (TimestampOffset, bool, error) {
	var best TimestampOffset
	found := false
	_, _, err := l.searchSegments(func(v segView, start int64) (TimestampOffset, bool, error) {
		if v.size == 0 || (found && v.maxTS <= best.Timestamp) {
			return TimestampOffset{}, false, nil
		}
		t, ok, err := l.findMaxTimestampRecord(v, start)
		if ok && (!found || t.Timestamp > best.Timestamp) {
			best, found = t, true
		}
		return TimestampOffset{}, false, err
	})
	return best, found, err
}

// searchSegments visits the segments in order until one returns a result. It retries if the log is
// truncated or compacted meanwhile.
func (l *segmentLog) searchSegments(visit func(v segView, start int64) (TimestampOffset, bool, error)) (TimestampOffset, bool, error) {
	if err := l.ensureLoaded(); err != nil {
		return TimestampOffset{}, false, err
	}
	if err := l.checkOpen(); err != nil {
		return TimestampOffset{}, false, err
	}
	for range readAttempts {
		l.mu.RLock()
		segs, version, start := l.segs, l.version, l.start.Load()
		l.mu.RUnlock()
		t, ok, bad, err := l.visitSegments(segs, start, visit)
		l.mu.RLock()
		changed := l.version != version
		l.mu.RUnlock()
		if changed {
			continue
		}
		if errors.Is(err, errBadIndex) {
			if err := l.rebuildIndexes(bad); err != nil {
				return TimestampOffset{}, false, err
			}
			continue
		}
		return t, ok, l.reportDamage(bad, version, err)
	}
	return TimestampOffset{}, false, storageError("look up time in", l.dir, errBadIndex)
}

func (l *segmentLog) visitSegments(segs []*segment, start int64, visit func(segView, int64) (TimestampOffset, bool, error)) (TimestampOffset, bool, *segment, error) {
	for _, s := range segs {
		v, err := l.view(s)
		if err != nil {
			return TimestampOffset{}, false, s, err
		}
		t, ok, err := visit(v, start)
		if ok || err != nil {
			return t, ok, s, err
		}
	}
	return TimestampOffset{}, false, nil, nil
}

// findRecordByTimestamp returns the segment's first record with a timestamp of at least ts. It
// uses the time index to skip older batches.
func (l *segmentLog) findRecordByTimestamp(v segView, ts, start int64) (TimestampOffset, bool, error) {
	f, err := l.m.cache.acquire(v.log, false)
	if err != nil {
		return TimestampOffset{}, false, storageError("open", v.log.path(), err)
	}
	defer l.m.cache.release(v.log, false)
	from := int64(0)
	n, err := v.time.search(func(b []byte) bool { return decodeTimeEntry(v.base, b).ts < ts })
	if err != nil {
		return TimestampOffset{}, false, err
	}
	if n > 0 {
		if e, pos, ok := v.timeEntryAt(f, n-1); ok && e.ts < ts {
			from = pos
		}
	}
	return l.firstRecord(v, f, from, start, func(h batch.Header) bool { return h.MaxTimestamp >= ts },
		func(r batch.Record) bool { return r.Timestamp >= ts })
}

// firstRecord scans the segment from byte startPos and returns the first record at or above
// logStart that satisfies both predicates. If a matching batch cannot be decompressed, the result
// is the batch's first offset instead of an error.
func (l *segmentLog) firstRecord(v segView, f File, startPos, logStart int64, wantBatch func(batch.Header) bool, want func(batch.Record) bool) (TimestampOffset, bool, error) {
	sc := newScanner(f, v.log.path(), startPos, v.size)
	defer sc.close()
	if err := l.verifyGaps(v, v.base); err != nil {
		return TimestampOffset{}, false, err
	}
	for next := v.base; ; {
		h, at, err := sc.next(true)
		// Check the batch's offsets against the previous batch. If the scan started in the middle of
		// the segment, skip its first batch, which the index lookup has already validated.
		if err == nil && (at > startPos || at == 0) {
			err = v.checkOffsets(h, boundary{pos: at, next: next})
		}
		if next = h.LastOffset() + 1; err == nil {
			err = l.checkEpoch(v, h)
		}
		if errors.Is(err, io.EOF) {
			return TimestampOffset{}, false, nil
		}
		if err != nil {
			return TimestampOffset{}, false, err
		}
		if h.LastOffset() < logStart || !wantBatch(h) {
			continue
		}
		fallback := TimestampOffset{Timestamp: h.MaxTimestamp, Offset: max(h.BaseOffset, logStart), Epoch: h.LeaderEpoch}
		body, err := sc.readBatch(at, h.Size())
		if err != nil {
			return TimestampOffset{}, false, err
		}
		for r, err := range batch.DecompressRecords(body, recordBytesMax) {
			if err != nil {
				return fallback, true, nil
			}
			if r.Offset >= logStart && want(r) {
				return TimestampOffset{Timestamp: r.Timestamp, Offset: r.Offset, Epoch: h.LeaderEpoch}, true, nil
			}
		}
	}
}

// findMaxTimestampRecord returns the segment's first record with the largest timestamp, ignoring
// records below logStart.
func (l *segmentLog) findMaxTimestampRecord(v segView, logStart int64) (TimestampOffset, bool, error) {
	f, err := l.m.cache.acquire(v.log, false)
	if err != nil {
		return TimestampOffset{}, false, storageError("open", v.log.path(), err)
	}
	defer l.m.cache.release(v.log, false)
	best, from := v.maxTS, int64(0)
	if v.maxTS < 0 || v.maxTSOff < logStart {
		// The cached maximum is unset or belongs to a batch below the log start, so scan the
		// remaining batches for their maximum.
		if best, err = v.scanMaxTimestamp(f, logStart); err != nil {
			return TimestampOffset{}, false, err
		}
	} else if _, from, err = v.findBatch(f, v.maxTSOff); err != nil {
		return TimestampOffset{}, false, err
	}
	return l.firstRecord(v, f, from, logStart, func(h batch.Header) bool { return h.MaxTimestamp == best },
		func(r batch.Record) bool { return r.Timestamp >= best })
}

func (v segView) scanMaxTimestamp(f File, start int64) (int64, error) {
	best := int64(noTimestamp)
	sc := newScanner(f, v.log.path(), 0, v.size)
	defer sc.close()
	for {
		h, _, err := sc.next(false)
		if errors.Is(err, io.EOF) {
			return best, nil
		}
		if err != nil {
			return 0, err
		}
		if h.LastOffset() >= start {
			best = max(best, h.MaxTimestamp)
		}
	}
}
