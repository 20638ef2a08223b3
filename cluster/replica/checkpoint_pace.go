package replica

// A checkpoint is never urgent while the journal has room, because the journal holds the operations until then. If it
// flushed all logs at once, the journal's own syncs would wait behind that burst, and with them every append.

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"kagami/internal/clock"
)

// These are relative to the checkpoint interval.
const (
	flushesPerInterval = 25 // unless the flushes would then take longer than pacedIntervalsMax
	pacedIntervalsMax  = 6
	// A checkpoint stops waiting for anything after delayedIntervalsMax, or after one interval for every
	// flushesPerDelayedInterval logs if that is later. Its own flushes would otherwise use up the time.
	delayedIntervalsMax       = 12
	flushesPerDelayedInterval = 1000
)

// pace says how quickly a checkpoint flushes its logs.
type pace struct {
	parallel int // how many at once
	// await blocks until the next one may be flushed. It returns false if the node is shutting down, which flushes the
	// remaining logs by itself. Calls may be concurrent.
	await func() bool
}

// atOnce flushes without pauses, and so many logs at a time that one syncfs call serves several of them.
var atOnce = pace{parallel: 64, await: func() bool { return true }}

// pacedParallel is low enough that each log is synced by itself. A sync of the file system would also write the last
// page of every other busy log.
const pacedParallel = 8

// periodicPace returns the pace of the next periodic checkpoint.
func (rep *Replicator) periodicPace(ctx context.Context) pace {
	if rep.NeedsTrim() || rep.heldBack.Load() { // a pin is released after a number of checkpoints
		return atOnce
	}
	rep.dirtyMu.Lock()
	changed := len(rep.dirty)
	rep.dirtyMu.Unlock()
	p := newPacer(rep.clock, rep.opts.CheckpointInterval, changed, &rep.roleChangedAt, rep.NeedsTrim)
	return pace{parallel: pacedParallel, await: func() bool { return p.await(ctx) }}
}

func (rep *Replicator) noteRoleChange() { rep.roleChangedAt.Store(rep.clock.Now().UnixNano()) }

// pacer spreads the flushes of one checkpoint evenly. It suspends them while partitions change their mode or leader, as
// in a failover, because clients wait for that.
type pacer struct {
	clock         clock.Clock
	step          time.Duration // between two flushes
	quiet         time.Duration // after a role change
	latest        time.Time     // from then on, nothing waits
	roleChangedAt *atomic.Int64 // in Unix nanoseconds
	isUrgent      func() bool

	mu   sync.Mutex
	next time.Time
}

func newPacer(
	c clock.Clock, interval time.Duration, flushes int, roleChangedAt *atomic.Int64, isUrgent func() bool,
) *pacer {
	delayMax := time.Duration(max(delayedIntervalsMax, flushes/flushesPerDelayedInterval)) * interval
	return &pacer{
		clock: c, step: min(interval/flushesPerInterval, pacedIntervalsMax*interval/time.Duration(max(1, flushes))),
		quiet: interval / 2, latest: c.Now().Add(delayMax), roleChangedAt: roleChangedAt,
		isUrgent: isUrgent,
	}
}

// await blocks until the next flush may begin. It returns false if ctx has ended.
func (p *pacer) await(ctx context.Context) bool {
	for {
		wait, ok := p.takeTurn()
		if p.clock.Sleep(ctx, wait) != nil || ok {
			return ctx.Err() == nil
		}
	}
}

// takeTurn returns how long to wait. If ok is false, the caller must ask again afterwards.
func (p *pacer) takeTurn() (wait time.Duration, ok bool) {
	now := p.clock.Now()
	if !now.Before(p.latest) || p.isUrgent() {
		return 0, true
	}
	if wait = time.Unix(0, p.roleChangedAt.Load()).Add(p.quiet).Sub(now); wait > 0 {
		return min(wait, p.quiet), false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	wait = max(0, p.next.Sub(now))
	p.next = now.Add(wait + p.step)
	return wait, true
}
