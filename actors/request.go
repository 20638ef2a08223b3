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

// RoleCheckInterval is how often a request that waits looks whether the node that it went to
// still has the role that it was asked in.
const RoleCheckInterval = 100 * time.Millisecond

// RequestWhile sends a request and ends it with the error moved when still reports
// false: whoever was asked has been succeeded. A node that is stopped or cut off keeps
// its connections, so that nobody tells that it won't answer, and the deadline would be
// waited for while its successor is there.
func RequestWhile[T any](ctx context.Context, c clock.Clock, still func() bool, moved error, request func(ctx context.Context) (T, error)) (T, error) {
	ctx, end := context.WithCancelCause(ctx)
	var looking sync.WaitGroup
	defer looking.Wait()
	defer end(nil)
	looking.Go(func() {
		for c.Sleep(ctx, RoleCheckInterval) == nil {
			if !still() {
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
	NotReadyDelay  = 100 * time.Millisecond
	syncAgainTimes = 50
)

// RetryUntilReady repeats what a coordinator that is just coming can't answer yet.
func RetryUntilReady(ctx context.Context, wall clock.Clock, f func() error) error {
	for n := 0; ; n++ {
		err := f()
		soon := errors.Is(err, bus.ErrNotReady) || errors.Is(err, messages.ErrNotLeader) || errors.Is(err, messages.ErrCoordinatorLoading)
		if !soon || n >= syncAgainTimes || wall.Sleep(ctx, NotReadyDelay) != nil {
			return err
		}
	}
}
