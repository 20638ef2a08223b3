package fetch

// A Fetch response can carry two signs that an application has finished some work: the records of a progress topic, and
// a log start offset that the application has raised (a purge). The worker holds both back until the results of that
// work have been copied. See docs/design/metadata-sync.md.

import (
	"context"
	"slices"
	"time"

	"kagami/messages"
)

// ProgressGate tells a worker when progress may take effect. Its methods must not block.
type ProgressGate interface {
	// PurgeHorizon returns a time by this node's clock. A purge of the topic may take effect if it was read from the
	// source at or before that time. The zero time allows no purge.
	PurgeHorizon(topic string) time.Time
	// RecordHorizon is like PurgeHorizon, but for the records of progress topics. It does not wait for the consistent
	// point, because that point may itself wait for these records, which can be part of transactions.
	RecordHorizon() time.Time
	// ProgressTopics selects the topics whose records are progress. It returns the same pointer for
	// as long as the selection is unchanged.
	ProgressTopics() *messages.Patterns
}

const (
	// heldRefetch is how often a progress partition is fetched while its records wait. It is below
	// StaleAfter, so that the lag stays known.
	heldRefetch = 5 * time.Second
	// sightingsMax limits the length of heldOffset.waiting.
	sightingsMax = 64
)

// sighting is an offset that the source reported in a response that arrived at the given time.
type sighting struct {
	at     time.Time
	offset int64
}

// heldOffset follows a growing offset on the source with a delay. Each reported value is allowed only once the horizon
// has reached the time of the report.
type heldOffset struct {
	allowed int64
	waiting []sighting // oldest first, with increasing offsets above allowed
}

// isNew reports whether offset is above all that were seen.
func (h *heldOffset) isNew(offset int64) bool {
	return offset > h.allowed && (len(h.waiting) == 0 || offset > h.waiting[len(h.waiting)-1].offset)
}

// advance records s, and raises allowed to the highest offset that was seen until the horizon.
func (h *heldOffset) advance(s sighting, horizon time.Time) {
	if h.isNew(s.offset) {
		if len(h.waiting) == sightingsMax {
			// Forget every second sighting. A forgotten offset is allowed together with the next sighting, which is
			// later and therefore safe.
			for i := range sightingsMax / 2 {
				h.waiting[i] = h.waiting[2*i]
			}
			h.waiting = h.waiting[:sightingsMax/2]
		}
		h.waiting = append(h.waiting, s)
	}
	for _, w := range h.waiting {
		if !w.at.After(horizon) {
			h.allowed = max(h.allowed, w.offset)
		}
	}
	h.waiting = slices.DeleteFunc(h.waiting, func(w sighting) bool { return w.offset <= h.allowed })
}

// heldProgress is the progress of one partition that waits for the horizon.
type heldProgress struct {
	end, logStart heldOffset
	patterns      *messages.Patterns // the selection from which isProgress was computed
	isProgress    bool
}

// recordsWait keeps a partition out of requests until the horizon reaches seenAt, or until refetchAt.
type recordsWait struct{ seenAt, refetchAt time.Time }

// appendAllowed carries out as much of a VerdictAppend as the horizon allows.
func (pr *processor) appendAllowed(
	ctx context.Context, p *partition, local LocalState, queued queuedResponse, d Decision,
) {
	held := false
	if pr.gate != nil {
		held = pr.holdRecords(p, queued, &d)
		if d.Restart < 0 {
			d.LogStart = pr.holdPurge(p, local, queued, d.LogStart)
		}
	}
	pr.appendUnlessCompacted(ctx, p, local, queued, d)
	if held {
		p.lag.recordAppend(pr.clock.Now(), 0) // the partition waits for others, so it is not stalled
		p.resumeAtLogEnd()
	}
}

