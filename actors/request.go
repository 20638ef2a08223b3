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

// RoleCheckInterval is how often [RequestWhile] checks whether the node that it called is still
// the controller or coordinator.
const RoleCheckInterval = 100 * time.Millisecond

// RequestWhile runs a request to a controller or coordinator, and cancels it with errMoved as soon
// as stillInRole reports that the target node has lost that role. Without this, a request to a
// frozen or unreachable node would wait for its full deadline, even after a successor has been
// elected.
func RequestWhile[T any](
	ctx context.Context, c clock.Clock, stillInRole func() bool, errMoved error,
	request func(ctx context.Context) (T, error),
) (T, error) {
	ctx, end := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer end(nil)
	watcher.Go(func() {
		for c.Sleep(ctx, RoleCheckInterval) == nil {
			if !stillInRole() {
				end(errMoved)
				return
			}
		}
	})
	return request(ctx)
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
		retriable := errors.Is(err, bus.ErrNotReady) || errors.Is(err, messages.ErrNotLeader) ||
			errors.Is(err, messages.ErrNotCoordinator) || errors.Is(err, messages.ErrCoordinatorLoading)
		if !retriable || n >= notReadyRetriesMax || clk.Sleep(ctx, NotReadyDelay) != nil {
			return err
		}
	}
}
