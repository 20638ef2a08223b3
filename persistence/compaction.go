package persistence

import (
	"context"
	"errors"
	"fmt"
	"math"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/compact"
)

// CompactionPolicy holds the parameters of [Log.Compact].
type CompactionPolicy struct {
	NowMillis             int64
	Rule                  compact.Rule // defaults to compact.ByKey
	DeleteRetentionMillis int64        // delete.retention.ms
	MinLagMillis          int64        // min.compaction.lag.ms; segments with newer records are not compacted
	MaxLagMillis          int64        // max.compaction.lag.ms; 0 means no limit
	MinDirtyRatio         float64      // min.cleanable.dirty.ratio
	// DelayMillis is how long before NowMillis the lags and the delete horizons must have passed.
	DelayMillis int64
	// Force compacts the log even if its dirty ratio is below MinDirtyRatio. With Rule.FromStart,
	// Force also compacts a log that has no dirty segment.
	Force bool
	// HighWatermark limits compaction: records at or above it are never compacted.
	HighWatermark int64
	// Pin, if set, returns the offset from which a mirror partition may still be rolled back. The replica lowers
	// HighWatermark to it.
	Pin func(context.Context) int64
	// KeepDeletesFrom, if set, is the offset from which tombstones and markers are kept, however old they are.
	KeepDeletesFrom *int64
	MapBytes        int // memory limit of the offset map; default 128 MiB
	// Pace, if set, throttles compaction. It receives the bytes read or written since the previous
	// call and may block. An error aborts the compaction.
	Pace func(ctx context.Context, bytes int) error
	// Durable, if set, is called before each pass with the offset up to which the pass may remove
	// records. It must make durable any state that the caller derives from those records.
	Durable func(offset int64) error
}

// Compaction is the result of [Log.Compact].
type Compaction struct {
	Passes     int // number of cleaner passes that ran; 0 if compaction was not due
	Segments   int // number of segments replaced
	Stats      compact.Stats
	DirtyRatio float64 // share of dirty bytes in the cleanable segments before compaction
	CleanedTo  int64   // first dirty offset after compaction
	// NextDue is the Unix time in milliseconds at which compaction may become due without further
	// appends, or 0 for never.
	NextDue int64
}

// errSegmentsChanged means that the log was truncated or its start offset advanced during
// compaction.
var errSegmentsChanged = errors.New("segments changed during compaction")

// compactionPlan describes the input of one cleaner pass.
type compactionPlan struct {
	segs        []*segment // the segments that the pass may rewrite, oldest first
	summaries   []segmentRecord
	from        int64 // first dirty offset
	dirty       int   // index of the first segment with dirty records
	bound       int64 // end offset of the last segment in segs
	start       int64
	truncations uint64
	result      Compaction
	due         bool
	// earliest is the timestamp of the first batch that has not been compacted yet. It is noTimestamp
	// if max.compaction.lag.ms is not set.
	earliest int64
}

func (l *segmentLog) Compact(ctx context.Context, p CompactionPolicy) (Compaction, error) {
	if p.Rule.Identity == nil {
		p.Rule = compact.ByKey()
	}
	if p.MapBytes <= 0 {
		p.MapBytes = 128 << 20
	}
	if err := l.ensureLoaded(); err != nil {
		return Compaction{}, err
	}
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	c := cleaner{
		files: &l.files, contents: &l.contents, reader: &l.reader, flusher: &l.flusher, writer: &l.writer,
		abortedTxns: l.AbortedTxns, ctx: ctx, policy: p,
	}
	return c.run()
}

// cleaner is one call of [Log.Compact]. It reads and writes without a lock, and takes the flusher's only
// to edit the manifest.
type cleaner struct {
	files       *logFiles
	contents    *logContents
	reader      *logReader
	flusher     *logFlusher
	writer      *logWriter
	abortedTxns func(from, to int64) ([]AbortedTxn, error)

	ctx          context.Context //nolint:containedctx // the cleaner lives for a single call
	policy       CompactionPolicy
	buf          []byte
	unpacedBytes int
}

