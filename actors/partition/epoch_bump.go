package partition

import (
	"context"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/fsm"
	"kagami/messages"
)

// raise is EPOCH_FENCING.
func (w partitionWorker) raise(ctx context.Context, o fsm.RaiseEpoch) fsm.Input {
	source, err := w.shared.config.Source.SourceEpoch(ctx, w.mirror, w.tp)
	if err != nil {
		return failed(o.Work, "ask the source for its leader epoch", err)
	}
	dle := w.replica.State().LeaderEpoch
	if o.BatchEpoch == messages.NoEpoch && source <= dle-fsm.BumpThreshold {
		return fsm.Raised{Work: o.Work, Epoch: dle, Min: dle - 1} // a re-run: high enough already
	}
	least, err := fsm.BumpTarget(max(source, o.BatchEpoch))
	if err == nil {
		err = w.bump(ctx, least)
	}
	if err == nil {
		err = w.awaitEpoch(ctx, least)
	}
	if err != nil {
		return failed(o.Work, "raise leader epoch", err)
	}
	return fsm.Raised{Work: o.Work, Epoch: w.replica.State().LeaderEpoch, Min: least}
}

// bumpAhead raises DLE before a batch has to be refused.
func (w partitionWorker) bumpAhead(ctx context.Context) error {
	source, err := w.shared.config.Source.SourceEpoch(ctx, w.mirror, w.tp)
	if err != nil || source <= w.replica.State().LeaderEpoch-fsm.BumpThreshold {
		return err
	}
	return w.bumpAbove(ctx, source)
}

// bump asks the controller, together with whoever asks at the same time.
func (w partitionWorker) bump(ctx context.Context, least int32) error {
	reply := make(chan error, 1)
	w.shared.config.System.Root.Send(w.shared.keeper, keeperBump{
		bump:  messages.EpochBump{TopicID: w.key.TopicID, Partition: w.tp.Partition, MinLeaderEpoch: least},
		reply: reply,
	})
	select {
	case err := <-reply:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// awaitEpoch waits until this node has claimed an epoch above least.
func (w partitionWorker) awaitEpoch(ctx context.Context, least int32) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	// The clock is the node's, so the limit is a timer of it, not a context's.
	cancelTimer := w.shared.config.Clock.AfterFunc(bumpWaitLimit, func() {
		stop(fmt.Errorf("leader epoch above %d: %w", least, messages.ErrTimedOut))
	})
	defer cancelTimer()
	changed := make(chan struct{}, 1)
	unwatch := w.replica.Watch(func() {
		select {
		case changed <- struct{}{}:
		default:
		}
	})
	defer unwatch()
	for w.replica.State().LeaderEpoch <= least {
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// bumpAhead is the proactive bump: in the background, its failure is a warning. The
// source is asked for its epoch unless it has just named one. Elections without
// records come to light by that alone before the next refresh, and a few of them in
// a row are all that DLE is ahead.
func (p *partition) bumpAhead(c actor.Context, source int32) {
	if p.proactive {
		return
	}
	p.proactive = true
	root, self, life, ctx, w, log := c.ActorSystem().Root, c.Self(), p.life, p.ctx, p.worker, p.log
	p.shared.helpers.Go(func() {
		bump := w.bumpAhead
		if source != messages.NoEpoch {
			bump = func(ctx context.Context) error { return w.bumpAbove(ctx, source) }
		}
		if err := bump(ctx); err != nil && ctx.Err() == nil {
			log.Warn("raise leader epoch ahead of time", zap.Error(err))
		}
		root.Send(self, partitionProactive{life: life})
	})
}

func (w partitionWorker) bumpAbove(ctx context.Context, source int32) error {
	least, err := fsm.BumpTarget(source)
	if err != nil {
		return err
	}
	return w.bump(ctx, least)
}
