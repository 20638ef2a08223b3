package broker

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
)

// errOverloaded closes a connection that could not get memory from a budget.
var errOverloaded = errors.New("memory limit for queued requests or responses reached")

// budgetWait is how long a connection waits for memory. After that the connection is closed, which
// frees its memory for other connections.
const budgetWait = 5 * time.Second

// failoverBytesMax is the size of each budget that is reserved for failovers.
const failoverBytesMax = 32 << 20

// budgets holds the memory limits of one class of requests. The classes share nothing, so neither
// unauthenticated clients nor a flood of other requests can delay a failover.
type budgets struct {
	frames *memoryBudget // undecoded requests
	// These two hold the cost of the requests being handled (see requestCost). A budget serves its
	// waiters in order, so the few requests above largeRequestCost would otherwise hold up all others.
	requests, largeRequests *memoryBudget
	responses               *memoryBudget // encoded responses
	// responseSlots has a semaphore for each of largeResponseKeys.
	responseSlots map[int16]chan struct{}
}

const largeRequestCost = 8 << 20

// responseSlotsPerCPU limits how many large responses of one API are built concurrently.
const responseSlotsPerCPU = 2

// largeResponseKeys returns the APIs whose response grows with the state of the cluster. A response
// is charged to the memory budget only after it is built, so only a few of these are built at once.
func largeResponseKeys() []int16 {
	return []int16{
		keyMetadata, 9, 15, 16, 29, 31, 32, 35, 43, 46, 48, 50, 60, 61, 65, 66, 69, 74, 75, 77, 90,
		wire.KeyListClusterMirrors, wire.KeyDescribeClusterMirrors, wire.KeyReadMetadataLog, wire.KeyPlanMirrorStart,
		wire.KeyListQuarantine, wire.KeyReadQuarantine, wire.KeyCheckMirrorSource, wire.KeyPlanRewind,
		wire.KeyRelayToSource,
	}
}

// newBudgets returns the budgets of a class. class completes their names in error messages. A
// negative size means no limit.
func newBudgets(class string, requestBytes, responseBytes int64, clk clock.Clock) *budgets {
	b := &budgets{
		frames:        newBudget("requests"+class, requestBytes, clk),
		requests:      newBudget("decoded requests"+class, requestBytes, clk),
		largeRequests: newBudget("large decoded requests"+class, min(requestBytes, requestCostMax), clk),
		responses:     newBudget("responses"+class, responseBytes, clk),
		responseSlots: map[int16]chan struct{}{},
	}
	for _, key := range largeResponseKeys() {
		b.responseSlots[key] = make(chan struct{}, responseSlotsPerCPU*runtime.GOMAXPROCS(0))
	}
	return b
}

// budgetsFor returns the budgets for an authenticated client's request. A client that may alter a
// mirror gets the failover budgets for the mirror requests of a failover, and for the Metadata
// requests that follow one of them on the same connection.
func (c *conn) budgetsFor(who messages.Requester, key int16) *budgets {
	switch key {
	case wire.KeyStopMirrorTopics, wire.KeyListClusterMirrors, wire.KeyDescribeClusterMirrors:
		c.operator = c.s.guest == nil && c.s.deps.Authorizer.AllowedAny(who, OpAlter, KindClusterMirror)
	case keyMetadata:
	default:
		return c.s.shared
	}
	if c.operator {
		return c.s.failover
	}
	return c.s.shared
}

// reserveRequest reserves the cost of a request. The returned function releases it, and is
// idempotent and never nil.
func (b *budgets) reserveRequest(ctx context.Context, c *conn, cost int) (release func(), err error) {
	budget := b.requests
	if cost > largeRequestCost {
		budget = b.largeRequests
	}
	taken, err := budget.acquire(ctx, c, cost)
	return func() {
		budget.release(c, taken)
		taken = 0
	}, err
}

