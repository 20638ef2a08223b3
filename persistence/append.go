package persistence

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// logWriter adds batches at the end of the log, and schedules the flushes that follow changes.
type logWriter struct {
	files    *logFiles
	contents *logContents
	flusher  *logFlusher

	// mu serializes appends, truncations, rolls and Close.
	mu      sync.Mutex
	headers []batch.Header // scratch buffer for parse
	staged  []stagedAppend // written after the log end but not yet committed, oldest first
	// unfinished is a truncation that ran out of disk space. While it is set, the log is marked as failed
	// and rejects writes.
	unfinished *truncation

	hasStaged atomic.Bool // staged is not empty; lets Log.Sync run during an append

	queue         *flushQueue
	queued        atomic.Bool // set while the log is in the queue
	unqueuedBytes int         // appended since an append last put the log in the queue; guarded by mu
	modified      atomic.Bool // set once the log has changed since it was opened, so that Close flushes it
	flushDeferred bool        // the last background flush failed with a retriable error; only backgroundFlush uses it
}

// writePosition is the place at which the next batch will be written.
type writePosition struct {
	seg     *segment
	size    int64 // bytes in seg before that place
	firstTS int64 // max timestamp of the first batch in seg
	next    int64 // offset after the last written batch
}

// segmentWrite is the part of an append that goes into one segment.
type segmentWrite struct {
	seg      *segment
	created  bool
	pos      int64 // file position at which the write starts
	from, to int   // the bytes [from, to) of the appended data go into seg
	batches  int   // number of batches in those bytes
}

// pendingIndexBytes is how many bytes of index entries are buffered before they are written.
const pendingIndexBytes = 4096

// append implements [Log.Append].
func (w *logWriter) append(batches []byte, opts AppendOptions) (AppendInfo, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.contents.checkWritable(); err != nil {
		return AppendInfo{}, err
	}
	info, err := w.parse(batches, w.contents.end.Load(), opts)
	if err != nil {
		return AppendInfo{}, fmt.Errorf("append to %s: %w", w.files.info.TopicPartition, err)
	}
	if info.Batches == 0 {
		return info, nil
	}
	if opts.Staged && w.isOldestStaged(info) {
		defer w.dequeueStaged(1)
		return info, w.completeAppend(batches, w.headers, w.staged[0].runs, w.contents.config())
	}
	if err := w.unstageLocked(); err != nil {
		return AppendInfo{}, err
	}
	// A segment's indexes store 32-bit relative offsets. A batch that is 2^31 or more offsets above
	// the previous batch therefore needs a new segment. Split the append at such a batch, although
	// the append is then not atomic. Rejecting it is not an option, because a mirror must be able to
	// copy any source log.
	hs := w.headers
	first := 0
	from := 0
	pos := 0
	for i, h := range hs {
		pos += h.Size()
		if i+1 == len(hs) || hs[i+1].LastOffset()-h.LastOffset() > math.MaxInt32 {
			if err := w.appendParsed(batches[from:pos], hs[first:i+1]); err != nil {
				return AppendInfo{}, err
			}
			first = i + 1
			from = pos
		}
	}
	return info, nil
}

// appendParsed writes validated batches and makes them visible to readers. hs holds their headers.
func (w *logWriter) appendParsed(batches []byte, hs []batch.Header) error {
	cfg := w.contents.config()
	if last := hs[0].LastOffset(); last-w.contents.end.Load() > math.MaxInt32 &&
		last-w.contents.lockAndGetActiveSegment().base > math.MaxInt32 {
		// The batch is so far above the log end that its 32-bit relative offset would overflow even in a
		// new segment that starts at the log end. Start a segment after the gap instead.
		w.flusher.mu.Lock()
		err := w.rollLocked(hs[0].BaseOffset)
		w.flusher.mu.Unlock()
		if err != nil {
			return err
		}
	}
	runs, _ := w.planSegmentWrites(hs, len(batches), cfg)
	if err := w.writeBatches(batches, runs, cfg.FlushAlways); err != nil {
		return err
	}
	return w.completeAppend(batches, hs, runs, cfg)
}

