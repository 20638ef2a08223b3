package persistence

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// segmentWrite is the part of an append that goes into one segment.
type segmentWrite struct {
	seg      *segment
	created  bool
	from, to int // the bytes [from, to) of the appended data go into seg
	h0, h1   int // those bytes hold the appended batches with the indexes [h0, h1)
}

// pendingIndexBytes is how many bytes of index entries are buffered before they are written.
const pendingIndexBytes = 4096

func (l *segmentLog) Append(batches []byte, opts AppendOptions) (AppendInfo, error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.checkWritable(); err != nil {
		return AppendInfo{}, err
	}
	if err := l.ensureLoadedLocked(); err != nil {
		return AppendInfo{}, err
	}
	info, err := l.parseAppend(batches, opts)
	if err != nil {
		return AppendInfo{}, fmt.Errorf("append to %s: %w", l.info.TopicPartition, err)
	}
	if info.Batches == 0 {
		return emptyAppendInfo(l.End()), nil
	}
	if opts.Staged && l.staged != nil {
		return info, l.completeAppend(batches, l.headers, l.staged, l.config())
	}
	if err := l.unstageLocked(); err != nil {
		return AppendInfo{}, err
	}
	// A segment's indexes store 32-bit relative offsets. A batch that is 2^31 or more offsets above
	// the previous batch therefore needs a new segment. Split the append at such a batch, although
	// the append is then not atomic. Rejecting it is not an option, because a mirror must be able to
	// copy any source log.
	all := l.headers
	from, n := 0, 0
	for i, h := range all {
		if i > n && h.LastOffset()-all[i-1].LastOffset() > math.MaxInt32 {
			to := from + totalBatchBytes(all[n:i])
			if err := l.appendParsed(batches[from:to], all[n:i]); err != nil {
				return AppendInfo{}, err
			}
			from, n = to, i
		}
	}
	if err := l.appendParsed(batches[from:], all[n:]); err != nil {
		return AppendInfo{}, err
	}
	return info, nil
}

func totalBatchBytes(hs []batch.Header) (n int) {
	for _, h := range hs {
		n += h.Size()
	}
	return n
}

// appendParsed writes validated batches and makes them visible to readers. hs holds their headers.
func (l *segmentLog) appendParsed(batches []byte, hs []batch.Header) error {
	cfg := l.config()
	runs, err := l.planSegmentWrites(hs, len(batches), cfg)
	if err != nil {
		return err
	}
	if err := l.writeBatches(batches, runs, cfg.FlushAlways); err != nil {
		return err
	}
	return l.completeAppend(batches, hs, runs, cfg)
}

// completeAppend indexes batches that are already in the segment files and makes them visible to
// readers.
func (l *segmentLog) completeAppend(batches []byte, hs []batch.Header, runs []segmentWrite, cfg Config) error {
	l.modified.Store(true)
	for _, s := range l.publishBatches(batches, hs, runs, cfg) {
		if err := writeFileAtomic(l.m.fs, l.snapshotName(s.offset), s.data, false); err != nil {
			l.logger().Warn("cannot write the producer snapshot of a new segment; the append is not affected", zap.Int64("offset", s.offset), zap.Error(err))
		}
	}
	if err := l.writeIndexes(l.lockAndGetActiveSegment(), pendingIndexBytes); err != nil {
		l.logger().Warn("cannot write index entries; keeping them in memory", zap.Error(err))
	}
	l.m.markDirty(l)
	if cfg.FlushAlways {
		return l.flushAppended()
	}
	return nil
}

// parseAppend validates the batches and stores their headers in l.headers.
func (l *segmentLog) parseAppend(b []byte, opts AppendOptions) (AppendInfo, error) {
	if cap(l.headers) > 1024 {
		l.headers = nil // release the buffer of an unusually large append
	}
	hs, info, err := parseBatches(l.headers[:0], b, l.End(), opts)
	l.headers = hs
	return info, err
}

