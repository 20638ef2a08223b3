package process

import (
	"context"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"kagami/internal/clock"
)

const (
	// heapHeadroom is how many bytes a busy node may allocate between garbage collections.
	// Mirroring allocates every fetch response but retains little, so with Go's default a node
	// with few partitions would collect every few responses.
	heapHeadroom = 96 << 20
	// The node counts as busy once two collections are less than heapBusyGap apart, and as idle after
	// heapIdleAfter without one.
	heapBusyGap   = 2 * time.Second
	heapIdleAfter = time.Minute
	// The gcTuner reads the garbage collector's statistics every heapTick, and every heapTickRapid while collections
	// are less than heapRapidGap apart. GOGC is a percentage of the live heap, and a few fetch responses can make
	// that several times larger. The tuner must then lower GOGC quickly, or the heap would grow by much more than
	// heapHeadroom.
	heapTick      = 100 * time.Millisecond
	heapTickRapid = 20 * time.Millisecond
	heapRapidGap  = 500 * time.Millisecond
	// goalDecayDivisor gives the share by which a collection may lower a busy node's heap goal. The live heap varies
	// with JetStream's caches. If the goal followed it, the runtime would keep releasing pages and faulting them in
	// again.
	goalDecayDivisor = 100

	percentDefault = 100
	percentMax     = 2000
)

// heapGoal returns the size to which a live heap may grow: by heapHeadroom, or by three times the bytes that a
// collection has to scan, which decide what it costs.
func heapGoal(live, scanned uint64) uint64 { return live + max(heapHeadroom, 3*min(scanned, live)) }

// gcPercentForGoal returns the GOGC value that lets a live heap grow to goal. It is never below Go's default.
func gcPercentForGoal(live, goal uint64) int {
	if live == 0 {
		return percentMax
	}
	return int(min(percentMax, max(percentDefault, math.Ceil(float64(goal-live)*100/float64(live)))))
}

// gcTuner raises GOGC while the node is busy. When the node becomes idle, it restores the default
// and forces a collection to release memory.
type gcTuner struct {
	read    func() (cycles, live, scanned uint64)
	set     func(percent int)
	collect func()

	cycles uint64
	last   time.Time     // when a collection was last observed
	gap    time.Duration // between the last two collections, or since the last one if that is longer
	goal   uint64        // in bytes, or 0 while the node is idle
}

// StartGCTuner runs a gcTuner until stop is called. It does nothing if the user has set GOGC.
func StartGCTuner(ctx context.Context, c clock.Clock) (stop func()) {
	if os.Getenv("GOGC") != "" {
		return func() {}
	}
	k := &gcTuner{read: readHeap, set: func(p int) { debug.SetGCPercent(p) }, collect: runtime.GC}
	ctx, cancel := context.WithCancel(ctx)
	var done sync.WaitGroup
	done.Go(func() {
		for clock.Tick(ctx, c, k.interval()) == nil {
			k.tick(c.Now())
		}
	})
	return func() {
		cancel()
		done.Wait()
	}
}

func (t *gcTuner) interval() time.Duration {
	if t.gap < heapRapidGap {
		return heapTickRapid
	}
	return heapTick
}

func (t *gcTuner) tick(now time.Time) {
	cycles, live, scanned := t.read()
	seen := cycles - t.cycles
	t.cycles = cycles
	if seen > 0 {
		t.last, t.gap = now, now.Sub(t.last)
	}
	if seen > 1 {
		t.gap = 0
	}
	t.gap = max(t.gap, now.Sub(t.last))
	switch busy := t.goal > 0; {
	case seen > 0 && (busy || t.gap < heapBusyGap):
		t.goal = max(heapGoal(live, scanned), t.goal-t.goal/goalDecayDivisor)
		t.set(gcPercentForGoal(live, t.goal))
	case busy && now.Sub(t.last) >= heapIdleAfter:
		t.goal = 0
		t.set(percentDefault)
		t.collect()
		t.cycles, _, _ = t.read()
	}
}

func readHeap() (cycles, live, scanned uint64) {
	s := []metrics.Sample{
		{Name: "/gc/cycles/total:gc-cycles"}, {Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/heap:bytes"},
	}
	metrics.Read(s)
	return s[0].Value.Uint64(), s[1].Value.Uint64(), s[2].Value.Uint64()
}
