package persistence

import (
	"bufio"
	"context"
	"errors"
	"io"
	"math"

	"kagami/messages/batch"
	"kagami/persistence/compact"
)

// paceBytes is the amount of I/O between two calls of CompactionPolicy.Pace.
const paceBytes = 1 << 20

// segmentGroup is a run of adjacent segments that compaction merges into one.
type segmentGroup struct {
	segs       []*segment
	first      int // index of segs[0] in compactionPlan.segs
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
			out = append(out, segmentGroup{first: i, base: sum.base})
			size = 0
			n++
		}
		g := &out[n]
		g.segs = plan.segs[g.first : i+1]
		g.next = sum.next
		size += sum.size
	}
	return out
}

// buildOffsetMap builds the offset map from the dirty segments. It returns true if the map filled up
// before all dirty records were read.
func (c *cleaner) buildOffsetMap(plan compactionPlan, pass *compact.Pass) (full bool, err error) {
	for i := plan.dirty; i < len(plan.segs) && !full; i++ {
		err = c.forEachBatch(plan, i, pass, func(h batch.Header, b []byte, _ int64) error {
			if h.LastOffset() < plan.from {
				return nil
			}
			fits, err := pass.Collect(h, b, plan.from)
			if full = err == nil && !fits; full {
				return errStopScan
			}
			return err
		})
		if err != nil {
			return false, err
		}
	}
	return full, c.pacePendingBytes()
}

// forEachBatch reads segment i of the plan. It verifies the CRCs and applies the I/O throttle.
func (c *cleaner) forEachBatch(
	plan compactionPlan, i int, pass *compact.Pass, visit func(h batch.Header, b []byte, pos int64) error,
) error {
	s := plan.segs[i]
	sum := plan.summaries[i]
	if err := context.Cause(c.ctx); err != nil {
		return err
	}
	v, err := c.contents.view(s)
	// Check the old batch headers, or their damage would be copied undetected into the new segment.
	if err == nil {
		err = c.reader.verifyHeaders(v)
	}
	if err != nil {
		return c.reader.reportDamage(s, v.version, err)
	}
	aborted, err := c.abortedTxns(sum.base, sum.next)
	if err != nil {
		return err
	}
	pass.AddAbortedTxns(sum.base, aborted)
	return c.contents.scan(s, 0, sum.size, func(h batch.Header, pos int64, sc *scanner) error {
		if cap(c.buf) < h.Size() {
			c.buf = make([]byte, max(h.Size(), scanBufferBytes))
		}
		b := c.buf[:h.Size()]
		if _, err := sc.f.ReadAt(b, pos); err != nil {
			return storageError("read", sc.name, err)
		}
		if err := batch.CheckCRC(b); err != nil {
			return c.reader.reportDamage(s, v.version, v.corrupt(pos, h.BaseOffset, err.Error()))
		}
		if err := visit(h, b, pos); err != nil {
			return err
		}
		return c.throttle(h.Size())
	})
}

// throttle accounts for I/O and calls the pace function once per paceBytes.
func (c *cleaner) throttle(bytes int) error {
	c.unpacedBytes += bytes
	if c.unpacedBytes < paceBytes {
		return nil
	}
	return c.pacePendingBytes()
}

func (c *cleaner) pacePendingBytes() error {
	n := c.unpacedBytes
	c.unpacedBytes = 0
	if c.policy.Pace == nil || n == 0 {
		return context.Cause(c.ctx)
	}
	return c.policy.Pace(c.ctx, n)
}

// rewriteSegments replaces each group of segments with its compacted version. It returns the number of
// segments replaced.
func (c *cleaner) rewriteSegments(plan compactionPlan, pass *compact.Pass) (int, error) {
	cfg := c.contents.config()
	replaced := 0
	for _, g := range plan.groupSegments(cfg) {
		w := &cleanWriter{cleaner: c, group: g, interval: cfg.IndexIntervalBytes}
		err := w.writeRetainedBatches(plan, pass)
		if err == nil && w.fresh != nil {
			if err = w.syncCleanedFiles(pass); err == nil {
				err = c.swapSegments(plan.truncations, w, pass.PurgedTo())
			}
			replaced += len(g.segs)
		}
		if err != nil {
			return replaced, errors.Join(err, w.discardCleanedFiles())
		}
	}
	return replaced, c.pacePendingBytes()
}

// cleanWriter writes the retained batches of a segment group to .cleaned files. For a group of one
// segment, it writes nothing until compaction changes or removes a batch, so an unchanged segment
// is not rewritten.
type cleanWriter struct {
	cleaner  *cleaner
	group    segmentGroup
	interval int

	fresh *segment // the compacted segment; nil until createCleanedFile is called
	file  File
	out   *bufio.Writer // writes to file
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
		err := w.cleaner.forEachBatch(plan, first+i, pass, func(h batch.Header, b []byte, pos int64) error {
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

func (w *cleanWriter) path(suffix string) string {
	return w.cleaner.files.path(w.group.base, suffix+cleanedSuffix)
}

// createCleanedFile creates the .cleaned file and copies the first upTo bytes of the group into it
// unchanged.
func (w *cleanWriter) createCleanedFile(upTo int64) (err error) {
	w.fresh = newEmptySegment(w.cleaner.files.dir, w.group.base)
	if w.file, err = w.cleaner.files.fs.OpenFile(w.path(logSuffix), true); err == nil {
		err = w.file.Truncate(0)
	}
	if err != nil {
		return storageError("create", w.path(logSuffix), err)
	}
	w.out = bufio.NewWriterSize(io.NewOffsetWriter(w.file, 0), scanBufferBytes)
	return w.cleaner.contents.scan(w.group.segs[0], 0, upTo, func(h batch.Header, pos int64, sc *scanner) error {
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
	if _, err := w.out.Write(b); err != nil {
		return storageError("write", w.path(logSuffix), err)
	}
	return w.cleaner.throttle(len(b))
}

// syncCleanedFiles makes the new files durable under their temporary names.
func (w *cleanWriter) syncCleanedFiles(pass *compact.Pass) error {
	if err := w.out.Flush(); err != nil {
		return storageError("write", w.path(logSuffix), err)
	}
	s := w.fresh
	c := w.cleaner
	s.indexMaxTimestamp()
	for _, t := range pass.TakeAborted() {
		s.trackAborted(t)
	}
	if err := w.file.Sync(); err != nil {
		return storageError("sync", w.path(logSuffix), err)
	}
	for _, ix := range s.indexes() {
		name := w.path(ix.cf.suffix)
		if err := WriteFile(c.files.fs, name, ix.pending); err != nil {
			return storageError("write", name, err)
		}
	}
	return c.files.syncDir()
}

// discardCleanedFiles closes and removes the files of an unfinished group. Any that remain are
// removed by the next compaction or by recovery.
func (w *cleanWriter) discardCleanedFiles() error {
	if w.file == nil {
		return nil
	}
	err := w.file.Close()
	w.file = nil
	return errors.Join(err, w.cleaner.files.removeCleanedFiles())
}