// parseBatches checks that b consists of complete batches whose offsets increase and are at least
// logEnd. It appends their headers to hs.
func parseBatches(hs []batch.Header, b []byte, logEnd int64, opts AppendOptions) ([]batch.Header, AppendInfo, error) {
	info := AppendInfo{End: logEnd, MaxTimestamp: noTimestamp, MaxEpoch: -1, Bytes: len(b)}
	for pos := 0; pos < len(b); {
		h, err := batch.ParseHeader(b[pos:])
		switch {
		case err != nil:
			return hs, info, err
		case h.Size() > len(b)-pos:
			return hs, info, fmt.Errorf("%w: batch at offset %d is incomplete", ErrCorrupt, h.BaseOffset)
		case h.LastOffset() < h.BaseOffset || h.LastOffset() == math.MaxInt64:
			return hs, info, fmt.Errorf("%w: batch at offset %d ends beyond the largest offset", ErrCorrupt, h.BaseOffset)
		case h.BaseOffset < info.End && len(hs) == 0:
			return hs, info, fmt.Errorf("%w: batch at offset %d below the log end %d", ErrOffsetOutOfRange, h.BaseOffset, logEnd)
		case h.BaseOffset < info.End:
			return hs, info, fmt.Errorf("%w: batch at offset %d after one that ends at %d", ErrCorrupt, h.BaseOffset, info.End)
		}
		if opts.CheckCRC {
			if err := batch.CheckCRC(b[pos : pos+h.Size()]); err != nil {
				return hs, info, err
			}
		}
		if len(hs) == 0 {
			info.FirstOffset = h.BaseOffset
		}
		hs = append(hs, h)
		info.LastOffset, info.End = h.LastOffset(), h.LastOffset()+1
		info.MaxTimestamp = max(info.MaxTimestamp, h.MaxTimestamp)
		info.MaxEpoch = max(info.MaxEpoch, h.LeaderEpoch)
		pos += h.Size()
	}
	info.Batches = len(hs)
	return hs, info, nil
}

// planSegmentWrites distributes the batches over the active segment and any new ones. A new
// segment's base offset is the previous log end rather than the offset of its first batch. Each
// segment thus begins where the previous one ends, even if offsets are skipped, so recovery can tell
// whether an unflushed segment has survived to its end.
func (l *segmentLog) planSegmentWrites(hs []batch.Header, total int, cfg Config) ([]segmentWrite, error) {
	l.mu.RLock()
	seg := l.activeSegment()
	size, firstTS, full := seg.size, seg.firstTS, seg.indexFull(cfg)
	l.mu.RUnlock()
	limit := min(cfg.SegmentBytes, math.MaxInt32)
	runs := []segmentWrite{{seg: seg}}
	end, pos := l.End(), 0
	for i, h := range hs {
		roll := size > 0 && size+int64(h.Size()) > int64(limit)
		roll = roll || (i == 0 && size > 0 && total <= limit && size+int64(total) > int64(limit))
		roll = roll || (i == 0 && size > 0 && full)
		roll = roll || (size > 0 && firstTS >= 0 && h.MaxTimestamp-firstTS > cfg.SegmentMillis)
		if h.LastOffset()-runs[len(runs)-1].seg.base > math.MaxInt32 {
			if h.LastOffset()-end > math.MaxInt32 {
				// The batch is so far above the log end that its 32-bit relative offset would overflow even
				// in a new segment that starts at the log end. Start a segment after the gap instead.
				return l.rollOverOffsetGap(hs, total, cfg)
			}
			roll = true
		}
		r := &runs[len(runs)-1]
		if roll {
			runs = append(runs, segmentWrite{seg: newEmptySegment(l.dir, end), created: true, from: pos, h0: i})
			r = &runs[len(runs)-1]
			size, firstTS = 0, noTimestamp
		}
		if size == 0 {
			firstTS = h.MaxTimestamp
		}
		size += int64(h.Size())
		pos += h.Size()
		end = h.LastOffset() + 1
		r.to, r.h1 = pos, i+1
	}
	if runs[0].to == 0 {
		runs = runs[1:]
	}
	return runs, nil
}

