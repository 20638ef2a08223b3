package fetch

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/internal/network"
	"kagami/internal/parallel"
	"kagami/messages"
)

// Worker replicates the partitions of one mirror that one source broker leads, over a dedicated
// connection. It is safe for concurrent use.
//
// A single fetch loop sends requests and queues the responses by partition. Appender goroutines
// validate and append each partition's responses in order. The next request is in flight during
// those appends, and WorkerConfig.Credit limits how far fetching runs ahead.
type Worker struct {
	cfg    WorkerConfig
	log    *zap.Logger
	clock  clock.Clock
	client *kgo.Client
	cancel context.CancelCauseFunc
	outage *atomic.Bool  // the last request received no response
	wake   chan struct{} // wakes the fetch loop; has capacity one
	done   sync.WaitGroup

	// Only the fetch loop accesses these fields.
	session session
	// order lists the partitions as they appear in a Fetch request. It is rotated, because the first
	// partitions can fill a response and starve the others.
	order          []*partition
	backoffUntil   time.Time // end of a backoff, of gathering or of the source's throttle time
	failedRequests int       // consecutive requests without a response
	sessionErrors  int
	lastBytes      int64
	latency        *latencyMeter
	// checkedDials is how many connections had been opened when the broker's cluster id was last
	// verified. A higher count triggers a new check.
	checkedDials int64
	otherCluster bool // set if the last cluster id check found a cluster other than the source
	// seenDials is how many connections had been opened when the last response arrived. A higher
	// count reveals a reconnect.
	seenDials       int64
	stats           *workerStats
	window          window
	pace            network.Pace
	received        *network.Progress
	servedTopics    map[string]bool // the topics with records in the last response, if that was slow
	lastPlan        fetchPlan
	spareEntries    []fetchEntry // spare slice that saves an allocation when the next request is built
	sparePartitions []*partition

	mu                sync.Mutex
	partitions        map[messages.TopicPartition]*partition
	changed           bool // a partition was added or removed, so the order field is out of date
	removedPartitions []messages.TopicPartition
	ready             []*partition // partitions with responses that wait for a goroutine to append them
	appenders         int
	appending         int // approximate number of bytes that are being appended now
	closed            bool
}

// NewWorker starts a worker that runs until ctx ends or Close is called. It does not connect until
// a partition is added.
func NewWorker(ctx context.Context, cfg WorkerConfig) (*Worker, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	log := cfg.Log.With(zap.String(messages.FieldMirror, cfg.Mirror), zap.Int32(messages.FieldSource, int32(cfg.SourceBroker)), zap.String("worker", cfg.Name()))
	outage, wait, received := &atomic.Bool{}, &latencyMeter{clock: cfg.Clock}, &network.Progress{}
	client, err := newClient(ctx, clientOptions{
		config: cfg.Source, clientID: cfg.ClientID(), seeds: []string{cfg.Address}, timeout: cfg.RequestTimeout, log: log, quiet: outage.Load, latency: wait, received: received,
	})
	if err != nil {
		return nil, fmt.Errorf("open connection to source %s: %w", cfg.Address, err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	w := &Worker{
		cfg: cfg, log: log, clock: cfg.Clock, client: client, cancel: cancel, outage: outage,
		wake: make(chan struct{}, 1), partitions: make(map[messages.TopicPartition]*partition), lastBytes: 64 << 10,
		latency: wait, received: received, stats: cfg.Stats.registerWorker(cfg), window: window{limit: cfg.WindowMaxBytes, scale: 1},
	}
	w.done.Go(func() { w.run(ctx) })
	return w, nil
}

// Config returns the worker's configuration with defaults applied.
func (w *Worker) Config() WorkerConfig { return w.cfg }

// Len returns the number of partitions that the worker is mirroring.
func (w *Worker) Len() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := 0
	for _, p := range w.partitions {
		if !p.isRemoved() {
			n++
		}
	}
	return n
}

// Add starts mirroring a partition from the end of its local log, replacing any earlier assignment
// of that partition. It fails with [ErrClosed] after Close.
func (w *Worker) Add(ctx context.Context, a Assignment) error {
	if err := w.Remove(ctx, a.TopicPartition); err != nil {
		return err
	}
	p := newPartition(a, w.cfg.PartitionMaxBytes)
	w.mu.Lock()
	if w.closed {
		w.mu.Unlock()
		return fmt.Errorf("add %s: %w", a.TopicPartition, ErrClosed)
	}
	w.partitions[a.TopicPartition] = p
	w.changed = true
	w.mu.Unlock()
	w.wakeLoop()
	return nil
}

// Remove stops mirroring a partition and discards its queued data. Once it returns nil, the worker
// no longer writes to the sink. If ctx ends first, one write may still be running. Removing an
// unknown partition does nothing.
func (w *Worker) Remove(ctx context.Context, tp messages.TopicPartition) error {
	w.mu.Lock()
	p := w.partitions[tp]
	w.mu.Unlock()
	if p == nil {
		return nil
	}
	running := p.remove(w.cfg.Budget)
	if running != nil {
		select {
		case <-running:
		case <-ctx.Done():
			return fmt.Errorf("remove %s: %w", tp, context.Cause(ctx))
		}
	}
	w.mu.Lock()
	if w.partitions[tp] == p {
		delete(w.partitions, tp)
		w.changed = true
		w.removedPartitions = append(w.removedPartitions, tp)
	}
	w.mu.Unlock()
	w.wakeLoop()
	return nil
}

// SetThrottled sets whether a partition is subject to the throttle
// (mirror.replication.throttled.replicas).
func (w *Worker) SetThrottled(tp messages.TopicPartition, throttled bool) {
	w.mu.Lock()
	p := w.partitions[tp]
	w.mu.Unlock()
	if p != nil {
		p.setThrottled(throttled)
		w.wakeLoop()
	}
}

// Close stops the worker and waits for its goroutines. It sends no events and is idempotent.
func (w *Worker) Close() error {
	w.mu.Lock()
	first := !w.closed
	w.closed = true
	all := maps.Clone(w.partitions) // a concurrent Remove changes the map
	w.mu.Unlock()
	if first {
		for _, p := range all {
			p.remove(w.cfg.Budget)
		}
		w.cancel(ErrClosed)
		w.client.Close()
		w.stats.close()
	}
	w.done.Wait()
	return nil
}

func (w *Worker) wakeLoop() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// scheduleAppender puts a partition in line to have its queued responses appended. It starts
// another appender goroutine unless the maximum number is already running.
func (w *Worker) scheduleAppender(ctx context.Context, p *partition) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ready = append(w.ready, p)
	if w.appenders >= w.appenderLimitLocked() {
		return
	}
	w.appenders++
	w.done.Go(func() { w.appendLoop(ctx) })
}

