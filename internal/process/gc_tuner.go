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
	// The gcTuner reads the garbage collector's statistics every heapTick. The node counts as busy once two
	// collections are less than heapBusyGap apart, and as idle after heapIdleAfter without one.
	heapTick      = 250 * time.Millisecond
	heapBusyGap   = 2 * time.Second
	heapIdleAfter = 20 * time.Second
	// heapTickBusy replaces heapTick while collections remain that frequent. GOGC is a percentage of the live heap,
	// and a few fetch responses can make the live heap several times larger. The tuner must then
	// lower GOGC quickly, or the heap would grow by much more than heapHeadroom.
	heapTickBusy = 20 * time.Millisecond

	percentDefault = 100
	percentMax     = 2000
)

// gcPercentForHeap returns the GOGC value that lets a live heap of the given size grow by heapHeadroom, or by three times
// the bytes that a collection has to scan, which decide what it costs. It is never below Go's default.
func gcPercentForHeap(live, scanned uint64) int {
	if live == 0 {
		return percentMax
	}
	headroom := float64(max(heapHeadroom, 3*min(scanned, live)))
	return int(min(percentMax, max(percentDefault, math.Ceil(headroom*100/float64(live)))))
}

// gcTuner raises GOGC while the node is busy. When the node becomes idle, it restores the default
// and forces a collection to release memory.
type gcTuner struct {
	read    func() (cycles, live, scanned uint64)
	set     func(percent int)
	collect func()

	cycles uint64
	last   time.Time     // when a collection was last observed
	gap    time.Duration // between the last two collections
	busy   bool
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
		for c.Sleep(ctx, k.interval(c.Now())) == nil {
			k.tick(c.Now())
		}
	})
	return func() {
		cancel()
		done.Wait()
	}
}

func (t *gcTuner) interval(now time.Time) time.Duration {
	if t.busy && t.gap < heapBusyGap && now.Sub(t.last) < heapBusyGap {
		return heapTickBusy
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
	switch {
	case seen > 0 && (t.busy || t.gap < heapBusyGap):
		t.busy = true
		t.set(gcPercentForHeap(live, scanned))
	case t.busy && now.Sub(t.last) >= heapIdleAfter:
		t.busy = false
		t.set(percentDefault)
		t.collect()
		t.cycles, _, _ = t.read()
	}
}

func readHeap() (cycles, live, scanned uint64) {
	s := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}, {Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/heap:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64(), s[1].Value.Uint64(), s[2].Value.Uint64()
}