// acquireResponseSlot waits until a response of the API may be built. The returned function ends
// that and is idempotent.
func (b *budgets) acquireResponseSlot(ctx context.Context, key int16) (release func(), err error) {
	slots := b.responseSlots[key]
	if slots == nil {
		return func() {}, nil
	}
	select {
	case slots <- struct{}{}:
		return sync.OnceFunc(func() { <-slots }), nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// memoryBudget limits the total size of one kind of memory over all connections. Amounts of up to
// budgetSmall bytes are exempt, because the connection limit already bounds their total.
type memoryBudget struct {
	name  string
	sem   *semaphore.Weighted // nil means unlimited
	limit int64
	clock clock.Clock
	// waiting counts blocked connections. While it is positive, slow senders are disconnected.
	waiting atomic.Int32

	mu        sync.Mutex
	holders   map[*conn]int64 // reserved bytes by connection
	lastEvict time.Time
}

const budgetSmall = 16 << 10

func newBudget(name string, limit int64, clk clock.Clock) *memoryBudget {
	b := &memoryBudget{name: name, limit: limit, clock: clk, holders: map[*conn]int64{}}
	if limit > 0 {
		b.sem = semaphore.NewWeighted(limit)
	}
	return b
}

// acquire reserves n bytes for c, waiting at most budgetWait, and returns the number of bytes to
// release later. That is 0 if the budget is unlimited or n is at most budgetSmall. If n exceeds the
// limit, acquire reserves the entire budget.
func (b *memoryBudget) acquire(ctx context.Context, c *conn, n int) (taken int64, err error) {
	if b.sem == nil || n <= budgetSmall {
		return 0, nil
	}
	taken = min(int64(n), b.limit)
	if !b.sem.TryAcquire(taken) {
		if err := b.wait(ctx, taken); err != nil {
			return 0, fmt.Errorf("%d bytes of %s: %w", n, b.name, err)
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holders[c] += taken
	return taken, nil
}

// wait acquires n bytes, and meanwhile evicts idle holders once per stallInterval.
func (b *memoryBudget) wait(ctx context.Context, n int64) error {
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	for after := time.Duration(0); after < budgetWait; after += stallInterval {
		defer b.clock.AfterFunc(after, b.evictIdleHolders)()
	}
	ctx, cancel := context.WithTimeoutCause(ctx, budgetWait, errOverloaded)
	defer cancel()
	if b.sem.Acquire(ctx, n) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// evictInterval limits how often the holders of a budget are searched.
const evictInterval = 100 * time.Millisecond

// evictIdleHolders closes the connections that have held memory for stallInterval while they wait
// for a client: in a long poll, a rebalance, a quota delay or the write of a response.
func (b *memoryBudget) evictIdleHolders() {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.clock.Now()
	if now.Sub(b.lastEvict) < evictInterval {
		return
	}
	b.lastEvict = now
	for c, held := range b.holders {
		if since := c.idleSince.Load(); since != 0 && now.Sub(time.Unix(0, since)) >= stallInterval {
			c.s.connLog.warn("closed an idle client connection because others wait for its memory", c.clientLogField(),
				zap.String("budget", b.name), zap.Int64("bytes", held))
			c.evict()
		}
	}
}

// resize changes c's reservation from reservedBytes to n bytes. It returns the size of the
// reservation, even on error.
func (b *memoryBudget) resize(ctx context.Context, c *conn, reservedBytes int64, n int) (int64, error) {
	if b.sem != nil && reservedBytes+int64(n) > b.limit {
		// Acquiring all n bytes before releasing the old reservation would exceed the limit and
		// never succeed. Keep the old reservation and acquire only the difference.
		more, err := b.acquire(ctx, c, int(min(int64(n), b.limit)-reservedBytes))
		return reservedBytes + more, err
	}
	taken, err := b.acquire(ctx, c, n)
	if err != nil {
		return reservedBytes, err
	}
	b.release(c, reservedBytes)
	return taken, nil
}

func (b *memoryBudget) release(c *conn, taken int64) {
	if taken == 0 {
		return
	}
	b.mu.Lock()
	b.holders[c] -= taken
	if b.holders[c] == 0 {
		delete(b.holders, c)
	}
	b.mu.Unlock()
	b.sem.Release(taken)
}
