package fetch

import (
	"context"
	"sync"

	"kagami/internal/parallel"
)

// appenderPool runs the goroutines that process a worker's queued responses. Different partitions are processed
// concurrently, and each partition's responses in order. It is safe for concurrent use.
type appenderPool struct {
	process    func(context.Context, *partition, queuedResponse)
	limit      int // WorkerConfig.Appenders
	limitSmall int // WorkerConfig.AppendersMax
	budget     *Budget
	wake       wakeup // signaled after each response
	done       sync.WaitGroup

	mu        sync.Mutex
	ready     []*partition // partitions with responses that wait for a goroutine to append them
	running   int          // number of appender goroutines
	appending int          // approximate number of bytes that are being appended now
}

func newAppenderPool(
	cfg WorkerConfig, wake wakeup, process func(context.Context, *partition, queuedResponse),
) *appenderPool {
	return &appenderPool{
		process:    process,
		limit:      cfg.Appenders,
		limitSmall: cfg.AppendersMax,
		budget:     cfg.Budget,
		wake:       wake,
	}
}

// schedule puts a partition in line to have its queued responses appended. It starts
// another appender goroutine unless the maximum number is already running.
func (a *appenderPool) schedule(ctx context.Context, p *partition) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ready = append(a.ready, p)
	if a.running >= a.limitLocked() {
		return
	}
	a.running++
	a.done.Go(func() { a.appendLoop(ctx) })
}

// backlog returns the approximate number of bytes that are fetched but not yet appended.
func (a *appenderPool) backlog() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.appending + a.waitingBytesLocked()
}

// waitingBytes returns the size of the queued responses that no appender goroutine has taken yet.
func (a *appenderPool) waitingBytes() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.waitingBytesLocked()
}

// wait returns when all appender goroutines have exited. It must not run concurrently with schedule.
func (a *appenderPool) wait() { a.done.Wait() }

func (a *appenderPool) waitingBytesLocked() (n int) {
	for _, p := range a.ready {
		n += p.pendingBytes()
	}
	return n
}

// limitLocked returns how many appender goroutines may run now: AppendersMax while the
// running appends total less than AppendersBytes, and Appenders otherwise.
func (a *appenderPool) limitLocked() int {
	if a.appending < AppendersBytes {
		return a.limitSmall
	}
	return a.limit
}

// appendLoop is the body of an appender goroutine. It processes the queued responses of one
// partition after another. It exits when no partition is waiting or too many appenders are running,
// so an idle worker has no appenders.
func (a *appenderPool) appendLoop(ctx context.Context) {
	parallel.GrowStack()
	for {
		a.mu.Lock()
		if len(a.ready) == 0 || a.running > a.limitLocked() {
			a.running--
			a.mu.Unlock()
			return
		}
		p := a.ready[0]
		a.ready = a.ready[1:]
		bytes := p.pendingBytes()
		a.appending += bytes
		a.mu.Unlock()
		more := a.processNextResponse(ctx, p)
		a.mu.Lock()
		a.appending -= bytes
		if more {
			// The partition has more queued responses. Put it at the back of the queue, because the
			// memory of a Fetch response is freed only when all partitions in it have been appended.
			a.ready = append(a.ready, p)
		}
		a.mu.Unlock()
		a.wake.signal()
	}
}

// processNextResponse processes a partition's oldest queued response, and reports whether the
// partition has more.
func (a *appenderPool) processNextResponse(ctx context.Context, p *partition) (more bool) {
	if item, ok := p.dequeue(); ok {
		a.process(ctx, p, item)
		p.finishResponse(item)
		a.budget.Release(int64(len(item.response.Batches)))
	}
	return p.staysScheduled()
}
