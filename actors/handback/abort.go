package handback

import (
	"cmp"
	"context"
	"slices"

	"kagami/fetch/kraft"
	"kagami/fsm/handback"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// parallelReads limits the partitions that are read from the target at once.
const parallelReads = 8

// finishAbort stores what the target's partitions hold, and restores its topic configs. A topic that
// may have only part of the records continues to reject writes, unless the handback had already moved
// the topics to the target (h.Released).
func (r *run) finishAbort(ctx context.Context, h *metadata.Handback) error {
	// A request that the abort has interrupted may still have changed the target.
	for since := r.Clock.Now(); !r.feed.View.CurrentAt(since); {
		if err := cmp.Or(r.checkView(), r.Clock.Sleep(ctx, delayMin)); err != nil {
			return err
		}
	}
	change := messages.ChangeHandback{Event: handback.Restored, Topics: slices.Clone(h.Topics)}
	var unknown []messages.HandbackPartition
	for _, p := range h.Partitions {
		switch {
		case !r.targetHas(h.Topic(p.Topic)):
			p.Missing = true
			change.Partitions = append(change.Partitions, p)
		case p.Touched() && !h.Released:
			unknown = append(unknown, p)
		}
	}
	if err := r.readWhatTargetHolds(ctx, unknown); err != nil {
		return err
	}
	change.Partitions = append(change.Partitions, unknown...)
	touched := map[string]bool{}
	for _, p := range unknown {
		touched[p.Topic] = touched[p.Topic] || p.Touched()
	}
	var unlocked []string
	for i, t := range h.Topics {
		// Keep a lock, but do not set one. The operator may have taken the topic back into use by hand.
		now, _ := r.feed.View.Topic(t.Name)
		incomplete := r.targetHas(t) && !h.Released && (touched[t.Name] || t.Incomplete)
		if change.Topics[i].LeftLocked = incomplete && messages.IsWriteLock(now.Configs[messages.LockSize]); incomplete && !change.Topics[i].LeftLocked {
			unlocked = append(unlocked, t.Name)
		}
	}
	if err := r.restoreConfigs(ctx, h, change.Topics); err != nil {
		return err
	}
	change.Notes = r.leftovers(h)
	if len(unlocked) > 0 {
		change.Notes = append(change.Notes, "someone has unlocked these topics on the target, so both clusters accept writes and the target's copy may be incomplete: "+messages.ShortList(unlocked))
	}
	return r.advance(ctx, change)
}

// targetHas reports whether the target has a topic, and not just another one of the same name.
func (r *run) targetHas(t messages.HandbackTopic) bool {
	now, exists := r.feed.View.Topic(t.Name)
	return exists && (now.ID == t.TargetID || t.TargetID.IsZero() && isLocked(now)) // the abort may have preceded storing the ID
}

// readWhatTargetHolds sets End, Unchanged and Unverified of partitions that the target's brokers lead again.
func (r *run) readWhatTargetHolds(ctx context.Context, partitions []messages.HandbackPartition) error {
	offsets, err := r.targetOffsets(ctx, partitions)
	if err != nil {
		return err
	}
	errs := make([]error, len(partitions))
	parallel.For(len(partitions), parallelReads, func(i int) {
		p := &partitions[i]
		o := offsets[p.TopicPartition()]
		var endsWithCopy bool
		endsWithCopy, errs[i] = r.endsWithCopy(ctx, *p, o)
		p.End, p.Unchanged = o.End, !endsWithCopy && o.End == p.TargetEnd && (o.Start < o.End || p.TargetStart == p.TargetEnd)
		p.Unverified = !endsWithCopy && o.End > max(o.Start, p.CopyFrom)
	})
	return cmp.Or(errs...)
}

// endsWithCopy reports whether the guest has served the last batch of a partition on the target. No copied batch follows one of the
// target's own beyond p.CopyFrom.
func (r *run) endsWithCopy(ctx context.Context, p messages.HandbackPartition, o kraft.Offsets) (bool, error) {
	if o.End <= max(o.Start, p.CopyFrom) {
		return false, nil
	}
	now, _ := r.feed.View.Partition(p.TopicPartition())
	last, err := r.feed.Cluster.Read(ctx, now.LeaderReplica(), o.End-1, 1)
	header, invalid := batch.ParseHeader(last)
	return invalid == nil && slices.Contains(p.GuestEpochs(), header.LeaderEpoch), err
}
