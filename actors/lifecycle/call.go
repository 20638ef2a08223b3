package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/internal/parallel"
	"kagami/messages"
)

// Ref addresses a running shard, which is the actor for one partition of a coordinator's internal
// topic.
type Ref struct {
	root    *actor.RootContext
	pid     *actor.PID
	term    term
	stopped <-chan struct{}
	cancel  context.CancelFunc
}

// Call sends a request to a coordinator's actor (a shard), which must embed [Server] or handle [Pending], and waits for
// the response. The error wraps [messages.ErrNotCoordinator] if the shard stops first, and
// [messages.ErrCoordinatorNotAvailable] if ctx ends or the optional channel abandoned is closed. As in
// Kafka, it is never a timeout, which is fatal for the Java client in most coordinator responses. The
// request may still take effect after an error.
func Call[Resp, Req any](ctx context.Context, to *Ref, req Req, abandoned <-chan struct{}) (resp Resp, err error) {
	reply := make(chan Resp, 1)
	to.root.Send(to.pid, Pending[Req, Resp]{Request: req, Reply: reply})
	select {
	case resp = <-reply:
		return resp, nil
	case <-to.stopped:
		return resp, messages.ErrNotCoordinator
	case <-abandoned:
	case <-ctx.Done():
	}
	return resp, fmt.Errorf("wait for the coordinator: %w", messages.ErrCoordinatorNotAvailable)
}

// inspect is a message that carries a function to run inside a shard's actor. The function gets an
// error if the shard is unavailable.
type inspect[Core any] func(core *Core, err error)

// List calls list with the in-memory state of every coordinator actor (shard) in s, inside that
// actor, and concatenates the results in no particular order. It fails if a shard is still loading.
func List[Core, T any](ctx context.Context, s *Set, list func(*Core) []T) ([]T, error) {
	type result struct {
		items []T
		err   error
	}
	running := s.Running()
	results := make(chan result, len(running))
	for _, ref := range running {
		ref.root.Send(ref.pid, inspect[Core](func(core *Core, err error) {
			if err != nil {
				results <- result{err: err}
				return
			}
			results <- result{items: list(core)}
		}))
	}
	var out []T
	for _, ref := range running {
		select {
		case r := <-results:
			if errors.Is(r.err, messages.ErrCoordinatorLoading) {
				return nil, r.err
			}
			out = append(out, r.items...)
		case <-ref.stopped:
			return nil, fmt.Errorf("list %s: %w", s.config.Kind, messages.ErrCoordinatorNotAvailable)
		case <-ctx.Done():
			return nil, fmt.Errorf("list %s: %w", s.config.Kind, messages.ErrTimedOut)
		}
	}
	return out, nil
}

const (
	fanOutParallelism = 64
	fanOutTimeout     = 15 * time.Second
)

// FanOut calls f for 0 to n-1 concurrently, under one common timeout, and waits for all calls.
func FanOut(ctx context.Context, n int, f func(ctx context.Context, i int)) {
	ctx, cancel := context.WithTimeoutCause(ctx, fanOutTimeout, messages.ErrTimedOut)
	defer cancel()
	parallel.For(n, fanOutParallelism, func(i int) { f(ctx, i) })
}