// completeAppend indexes batches that are already in the segment files and makes them visible to
// readers.
func (w *logWriter) completeAppend(batches []byte, hs []batch.Header, runs []segmentWrite, cfg Config) error {
	for _, s := range w.contents.publishBatches(batches, hs, runs) {
		if err := writeFileAtomic(w.files.fs, w.files.snapshotName(s.offset), s.data, false); err != nil {
			w.files.logger().Warn("cannot write the producer snapshot of a new segment; the append is not affected",
				zap.Int64("offset", s.offset), zap.Error(err))
		}
	}
	if err := w.contents.writeIndexes(w.contents.lockAndGetActiveSegment(), pendingIndexBytes); err != nil {
		w.files.logger().Warn("cannot write index entries; keeping them in memory", zap.Error(err))
	}
	w.markAppended(len(batches))
	if cfg.FlushAlways {
		return w.flusher.flushAppended()
	}
	return nil
}

// parse validates batches that must start at or above offset from, and stores their headers in w.headers.
func (w *logWriter) parse(b []byte, from int64, opts AppendOptions) (info AppendInfo, err error) {
	if cap(w.headers) > 1024 {
		w.headers = nil // release the buffer of an unusually large append
	}
	w.headers, info, err = parseBatches(w.headers[:0], b, from, opts)
	return info, err
}

