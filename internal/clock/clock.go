// Package clock makes time injectable. Components take a [Clock] instead of calling package time.
// Production code passes [Wall], and tests use either a fake or Wall under testing/synctest.
package clock

import (
	"context"
	"time"
)

// Clock provides the current time and timers.
type Clock interface {
	// Now is the current time.
	Now() time.Time
	// AfterFunc calls f once in its own goroutine after d, unless stop is called
	// first; stop reports whether it prevented the call.
	AfterFunc(d time.Duration, f func()) (stop func() bool)
	// Sleep waits for d and returns nil. If ctx ends first, it returns the context's cause.
	Sleep(ctx context.Context, d time.Duration) error
}

// Wall is the system clock.
type Wall struct{}

// Now calls time.Now.
func (Wall) Now() time.Time { return time.Now() }

// AfterFunc calls time.AfterFunc.
func (Wall) AfterFunc(d time.Duration, f func()) func() bool { return time.AfterFunc(d, f).Stop }

// Sleep implements [Clock].
func (Wall) Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 { // on virtual time, many concurrent timers without a duration make the race detector abort
		return context.Cause(ctx)
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// UntilTick returns the time until the next multiple of the interval since the Unix epoch, which is in (0, interval].
// Waking an idle process costs far more than most periodic tasks do, so they use it to wake together.
func UntilTick(c Clock, interval time.Duration) time.Duration {
	return interval - time.Duration(c.Now().UnixNano())%interval
}

// Tick sleeps for [UntilTick]. If ctx ends first, it returns the context's cause.
func Tick(ctx context.Context, c Clock, interval time.Duration) error {
	return c.Sleep(ctx, UntilTick(c, interval))
}
