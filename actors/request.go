package actors

import (
	"context"
	"errors"
	"sync"
	"time"

	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
)

// RoleCheckInterval is how often [RequestWhile] checks whether the target of a request still has
// its role.
const RoleCheckInterval = 100 * time.Millisecond

// RequestWhile runs request and cancels it with the cause moved as soon as unchanged returns
// false. A frozen or partitioned node keeps its connections open, so the caller would otherwise
// wait for its full deadline even though a successor has been elected.
func RequestWhile[T any](ctx context.Context, c clock.Clock, unchanged func() bool, moved error, request func(ctx context.Context) (T, error)) (T, error) {
	ctx, end := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer end(nil)
	watcher.Go(func() {
		for c.Sleep(ctx, RoleCheckInterval) == nil {
			if !unchanged() {
				end(moved)
				return
			}
		}
	})
	return request(ctx)
}

// Parallel calls f for 0 to n-1 in at most limit goroutines at a time and waits for all calls.
func Parallel(n, limit int, f func(i int)) {
	var running sync.WaitGroup
	slots := make(chan struct{}, limit)
	for i := range n {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	running.Wait()
}

const (
	// NotReadyDelay is the delay before retrying a request to a coordinator that is not ready.
	NotReadyDelay      = 100 * time.Millisecond
	notReadyRetriesMax = 50
)

// RetryUntilReady calls f and retries for about five seconds while its error says that the target
// is still starting, loading or moving.
func RetryUntilReady(ctx context.Context, clk clock.Clock, f func() error) error {
	for n := 0; ; n++ {
		err := f()
		retriable := errors.Is(err, bus.ErrNotReady) || errors.Is(err, messages.ErrNotLeader) || errors.Is(err, messages.ErrCoordinatorLoading)
		if !retriable || n >= notReadyRetriesMax || clk.Sleep(ctx, NotReadyDelay) != nil {
			return err
		}
	}
}
