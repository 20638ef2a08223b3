package persistence

import (
	"context"
	"fmt"
	"slices"
)

func (l *segmentLog) ApplyRetention(ctx context.Context, p RetentionPolicy) (int, error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.beginChange(); err != nil {
		return 0, err
	}
	l.mu.Lock()
	l.producers.expire(p.NowMillis - l.cfg.ProducerExpiryMs)
	segs := l.segs
	l.mu.Unlock()
	start, err := l.planRetentionLogStart(ctx, segs, p)
	if err != nil {
		return 0, fmt.Errorf("apply retention to %s: %w", l.info.TopicPartition, err)
	}
	if start <= l.LogStart() {
		return 0, nil
	}
	if start > segs[len(segs)-1].base { // the active segment has expired too, so roll it first
		l.flushMu.Lock()
		err := l.rollLocked(l.End())
		l.flushMu.Unlock()
		if err != nil {
			return 0, err
		}
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	return l.raiseLogStartLocked(start)
}

func (l *segmentLog) PlanRetention(ctx context.Context, p RetentionPolicy) (int64, error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.ensureLoadedLocked(); err != nil {
		return 0, err
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	return l.planRetentionLogStart(ctx, l.segs, p)
}

func (l *segmentLog) ExpireProducers(nowMillis int64) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if !l.loaded.Load() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.producers.expire(nowMillis - l.cfg.ProducerExpiryMs)
}

// segmentSummary holds the properties of a segment that retention and compaction need.
type segmentSummary struct {
	base, next, size int64
	maxTS            int64 // noTimestamp if its records have none
	firstTS          int64
}

// planRetentionLogStart returns the log start offset that would result from deleting the segments
// that exceed the policy's time or size limit.
func (c *logContents) planRetentionLogStart(ctx context.Context, segs []*segment, p RetentionPolicy) (int64, error) {
	list := make([]segmentSummary, 0, len(segs))
	for i, s := range segs {
		if err := context.Cause(ctx); err != nil {
			return 0, err
		}
		v, err := c.view(s)
		if err != nil {
			return 0, err
		}
		sum := segmentSummary{base: v.base, next: v.next, size: v.size, maxTS: v.maxTS}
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
func logStartAfterRetention(segs []segmentSummary, start, end int64, p RetentionPolicy) int64 {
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
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.beginChange(); err != nil {
		return err
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	return l.rollLocked(l.End())
}

// emptiedSegmentBytesMin is the size from which RaiseLogStart replaces an active segment whose records
// have all been removed. Waiting for the segment to roll would keep its space for good if the disk
// has no room for more records. Smaller segments are not worth the fsyncs.
const emptiedSegmentBytesMin = 256 << 10

// RaiseLogStart syncs the new log start offset before it deletes a segment. If no segment is
// deleted, the sync is left to the next flush.
func (l *segmentLog) RaiseLogStart(offset int64) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.beginChange(); err != nil {
		return err
	}
	switch {
	case offset <= l.LogStart():
		return nil
	case offset > l.End():
		return fmt.Errorf("raise log start of %s to %d: %w: log end is %d", l.info.TopicPartition, offset, ErrOffsetOutOfRange, l.End())
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if offset == l.End() && l.activeSegment().size >= emptiedSegmentBytesMin {
		if err := l.rollLocked(l.End()); err != nil {
			return err
		}
	}
	_, err := l.raiseLogStartLocked(offset)
	return err
}

// raiseLogStartLocked returns the number of deleted segments. It changes the manifest before anything
// else, so that a full disk leaves the log unchanged.
func (l *segmentLog) raiseLogStartLocked(offset int64) (n int, err error) {
	if n = segmentIndexFor(l.segs, offset); n > 0 {
		// Epochs and producer state must be durable before the batches they derive from are
		// deleted.
		if err := l.flushLocked(flushAll, nil); err != nil {
			return 0, err
		}
		if err = l.ensureDurableSnapshot(l.segs[n].base); err == nil {
			err = l.set.retireBelow(offset, l.segs[n].base)
		}
	} else {
		err = l.set.raiseLogStart(offset)
	}
	if err != nil {
		return 0, l.failUnlessRetriable(err)
	}
	l.mu.Lock()
	if n > 0 {
		// Changing the version makes a concurrent read of a deleted segment retry instead of reporting
		// a disk error.
		l.version++
	}
	gone := l.segs[:n]
	l.segs = slices.Clone(l.segs[n:])
	l.start.Store(offset)
	l.epochsDirty = l.epochs.truncateStart(offset) || l.epochsDirty
	l.updateTotals()
	l.mu.Unlock()
	l.m.markDirty(l)
	l.dropFiles(gone...)
	if err := l.set.finishEdit(); err != nil && !isRetriableWrite(err) { // the next edit retries
		return 0, l.markFailed(err)
	}
	return n, nil
}
