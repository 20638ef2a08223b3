package target

// An undo gives topics back to the source if they have taken no writes since they moved. It checks that, locks them
// where they are writable, and checks again. One metadata batch then starts them, and the feed adopts the target's
// copy. Until that batch, the locks are its only state, and a repeated undo takes them over. See
// docs/design/reversal.md.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"kagami/actors/guest"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// destination is a cluster on which some topics of an undo are writable.
type destination interface {
	// findWritten returns the topics that have taken writes. If they are locked, it waits until that is in effect.
	findWritten(ctx context.Context, locked bool) ([]string, error)
	lock(ctx context.Context) error
	// unlock removes the locks of this undo and of an interrupted one.
	unlock(ctx context.Context) error
}

type destinations []destination

func (ds destinations) checkUnwritten(ctx context.Context, locked bool) error {
	for _, d := range ds {
		written, err := d.findWritten(ctx, locked)
		if len(written) > 0 {
			return fmt.Errorf("these topics have taken writes since the move, which the source lacks: %s; "+
				"to keep them, stop the clients of the source and continue with kagami reverse",
				messages.ShortList(written))
		}
		if err != nil {
			return fmt.Errorf("cannot tell whether the topics have taken writes: %w", err)
		}
	}
	return nil
}

// lockUnwritten locks the topics if they have taken no writes and checkSource passes. Otherwise it leaves them
// writable, even if ctx ends. It checks before it locks, because a lock makes running producers drop their records.
func (ds destinations) lockUnwritten(ctx context.Context, checkSource func() error) (refusal, err error) {
	refusal = ds.checkUnwritten(ctx, false)
	if refusal == nil {
		refusal = checkSource()
		invariant.Reached("target.undoLock.before")
	}

	for i := 0; i < len(ds) && refusal == nil; i++ {
		refusal = ds[i].lock(ctx)
	}
	if refusal == nil {
		invariant.Reached("target.undoLock.after")
		refusal = ds.checkUnwritten(ctx, true)
	}
	if refusal == nil {
		return nil, nil
	}

	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), guest.CallTimeout, messages.ErrTimedOut)
	defer cancel()
	for _, d := range slices.Backward(ds) { // the first lock stands for the others
		if err := d.unlock(ctx); err != nil {
			return refusal, err
		}
	}
	return refusal, nil
}

// undo handles [messages.TargetUndo] and [messages.TargetPlanUndo]. It finishes even if the client goes away.
func (s *Service) undo(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (report messages.TargetReport, _ error) {
	s.undoing.Lock()
	defer s.undoing.Unlock()
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()

	topics, err := selectUndone(s.node.Store.Image(), req)
	if err != nil || len(topics) == 0 {
		return report, err
	}

	refusal, err := s.undoTopics(ctx, who, req, topics)
	if err != nil {
		return report, fmt.Errorf("%w: the topics may reject writes until you repeat the command: %w",
			messages.ErrTimedOut, errors.Join(refusal, err))
	}
	if refusal != nil {
		report.Refusals = []string{refusal.Error()}
	}
	return report, nil
}

// selectUndone returns the topics of a request that are not mirrored yet, in order.
func selectUndone(image *metadata.Image, req messages.TargetRequest) (topics []*metadata.Topic, _ error) {
	positions := locate.Mirror(image, req.Mirror, nil)
	for _, name := range slices.Compact(slices.Sorted(slices.Values(req.Topics))) {
		position, found := positions[name]
		switch row := cycle.Decide(position, cycle.Undo); {
		case !found:
			return nil, fmt.Errorf("%w: topic %s", messages.ErrTopicNotInMirror, name)
		case row.Refuses():
			return nil, row.Err(name)
		case row.Accepts():
			topics = append(topics, image.Topic(name))
		}
	}
	return topics, nil
}

// undoTopics returns an error only if topics may have been left locked.
func (s *Service) undoTopics(
	ctx context.Context, who messages.Requester, req messages.TargetRequest, topics []*metadata.Topic,
) (refusal, err error) {
	here, moved, refusal := s.readMoves(ctx, req.Mirror, topics)
	if refusal != nil {
		return refusal, nil
	}

	ds := destinations{&localDestination{node: s.node, who: who, moves: here, fenced: moves{topics: topics}}}
	if len(moved.topics) > 0 {
		there, refusal := s.openTargetDestination(ctx, moved)
		if refusal != nil {
			return refusal, nil
		}
		defer there.Close()
		ds = append(ds, there)
	}

	cmd := messages.UndoFailover{StoppedAt: map[string]int64{}}
	for _, t := range topics {
		cmd.StoppedAt[t.Name] = t.Stop.At
	}
	checkSource := func() (err error) {
		cmd.Start, err = s.config.Mirrors.PlanUndo(ctx, req.Mirror, topics)
		cmd.Start.Principal = who.Principal
		return err
	}

	if req.Action == messages.TargetPlanUndo {
		return cmp.Or(ds.checkUnwritten(ctx, false), checkSource()), nil
	}
	if refusal, err = ds.lockUnwritten(ctx, checkSource); refusal != nil {
		return refusal, err
	}
	return nil, s.node.Apply(ctx, who, cmd).Err
}
