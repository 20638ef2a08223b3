package partition

import (
	"context"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/fsm"
	"kagami/internal/wakeup"
	"kagami/messages"
)

// raiseEpoch performs EPOCH_FENCING: it raises the local leader epoch above the source's.
func (w worker) raiseEpoch(ctx context.Context, o fsm.RaiseEpoch) fsm.Input {
	sourceEpoch, err := w.manager.config.Source.SourceEpoch(ctx, w.mirror, w.tp)
	if err != nil {
		return failureInput(o.Work, "look up the source's leader epoch", err)
	}

	localEpoch := w.replica.State().LeaderEpoch
	if o.BatchEpoch == messages.NoEpoch && sourceEpoch <= localEpoch-fsm.BumpThreshold {
		// No bump is needed, because the local epoch is far enough above the source's.
		return fsm.Raised{Work: o.Work, Epoch: localEpoch, Min: localEpoch - 1}
	}

	minEpoch, err := fsm.BumpTarget(max(sourceEpoch, o.BatchEpoch))
	if err == nil {
		err = w.requestEpochBump(ctx, minEpoch)
	}
	if err == nil {
		err = w.awaitEpoch(ctx, minEpoch)
	}
	if err != nil {
		return failureInput(o.Work, "raise leader epoch", err)
	}
	return fsm.Raised{Work: o.Work, Epoch: w.replica.State().LeaderEpoch, Min: minEpoch}
}

// bumpIfSourceIsClose looks up the source's leader epoch and raises the local leader epoch unless
// it is at least fsm.BumpThreshold above the source's.
func (w worker) bumpIfSourceIsClose(ctx context.Context) error {
	sourceEpoch, err := w.manager.config.Source.SourceEpoch(ctx, w.mirror, w.tp)
	if err != nil || sourceEpoch <= w.replica.State().LeaderEpoch-fsm.BumpThreshold {
		return err
	}
	return w.bumpAboveSourceEpoch(ctx, sourceEpoch)
}

// requestEpochBump requests a leader epoch above minEpoch from the controller, through the batcher.
func (w worker) requestEpochBump(ctx context.Context, minEpoch int32) error {
	reply := make(chan error, 1)
	w.manager.config.System.Root.Send(w.manager.batcher, bumpRequest{
		bump:  messages.EpochBump{TopicID: w.key.TopicID, Partition: w.tp.Partition, MinLeaderEpoch: minEpoch},
		reply: reply,
	})
	select {
	case err := <-reply:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// awaitEpoch waits until this node leads the partition in an epoch above minEpoch.
func (w worker) awaitEpoch(ctx context.Context, minEpoch int32) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	// Use a timer instead of a context deadline, which would ignore the injected clock.
	cancelTimer := w.manager.config.Clock.AfterFunc(bumpWaitLimit, func() {
		stop(fmt.Errorf("leader epoch above %d: %w", minEpoch, messages.ErrTimedOut))
	})
	defer cancelTimer()

	changed := make(chan struct{}, 1)
	unwatch := w.replica.Watch(func() { wakeup.Send(changed) })
	defer unwatch()
	for w.replica.State().LeaderEpoch <= minEpoch {
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// startProactiveBump raises the local leader epoch in the background before the source's epoch
// overtakes it. If sourceEpoch is NoEpoch, the source's epoch is looked up first. Waiting for the
// periodic metadata refresh to bump the epoch could be too late, because a few quick leader
// elections on the source are enough to overtake the local epoch.
func (p *partitionActor) startProactiveBump(c actor.Context, sourceEpoch int32) {
	if p.bumping {
		return
	}

	p.bumping = true
	root := c.ActorSystem().Root
	self := c.Self()
	incarnation := p.incarnation
	ctx := p.ctx
	w := p.worker
	log := p.log
	p.manager.workers.Go(func() {
		bump := w.bumpIfSourceIsClose
		if sourceEpoch != messages.NoEpoch {
			bump = func(ctx context.Context) error { return w.bumpAboveSourceEpoch(ctx, sourceEpoch) }
		}
		if err := bump(ctx); err != nil && ctx.Err() == nil {
			log.Warn("cannot raise the partition's leader epoch ahead of the source's; mirroring continues",
				zap.Error(err))
		}
		root.Send(self, proactiveBumpDone{incarnation: incarnation})
	})
}

func (w worker) bumpAboveSourceEpoch(ctx context.Context, sourceEpoch int32) error {
	minEpoch, err := fsm.BumpTarget(sourceEpoch)
	if err != nil {
		return err
	}
	return w.requestEpochBump(ctx, minEpoch)
}
