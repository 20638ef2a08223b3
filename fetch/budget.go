package fetch

import (
	"context"
	"sync"
)

// Budget limits the memory used by data that has been fetched but not yet appended. All workers of
// a node share one Budget and stop sending requests while it is exhausted. Requests already in
// flight can exceed the limit by at most two responses per worker, because a slow one gives up its
// reservation.
type Budget struct {
	limit int64

	mu       sync.Mutex
	used     int64
	released chan struct{} // closed and replaced to wake waiters when bytes are released
}

// NewBudget returns a budget of limit bytes. A limit below 1 is treated as 1.
func NewBudget(limit int64) *Budget {
	return &Budget{limit: max(1, limit), released: make(chan struct{})}
}

// Used returns the number of bytes currently reserved.
func (b *Budget) Used() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Reserve waits until usage is below the limit and then reserves n bytes. It fails only if ctx
// ends first.
func (b *Budget) Reserve(ctx context.Context, n int64) error {
	for {
		b.mu.Lock()
		if b.used < b.limit {
			b.used += n
			b.mu.Unlock()
			return nil
		}
		wake := b.released
		b.mu.Unlock()
		select {
		case <-wake:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// tryReserve is like Reserve, but returns false instead of waiting.
func (b *Budget) tryReserve(n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.used >= b.limit {
		return false
	}
	b.used += n
	return true
}

// Take reserves n bytes without waiting, even above the limit. It accounts for data that is
// already in memory.
func (b *Budget) Take(n int64) {
	b.mu.Lock()
	b.used += n
	b.mu.Unlock()
}

// Release returns n reserved bytes to the budget.
func (b *Budget) Release(n int64) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used -= n
	if b.used < b.limit {
		close(b.released)
		b.released = make(chan struct{})
	}
}
