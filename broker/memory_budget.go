package broker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"kagami/messages/wire"
)

// errOverloaded closes a connection that could not get memory from a budget.
var errOverloaded = errors.New("memory limit for queued requests or responses reached")

// budgetWait is how long a connection waits for memory. After that the connection is closed, which
// frees its memory for other connections.
const budgetWait = 5 * time.Second

// memoryBudget limits the total size of the buffers of all connections. Buffers of up to
// budgetSmall bytes are exempt, because the connection limit already bounds their total.
type memoryBudget struct {
	name  string
	sem   *semaphore.Weighted // nil means unlimited
	limit int64
	// waiting counts blocked connections. While it is positive, slow senders are disconnected.
	waiting atomic.Int32
}

const budgetSmall = 16 << 10

func newBudget(name string, limit int64) *memoryBudget {
	b := &memoryBudget{name: name, limit: limit}
	if limit > 0 {
		b.sem = semaphore.NewWeighted(limit)
	}
	return b
}

// acquire reserves n bytes, waiting at most budgetWait, and returns the number of bytes to release
// later. That is 0 if the budget is unlimited or n is at most budgetSmall. If n exceeds the limit,
// acquire reserves the entire budget.
func (b *memoryBudget) acquire(ctx context.Context, n int) (taken int64, err error) {
	if b.sem == nil || n <= budgetSmall {
		return 0, nil
	}
	taken = min(int64(n), b.limit)
	if b.sem.TryAcquire(taken) {
		return taken, nil
	}
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	ctx, cancel := context.WithTimeoutCause(ctx, budgetWait, errOverloaded)
	defer cancel()
	if b.sem.Acquire(ctx, taken) != nil {
		return 0, fmt.Errorf("%d bytes of %s: %w", n, b.name, context.Cause(ctx))
	}
	return taken, nil
}

// resize changes a reservation from reservedBytes to n bytes. It returns the size of the caller's
// reservation, even on error.
func (b *memoryBudget) resize(ctx context.Context, reservedBytes int64, n int) (int64, error) {
	if b.sem != nil && reservedBytes+int64(n) > b.limit {
		// Acquiring all n bytes before releasing the old reservation would exceed the limit and
		// never succeed. Keep the old reservation and acquire only the difference.
		more, err := b.acquire(ctx, int(min(int64(n), b.limit)-reservedBytes))
		return reservedBytes + more, err
	}
	taken, err := b.acquire(ctx, n)
	if err != nil {
		return reservedBytes, err
	}
	b.release(reservedBytes)
	return taken, nil
}

func (b *memoryBudget) release(taken int64) {
	if b.sem != nil && taken > 0 {
		b.sem.Release(taken)
	}
}

// hasLargeResponse reports whether an API's response size grows with the size of the cluster. A
// response is charged to the memory budget only after it is built, so the semaphore
// Server.responseSlots limits how many large responses are built at once. Do not list APIs that
// wait for other nodes, because they would hold the semaphore while waiting.
func hasLargeResponse(key int16) bool {
	switch key {
	case 3, 32, 35, 46, 48, 60, 74, 75, wire.KeyListClusterMirrors, wire.KeyDescribeClusterMirrors, wire.KeyReadMetadataLog:
		return true
	default:
		return false
	}
}

// responseSlotsPerCPU limits how many large responses are built concurrently.
const responseSlotsPerCPU = 4

// acquireResponseSlot limits how many large responses are built at once. For an API with large
// responses, it acquires the Server.responseSlots semaphore. The returned function releases the
// semaphore and is idempotent.
func (s *Server) acquireResponseSlot(ctx context.Context, key int16) (release func(), err error) {
	if !hasLargeResponse(key) {
		return func() {}, nil
	}
	select {
	case s.responseSlots <- struct{}{}:
		released := false
		return func() {
			if !released {
				released = true
				<-s.responseSlots
			}
		}, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
