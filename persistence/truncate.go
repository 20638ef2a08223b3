package persistence

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

// truncation is one removal of the end of a log, or of all of it. It is planned, committed and finished
// in three steps, for all of which the caller holds writer.mu and flusher.mu.
type truncation struct {
	files    *logFiles
	contents *logContents
	reader   *logReader
	set      *segmentSet

	offset int64
	// restart means that the log is emptied and starts again at offset. The next three fields are then
	// unused.
	restart  bool
	seg      *segment // the segment that becomes the last one
	at       boundary // where seg is truncated; at.next is the new log end
	snapshot int64    // offset of the producer snapshot from which the producer state is rebuilt
	result   Truncation
}

func (l *segmentLog) Truncate(offset int64) (Truncation, error) { return l.truncate(offset, false) }

func (l *segmentLog) RestartAt(offset int64) (Truncation, error) { return l.truncate(offset, true) }

func (l *segmentLog) PlanTruncation(offset int64) (result Truncation, err error) {
	err = l.whileFrozen(func() error {
		t, err := l.planTruncationLocked(offset, false)
		result = t.result
		return err
	})
	return result, err
}

func (l *segmentLog) planTruncationLocked(offset int64, restart bool) (*truncation, error) {
	t := &truncation{
		files:    &l.files,
		contents: &l.contents,
		reader:   &l.reader,
		set:      l.flusher.set,
		offset:   offset,
		restart:  restart || offset < l.LogStart(),
	}
	if err := t.plan(); err != nil {
		return &truncation{}, fmt.Errorf("plan truncation of %s to %d: %w", l.files.info.TopicPartition, offset, err)
	}
	return t, nil
}

// truncate implements Truncate and RestartAt. If the disk is too full to finish a committed truncation,
// readers already see the truncated log, and writes are rejected until the next call has finished it.
func (l *segmentLog) truncate(offset int64, restart bool) (Truncation, error) {
	if err := l.ensureLoaded(); err != nil {
		return Truncation{}, err
	}
	l.writer.mu.Lock()
	defer l.writer.mu.Unlock()
	if t := l.writer.unfinished; t != nil && l.contents.checkOpen() == nil {
		l.flusher.mu.Lock()
		err := l.finishTruncationLocked(t)
		l.flusher.mu.Unlock()
		if err != nil {
			return Truncation{}, err
		}
		if t.offset == offset && (t.restart || !restart) {
			return t.result, nil
		}
	}
	if err := l.contents.checkWritable(); err != nil {
		return Truncation{}, err
	}
	l.writer.modified.Store(true)
	if err := l.writer.unstageLocked(); err != nil {
		return Truncation{}, err
	}
	if offset < 0 || (restart && offset == math.MaxInt64) {
		return Truncation{}, fmt.Errorf("restart %s at %d: %w",
			l.files.info.TopicPartition, offset, ErrOffsetOutOfRange)
	}
	l.flusher.mu.Lock()
	defer l.flusher.mu.Unlock()
	if err := l.contents.checkWritable(); err != nil { // a background flush may have failed meanwhile
		return Truncation{}, err
	}
	t, err := l.planTruncationLocked(offset, restart)
	switch {
	case err != nil || (!t.restart && t.seg == nil):
		return t.result, err
	case t.restart:
		err = l.flusher.syncIdentity()
	default: // the manifest will describe the remaining batches as flushed
		err = l.flusher.flushLocked(flushAll, nil)
	}
	if err == nil {
		err = t.commit()
	}
	if err != nil {
		return Truncation{}, fmt.Errorf("truncate %s to %d: %w", l.files.info.TopicPartition, offset, err)
	}
	if err := l.finishTruncationLocked(t); err != nil {
		return Truncation{}, err
	}
	return t.result, nil
}

func (l *segmentLog) finishTruncationLocked(t *truncation) error {
	err := t.finish()
	l.writer.unfinished = nil
	if isRetriableWrite(err) {
		l.writer.unfinished = t
	}
	if err != nil {
		err = fmt.Errorf("truncation of %s to offset %d is incomplete: %w", l.files.info.TopicPartition, t.offset, err)
	}
	l.contents.mu.Lock()
	l.contents.failure = err
	l.contents.mu.Unlock()
	return err
}

// plan finds out what the truncation removes. Batches entirely below the log start are not counted, and
// corrupt data counts as bytes only.
func (t *truncation) plan() error {
	c := t.contents
	segs := c.segments()
	start := c.start.Load()
	end := c.end.Load()
	t.result.To = end
	switch {
	case t.restart:
		t.result.From = t.offset
	case t.offset >= end:
		t.result.From = end
		return nil
	default:
		segs = segs[segmentIndexFor(segs, t.offset):]
		if err := t.locate(segs[0]); err != nil {
			return err
		}
		t.at.next = max(t.at.next, start)
		t.result.From = t.at.next
	}
	from := t.at.pos
	for _, s := range segs {
		t.result.Bytes += s.size - from
		err := c.scan(s, from, s.size, func(h batch.Header, _ int64, _ *scanner) error {
			if h.LastOffset() < start {
				t.result.Bytes -= int64(h.Size())
			} else {
				t.result.Records += int64(h.Records)
			}
			return nil
		})
		if err != nil && !errors.Is(err, ErrCorrupt) {
			return err
		}
		from = 0
	}
	return nil
}

