package fetch

import (
	"context"
	"math"
	"time"

	"kagami/internal/clock"
)

// forever is a wait without a timeout.
const forever = time.Duration(math.MaxInt64)

// wakeup tells the fetch loop that a partition may have become fetchable. It holds at most one pending signal.
type wakeup chan struct{}

func newWakeup() wakeup { return make(wakeup, 1) }

// signal ends the current or the next wait. It never blocks.
func (w wakeup) signal() {
	select {
	case w <- struct{}{}:
	default:
	}
}

// discard drops a pending signal.
func (w wakeup) discard() {
	select {
	case <-w:
	default:
	}
}

// wait returns when d has passed, signal is called or ctx ends.
func (w wakeup) wait(ctx context.Context, c clock.Clock, d time.Duration) {
	var expired chan struct{}
	if d != forever {
		expired = make(chan struct{})
		stop := c.AfterFunc(d, func() { close(expired) })
		defer stop()
	}
	select {
	case <-w:
	case <-expired:
	case <-ctx.Done():
	}
}
