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

// Key names a fetcher of one mirror on this node (spec: fetcher.md,
// Workers).
type Key struct {
	Broker messages.NodeID // of the source
	Number int32
}

// String is the last part of the actor's name.
func (k Key) String() string { return fmt.Sprintf("%d-%d", k.Broker, k.Number) }

// Messages between a mirror and its fetchers. Every fetcherAdd and fetcherRemove
// is answered by one fetcherDone, unless the fetcher ends first: then by one
// fetcherGone for all.
type (
	// Add starts fetching a partition, or replaces its assignment.
	Add struct {
		Assignment fetch.Assignment
		Number     int64 // of the request, comes back in the answer
	}
	// Remove stops fetching a partition. It completes once no append to it is running.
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
	// Stopped: the fetcher takes nothing any more and no append of it runs.
	Stopped struct{ ID int64 }
	// Throttle needs no answer.
	Throttle struct {
		Partition messages.TopicPartition
		Throttled bool
	}
)

// fetcher owns one worker. Batches never pass through it: the worker appends to
// the logs, the fetcher only says which partitions take part. What is asked of
// one partition is done in the order in which it was asked.
type fetcher struct {
	id      int64           // of this fetcher among all that its mirror ever made
	ctx     context.Context //nolint:containedctx // canceled when the actor stops
	cancel  context.CancelFunc
	config  fetch.WorkerConfig
	worker  *fetch.Worker
	fault   error // why there is no worker
	helpers *sync.WaitGroup
	log     *zap.Logger
	queues  map[messages.TopicPartition][]fetcherStep // the first one runs
}

// fetcherStep is work on one partition that may wait for an append.
type fetcherStep struct {
	number int64
	run    func(ctx context.Context, w *fetch.Worker) error
}

// Producer returns the producer of a fetcher actor. id identifies the fetcher in [Stopped], and
// helpers tracks its goroutines.
//
// After a panic the restarted actor ignores all messages. The parent receives Stopped and creates
// a new fetcher, so partitions are always reassigned through the same code path.
func Producer(ctx context.Context, id int64, config fetch.WorkerConfig, helpers *sync.WaitGroup, log *zap.Logger) actor.Producer {
	if config.Stats == nil {
		config.Stats = fetch.NewStats(config.Clock)
	}
	started := false
	return func() actor.Actor {
		if started {
			return actor.ReceiveFunc(func(actor.Context) {})
		}
		started = true
		f := &fetcher{id: id, config: config, helpers: helpers, log: log, queues: map[messages.TopicPartition][]fetcherStep{}}
		f.ctx, f.cancel = context.WithCancel(ctx)
		return f
	}
}

// Receive handles one message.
func (f *fetcher) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		f.worker, f.fault = fetch.NewWorker(f.ctx, f.config)
		if f.fault != nil {
			f.config.Stats.CountDead(1)
			f.log.Error("fetcher can't start", zap.Error(f.fault))
		}
	case *actor.Stopping, *actor.Restarting:
		f.close(c)
	case Add:
		f.enqueue(c, m.Assignment.TopicPartition, fetcherStep{number: m.Number, run: func(ctx context.Context, w *fetch.Worker) error {
			return w.Add(ctx, m.Assignment)
		}})
	case Remove:
		f.enqueue(c, m.Partition, fetcherStep{number: m.Number, run: func(ctx context.Context, w *fetch.Worker) error {
			return w.Remove(ctx, m.Partition)
		}})
	case Done: // of our own helper
		f.done(c, m)
	case Throttle:
		if f.worker != nil {
			f.worker.SetThrottled(m.Partition, m.Throttled)
		}
	}
}

func (f *fetcher) enqueue(c actor.Context, tp messages.TopicPartition, s fetcherStep) {
	f.queues[tp] = append(f.queues[tp], s)
	if len(f.queues[tp]) == 1 {
		f.step(c, tp)
	}
}

// step runs the partition's first step in a helper.
func (f *fetcher) step(c actor.Context, tp messages.TopicPartition) {
	s, w, ctx, root, self := f.queues[tp][0], f.worker, f.ctx, c.ActorSystem().Root, c.Self()
	if w == nil {
		f.done(c, Done{Partition: tp, Number: s.number, Err: f.fault})
		return
	}
	f.helpers.Go(func() {
		root.Send(self, Done{Partition: tp, Number: s.number, Err: s.run(ctx, w)})
	})
}

func (f *fetcher) done(c actor.Context, m Done) {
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
	f.step(c, m.Partition)
}

// close ends the worker and then says so.
func (f *fetcher) close(c actor.Context) {
	f.cancel()
	w, id, root, parent := f.worker, f.id, c.ActorSystem().Root, c.Parent()
	if w == nil && f.fault != nil && !errors.Is(f.fault, fetch.ErrClosed) {
		f.config.Stats.CountDead(-1)
	}
	f.worker, f.fault = nil, fetch.ErrClosed
	f.helpers.Go(func() {
		if w != nil {
			if err := w.Close(); err != nil {
				f.log.Warn("close fetcher", zap.Error(err))
			}
		}
		root.Send(parent, Stopped{ID: id})
	})
}
