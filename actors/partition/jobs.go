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

const (
	jobRetryDelay   = time.Second
	stopAppendLimit = 5 * time.Second // timeout for each marker append during a stop
	stopAbortTries  = 3
	stopResetDelay  = 5 * time.Second
	bumpWaitLimit   = 15 * time.Second // how long a raised leader epoch may take to reach the local replica
	convergeDelay   = 250 * time.Millisecond
	// Waiting for replicas to truncate is logged only after this long; shorter waits are normal.
	convergeLogAfter = 2 * time.Second
)

// worker implements the blocking operations of one partition. Each job gets a copy, so jobs never
// read the actor's fields.
type worker struct {
	manager  *Manager
	replica  Replica
	term     uint64 // the replica's LeadershipVersion when the actor started
	key      messages.PartitionKey
	tp       messages.TopicPartition
	mirror   string
	replicas int
	lag      *fetch.Lag

	transactions *transactionWatch
	rewinds      *rewindWatch
}

// jobFor returns the background job that performs a state machine output.
func (p *partitionActor) jobFor(c actor.Context, o fsm.Output) job {
	w := p.worker
	switch o := o.(type) {
	case fsm.Align:
		grant := p.grant
		return job{run: func(ctx context.Context) fsm.Input { return w.truncateToSource(ctx, o.Work, grant) }}
	case fsm.AwaitReplicas:
		return job{run: func(ctx context.Context) fsm.Input { return w.awaitReplicas(ctx, o.Work) }}
	case fsm.Fetch:
		p.fetchWork = o.Work
		return p.fetchJob(c, o.Work, nil)
	case fsm.Unfetch:
		return job{mustFinish: true, run: func(ctx context.Context) fsm.Input {
			if w.stopFetching(ctx) != nil {
				return nil
			}
			return fsm.FetcherGone(o)
		}}
	case fsm.RaiseEpoch:
		return job{run: func(ctx context.Context) fsm.Input { return w.raiseEpoch(ctx, o) }}
	case fsm.RunStep:
		return job{run: func(ctx context.Context) fsm.Input { return w.runStopStep(ctx, o) }}
	case fsm.OpenPartition:
		p.openWork = o.Work
		return job{openWork: o.Work, run: func(ctx context.Context) fsm.Input {
			w.makeWritable(ctx)
			return nil
		}}
	default:
		return job{run: func(context.Context) fsm.Input { return nil }}
	}
}

func (p *partitionActor) fetchJob(c actor.Context, work uint32, leader *fetch.Leader) job {
	w := p.worker
	incarnation := p.incarnation
	root := c.ActorSystem().Root
	self := c.Self()
	notify := func(e fetch.Event) { root.Send(self, fetchEvent{incarnation: incarnation, work: work, event: e}) }
	a := fetch.Assignment{
		TopicPartition: w.tp,
		TopicID:        w.key.TopicID,
		LeaderEpoch:    messages.NoEpoch,
		Sink:           w.newSink(p.grant),
		Lag:            w.lag,
		Notify:         notify,
	}

	// Set mustFinish, so that the job is never canceled. A canceled job's request to start fetching
	// could still reach the fetcher after a later request to stop fetching.
	return job{mustFinish: true, run: func(ctx context.Context) fsm.Input {
		err := w.setMode(ctx, messages.ModeMirroring)
		if err == nil {
			w.refill(ctx)
			w.reconcileProgress(w.replica.State().End)
			err = w.manager.config.Fetchers.Fetch(ctx, w.mirror, a, leader)
		}
		return failureInput(work, "start fetching", err)
	}}
}

// failureInput converts an error to a Failed input. It returns nil if err is nil.
func failureInput(work uint32, what string, err error) fsm.Input {
	if err == nil {
		return nil
	}
	return fsm.Failed{Work: work, Cause: causeOf(err), Hold: holdOf(err), Text: fmt.Sprintf("%s: %v", what, err)}
}

// causeOf classifies an error as a failure to reach the source or as an internal error. A partition
// that could not reach the source recovers once the source is back, even if its retries are
// exhausted.
func causeOf(err error) fsm.Cause {
	var conn *fetch.ConnectionError
	if errors.As(err, &conn) || errors.Is(err, actors.ErrLeaderUnknown) || errors.Is(err, actors.ErrSourceTimeout) {
		return fsm.CauseConnection
	}
	return fsm.CauseInternal
}

// holdOf returns the reason to suspend automatic retries after err, or "" if the partition should
// be retried.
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

// textOf describes a fetcher's error. For a hold it has only the underlying problem, without the text of the wrapping
// errors.
func textOf(err error) string {
	if held, ok := errors.AsType[*messages.HoldError](err); ok {
		return held.Detail
	}
	return err.Error()
}

// setMode changes the replica's mode within the node's limit on concurrent disk operations.
func (w worker) setMode(ctx context.Context, mode messages.Mode) error {
	return w.withDiskSlot(ctx, func() error {
		_, err := w.replica.SetMode(ctx, mode)
		return err
	})
}

// sealHeldLog freezes the log of a partition that is FAILED without automatic retries, by putting
// the log in sealed mode. A sealed log accepts no records, and its retention and compaction are
// suspended on every replica. If sealing fails, the next metadata refresh triggers another attempt.
func (w worker) sealHeldLog(ctx context.Context) fsm.Input {
	if err := w.setMode(ctx, messages.ModeSealed); err != nil {
		w.manager.logStepFailure(w.tp, "seal a held partition", err)
	}
	return nil
}

func (w worker) stopFetching(ctx context.Context) error {
	for {
		err := w.manager.config.Fetchers.Unfetch(ctx, w.mirror, w.tp)
		if err == nil {
			return nil
		}
		if w.manager.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return err
		}
		w.manager.logStepFailure(w.tp, "remove fetcher", err)
	}
}

// makeWritable switches the replica to writable mode, retrying until it succeeds or ctx ends.
func (w worker) makeWritable(ctx context.Context) {
	for {
		err := w.setMode(ctx, messages.ModeWritable)
		if err == nil || w.manager.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return
		}
		w.manager.logStepFailure(w.tp, "make writable", err)
	}
}

// clearTruncations clears the replica's truncation history, with retries. It returns false if ctx
// ends or the replica is closed first.
func (w worker) clearTruncations(ctx context.Context) bool {
	for {
		err := w.withDiskSlot(ctx, func() error { return w.replica.ResetTruncations(ctx, w.mirror) })
		if err == nil || errors.Is(err, messages.ErrNotLeader) {
			return err == nil
		}
		w.manager.logStepFailure(w.tp, "clear the truncation history of a previous mirror", err)
		if w.manager.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return false
		}
	}
}