// holdRecords removes from d the batches of a progress topic that must wait, and reports whether
// there were any. They are fetched again later.
func (pr *processor) holdRecords(p *partition, queued queuedResponse, d *Decision) bool {
	if patterns := pr.gate.ProgressTopics(); patterns != p.held.patterns {
		p.held.patterns = patterns
		p.held.isProgress = patterns.Match(p.tp.Topic)
	}
	if !p.held.isProgress || d.Scan.Batches == 0 {
		return false
	}
	end := &p.held.end
	next, _, _ := nextFetchPosition(d.Scan.Good, queued.offset, frameBytesMax)
	end.advance(sighting{queued.received, max(next, queued.response.HighWatermark)}, pr.gate.RecordHorizon())
	allowed := batchesBelow(d.Scan.Good, end.allowed)
	if len(allowed) == len(d.Scan.Good) || len(end.waiting) == 0 {
		return false
	}
	p.recordsWait.Store(&recordsWait{seenAt: end.waiting[0].at, refetchAt: pr.clock.Now().Add(heldRefetch)})
	d.Scan = Scan(p.tp, allowed, queued.offset, frameBytesMax)
	d.Fail = nil
	d.Near = false
	if len(allowed) == 0 && d.Restart >= 0 {
		d.Restart = messages.NoOffset
		d.LogStart = messages.NoOffset
	}
	return true
}

// batchesBelow returns the leading batches whose records are all below end. batches must be valid.
func batchesBelow(batches []byte, end int64) []byte {
	for n := 0; ; {
		h, size, _ := peekHeader(batches[n:], frameBytesMax)
		if size <= 0 || h.LastOffset() >= end {
			return batches[:n]
		}
		n += size
	}
}

// holdPurge returns the offset up to which the local log start may be raised now. sourceStart is the source's log start
// offset, or NoOffset. Records that have expired under the topic's retention are removed without waiting.
func (pr *processor) holdPurge(p *partition, local LocalState, queued queuedResponse, sourceStart int64) int64 {
	if sourceStart <= local.LogStart {
		p.purgeWait.Store(nil)
		return sourceStart
	}
	start := &p.held.logStart
	if start.isNew(sourceStart) {
		start.allowed = max(start.allowed, p.sink.ExpiredBelow(sourceStart, queued.response.HighWatermark))
	}
	start.advance(sighting{queued.received, sourceStart}, pr.gate.PurgeHorizon(p.tp.Topic))
	if len(start.waiting) == 0 {
		p.purgeWait.Store(nil)
	} else {
		p.purgeWait.Store(&sighting{start.waiting[0].at, sourceStart})
	}
	return min(sourceStart, start.allowed)
}

// recordsMustWait reports whether fetching p now would only bring records that are still held.
func (pl *planner) recordsMustWait(p *partition, now time.Time) bool {
	wait := p.recordsWait.Load()
	if wait == nil {
		return false
	}
	if now.Before(wait.refetchAt) && wait.seenAt.After(pl.gate.RecordHorizon()) {
		return true
	}
	p.recordsWait.CompareAndSwap(wait, nil)
	return false
}

// releasePurge handles a partition that an incremental response omitted. The source does not report an unchanged log
// start again. So once the horizon allows a held purge, releasePurge queues an empty response with that log start.
func (l *fetchLoop) releasePurge(
	ctx context.Context, p *partition, requested fetchEntry, version int16, e fetchTiming,
) {
	wait := p.purgeWait.Load()
	awaitsPurge := wait != nil && l.cfg.Progress != nil
	if !awaitsPurge || requested.refetchLast || wait.at.After(l.cfg.Progress.PurgeHorizon(p.tp.Topic)) {
		return
	}
	reply := PartitionResponse{
		HighWatermark:  p.reportedHW,
		LogStart:       wait.offset,
		DivergingEpoch: messages.NoEpoch,
		DivergingEnd:   messages.NoOffset,
	}
	queued := queuedResponse{offset: requested.position.offset, response: reply, version: version, fetchTiming: e}
	if _, wake := p.enqueue(queued, frameBytesMax); wake {
		l.appenders.schedule(ctx, p)
	}
}
