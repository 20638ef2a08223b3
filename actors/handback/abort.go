package handback

import (
	"cmp"
	"context"
	"slices"

	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// restartGuestIfAbortIsBlocked stops the guest if a partition cannot be returned, so that the job
// starts it again. A broker that has failed to append a batch stops fetching that partition until the
// leader epoch changes, which the restart causes.
func (r *run) restartGuestIfAbortIsBlocked(h *metadata.Handback) {
	s := r.session.Load()
	// The extra time lets those partitions end that have only been waiting for silenceMax to pass.
	if h.Phase != messages.HandbackAborting || s == nil || s.offlineAt.Load() > r.Clock.Now().Add(-silenceMax-5*delayMax).UnixNano() {
		return
	}
	if anyPartition(h, func(p messages.HandbackPartition) bool {
		return !p.State.Ended() && r.parts[p.TopicPartition()].needsHelp.Load()
	}) {
		r.stopSession()
	}
}

// finishAbort stores what the target's partitions hold, and restores its topic configs. A topic that
// may have only part of the records continues to reject writes, unless the handback had already moved
// the topics to the target (h.Released).
func (r *run) finishAbort(ctx context.Context, h *metadata.Handback) error {
	change := messages.ChangeHandback{Event: handback.Restored, Topics: slices.Clone(h.Topics)}
	touched := map[string]bool{}
	var unknown []messages.HandbackPartition
	for _, p := range h.Partitions {
		touched[p.Topic] = touched[p.Topic] || p.Touched()
		switch {
		case !r.targetHas(h.Topic(p.Topic)):
			p.Missing = true
			change.Partitions = append(change.Partitions, messages.HandbackChange{From: p.State, To: p})
		case p.Touched() && !h.Released:
			unknown = append(unknown, p)
		}
	}
	if err := r.readWhatTargetHolds(ctx, unknown); err != nil {
		return err
	}
	for _, p := range unknown {
		change.Partitions = append(change.Partitions, messages.HandbackChange{From: p.State, To: p})
	}
	var unlocked []string
	for i, t := range h.Topics {
		// Keep a lock, but do not set one. The operator may have taken the topic back into use by hand.
		now, _ := r.view.Topic(t.Name)
		incomplete := r.targetHas(t) && !h.Released && (touched[t.Name] || t.Incomplete)
		if change.Topics[i].LeftLocked = incomplete && now.Configs[messages.HandbackWriteLock] == "0"; incomplete && !change.Topics[i].LeftLocked {
			unlocked = append(unlocked, t.Name)
		}
	}
	if err := r.restoreConfigs(ctx, h, change.Topics); err != nil {
		return err
	}
	change.Notes = r.leftovers(h)
	if err := r.completeTransactions(ctx, change.Topics, &change); err != nil {
		return err
	}
	if len(unlocked) > 0 {
		change.Notes = append(change.Notes, "someone has unlocked these topics on the target, so both clusters accept writes and the target's copy may be incomplete: "+shortList(unlocked))
	}
	return r.advance(ctx, change)
}

// targetHas reports whether the target has a topic, and not just another one of the same name.
func (r *run) targetHas(t messages.HandbackTopic) bool {
	now, exists := r.view.Topic(t.Name)
	return exists && (now.ID == t.TargetID || t.TargetID.IsZero() && isLocked(now)) // the abort may have preceded storing the ID
}

// readWhatTargetHolds sets End and Unverified of partitions that the target's brokers lead again.
func (r *run) readWhatTargetHolds(ctx context.Context, partitions []messages.HandbackPartition) error {
	offsets, err := r.targetOffsets(ctx, partitions)
	if err != nil {
		return err
	}
	errs := make([]error, len(partitions))
	parallel.For(len(partitions), parallelReads, func(i int) {
		p := &partitions[i]
		o := offsets[p.TopicPartition()]
		p.End = o.End
		p.Unverified, errs[i] = r.mayDiffer(ctx, *p, o)
	})
	return cmp.Or(errs...)
}

// mayDiffer reports whether a partition on the target may have other records from p.CopyFrom on than
// this cluster. Only the last batch is read, because no copied batch follows one of the target's own.
func (r *run) mayDiffer(ctx context.Context, p messages.HandbackPartition, o target.Offsets) (bool, error) {
	if o.End <= max(o.Start, p.CopyFrom) {
		return false, nil
	}
	now, _ := r.view.Partition(p.TopicPartition())
	last, err := r.cluster.Read(ctx, now.LeaderReplica(), o.End-1, 1)
	header, invalid := batch.ParseHeader(last)
	return p.Error != "" || invalid != nil || header.LeaderEpoch != p.Epoch, err
}
