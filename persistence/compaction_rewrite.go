package persistence

import (
	"context"
	"errors"
	"math"

	"kagami/messages/batch"
	"kagami/persistence/compact"
)

// cleanBufferBytes is the size of the cleaner's write buffer, and the amount of I/O between two
// calls of CompactionPolicy.Pace.
const cleanBufferBytes = 1 << 20

// segmentGroup is a run of adjacent segments that compaction merges into one.
type segmentGroup struct {
	segs       []*segment
	first, n   int // the group is compactionPlan.segs[first : first+n]
	base, next int64
}

// groupSegments combines adjacent segments up to the segment size limit, so that small compacted
// segments do not accumulate. Kafka's equivalent is groupSegmentsBySize.
func (plan *compactionPlan) groupSegments(cfg Config) (out []segmentGroup) {
	limit := min(int64(cfg.SegmentBytes), math.MaxInt32)
	size := int64(0)
	for i, sum := range plan.summaries {
		n := len(out) - 1
		if n < 0 || size+sum.size > limit || sum.next-out[n].base > math.MaxInt32 {
			out, size = append(out, segmentGroup{first: i, base: sum.base}), 0
			n++
		}
		g := &out[n]
		g.n, g.next = g.n+1, sum.next
		size += sum.size
	}
	return out
}

// buildOffsetMap builds the offset map from the dirty segments. It returns true if the map filled up
// before all dirty records were read.
func (l *segmentLog) buildOffsetMap(ctx context.Context, p CompactionPolicy, plan compactionPlan, pass *compact.Pass) (full bool, err error) {
	r := cleanReader{l: l, ctx: ctx, pace: p.Pace}
	for i := plan.dirty; i < len(plan.segs) && !full; i++ {
		err = r.forEachBatch(plan, i, pass, func(h batch.Header, b []byte, _ int64) error {
			fits := true
			if h.LastOffset() < plan.from {
				return nil
			}
			if fits, err = pass.Collect(h, b, plan.from); err == nil && !fits {
				err = errMapFull
			}
			return err
		})
		if full = errors.Is(err, errMapFull); err != nil && !full {
			return false, err
		}
	}
	return full, r.pacePendingBytes()
}

var errMapFull = errors.New("the offset map is full")

// cleanReader reads batches for the cleaner. It verifies their CRCs and applies the I/O throttle.
type cleanReader struct {
	l            *segmentLog
	ctx          context.Context //nolint:containedctx // the reader lives for a single call
	pace         func(context.Context, int) error
	buf          []byte
	unpacedBytes int
}

func (r *cleanReader) forEachBatch(plan compactionPlan, i int, pass *compact.Pass, visit func(h batch.Header, b []byte, pos int64) error) error {
	s, sum := plan.segs[i], plan.summaries[i]
	if err := context.Cause(r.ctx); err != nil {
		return err
	}
	v, err := r.l.view(s)
	// Check the old batch headers, or their damage would be copied undetected into the new segment.
	if err == nil {
		err = r.l.verifyHeaders(v)
	}
	if err != nil {
		return r.l.reportDamage(s, v.version, err)
	}
	list, err := r.l.AbortedTxns(sum.base, sum.next)
	if err != nil {
		return err
	}
	aborted := make([]compact.Aborted, len(list))
	for k, t := range list {
		aborted[k] = compact.Aborted(t)
	}
	pass.AddAbortedTxns(sum.base, aborted)
	return r.l.scan(s, 0, sum.size, false, func(h batch.Header, pos int64, sc *scanner) error {
		if cap(r.buf) < h.Size() {
			r.buf = make([]byte, max(h.Size(), scanBufferBytes))
		}
		b := r.buf[:h.Size()]
		if _, err := sc.f.ReadAt(b, pos); err != nil {
			return storageError("read", sc.name, err)
		}
		if err := batch.CheckCRC(b); err != nil {
			return r.l.reportDamage(s, v.version, v.corrupt(pos, h.BaseOffset, err.Error()))
		}
		if err := visit(h, b, pos); err != nil {
			return err
		}
		return r.throttle(h.Size())
	})
}

// throttle accounts for I/O and calls the pace function once per cleanBufferBytes.
func (r *cleanReader) throttle(bytes int) error {
	if r.unpacedBytes += bytes; r.unpacedBytes < cleanBufferBytes {
		return nil
	}
	return r.pacePendingBytes()
}

func (r *cleanReader) pacePendingBytes() error {
	n := r.unpacedBytes
	r.unpacedBytes = 0
	if r.pace == nil || n == 0 {
		return context.Cause(r.ctx)
	}
	return r.pace(r.ctx, n)
}

// rewriteSegments replaces each group of segments with its compacted version. It returns the number of
// segments replaced.
func (l *segmentLog) rewriteSegments(ctx context.Context, p CompactionPolicy, plan compactionPlan, pass *compact.Pass) (int, error) {
	cfg := l.config()
	r := &cleanReader{l: l, ctx: ctx, pace: p.Pace}
	replaced := 0
	for _, g := range plan.groupSegments(cfg) {
		g.segs = plan.segs[g.first : g.first+g.n]
		w := &cleanWriter{l: l, reader: r, group: g, interval: cfg.IndexIntervalBytes}
		err := w.writeRetainedBatches(plan, pass)
		if err == nil && w.fresh != nil {
			if err = w.syncCleanedFiles(pass); err == nil {
				err = l.swapSegments(plan.truncations, w, pass.PurgedTo())
			}
			replaced += len(g.segs)
		}
		if err != nil {
			return replaced, errors.Join(err, w.discardCleanedFiles())
		}
	}
	return replaced, r.pacePendingBytes()
}