// appendBacklog returns the approximate number of bytes that are fetched but not yet appended.
func (w *Worker) appendBacklog() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.appending + w.waitingBytesLocked()
}

// appendersSaturated reports whether the fetched data that is waiting for an appender goroutine
// exceeds both AppendersBytes and the size of two full responses. Fetching more would then only use
// memory. Only the fetch loop may call it.
func (w *Worker) appendersSaturated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.waitingBytesLocked() > max(AppendersBytes, 2*int(w.window.size(w.cfg.MaxBytes)))
}

func (w *Worker) waitingBytesLocked() (n int) {
	for _, p := range w.ready {
		n += p.pendingBytes()
	}
	return n
}

// appenderLimitLocked returns how many appender goroutines may run now: AppendersMax while the
// running appends total less than AppendersBytes, and Appenders otherwise.
func (w *Worker) appenderLimitLocked() int {
	if w.appending < AppendersBytes {
		return w.cfg.AppendersMax
	}
	return w.cfg.Appenders
}

// appendLoop is the body of an appender goroutine. It processes the queued responses of one
// partition after another. It exits when no partition is waiting or too many appenders are running,
// so an idle worker has no appenders.
func (w *Worker) appendLoop(ctx context.Context) {
	parallel.GrowStack()
	for {
		w.mu.Lock()
		if len(w.ready) == 0 || w.appenders > w.appenderLimitLocked() {
			w.appenders--
			w.mu.Unlock()
			return
		}
		p := w.ready[0]
		w.ready = w.ready[1:]
		bytes := p.pendingBytes()
		w.appending += bytes
		w.mu.Unlock()
		more := w.processNextResponse(ctx, p)
		w.mu.Lock()
		w.appending -= bytes
		if more {
			// The partition has more queued responses. Put it at the back of the queue, because the
			// memory of a Fetch response is freed only when all partitions in it have been appended.
			w.ready = append(w.ready, p)
		}
		w.mu.Unlock()
		w.wakeLoop()
	}
}

// processNextResponse processes a partition's oldest queued response, and reports whether the
// partition has more.
func (w *Worker) processNextResponse(ctx context.Context, p *partition) (more bool) {
	if item, ok := p.dequeue(); ok {
		w.processResponse(ctx, p, item)
		p.finishResponse(item)
		w.cfg.Budget.Release(int64(len(item.response.Batches)))
	}
	return p.staysScheduled()
}

// evictPartition removes a partition that the worker cannot continue to fetch, and sends the event
// e, which gives the reason, to the partition's Notify function.
func (w *Worker) evictPartition(p *partition, e Event) {
	p.remove(w.cfg.Budget)
	w.mu.Lock()
	w.changed = true
	w.removedPartitions = append(w.removedPartitions, p.tp)
	w.mu.Unlock()
	p.notify(e)
	w.wakeLoop()
}
