package persistence

import (
	"context"
	"fmt"
)

func (l *segmentLog) ApplyRetention(ctx context.Context, p RetentionPolicy) (deleted int, err error) {
	if err := l.ensureLoaded(); err != nil {
		return 0, err
	}
	l.writer.expireProducers(p.NowMillis)
	l.writer.mu.Lock()
	defer l.writer.mu.Unlock()
	if err := l.contents.checkWritable(); err != nil {
		return 0, err
	}
	l.writer.modified.Store(true)
	segs := l.contents.segments()
	start, err := l.contents.planRetentionLogStart(ctx, segs, p)
	if err != nil {
		return 0, fmt.Errorf("apply retention to %s: %w", l.files.info.TopicPartition, err)
	}
	if start <= l.LogStart() {
		return 0, nil
	}
	l.flusher.mu.Lock()
	defer l.flusher.mu.Unlock()
	if start > segs[len(segs)-1].base { // the active segment has expired too, so roll it first
		if err := l.writer.rollLocked(l.End()); err != nil {
			return 0, err
		}
	}
	return l.raiseLogStartLocked(start)
}

func (l *segmentLog) PlanRetention(ctx context.Context, p RetentionPolicy) (start int64, err error) {
	err = l.whileFrozen(func() (err error) {
		start, err = l.contents.planRetentionLogStart(ctx, l.contents.segs, p)
		return err
	})
	return start, err
}

func (l *segmentLog) ExpireProducers(nowMillis int64) {
	if l.loaded.Load() {
		l.writer.expireProducers(nowMillis)
	}
}

// planRetentionLogStart returns the log start offset that would result from deleting the segments
// that exceed the policy's time or size limit.
func (c *logContents) planRetentionLogStart(ctx context.Context, segs []*segment, p RetentionPolicy) (int64, error) {
	list := make([]segmentRecord, 0, len(segs))
	for i, s := range segs {
		if err := context.Cause(ctx); err != nil {
			return 0, err
		}
		v, err := c.view(s)
		if err != nil {
			return 0, err
		}
		sum := v.segmentRecord
		if i+1 < len(segs) {
			sum.next = segs[i+1].base
		}
		if sum.maxTS < 0 {
			sum.maxTS = c.segmentModTime(v)
		}
		list = append(list, sum)
		if p.Bytes < 0 && sum.size > 0 && sum.maxTS >= p.NowMillis-p.Millis {
			break // this segment has not expired and there is no size limit, so no later segment can be deleted
		}
	}
	return logStartAfterRetention(list, c.start.Load(), c.end.Load(), p), nil
}

// logStartAfterRetention returns the log start offset that remains after retention has deleted the
// oldest segments. A segment is deleted if it is too old, or if at least p.Bytes remain without
// it. The last segment is deleted only by age.
func logStartAfterRetention(segs []segmentRecord, start, end int64, p RetentionPolicy) int64 {
	excess := -p.Bytes
	for _, s := range segs {
		excess += s.size
	}
	for _, s := range segs {
		last := s.next >= end
		byTime := p.Millis >= 0 && s.maxTS >= 0 && p.NowMillis-s.maxTS > p.Millis
		bySize := p.Bytes >= 0 && !last && excess-s.size >= 0
		if s.size == 0 {
			// Compaction leaves empty segments. Deleting one by itself would put committed offsets out of range.
			continue
		}
		if s.next > p.HighWatermark || (!byTime && !bySize) {
			break
		}
		start = max(start, s.next)
		excess -= s.size
	}
	return start
}

// segmentModTime returns the segment's modification time, or -1 if it is unknown. As in Kafka,
// retention uses it for records without timestamps.
func (c *logContents) segmentModTime(v segView) int64 {
	st, err := c.files.fs.Stat(v.log.path())
	if err != nil || st.ModMillis <= 0 {
		return -1
	}
	return st.ModMillis
}

func (l *segmentLog) Roll() error {
	return l.whileFrozen(func() error {
		if err := l.contents.checkWritable(); err != nil {
			return err
		}
		return l.writer.rollLocked(l.End())
	})
}

// emptiedSegmentBytesMin is the size from which RaiseLogStart replaces an active segment whose records
// have all been removed. Waiting for the segment to roll would keep its space for good if the disk
// has no room for more records. Smaller segments are not worth the fsyncs.
const emptiedSegmentBytesMin = 256 << 10

// RaiseLogStart syncs the new log start offset before it deletes a segment. If no segment is
// deleted, the sync is left to the next flush.
func (l *segmentLog) RaiseLogStart(offset int64) error {
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	l.writer.mu.Lock()
	defer l.writer.mu.Unlock()
	switch err := l.contents.checkWritable(); {
	case err != nil:
		return err
	case offset <= l.LogStart():
		return nil
	case offset > l.End():
		return fmt.Errorf("raise log start of %s to %d: %w: log end is %d",
			l.files.info.TopicPartition, offset, ErrOffsetOutOfRange, l.End())
	}
	l.flusher.mu.Lock()
	defer l.flusher.mu.Unlock()
	if offset == l.End() && l.contents.activeSegment().size >= emptiedSegmentBytesMin {
		if err := l.writer.rollLocked(l.End()); err != nil {
			return err
		}
	}
	_, err := l.raiseLogStartLocked(offset)
	return err
}

// raiseLogStartLocked returns the number of deleted segments. It changes the manifest before anything
// else, so that a full disk leaves the log unchanged.
func (l *segmentLog) raiseLogStartLocked(offset int64) (n int, err error) {
	if n = segmentIndexFor(l.contents.segs, offset); n > 0 {
		// Epochs and producer state must be durable before the batches they derive from are
		// deleted.
		if err := l.flusher.flushLocked(flushAll, nil); err != nil {
			return 0, err
		}
		if err = l.contents.ensureDurableSnapshot(l.contents.segs[n].base); err == nil {
			err = l.flusher.set.retireBelow(offset, l.contents.segs[n].base)
		}
	} else {
		err = l.flusher.set.raiseLogStart(offset)
	}
	if err != nil {
		return 0, l.contents.failUnlessRetriable(err)
	}
	l.files.dropFiles(l.contents.raiseStart(offset, n)...)
	l.writer.markModified()
	if err := l.flusher.set.finishEdit(); err != nil && !isRetriableWrite(err) { // the next edit retries
		return 0, l.contents.markFailed(err)
	}
	return n, nil
}
