package partition

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/messages"
)

// Delays of the jobs.
const (
	jobRetryDelay   = time.Second
	stopAppendLimit = 5 * time.Second // of one append of the stop (workflows.md, "Stop")
	stopAbortTries  = 3
	stopResetDelay  = 5 * time.Second
	bumpWaitLimit   = 15 * time.Second // for the new epoch after the controller's answer
	convergeDelay   = 250 * time.Millisecond
	convergeTold    = 2 * time.Second // beats tell late; who waits longer says so
)

// partitionWorker does the waiting work of one partition. It is copied into jobs
// and holds nothing that changes while they run.
type partitionWorker struct {
	shared    *Manager
	replica   Replica
	key       messages.PartitionKey
	tp        messages.TopicPartition
	mirror    string
	replicas  int
	throttled bool
	lag       *fetch.Lag
}

// jobFor is the job of an output with a work number.
func (p *partition) jobFor(c actor.Context, o fsm.Output) partitionJob {
	w := p.worker
	switch o := o.(type) {
	case fsm.Align:
		grant := p.grant
		return partitionJob{run: func(ctx context.Context) fsm.Input { return w.align(ctx, o.Work, grant) }}
	case fsm.AwaitReplicas:
		return partitionJob{run: func(ctx context.Context) fsm.Input { return w.await(ctx, o.Work) }}
	case fsm.Fetch:
		p.fetchWork = o.Work
		return p.fetchJob(c, o.Work, nil)
	case fsm.Unfetch:
		return partitionJob{keep: true, run: func(ctx context.Context) fsm.Input {
			if w.unfetch(ctx) != nil {
				return nil
			}
			return fsm.FetcherGone(o)
		}}
	case fsm.RaiseEpoch:
		return partitionJob{run: func(ctx context.Context) fsm.Input { return w.raise(ctx, o) }}
	case fsm.RunStep:
		return partitionJob{run: func(ctx context.Context) fsm.Input { return w.step(ctx, o) }}
	case fsm.OpenPartition:
		p.openWork = o.Work
		return partitionJob{open: o.Work, run: func(ctx context.Context) fsm.Input { w.open(ctx); return nil }}
	default:
		return partitionJob{run: func(context.Context) fsm.Input { return nil }}
	}
}

func (p *partition) fetchJob(c actor.Context, work uint32, leader *fetch.Leader) partitionJob {
	w, life, root, self := p.worker, p.life, c.ActorSystem().Root, c.Self()
	a := fetch.Assignment{
		TopicPartition: w.tp, TopicID: w.key.TopicID, LeaderEpoch: messages.NoEpoch, Sink: w.sink(p.grant),
		Lag: w.lag, Throttled: w.throttled,
		Notify: func(e fetch.Event) { root.Send(self, partitionEvent{life: life, work: work, event: e}) },
	}
	// Not to be cancelled: an Add that was given up could overtake its Remove.
	return partitionJob{keep: true, run: func(ctx context.Context) fsm.Input {
		err := w.disk(ctx, func() error { _, err := w.replica.SetMode(ctx, messages.ModeMirroring); return err })
		if err == nil {
			w.reconcileProgress(w.replica.State().End)
			err = w.shared.config.Fetchers.Fetch(ctx, w.mirror, a, leader)
		}
		return failed(work, "start fetching", err)
	}}
}

// failed is nil without an error.
func failed(work uint32, what string, err error) fsm.Input {
	if err == nil {
		return nil
	}
	return fsm.Failed{Work: work, Cause: causeOf(err), Hold: holdOf(err), Text: fmt.Sprintf("%s: %v", what, err)}
}

// causeOf tells a lost connection, which is retried when the source is back, from other failures.
func causeOf(err error) fsm.Cause {
	var conn *fetch.ConnectionError
	if errors.As(err, &conn) || errors.Is(err, actors.ErrLeaderUnknown) || errors.Is(err, actors.ErrSourceTimeout) {
		return fsm.CauseConnection
	}
	return fsm.CauseInternal
}

// holdOf returns the hold that a failure calls for, or "" if it should be retried.
func holdOf(err error) messages.Hold {
	var held *messages.HoldError
	switch {
	case errors.As(err, &held):
		return held.Hold
	case errors.Is(err, fetch.ErrMirrorLoop):
		return messages.HoldMirrorLoop
	case errors.Is(err, fetch.ErrTopicRecreated):
		return messages.HoldTopicMismatch
	default:
		return ""
	}
}

func describeEvent(e fetch.Event) string {
	switch e := e.(type) {
	case fetch.BatchEpochAboveSLE:
		return fmt.Sprintf("batch epoch %d is above the source leader epoch %d that was known", e.BatchEpoch, e.SourceEpoch)
	case fetch.LeaderUnknown:
		return fmt.Sprintf("source leader unknown: %v", e.Err)
	case fetch.Failed:
		if held, ok := errors.AsType[*messages.HoldError](e.Err); ok {
			return held.Detail // without the removal that was refused
		}
		return e.Err.Error()
	default:
		return fmt.Sprintf("%T", e)
	}
}

// disk does short work on the disk; a node does only so much of it at a time.
func (w partitionWorker) disk(ctx context.Context, f func() error) error {
	select {
	case w.shared.slots <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-w.shared.slots }()
	return f()
}

// sealHeld seals the log of a held partition, which suspends retention and compaction
// on every replica. The next metadata refresh repeats it after a failure.
func (w partitionWorker) sealHeld(ctx context.Context) fsm.Input {
	if err := w.disk(ctx, func() error { _, err := w.replica.SetMode(ctx, messages.ModeSealed); return err }); err != nil {
		w.shared.warn(w.tp, "seal a held partition", err)
	}
	return nil
}

func (w partitionWorker) unfetch(ctx context.Context) error {
	for {
		err := w.shared.config.Fetchers.Unfetch(ctx, w.mirror, w.tp)
		if err == nil {
			return nil
		}
		if w.shared.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return err
		}
		w.shared.warn(w.tp, "remove fetcher", err)
	}
}

// open takes client appends at the journal, again and again until it works.
func (w partitionWorker) open(ctx context.Context) {
	for {
		err := w.disk(ctx, func() error { _, err := w.replica.SetMode(ctx, messages.ModeWritable); return err })
		if err == nil || w.shared.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return
		}
		w.shared.warn(w.tp, "make writable", err)
	}
}

// forgetCuts is repeated until it works; false if it was given up.
func (w partitionWorker) forgetCuts(ctx context.Context) bool {
	for {
		err := w.disk(ctx, func() error { return w.replica.ForgetCuts(ctx, w.mirror) })
		if err == nil {
			return true
		}
		w.shared.warn(w.tp, "forget cuts of another mirror", err)
		if w.shared.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return false
		}
	}
}