func (c *cleaner) run() (Compaction, error) {
	var total Compaction
	for {
		plan, err := c.planCompaction()
		done := plan.result
		more := false
		isDue := plan.due || total.Passes > 0
		if err == nil && isDue && plan.from < plan.bound {
			done, more, err = c.compactOnce(plan)
		}
		if err != nil && c.changedSince(plan) {
			done.NextDue = c.policy.NowMillis
			err = nil
		}
		total.Segments += done.Segments
		total.Stats = total.Stats.Plus(done.Stats)
		if total.Passes == 0 {
			total.DirtyRatio = done.DirtyRatio
		}
		total.Passes += done.Passes
		total.CleanedTo = done.CleanedTo
		total.NextDue = done.NextDue
		if err != nil {
			return total, fmt.Errorf("compact %s: %w", c.files.info.TopicPartition, err)
		}
		if !more {
			return total, nil
		}
	}
}

// compactOnce runs one cleaner pass over as many dirty records as fit into the offset map. more is
// true if the map filled up, so that another pass is needed.
func (c *cleaner) compactOnce(plan compactionPlan) (_ Compaction, more bool, err error) {
	p := c.policy
	if err := c.flusher.flush(nil); err != nil {
		return plan.result, false, err
	}
	if p.Durable != nil {
		if err := p.Durable(plan.bound); err != nil {
			return plan.result, false, err
		}
	}
	if err := c.files.removeCleanedFiles(); err != nil {
		return plan.result, false, err
	}
	pass := compact.NewPass(compact.Options{
		Rule: p.Rule, NowMillis: p.NowMillis, DelayMillis: p.DelayMillis,
		DeleteRetentionMillis: p.DeleteRetentionMillis,
		Producers:             c.activeProducers(p.NowMillis), MapBytes: p.MapBytes, KeepDeletesFrom: p.KeepDeletesFrom,
	})
	full, err := c.buildOffsetMap(plan, pass)
	end := plan.bound
	if full {
		end = pass.End()
	}
	if err != nil || end <= plan.from {
		return plan.result, false, err
	}
	// Even if the offset map is full, the pass removes aborted and empty batches up to plan.bound.
	// Record that offset before any record is removed.
	if err := c.recordProgress(plan, func(m *manifest) { m.cleaningTo = max(m.cleaningTo, plan.bound) }); err != nil {
		return plan.result, false, err
	}
	out := plan.result
	out.Passes = 1
	pass.StartFiltering()
	out.Segments, err = c.rewriteSegments(plan, pass)
	out.Stats = pass.Stats()
	if due := pass.NextDue(); due > 0 && (out.NextDue == 0 || due < out.NextDue) {
		out.NextDue = due
	}
	if err != nil {
		return out, false, err
	}
	out.CleanedTo = end
	err = c.recordProgress(plan, func(m *manifest) {
		m.cleanedTo = max(m.cleanedTo, end)
		if m.cleaningTo <= end {
			m.cleaningTo = 0
		}
	})
	if err != nil {
		return out, false, err
	}
	c.files.logger().Info("log compacted", zap.Int64("compacted_to_offset", end),
		zap.Int("segments_replaced", out.Segments), zap.Int64("records_read", out.Stats.Records),
		zap.Int64("records_kept", out.Stats.RecordsKept), zap.Int64("bytes_read", out.Stats.Bytes),
		zap.Int64("bytes_kept", out.Stats.BytesKept))
	return out, full, nil
}

// changedSince reports whether the log was truncated or closed, or its start offset advanced,
// since planCompaction selected the segments. An error from compacting them is then expected and
// harmless.
func (c *cleaner) changedSince(plan compactionPlan) bool {
	c.contents.mu.RLock()
	defer c.contents.mu.RUnlock()
	return c.contents.closed || c.contents.truncations != plan.truncations || c.contents.start.Load() != plan.start
}

