package persistence

import (
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"kagami/messages/batch"
)

// logContents is the log as its readers see it: the segments, and the leader epochs and producer
// state that are derived from their batches.
type logContents struct {
	files *logFiles

	// mu guards the fields below and those of the segments. It is not held while batches are written or
	// synced.
	mu          sync.RWMutex
	cfg         Config
	segs        []*segment // copy-on-write; never empty once loaded
	epochs      epochCache
	epochsDirty bool
	dirDirty    bool // files were created or removed since the last directory sync
	producers   producerState
	version     uint64 // incremented when batches are removed, so that concurrent reads retry
	truncations uint64 // counts truncations, so that a concurrent compaction can detect one
	failure     error
	closed      bool

	// The offsets are atomic, so that reading them takes no lock.
	start         atomic.Int64
	end           atomic.Int64
	recoveryPoint atomic.Int64
	size          atomic.Int64
	latestEpoch   atomic.Int32
}

// logView is a snapshot of the list of segments and of the offsets [start, end) that they hold.
type logView struct {
	segs       []*segment
	start, end int64
	version    uint64
}

// snapshot fails if the log is closed.
func (c *logContents) snapshot() (logView, error) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.closed {
		return logView{}, fmt.Errorf("%s: %w", c.files.info.TopicPartition, ErrClosed)
	}
	return logView{c.segs, c.start.Load(), c.end.Load(), c.version}, nil
}

// from returns the segments that can hold offset or later ones.
func (v logView) from(offset int64) []*segment { return v.segs[segmentIndexFor(v.segs, offset):] }

// isCurrent reports whether the log is open and no batches were removed since it had the given
// version.
func (c *logContents) isCurrent(version uint64) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.version == version && !c.closed
}

// markFailed records a disk failure, after which the log rejects writes. It returns err, which
// may be nil.
func (c *logContents) markFailed(err error) error {
	if err == nil {
		return nil
	}
	c.mu.Lock()
	if c.failure == nil {
		c.failure = err
	}
	c.mu.Unlock()
	return err
}

// failUnlessRetriable is like markFailed, but a retriableWriteError leaves the log writable.
func (c *logContents) failUnlessRetriable(err error) error {
	if isRetriableWrite(err) {
		return err
	}
	return c.markFailed(err)
}

// checkWritable returns an error if the log is closed or has failed. The caller holds writer.mu or
// flusher.mu.
func (c *logContents) checkWritable() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	switch {
	case c.closed:
		return fmt.Errorf("%s: %w", c.files.info.TopicPartition, ErrClosed)
	case c.failure != nil:
		return fmt.Errorf("%s is read-only after an earlier failure: %w", c.files.info.TopicPartition, c.failure)
	}
	return nil
}

func (c *logContents) checkOpen() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.closed {
		return fmt.Errorf("%s: %w", c.files.info.TopicPartition, ErrClosed)
	}
	return nil
}

// view returns a snapshot of s. It first loads the segment's index sizes and timestamps if
// necessary.
func (c *logContents) view(s *segment) (segView, error) {
	c.mu.RLock()
	if s.statsLoaded() {
		v := c.viewLocked(s)
		c.mu.RUnlock()
		return v, nil
	}
	c.mu.RUnlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := s.loadStats(c.files.cache); err != nil {
		return segView{}, err
	}
	return c.viewLocked(s), nil
}

func (c *logContents) viewLocked(s *segment) segView {
	v := s.view(c.files.cache)
	v.version = c.version
	v.epochs = c.epochs
	v.logStart = c.start.Load()
	return v
}

// lockAndGetActiveSegment is like activeSegment for callers that hold only writer.mu. It takes mu
// because compaction may replace the segment list.
func (c *logContents) lockAndGetActiveSegment() *segment {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.activeSegment()
}