// parseBatches checks that b consists of complete batches whose offsets increase and are at least
// logEnd. It appends their headers to hs.
func parseBatches(hs []batch.Header, b []byte, logEnd int64, opts AppendOptions) ([]batch.Header, AppendInfo, error) {
	info := AppendInfo{
		FirstOffset:  logEnd,
		LastOffset:   logEnd - 1,
		End:          logEnd,
		MaxTimestamp: noTimestamp,
		MaxEpoch:     messages.NoEpoch,
		Bytes:        len(b),
	}
	for pos := 0; pos < len(b); {
		h, err := batch.ParseHeader(b[pos:])
		switch {
		case err != nil:
			return hs, info, err
		case h.Size() > len(b)-pos:
			return hs, info, fmt.Errorf("%w: batch at offset %d is incomplete", ErrCorrupt, h.BaseOffset)
		case h.LastOffset() < h.BaseOffset || h.LastOffset() == math.MaxInt64:
			return hs, info, fmt.Errorf("%w: batch at offset %d ends beyond the largest offset",
				ErrCorrupt, h.BaseOffset)
		case h.BaseOffset < info.End && len(hs) == 0:
			return hs, info, fmt.Errorf("%w: batch at offset %d below the log end %d",
				ErrOffsetOutOfRange, h.BaseOffset, logEnd)
		case h.BaseOffset < info.End:
			return hs, info, fmt.Errorf("%w: batch at offset %d after one that ends at %d",
				ErrCorrupt, h.BaseOffset, info.End)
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

// planSegmentWrites distributes the batches over the last segment and any new ones. A new
// segment's base offset is the previous log end rather than the offset of its first batch. Each
// segment thus begins where the previous one ends, even if offsets are skipped, so recovery can tell
// whether an unflushed segment has survived to its end. The writes follow any staged ones, and the
// second result is where they end.
func (w *logWriter) planSegmentWrites(hs []batch.Header, total int, cfg Config) ([]segmentWrite, writePosition) {
	w.contents.mu.RLock()
	active := w.contents.activeSegment()
	at := writePosition{active, active.size, active.firstTS, max(w.contents.end.Load(), active.base)}
	if n := len(w.staged); n > 0 {
		at = w.staged[n-1].end
	}
	full := at.seg.indexFull(cfg)
	w.contents.mu.RUnlock()
	limit := int64(min(cfg.SegmentBytes, math.MaxInt32))
	// An append that fits into one segment is not split between two.
	full = full || (int64(total) <= limit && at.size+int64(total) > limit)
	runs := []segmentWrite{{seg: at.seg, pos: at.size}}
	pos := 0
	for i, h := range hs {
		size := int64(h.Size())
		last := h.LastOffset()
		if h.BeginsJump() && i+1 < len(hs) { // the marker must fit into the same segment
			size = size + int64(hs[i+1].Size())
			last = hs[i+1].LastOffset()
		}
		isTooLarge := at.size+size > limit
		isTooOld := at.firstTS >= 0 && h.MaxTimestamp-at.firstTS > cfg.SegmentMillis
		roll := (i == 0 && full) || isTooLarge || isTooOld
		offsetOverflows := last-at.seg.base > math.MaxInt32 && at.seg.base < at.next
		if (roll && at.size > 0) || offsetOverflows {
			at.seg = newEmptySegment(w.files.dir, at.next)
			at.size = 0
			runs = append(runs, segmentWrite{seg: at.seg, created: true, from: pos})
		}
		if at.size == 0 || at.firstTS < 0 {
			at.firstTS = h.MaxTimestamp
		}
		at.size += int64(h.Size())
		at.next = h.LastOffset() + 1
		pos += h.Size()
		r := &runs[len(runs)-1]
		r.to = pos
		r.batches = r.batches + 1
	}
	if runs[0].to == 0 {
		runs = runs[1:]
	}
	return runs, at
}

// rollLocked starts an empty active segment at base, which must be at least the log end. It does nothing
// if that would leave an empty segment behind, or while batches are staged. The caller holds writer.mu and
// flusher.mu.
func (w *logWriter) rollLocked(base int64) error {
	afterGap := base > w.contents.end.Load()
	if (w.contents.activeSegment().size == 0 && !afterGap) || len(w.staged) > 0 {
		return nil
	}
	if afterGap {
		if err := w.flusher.flushLocked(flushAll, nil); err != nil {
			return err
		}
	}
	w.modified.Store(true)
	seg := newEmptySegment(w.files.dir, base)
	if err := w.flusher.listSegmentLocked(seg, afterGap); err != nil {
		return err
	}
	w.contents.mu.Lock()
	snap := w.contents.addSegmentLocked(seg)
	w.contents.mu.Unlock()
	if afterGap {
		w.contents.recoveryPoint.Store(base)
	}
	return w.contents.failUnlessRetriable(writeFileAtomic(w.files.fs, w.files.snapshotName(base), snap, false))
}

func (s *segment) indexFull(cfg Config) bool {
	return s.off.entryCount() >= int64(cfg.IndexBytesMax/offsetEntrySize) ||
		s.time.entryCount() >= int64(cfg.IndexBytesMax/timeEntrySize)-1
}

// writeBatches writes the batches to their segment files, and rolls back if any write fails.
func (w *logWriter) writeBatches(b []byte, runs []segmentWrite, sync bool) error {
	for i, r := range runs {
		if err := w.writeToSegment(b, r, sync); err != nil {
			return w.rollBackWrite(runs[:i+1], err)
		}
	}
	return nil
}

func (w *logWriter) writeToSegment(b []byte, r segmentWrite, sync bool) error {
	if r.created {
		w.flusher.mu.Lock()
		err := w.flusher.listSegmentLocked(r.seg, false)
		w.flusher.mu.Unlock()
		if err != nil {
			return err
		}
	}
	f, err := w.files.cache.acquire(r.seg.log, true)
	if err != nil {
		return storageError("open", r.seg.log.path(), err)
	}
	_, err = f.WriteAt(b[r.from:r.to], r.pos)
	if err == nil && sync {
		if err = w.files.cache.syncAcquired(r.seg.log, f); err != nil {
			_ = w.contents.markFailed(storageError("sync", r.seg.log.path(), err))
		}
	}
	w.files.cache.release(r.seg.log, true)
	if err != nil {
		return storageError("write", r.seg.log.path(), err)
	}
	return nil
}

// rollBackWrite rolls back a failed write. If the rollback succeeds, the log stays writable,
// because a full disk may have space again later. Otherwise the log is marked as failed.
func (w *logWriter) rollBackWrite(runs []segmentWrite, cause error) error {
	var errs error
	for _, r := range slices.Backward(runs) {
		if r.created {
			w.files.dropFiles(r.seg)
			w.flusher.mu.Lock()
			errs = errors.Join(errs, w.flusher.set.discardFrom(r.seg.base))
			w.flusher.mu.Unlock()
			continue
		}
		f, err := w.files.cache.acquire(r.seg.log, false)
		if err == nil {
			err = f.Truncate(r.pos)
			w.files.cache.release(r.seg.log, true)
		}
		errs = errors.Join(errs, err)
	}
	if errs != nil {
		return w.contents.markFailed(errors.Join(cause, errs))
	}
	return cause
}

// expireProducers removes the producers that have no open transaction and have been idle for
// Config.ProducerExpiryMs.
func (w *logWriter) expireProducers(nowMillis int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.contents.mu.Lock()
	defer w.contents.mu.Unlock()
	w.contents.producers.expire(nowMillis - w.contents.cfg.ProducerExpiryMs)
}
