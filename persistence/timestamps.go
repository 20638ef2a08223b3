package persistence

import (
	"cmp"

	"kagami/messages/batch"
)

// recordBytesMax limits the decompressed size of a batch in a lookup by timestamp. For a larger
// batch, the lookup returns its first offset.
const recordBytesMax = 256 << 20

// offsetForTimestamp implements [Log.OffsetForTimestamp].
func (r *logReader) offsetForTimestamp(log logView, ts int64) (t TimestampOffset, found bool, s *segment, err error) {
	s, err = r.visit(log.segs, func(v segView) (err error) {
		if v.maxTS < ts {
			return nil
		}
		if t, found, err = r.firstRecordSince(v, ts, log.start); found {
			return errStopScan
		}
		return err
	})
	return t, found, s, err
}

// maxTimestamp implements [Log.MaxTimestamp].
func (r *logReader) maxTimestamp(log logView) (best TimestampOffset, found bool, s *segment, err error) {
	s, err = r.visit(log.segs, func(v segView) error {
		if v.size == 0 || (found && v.maxTS <= best.Timestamp) {
			return nil
		}
		ts, err := r.maxTimestampFrom(v, log.start)
		if err != nil {
			return err
		}
		t, ok, err := r.firstRecordSince(v, ts, log.start)
		if ok && (!found || t.Timestamp > best.Timestamp) {
			best = t
			found = true
		}
		return err
	})
	return best, found, s, err
}

// maxTimestampFrom returns the largest timestamp of the segment's batches that end at or above
// logStart.
func (r *logReader) maxTimestampFrom(v segView, logStart int64) (int64, error) {
	if v.maxTS >= 0 && v.maxTSOffset >= logStart {
		return v.maxTS, nil
	}
	best := int64(noTimestamp)
	err := r.files.scanFile(v.log, 0, v.size, false, func(h batch.Header, _ int64, _ *scanner) error {
		if h.LastOffset() >= logStart {
			best = max(best, h.MaxTimestamp)
		}
		return nil
	})
	return best, err
}

// firstRecordSince returns the segment's first record at or above logStart with a timestamp of at
// least ts. It uses the indexes to skip older batches. If a matching batch cannot be decompressed, the
// result is the batch's first offset instead of an error.
func (r *logReader) firstRecordSince(v segView, ts, logStart int64) (t TimestampOffset, found bool, err error) {
	f, err := r.files.cache.acquire(v.log, false)
	if err != nil {
		return t, false, storageError("open", v.log.path(), err)
	}
	defer r.files.cache.release(v.log, false)
	from, err := v.positionBefore(f, ts)
	if err = cmp.Or(r.verifyGaps(v, v.base), err); err != nil {
		return t, false, err
	}
	next := v.base
	sc := newScanner(f, v.log.path(), from, v.size)
	err = sc.each(true, func(h batch.Header, pos int64) error {
		// Check the batch's offsets against the previous batch. If the scan started in the middle of
		// the segment, skip its first batch, which the index lookup has already validated.
		if pos > from || pos == 0 {
			if err := v.checkOffsets(h, boundary{pos: pos, next: next}); err != nil {
				return err
			}
		}
		next = h.LastOffset() + 1
		if err := r.checkEpoch(v, h); err != nil || h.LastOffset() < logStart || h.MaxTimestamp < ts {
			return err
		}
		body, err := sc.readBatch(pos, h.Size())
		if err != nil {
			return err
		}
		for record, err := range batch.DecompressRecords(body, recordBytesMax) {
			if err != nil {
				record = batch.Record{Timestamp: h.MaxTimestamp, Offset: max(h.BaseOffset, logStart)}
			}
			if record.Offset >= logStart && record.Timestamp >= ts {
				t = TimestampOffset{Timestamp: record.Timestamp, Offset: record.Offset, Epoch: h.LeaderEpoch}
				found = true
				return errStopScan
			}
		}
		return nil
	})
	return t, found, err
}

// positionBefore returns a position below which all batches have timestamps less than ts.
func (v segView) positionBefore(f File, ts int64) (int64, error) {
	if ts >= 0 && ts == v.maxTS {
		_, pos, err := v.findBatch(f, v.maxTSOffset)
		return pos, err
	}
	n, err := v.time.search(func(b []byte) bool { return decodeTimeEntry(v.base, b).ts < ts })
	if err != nil || n == 0 {
		return 0, err
	}
	if e, pos, ok := v.timeEntryAt(f, n-1); ok && e.ts < ts {
		return pos, nil
	}
	return 0, nil
}