// locate sets t.at to the start of the first batch in s whose last offset is at or above t.offset.
func (t *truncation) locate(s *segment) error {
	v, err := t.contents.view(s)
	if err != nil {
		return err
	}
	f, err := t.files.cache.acquire(v.log, false)
	if err != nil {
		return storageError("open", v.log.path(), err)
	}
	defer t.files.cache.release(v.log, false)
	from, err := v.floorPosition(f, t.offset-1)
	if errors.Is(err, errBadIndex) {
		from = 0
		err = nil
	}
	if err != nil {
		return err
	}
	t.seg = s
	t.at = boundary{pos: from, next: s.base}
	err = newScanner(f, v.log.path(), from, v.size).each(false, func(h batch.Header, pos int64) error {
		if err := v.checkOffsets(h, t.at); err != nil && (pos > from || pos == 0) {
			return err
		}
		if h.LastOffset() >= t.offset {
			return errStopScan
		}
		t.at = boundary{pos: pos + int64(h.Size()), next: h.LastOffset() + 1}
		return nil
	})
	return t.reader.reportDamage(s, v.version, err)
}

// remainder returns the record of what remains of t.seg.
func (t *truncation) remainder() (segmentRecord, error) {
	v, err := t.contents.view(t.seg)
	r := segmentRecord{base: v.base, size: t.at.pos, next: t.at.next, digest: digest{known: true}}
	if err != nil || r.size == 0 {
		return r, err
	}
	// Ignore the error. If the transaction index is corrupt, a later checksum comparison detects that
	// and the index is rebuilt.
	txns, _ := v.readAbortedTxns()
	removed := digest{
		aborted: hashAborted(slices.DeleteFunc(txns, func(a AbortedTxn) bool { return a.LastOffset < r.next })...),
	}
	err = t.contents.scan(v.seg, r.size, v.size, func(h batch.Header, _ int64, _ *scanner) error {
		removed.addBatch(h, v.base)
		return nil
	})
	r.digest = v.digest.minus(removed)
	if IsDamage(err) {
		r.digest.known = false
		err = nil
	}
	return r, err
}

// commit makes the truncation durable, and hides the removed batches from readers.
func (t *truncation) commit() (err error) {
	c := t.contents
	keep := 0
	if t.restart {
		err = t.set.restart(t.offset)
	} else {
		var r segmentRecord
		if r, err = t.remainder(); err == nil {
			t.snapshot, err = t.files.pickSnapshot(r.next, c.segs[0].base)
		}
		if err != nil {
			return err
		}
		keep = slices.Index(c.segs, t.seg) + 1
		err = t.set.truncate(r, t.snapshot)
	}
	if err != nil {
		return c.failUnlessRetriable(err)
	}
	defer t.files.dropFiles(c.segs[keep:]...)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.version++
	c.truncations++
	if t.restart {
		c.segs = []*segment{newEmptySegment(t.files.dir, t.offset)}
		c.producers = producerState{}
		c.epochs = epochCache{}
		c.epochsDirty = false
		c.dirDirty = true
		c.start.Store(t.offset)
	} else {
		c.segs = slices.Clone(c.segs[:keep])
		t.seg.size = t.at.pos
		t.seg.next = t.at.next
		t.seg.digest = t.set.active.digest
		t.seg.tsKnown = false
		t.seg.synced = false
		c.epochsDirty = c.epochs.truncateEnd(t.at.next) || c.epochsDirty
	}
	c.end.Store(t.result.From)
	c.recoveryPoint.Store(t.result.From)
	c.updateTotals()
	return nil
}

// finish removes the truncated data from disk and rebuilds the producer state. It is idempotent.
func (t *truncation) finish() error {
	c := t.contents
	if !t.restart {
		// If a reader is still using the removed bytes, copy the segment instead of shortening it in place.
		if t.files.cache.hasReaderAbove(t.seg.log, t.at.pos) {
			if err := c.copyPrefix(t.seg, t.at.pos); err != nil {
				return err
			}
		}
		if err := c.truncateIndexes(t.seg, t.at); err != nil {
			return err
		}
		producers, err := c.producerStateAt(t.snapshot, t.at.next)
		if err != nil {
			return err
		}
		c.mu.Lock()
		c.producers = producers
		c.mu.Unlock()
	}
	if err := t.set.finishEdit(); err != nil {
		return err
	}
	t.files.logger().Info("log truncated", zap.Int64("log_start", c.start.Load()), zap.Int64("old_end", t.result.To),
		zap.Int64("new_end", t.result.From), zap.Int64("removed_records", t.result.Records))
	return nil
}
