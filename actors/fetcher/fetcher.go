package fetcher

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/messages"
)

// Key identifies one of a mirror's fetchers on this node.
type Key struct {
	Broker messages.NodeID // id of the source broker to fetch from
	Number int32
}

// String returns "broker-number", the suffix of the actor's name.
func (k Key) String() string { return fmt.Sprintf("%d-%d", k.Broker, k.Number) }

// Messages between a mirror and its fetchers. Every Add and Remove gets one Done in response,
// unless the fetcher sends Stopped first.
type (
	// Add starts fetching a partition, or replaces its assignment.
	Add struct {
		Assignment fetch.Assignment
		Number     int64 // request number, echoed in Done
	}
	// Remove stops fetching a partition. Done is sent once no append to the partition's log is
	// running.
	Remove struct {
		Partition messages.TopicPartition
		Number    int64
	}
	// Done is the response to Add and Remove.
	Done struct {
		Partition messages.TopicPartition
		Number    int64
		Err       error
	}
	// Stopped reports that the fetcher has shut down and that none of its appends is still
	// running.
	Stopped struct{ ID int64 }
	// Throttle turns throttling of a partition on or off. It has no response.
	Throttle struct {
		Partition messages.TopicPartition
		Throttled bool
	}
)

// fetcher controls which partitions one worker fetches. The worker appends directly to the logs.
// Requests for the same partition are executed in order.
type fetcher struct {
	id        int64           // identifies this fetcher to the parent mirror actor
	ctx       context.Context //nolint:containedctx // canceled when the actor stops
	cancel    context.CancelFunc
	config    fetch.WorkerConfig
	worker    *fetch.Worker
	workerErr error // why the worker is nil: it failed to start or was closed
	workers   *sync.WaitGroup
	log       *zap.Logger
	// Pending adds and removes per partition; the first of each queue is running.
	queues map[messages.TopicPartition][]operation
}

// operation adds or removes one partition, which may block until an append has finished.
type operation struct {
	number int64
	run    func(ctx context.Context, w *fetch.Worker) error
}

// Producer returns the protoactor producer of a fetcher actor. The fetcher reports id in [Stopped]
// and adds its goroutines to the workers wait group.
//
// If the actor panics, its restarted instance ignores all messages. The parent receives Stopped and
// creates a new fetcher, as it does after any other stop, so a panic needs no separate recovery
// code.
func Producer(
	ctx context.Context, id int64, config fetch.WorkerConfig, workers *sync.WaitGroup, log *zap.Logger,
) actor.Producer {
	if config.Stats == nil {
		config.Stats = fetch.NewStats(config.Clock)
	}
	started := false
	return func() actor.Actor {
		if started {
			return actor.ReceiveFunc(func(actor.Context) {})
		}
		started = true
		f := &fetcher{
			id:      id,
			config:  config,
			workers: workers,
			log:     log,
			queues:  map[messages.TopicPartition][]operation{},
		}
		f.ctx, f.cancel = context.WithCancel(ctx)
		return f
	}
}

// Receive implements [actor.Actor].
func (f *fetcher) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		f.worker, f.workerErr = fetch.NewWorker(f.ctx, f.config)
		if f.workerErr != nil {
			f.config.Stats.CountDead(1)
			f.log.Error("cannot start a mirror fetcher; partitions assigned to it will fail", zap.Error(f.workerErr))
		}
	case *actor.Stopping, *actor.Restarting:
		f.close(c)
	case Add:
		f.enqueue(c, m.Assignment.TopicPartition, operation{number: m.Number,
			run: func(ctx context.Context, w *fetch.Worker) error {
				return w.Add(ctx, m.Assignment)
			}})
	case Remove:
		f.enqueue(c, m.Partition, operation{number: m.Number, run: func(ctx context.Context, w *fetch.Worker) error {
			return w.Remove(ctx, m.Partition)
		}})
	case Done: // sent by the goroutine that runNext started
		f.onOperationDone(c, m)
	case Throttle:
		if f.worker != nil {
			f.worker.SetThrottled(m.Partition, m.Throttled)
		}
	}
}

func (f *fetcher) enqueue(c actor.Context, tp messages.TopicPartition, s operation) {
	f.queues[tp] = append(f.queues[tp], s)
	if len(f.queues[tp]) == 1 {
		f.runNext(c, tp)
	}
}

// runNext runs the partition's first queued operation in a goroutine.
func (f *fetcher) runNext(c actor.Context, tp messages.TopicPartition) {
	s := f.queues[tp][0]
	w := f.worker
	ctx := f.ctx
	root := c.ActorSystem().Root
	self := c.Self()
	if w == nil {
		f.onOperationDone(c, Done{Partition: tp, Number: s.number, Err: f.workerErr})
		return
	}
	f.workers.Go(func() {
		root.Send(self, Done{Partition: tp, Number: s.number, Err: s.run(ctx, w)})
	})
}

func (f *fetcher) onOperationDone(c actor.Context, m Done) {
	q := f.queues[m.Partition]
	if len(q) == 0 || q[0].number != m.Number {
		return
	}
	c.Send(c.Parent(), m)
	if q = q[1:]; len(q) == 0 {
		delete(f.queues, m.Partition)
		return
	}
	f.queues[m.Partition] = q
	f.runNext(c, m.Partition)
}

// close shuts the worker down in the background and then sends Stopped to the parent.
func (f *fetcher) close(c actor.Context) {
	f.cancel()
	w := f.worker
	id := f.id
	root := c.ActorSystem().Root
	parent := c.Parent()
	if w == nil && f.workerErr != nil && !errors.Is(f.workerErr, fetch.ErrClosed) {
		f.config.Stats.CountDead(-1)
	}
	f.worker = nil
	f.workerErr = fetch.ErrClosed
	f.workers.Go(func() {
		if w != nil {
			if err := w.Close(); err != nil {
				f.log.Warn("cannot close a stopped fetcher cleanly; mirroring is not affected", zap.Error(err))
			}
		}
		root.Send(parent, Stopped{ID: id})
	})
}