// rollOverOffsetGap starts a segment for the batch hs[0], which is more than 2^31 offsets above the
// log end, and then plans the writes again.
func (l *segmentLog) rollOverOffsetGap(hs []batch.Header, total int, cfg Config) ([]segmentWrite, error) {
	l.flushMu.Lock()
	err := l.rollLocked(hs[0].BaseOffset)
	l.flushMu.Unlock()
	if err != nil {
		return nil, err
	}
	return l.planSegmentWrites(hs, total, cfg)
}

// rollLocked starts an empty active segment at base, which must be at least the log end. It does nothing
// if that would leave an empty segment behind, or while batches are staged. The caller holds writeMu and
// flushMu.
func (l *segmentLog) rollLocked(base int64) error {
	afterGap := base > l.End()
	if l.activeSegment().size == 0 && !afterGap || l.staged != nil {
		return nil
	}
	if afterGap {
		if err := l.flushLocked(flushAll, nil); err != nil {
			return err
		}
	}
	seg := newEmptySegment(l.dir, base)
	if err := l.listSegmentLocked(seg, afterGap); err != nil {
		return err
	}
	l.mu.Lock()
	l.activeSegment().indexMaxTimestamp()
	l.segs = append(slices.Clip(l.segs), seg)
	l.dirDirty = true
	snap := l.producers.encode()
	l.mu.Unlock()
	if afterGap {
		l.recoveryPoint.Store(base)
	}
	if err := writeFileAtomic(l.fs, l.snapshotName(base), snap, false); err != nil {
		return l.failUnlessRetriable(storageError("write", l.snapshotName(base), err))
	}
	return nil
}

// listSegmentLocked creates the file of a new segment and adds it to the manifest. The caller holds
// writeMu and flushMu.
func (l *segmentLog) listSegmentLocked(s *segment, afterGap bool) error {
	if err := l.checkWritable(); err != nil {
		return err
	}
	if err := l.syncIdentity(); err != nil {
		return err
	}
	return l.failUnlessRetriable(l.set.roll(s, afterGap))
}

func (s *segment) indexFull(cfg Config) bool {
	return s.off.entryCount() >= int64(cfg.IndexBytesMax/offsetEntrySize) ||
		s.time.entryCount() >= int64(cfg.IndexBytesMax/timeEntrySize)-1
}

func (d *logFiles) createSegmentFile(s *segment) error {
	f, err := d.cache.acquire(s.log, true)
	if err != nil {
		return storageError("create", s.log.path(), err)
	}
	defer d.cache.release(s.log, false)
	n, err := f.Size()
	if err == nil && n > 0 {
		err = f.Truncate(0)
	}
	if err != nil {
		return storageError("create", s.log.path(), err)
	}
	return nil
}

// writeBatches writes the batches to their segment files, and rolls back if any write fails.
func (l *segmentLog) writeBatches(b []byte, runs []segmentWrite, sync bool) error {
	for i, r := range runs {
		err := l.writeToSegment(b, r, sync)
		if err != nil {
			return l.rollBackWrite(runs[:i+1], err)
		}
	}
	return nil
}

func (l *segmentLog) writeToSegment(b []byte, r segmentWrite, sync bool) error {
	if r.created {
		l.flushMu.Lock()
		err := l.listSegmentLocked(r.seg, false)
		l.flushMu.Unlock()
		if err != nil {
			return err
		}
	}
	f, err := l.m.cache.acquire(r.seg.log, true)
	if err != nil {
		return storageError("open", r.seg.log.path(), err)
	}
	_, err = f.WriteAt(b[r.from:r.to], r.seg.size)
	if err == nil && sync {
		if err = l.m.cache.syncAcquired(r.seg.log, f); err != nil {
			_ = l.markFailed(storageError("sync", r.seg.log.path(), err))
		}
	}
	l.m.cache.release(r.seg.log, true)
	if err != nil {
		return storageError("write", r.seg.log.path(), err)
	}
	return nil
}

