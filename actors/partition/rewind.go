package partition

// A rewind is a rollback that keeps nothing from the end of a restore point on. Unlike a rollback, it does not complete
// without reaching its point, unless the operator has accepted that.

import (
	"context"
	"errors"
	"fmt"

	"kagami/fsm/cut"
	"kagami/messages"
)

// Rewinds gives the partitions of a rewind what they need from other nodes. Its methods wait until ctx ends.
type Rewinds interface {
	// Decision returns a topic's part of the restore point of its stop, once the group offsets have returned. ok is
	// false if the point says nothing about the topic. partial means that applications will not be exact.
	Decision(ctx context.Context, mirror, topic string) (_ messages.RestoreTopic, ok, partial bool, _ error)
	// AwaitSet returns once all logs of the topic's set have reached the point.
	AwaitSet(ctx context.Context, mirror, topic string) error
}

var errNoRestorePoint = errors.New("its restore point cannot be read")

// rewindFor returns the rollback of a partition that is rewound. It is nil if the point is lost and that has been
// accepted.
func (w worker) rewindFor(ctx context.Context, stop messages.TopicStop) (*rollback, error) {
	then, ok, partial, err := w.manager.config.Rewinds.Decision(ctx, w.mirror, w.tp.Topic)
	switch {
	case err != nil:
		return nil, err
	case !ok && stop.AcceptsLoss:
		w.notePoint(-1)
		return nil, nil
	case !ok:
		return nil, messages.RewindError(errNoRestorePoint)
	}

	p := then.Partition(w.tp.Partition)
	r := &rollback{
		worker:  w,
		ctx:     ctx,
		at:      then.CompleteAt,
		partial: partial || then.Inexact,
		rewound: &p,
		strict:  !stop.AcceptsLoss,
	}

	r.plan = cut.Rollback{
		Partition: cut.Partition{End: p.End, Stable: p.Stable, Start: p.Start, Commit: p.Commit},
		Until:     &p.Until,
		Log:       r,
	}
	r.why = messages.Removal{Reason: messages.RemovalRollback, Detail: rewindDetail(stop)}
	return r, nil
}

// checkRewind counts what the rewind is about to remove, or returns -1 if the quarantine has to tell. It fails if the
// log cannot reach the point.
func (r *rollback) checkRewind() (removed int64, _ error) {
	if entry, _ := r.replica.Quarantined(0, r.isOwnEntry); entry.ID != "" { // an earlier attempt has truncated the log
		return -1, nil
	}
	if err := checkReachable(r.replica, *r.rewound); err != nil {
		return -1, fmt.Errorf("%w: the partition %w", errUnreachable, err)
	}
	c, err := r.rewinds.count(r.replica, *r.rewound, func() bool { return r.ctx.Err() != nil })
	if err != nil {
		return -1, fmt.Errorf("%w: the partition %w", errUnreachable, err)
	}
	return c.Records, r.ctx.Err()
}

// startAfterStop returns the log start that a stop leaves. r may be nil, and due is the due start before it ran.
func (w worker) startAfterStop(ctx context.Context, r *rollback, due int64) (int64, error) {
	switch stop := w.currentStop(); {
	case stop.RewindTo != 0:
		then, ok, _, err := w.manager.config.Rewinds.Decision(ctx, w.mirror, w.tp.Topic)
		if ok || err != nil {
			return then.Partition(w.tp.Partition).Start, err
		}
	case r != nil && due > r.plan.End: // the rollback has undone a gap
		return r.plan.Start, nil
	}
	return due, nil
}

// awaitSet keeps a rewound partition read-only until the others of its set have reached the point too.
func (w worker) awaitSet(ctx context.Context) error {
	stop := w.currentStop()
	if stop.RewindTo == 0 {
		return nil
	}
	w.rewinds.reached.Store(stop.At)
	return w.manager.config.Rewinds.AwaitSet(ctx, w.mirror, w.tp.Topic)
}