// updateTotals recomputes the log size and the latest epoch. The caller holds mu.
func (c *logContents) updateTotals() {
	total := int64(0)
	for _, s := range c.segs {
		total += s.size
	}
	c.size.Store(total)
	c.latestEpoch.Store(c.epochs.latest())
}

// hasSegment reports whether s is one of the log's segments now.
func (c *logContents) hasSegment(s *segment) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Contains(c.segs, s)
}

// activeSegment returns the last segment; the caller holds mu, or writer.mu and flusher.mu.
func (c *logContents) activeSegment() *segment { return c.segs[len(c.segs)-1] }

// segmentIndexFor returns the index of the last segment that starts at or below offset, or 0 if
// none does.
func segmentIndexFor(segs []*segment, offset int64) int {
	i := sort.Search(len(segs), func(i int) bool { return segs[i].base > offset })
	return max(i-1, 0)
}

func (c *logContents) segments() []*segment {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.segs
}

func (c *logContents) config() Config {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.cfg
}

// addSegmentLocked makes the empty segment s the active one. It returns the producer snapshot for the base
// offset of s.
func (c *logContents) addSegmentLocked(s *segment) []byte {
	c.activeSegment().indexMaxTimestamp()
	c.segs = append(slices.Clip(c.segs), s)
	c.dirDirty = true
	return c.producers.encode()
}

// applyBatchLocked adds a batch at the end of s to the indexes, the leader epochs and the producer state.
// body is needed only for a control batch.
func (c *logContents) applyBatchLocked(s *segment, h batch.Header, body []byte) {
	s.trackBatch(h, c.cfg.IndexIntervalBytes)
	c.epochsDirty = c.epochs.assign(h.LeaderEpoch, h.BaseOffset) || c.epochsDirty
	for _, t := range c.producers.apply(h, body) {
		s.trackAborted(t)
	}
}

type snapshotBytes struct {
	offset int64
	data   []byte
}

// publishBatches makes written batches visible to readers. It returns a producer snapshot for the base
// offset of each new segment.
func (c *logContents) publishBatches(b []byte, hs []batch.Header, runs []segmentWrite) []snapshotBytes {
	c.mu.Lock()
	defer c.mu.Unlock()
	var snaps []snapshotBytes
	done := 0
	for _, r := range runs {
		if r.created {
			snaps = append(snaps, snapshotBytes{r.seg.base, c.addSegmentLocked(r.seg)})
		}
		pos := r.from
		for _, h := range hs[done : done+r.batches] {
			c.applyBatchLocked(r.seg, h, b[pos:pos+h.Size()])
			pos += h.Size()
		}
		done += r.batches
	}
	c.end.Store(hs[len(hs)-1].LastOffset() + 1)
	c.size.Add(int64(len(b)))
	c.latestEpoch.Store(c.epochs.latest())
	return snaps
}

// checkNotTruncated fails if the log is not writable, or if it was truncated after the caller read
// the given value of c.truncations. The caller holds flusher.mu.
func (c *logContents) checkNotTruncated(truncations uint64) error {
	if err := c.checkWritable(); err != nil {
		return err
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.truncations != truncations {
		return errSegmentsChanged
	}
	return nil
}

// raiseStart raises the log start offset, and removes and returns the first n segments.
func (c *logContents) raiseStart(offset int64, n int) []*segment {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n > 0 {
		// Changing the version makes a concurrent read of a deleted segment retry instead of reporting
		// a disk error.
		c.version++
	}
	gone := c.segs[:n]
	c.segs = slices.Clone(c.segs[n:])
	c.start.Store(offset)
	c.epochsDirty = c.epochs.truncateStart(offset) || c.epochsDirty
	c.updateTotals()
	return gone
}

// replaceSegments replaces segs[from:to] with their compacted version.
func (c *logContents) replaceSegments(from, to int, compacted *segment) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.version++
	c.segs = slices.Replace(slices.Clone(c.segs), from, to, compacted)
	c.updateTotals()
}