// rollBackWrite rolls back a failed write. If the rollback succeeds, the log stays writable,
// because a full disk may have space again later. Otherwise the log is marked as failed.
func (l *segmentLog) rollBackWrite(runs []segmentWrite, cause error) error {
	var errs error
	for _, r := range slices.Backward(runs) {
		if r.created {
			l.dropFiles(r.seg)
			l.flushMu.Lock()
			errs = errors.Join(errs, l.set.discardFrom(r.seg.base))
			l.flushMu.Unlock()
			continue
		}
		f, err := l.m.cache.acquire(r.seg.log, false)
		if err == nil {
			err = f.Truncate(r.seg.size)
			l.m.cache.release(r.seg.log, true)
		}
		errs = errors.Join(errs, err)
	}
	if errs != nil {
		return l.markFailed(errors.Join(cause, errs))
	}
	return cause
}

type snapshotBytes struct {
	offset int64
	data   []byte
}

// publishBatches makes written batches visible to readers. It returns a producer snapshot for the base
// offset of each new segment.
func (l *segmentLog) publishBatches(b []byte, hs []batch.Header, runs []segmentWrite, cfg Config) []snapshotBytes {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.staged = nil
	var snaps []snapshotBytes
	for _, r := range runs {
		if r.created {
			l.activeSegment().indexMaxTimestamp()
			snaps = append(snaps, snapshotBytes{r.seg.base, l.producers.encode()})
			l.segs = append(slices.Clip(l.segs), r.seg)
			l.dirDirty = true
		}
		pos := r.from
		for _, h := range hs[r.h0:r.h1] {
			r.seg.trackBatch(h, cfg.IndexIntervalBytes)
			l.epochsDirty = l.epochs.assign(h.LeaderEpoch, h.BaseOffset) || l.epochsDirty
			for _, t := range l.producers.apply(h, b[pos:pos+h.Size()]) {
				r.seg.trackAborted(t)
			}
			pos += h.Size()
		}
	}
	l.end.Store(hs[len(hs)-1].LastOffset() + 1)
	l.size.Add(int64(len(b)))
	l.latestEpoch.Store(l.epochs.latest())
	return snaps
}

// writeIndexes writes the buffered index entries of s to the index files. It skips an index that
// has less than minBytes buffered. The caller holds writeMu if s is the active segment, and flushMu
// otherwise.
func (c *logContents) writeIndexes(s *segment, minBytes int) error {
	c.mu.RLock()
	v := s.view(c.files.cache)
	c.mu.RUnlock()
	if len(v.time.pending) > 0 && v.off.entryCount() == 0 && v.time.count == 0 {
		// kafka-dump-log needs an offset index next to a time index, even an empty one.
		if _, err := c.files.cache.acquire(&s.off.cf, true); err != nil {
			return storageError("create", s.off.cf.path(), err)
		}
		c.files.cache.release(&s.off.cf, false)
	}
	for _, iv := range []indexView{v.off, v.time, v.txn} {
		if len(iv.pending) == 0 || len(iv.pending) < minBytes {
			continue
		}
		if err := iv.writePending(); err != nil {
			return err
		}
		c.mu.Lock()
		if iv.count == 0 {
			c.dirDirty = true // the first write creates the index file, so the directory needs a sync
		}
		iv.ix.count = iv.entryCount()
		iv.ix.pending = nil
		c.mu.Unlock()
	}
	return nil
}

func emptyAppendInfo(end int64) AppendInfo {
	return AppendInfo{FirstOffset: end, LastOffset: end - 1, End: end, MaxTimestamp: noTimestamp, MaxEpoch: messages.NoEpoch}
}
