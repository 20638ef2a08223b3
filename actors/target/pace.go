package target

import (
	"sync/atomic"
	"time"

	"kagami/actors/guest"
	"kagami/fsm/feed"
)

const (
	// decideDelay is how soon a decision follows the end of an action.
	decideDelay = 20 * time.Millisecond
	// Each partition adds pollPerPartition to the interval, or idlePerPartition once nothing has happened for
	// idleAfter.
	pollPerPartition = 100 * time.Microsecond
	idlePerPartition = 250 * time.Microsecond
	idleAfter        = 3 * time.Second
	// idleIntervalMax limits the delay of the first record after an idle time.
	idleIntervalMax = time.Second
)

// pace says how often a feed reads the local logs and decides, both of which visit every partition. It is safe for
// concurrent use.
type pace struct {
	partitions atomic.Int64
	activeAt   atomic.Int64 // Unix milliseconds
	awaitsCopy atomic.Bool  // see [feed.Decision]; it counts as idle
}

func (p *pace) noteActivity(now time.Time) { p.activeAt.Store(now.UnixMilli()) }

// noteLogs takes two successive readings, and reports whether the limit of a log has changed.
func (p *pace) noteLogs(before, now *feed.Logs) (changed bool) {
	p.partitions.Store(int64(len(now.Of)))
	for tp, log := range now.Of {
		if earlier, read := before.Of[tp]; !read || log.Limit != earlier.Limit {
			p.noteActivity(now.Began)
			return true
		}
	}
	return false
}

func (p *pace) activeInterval() time.Duration {
	return max(guest.PollInterval, time.Duration(p.partitions.Load())*pollPerPartition)
}

func (p *pace) interval(now time.Time) time.Duration {
	if now.Sub(time.UnixMilli(p.activeAt.Load())) < idleAfter && !p.awaitsCopy.Load() {
		return p.activeInterval()
	}
	idle := min(idleIntervalMax, time.Duration(p.partitions.Load())*idlePerPartition)
	return max(p.activeInterval(), idle)
}

// isIdle reports whether the feed has slowed down. The results of actions then wait for the next regular decision.
func (p *pace) isIdle(now time.Time) bool { return p.interval(now) > p.activeInterval() }
