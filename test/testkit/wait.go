package testkit

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/virtual"
)

// Timeout is how long a test waits for something that must happen. It is generous, because only
// a failing test waits that long, and a busy machine must not fail a correct one.
const Timeout = 2 * time.Minute

// pauseAfter returns how long Poll pauses once it has waited for some time. Short waits end promptly, and long ones do
// not compete with the code under test. On virtual time, a pause is free and only the checks cost anything.
func pauseAfter(waited time.Duration) time.Duration {
	if virtual.Network() != nil {
		return min(max(waited/2, 10*time.Millisecond), time.Second/2)
	}
	return min(max(waited/10, time.Millisecond), 50*time.Millisecond)
}

// Poll calls check until it returns nil or ctx ends. If ctx has no deadline, [Timeout] applies.
// The error wraps the cause of the end and the last error that check returned in time, because a
// later call usually reports only the timeout. Poll calls check at least once, always in the
// caller's goroutine, and works inside a synctest bubble.
func Poll(ctx context.Context, check func() error) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, Timeout)
		defer cancel()
	}
	start := time.Now()
	var last error
	for {
		err := check()
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		select {
		case <-time.After(pauseAfter(time.Since(start))):
		case <-ctx.Done():
			return fmt.Errorf("%w after %s: %w", context.Cause(ctx), time.Since(start).Round(time.Millisecond), last)
		}
	}
}

// Await calls check until it returns nil. After [Timeout], it fails the test with what and the
// last error. It also works in a cleanup function.
func Await(tb testing.TB, what string, check func() error) {
	tb.Helper()
	AwaitWithin(tb, Timeout, what, check)
}

// AwaitWithin is [Await] with another limit. Use it for work that can take longer than [Timeout],
// or to show that something happens before a longer timer of the code under test could cause it.
func AwaitWithin(tb testing.TB, limit time.Duration, what string, check func() error) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if err := Poll(ctx, check); err != nil {
		tb.Fatalf("waiting for %s: %v", what, err)
	}
}

// Eventually is [Await] for a condition that has no error to report. The optional message is
// formatted as in package require.
func Eventually(tb testing.TB, condition func() bool, msgAndArgs ...any) {
	tb.Helper()
	require.NoError(tb, Poll(context.Background(), func() error {
		if !condition() {
			return errors.New("the condition is false")
		}
		return nil
	}), msgAndArgs...)
}