// cleanWriter writes the retained batches of a segment group to .cleaned files. For a group of one
// segment, it writes nothing until compaction changes or removes a batch, so an unchanged segment
// is not rewritten.
type cleanWriter struct {
	l        *segmentLog
	reader   *cleanReader
	group    segmentGroup
	interval int

	fresh *segment // the compacted segment; nil until createCleanedFile is called
	file  File
	buf   []byte
	at    int64 // bytes written to file
}

// writeRetainedBatches reads the old segments and writes the batches that compaction keeps to the
// new one.
func (w *cleanWriter) writeRetainedBatches(plan compactionPlan, pass *compact.Pass) error {
	first := w.group.first
	if len(w.group.segs) > 1 {
		if err := w.createCleanedFile(0); err != nil {
			return err
		}
	}
	for i := range w.group.segs {
		size := plan.summaries[first+i].size
		// As in Kafka, the last batch of the pass is kept even if compaction removes all its records. Its
		// end offset becomes the log end if all later segments are truncated. Other segments must not end
		// in an empty batch, because segmentio/kafka-go cannot advance past a response without records.
		last := first+i == len(plan.segs)-1
		err := w.reader.forEachBatch(plan, first+i, pass, func(h batch.Header, b []byte, pos int64) error {
			out, err := pass.Filter(h, b, last && pos+int64(h.Size()) == size)
			if err != nil {
				return err
			}
			same := len(out) == len(b) && &out[0] == &b[0]
			if w.fresh == nil && !same {
				err = w.createCleanedFile(pos)
			}
			if err != nil || w.fresh == nil || out == nil {
				return err
			}
			return w.appendBatch(out)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// createCleanedFile creates the .cleaned file and copies the first upTo bytes of the group into it
// unchanged.
func (w *cleanWriter) createCleanedFile(upTo int64) (err error) {
	base := w.group.segs[0].base
	w.fresh = newEmptySegment(w.l.dir, base)
	if w.file, err = w.l.m.fs.OpenFile(w.l.path(base, logSuffix+cleanedSuffix), true); err != nil {
		return storageError("create", w.l.path(base, logSuffix+cleanedSuffix), err)
	}
	if err := w.file.Truncate(0); err != nil {
		return storageError("create", w.l.path(base, logSuffix+cleanedSuffix), err)
	}
	return w.l.scan(w.group.segs[0], 0, upTo, false, func(h batch.Header, pos int64, sc *scanner) error {
		b, err := sc.readBatch(pos, h.Size())
		if err != nil {
			return err
		}
		return w.appendBatch(b)
	})
}

func (w *cleanWriter) appendBatch(b []byte) error {
	h, err := batch.ParseHeader(b)
	if err != nil {
		return err
	}
	w.fresh.trackBatch(h, w.interval)
	if w.buf = append(w.buf, b...); len(w.buf) < cleanBufferBytes {
		return nil
	}
	return w.flushBuffer()
}

func (w *cleanWriter) flushBuffer() error {
	n := len(w.buf)
	if n == 0 {
		return nil
	}
	if _, err := w.file.WriteAt(w.buf, w.at); err != nil {
		return storageError("write", w.l.path(w.fresh.base, logSuffix+cleanedSuffix), err)
	}
	w.at += int64(n)
	w.buf = w.buf[:0]
	return w.reader.throttle(n)
}

// syncCleanedFiles makes the new files durable under their temporary names.
func (w *cleanWriter) syncCleanedFiles(pass *compact.Pass) error {
	if err := w.flushBuffer(); err != nil {
		return err
	}
	s, l := w.fresh, w.l
	s.indexMaxTimestamp()
	for _, t := range pass.TakeAborted() {
		s.trackAborted(AbortedTxn(t))
	}
	if err := w.file.Sync(); err != nil {
		return storageError("sync", l.path(s.base, logSuffix+cleanedSuffix), err)
	}
	for _, ix := range s.indexes() {
		name := l.path(s.base, ix.cf.suffix+cleanedSuffix)
		if err := l.writeSynced(name, ix.pending); err != nil {
			return storageError("write", name, err)
		}
	}
	return l.syncDir()
}

func (l *segmentLog) writeSynced(name string, data []byte) error {
	f, err := l.m.fs.OpenFile(name, true)
	if err != nil {
		return err
	}
	err = f.Truncate(0)
	if err == nil && len(data) > 0 {
		_, err = f.WriteAt(data, 0)
	}
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// discardCleanedFiles closes and removes the files of an unfinished group. Any that remain are
// removed by the next compaction or by recovery.
func (w *cleanWriter) discardCleanedFiles() error {
	if w.file == nil {
		return nil
	}
	err := w.file.Close()
	w.file = nil
	return errors.Join(err, w.l.removeCleanedFiles())
}
