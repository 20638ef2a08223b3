package fetch

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"kagami/messages"
)

// Worker replicates the partitions of one mirror that one source broker leads, over a dedicated
// connection. It is safe for concurrent use.
//
// A single fetch loop sends requests and queues the responses by partition. Appender goroutines
// validate and append each partition's responses in order. The next request is in flight during
// those appends, and WorkerConfig.Credit limits how far fetching runs ahead.
//
// Worker only connects its parts. An arrow means "calls":
//
//	fetchLoop ----> planner ----------------------> partitionSet
//	  |   |                                              ^
//	  |   +-------> appenderPool ----> processor --------+
//	  |                                   |
//	  +-----------> connection <----------+
type Worker struct {
	cfg        WorkerConfig
	partitions *partitionSet
	conn       *connection
	appenders  *appenderPool
	wake       wakeup
	stats      *workerStats
	cancel     context.CancelCauseFunc
	loopDone   sync.WaitGroup
}

// NewWorker starts a worker that runs until ctx ends or Close is called. It does not connect until
// a partition is added.
func NewWorker(ctx context.Context, cfg WorkerConfig) (*Worker, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	log := cfg.Log.With(zap.String(messages.FieldMirror, cfg.Mirror),
		zap.Int32(messages.FieldSource, int32(cfg.SourceBroker)), zap.String("worker", cfg.Name()))
	conn, err := newConnection(ctx, cfg, log)
	if err != nil {
		return nil, err
	}
	wake := newWakeup()
	stats := cfg.Stats.registerWorker(cfg)
	partitions := newPartitionSet(cfg.Budget, wake)
	responses := &processor{
		log: log, clock: cfg.Clock, conn: conn, partitions: partitions, gate: cfg.Progress,
		sourceBroker: cfg.SourceBroker, backoff: cfg.Backoff, appendBytesMax: cfg.AppendBytesMax,
	}
	appenders := newAppenderPool(cfg, wake, responses.processResponse)
	loop := &fetchLoop{
		cfg: cfg, log: log, clock: cfg.Clock, conn: conn, planner: newPlanner(cfg, partitions), appenders: appenders,
		wake: wake, stats: stats, window: window{limit: cfg.WindowMaxBytes, scale: 1}, lastBytes: reserveMin,
	}
	ctx, cancel := context.WithCancelCause(ctx)
	w := &Worker{
		cfg:        cfg,
		partitions: partitions,
		conn:       conn,
		appenders:  appenders,
		wake:       wake,
		stats:      stats,
		cancel:     cancel,
	}
	w.loopDone.Go(func() { loop.run(ctx) })
	return w, nil
}

// Config returns the worker's configuration with defaults applied.
func (w *Worker) Config() WorkerConfig { return w.cfg }

// Len returns the number of partitions that the worker is mirroring.
func (w *Worker) Len() int { return w.partitions.len() }

// Add starts mirroring a partition from the end of its local log, replacing any earlier assignment
// of that partition. It fails with [ErrClosed] after Close.
func (w *Worker) Add(ctx context.Context, a Assignment) error {
	if err := w.partitions.remove(ctx, a.TopicPartition); err != nil {
		return err
	}
	return w.partitions.add(newPartition(a, w.cfg.PartitionMaxBytes))
}

// Remove stops mirroring a partition and discards its queued data. Once it returns nil, the worker
// no longer writes to the sink. If ctx ends first, one write may still be running. Removing an
// unknown partition does nothing.
func (w *Worker) Remove(ctx context.Context, tp messages.TopicPartition) error {
	return w.partitions.remove(ctx, tp)
}

// SetThrottled sets whether a partition is subject to the throttle
// (mirror.replication.throttled.replicas).
func (w *Worker) SetThrottled(tp messages.TopicPartition, throttled bool) {
	if p := w.partitions.get(tp); p != nil {
		p.setThrottled(throttled)
		w.wake.signal()
	}
}

// Close stops the worker and waits for its goroutines. It sends no events and is idempotent.
func (w *Worker) Close() error {
	if w.partitions.close() {
		w.cancel(ErrClosed)
		w.conn.close()
		w.stats.close()
	}
	// Only the fetch loop starts appenders, so no new one can start once it has ended.
	w.loopDone.Wait()
	w.appenders.wait()
	return nil
}