// planCompaction selects the cleanable segments and decides whether compaction is due.
func (c *cleaner) planCompaction() (compactionPlan, error) {
	p := c.policy
	c.flusher.mu.Lock()
	cleaned := c.flusher.set.cleanedTo
	c.flusher.mu.Unlock()
	c.contents.mu.RLock()
	plan := compactionPlan{truncations: c.contents.truncations, earliest: noTimestamp}
	segs := c.contents.segs[:len(c.contents.segs)-1]
	active := c.contents.activeSegment().base
	bound := min(active, p.HighWatermark)
	if unstable, ok := c.contents.producers.firstUnstable(c.contents.start.Load()); ok {
		bound = min(bound, unstable)
	}
	start := c.contents.start.Load()
	c.contents.mu.RUnlock()
	plan.start = start
	plan.from = max(cleaned, start)
	plan.result.CleanedTo = max(cleaned, start)
	plan.bound = messages.NoOffset
	clean := int64(0)
	dirty := int64(0)
	for i, s := range segs {
		v, err := c.contents.view(s)
		if err != nil {
			return plan, err
		}
		next := active
		if i+1 < len(segs) {
			next = segs[i+1].base
		}
		if next > bound {
			break
		}
		if next <= plan.from {
			clean += v.size
			plan.dirty = i + 1
		} else {
			if age := p.NowMillis - p.DelayMillis - v.maxTS; p.MinLagMillis > 0 && age < p.MinLagMillis {
				plan.result.NextDue = v.maxTS + p.MinLagMillis
				break
			}
			if plan.earliest == noTimestamp && p.MaxLagMillis > 0 && p.MaxLagMillis < math.MaxInt64 {
				if plan.earliest, err = c.files.firstBatchTimestamp(v); err != nil {
					return plan, err
				}
			}
			dirty += v.size
		}
		plan.segs = segs[:i+1]
		plan.bound = next
		plan.summaries = append(plan.summaries, segmentRecord{base: v.base, next: next, size: v.size})
	}
	plan.decideIfDue(p, clean, dirty)
	if p.Rule.FromStart {
		plan.due = plan.due || (p.Force && clean > 0)
		plan.from = start
		plan.dirty = 0
	}
	return plan, nil
}

func (plan *compactionPlan) decideIfDue(p CompactionPolicy, clean, dirty int64) {
	r := &plan.result
	if clean+dirty > 0 {
		r.DirtyRatio = float64(dirty) / float64(clean+dirty)
	}
	plan.due = dirty > 0 && (p.Force || r.DirtyRatio > p.MinDirtyRatio)
	if plan.earliest < 0 || dirty == 0 {
		return
	}
	lag := plan.earliest + p.MaxLagMillis
	plan.due = plan.due || p.NowMillis-p.DelayMillis > lag
	if !plan.due && (r.NextDue == 0 || lag < r.NextDue) {
		r.NextDue = lag + 1
	}
}

// activeProducers returns the producers whose last batch compaction must keep. It first expires
// idle producers. ApplyRetention normally does that, but never runs on a compact-only log.
func (c *cleaner) activeProducers(now int64) map[int64]compact.Active {
	c.writer.expireProducers(now)
	c.contents.mu.RLock()
	defer c.contents.mu.RUnlock()
	out := make(map[int64]compact.Active, len(c.contents.producers.entries))
	for id, p := range c.contents.producers.entries {
		out[id] = compact.Active{LastOffset: p.lastBatch().LastOffset, Epoch: p.ProducerEpoch}
	}
	return out
}

// recordProgress durably edits the manifest's compaction offsets. It fails instead if the log was
// truncated during the pass.
func (c *cleaner) recordProgress(plan compactionPlan, edit func(*manifest)) error {
	c.flusher.mu.Lock()
	defer c.flusher.mu.Unlock()
	if err := c.contents.checkNotTruncated(plan.truncations); err != nil {
		return err
	}
	return c.contents.failUnlessRetriable(c.flusher.set.commit(edit))
}

func (l *segmentLog) PurgedTo() int64 {
	if l.ensureLoaded() != nil {
		return math.MaxInt64
	}
	l.flusher.mu.Lock()
	defer l.flusher.mu.Unlock()
	return l.flusher.set.purgedTo
}

func (l *segmentLog) CleanerDependsOn(offset int64) (bool, error) {
	if err := l.ensureLoaded(); err != nil {
		return false, err
	}
	l.freeze()
	defer l.thaw()
	start := l.LogStart()
	firstDirtyOffset := l.flusher.set.compactedTo()
	if offset <= start || offset >= l.End() || firstDirtyOffset <= start {
		return false, nil
	}
	if offset < firstDirtyOffset {
		return true, nil
	}
	state, err := l.contents.producerStateAt(offset, offset)
	first, open := state.firstUnstable(start)
	return open && first < firstDirtyOffset, err
}
