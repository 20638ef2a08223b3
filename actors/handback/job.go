package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// createdAtOnce limits the topics in one request to the target, and batchMax the other items.
	createdAtOnce, batchMax = 100, 2000
	// commitGrace is how long an open transaction may take to commit once this cluster rejects writes.
	// The handback then aborts the transaction.
	commitGrace = time.Second
)

// stepJob does the next piece of work of the handback's phase. A returned error says what the
// handback is waiting for.
func (r *run) stepJob(ctx context.Context) error {
	h := r.handback()
	if h.Phase.Ended() {
		return errPending
	}
	if h.Unlocked {
		return r.finish(ctx, h)
	}
	if err := r.checkView(); err != nil {
		return err
	}
	switch {
	case h.Phase == messages.HandbackPreparing:
		return r.prepare(ctx, h)
	case h.Phase == messages.HandbackVerifying:
		return r.fenceWrites(ctx, h)
	case h.Phase == messages.HandbackDraining:
		return r.release(ctx, h)
	case !r.feed.Status().Left:
		return errPending
	case h.Phase == messages.HandbackReleasing:
		return r.unlock(ctx, h)
	default:
		return r.finishAbort(ctx, h)
	}
}

// advance stores a change of the phase.
func (r *run) advance(ctx context.Context, c messages.ChangeHandback) error {
	actors.FaultPoint("handback", string(c.Event), "before")
	before := r.handback().Phase
	err := r.change(ctx, c).Err
	if r.handback().Phase != before { // the new phase cancels ctx, so err may be set although the change was stored
		actors.FaultPoint("handback", string(c.Event), "after")
	}
	return err
}

func isLocked(t kraft.Topic) bool {
	for key, value := range messages.TargetLock() {
		if t.Configs[key] != value {
			return false
		}
	}
	return true
}

// prepare creates the missing topics and partitions on the target, locks the others, and stores the assignments.
func (r *run) prepare(ctx context.Context, h *metadata.Handback) error {
	if err := r.createTopics(ctx, h); err != nil {
		return err
	}
	unlocked := slices.DeleteFunc(slices.Clone(h.Topics), func(t messages.HandbackTopic) bool {
		now, _ := r.feed.View.Topic(t.Name)
		return isLocked(now)
	})
	if len(unlocked) > 0 {
		return cmp.Or(r.lockTopics(ctx, h, unlocked), errPending)
	}
	if err := r.storeOriginals(ctx, h); err != nil {
		return err
	}
	if err := r.feed.Controller.SetConfigs(ctx, configChanges(h.Topics, interimConfigs), false); err != nil {
		return err
	}
	change := messages.ChangeHandback{Event: handback.Prepared}
	for tp, p := range h.Partitions {
		if p.Replicas == nil {
			now, _ := r.feed.View.Partition(tp)
			p.Replicas = now.Replicas
			change.Partitions = append(change.Partitions, p)
		}
	}
	return r.advance(ctx, change)
}

// lockTopics fails if one of the topics has received records since the plan. The operator may have taken it back into use while
// this cluster was down.
func (r *run) lockTopics(ctx context.Context, h *metadata.Handback, topics []messages.HandbackTopic) error {
	locks := configChanges(topics, func(messages.HandbackTopic) map[string]*string { return withValues(nil, messages.TargetLock()) })
	mustBeIdle := slices.DeleteFunc(h.SortedPartitions(), func(p messages.HandbackPartition) bool { return locks[p.Topic] == nil })
	offsets, err := r.targetOffsets(ctx, mustBeIdle)
	if err != nil {
		return err
	}
	for _, p := range mustBeIdle {
		if offsets[p.TopicPartition()].End > p.TargetEnd {
			return fmt.Errorf("%s has new records on the target since the handback was planned; stop its producers, abort the handback and start a new one", p.TopicPartition())
		}
	}
	return r.feed.Controller.SetConfigs(ctx, locks, false)
}

// storeOriginals marks the topics as incomplete for kagami target promote, in place of what an earlier target has stored. A user
// that may not do so cannot have fed a target either.
func (r *run) storeOriginals(ctx context.Context, h *metadata.Handback) error {
	for topics := range slices.Chunk(h.Topics, batchMax) {
		var offsets []kraft.GroupOffset
		for _, t := range topics {
			original := kraft.Original{Guest: h.Guest.BrokerID, Mirror: h.Mirror, Configs: map[string]string{}}
			for key := range messages.TargetLock() {
				if t.Restore[key] != nil {
					original.Configs[key] = *t.Restore[key]
				}
			}
			offsets = append(offsets, original.Offset(t.Name, t.TargetID))
		}
		if err := r.feed.Cluster.Commit(ctx, messages.OriginalsGroup, offsets); err != nil && !errors.Is(err, kraft.ErrGroupDenied) {
			return err
		}
	}
	return nil
}

// createTopics returns nil once the target has all partitions and the IDs of its topics are stored.
func (r *run) createTopics(ctx context.Context, h *metadata.Handback) error {
	topics, adopted, pending := slices.Clone(h.Topics), false, false
	var missing []messages.HandbackTopic
	for i, t := range topics {
		switch now, exists := r.feed.View.Topic(t.Name); {
		case !exists && t.TargetID.IsZero():
			missing = append(missing, t)
		case t.TargetID.IsZero() && isLocked(now): // an earlier call created the topic
			topics[i].TargetID, adopted = now.ID, true
		case now.ID != t.TargetID:
			return fmt.Errorf("someone else has created or deleted topic %s on the target; abort the handback", t.Name)
		case now.Partitions < t.Partitions:
			if err := r.feed.Controller.CreatePartitions(ctx, t.Name, t.Partitions, false); err != nil {
				return err
			}
			pending = true
		}
	}
	if len(missing) > 0 {
		errs, err := r.feed.Controller.CreateTopics(ctx, newTopics(missing[:min(len(missing), createdAtOnce)]), messages.TargetLock(), false)
		return cmp.Or(err, cmp.Or(slices.Collect(maps.Values(errs))...), errPending)
	}
	if adopted {
		return cmp.Or(r.change(ctx, messages.ChangeHandback{Topics: topics}).Err, errPending)
	}
	if pending {
		return errPending
	}
	return nil
}

// fenceWrites makes this cluster reject writes to the topics, once the target has nearly caught up.
func (r *run) fenceWrites(ctx context.Context, h *metadata.Handback) error {
	// Check that the group offsets can be copied now, while applications can still write.
	if _, _, err := r.planGroups(ctx, h, h.Partitions); err != nil {
		return err
	}
	change, copies := messages.ChangeHandback{Event: handback.FenceWrites}, r.feed.Status().Copies
	for tp, p := range h.Partitions {
		if !copies[tp].IsSafe || !copies[tp].IsClose {
			return errPending
		}
		p.VerifiedTo = copies[tp].Verified
		change.Partitions = append(change.Partitions, p)
	}
	var err error
	if change.Topics, err = r.compareAgain(ctx, h); err != nil {
		return err
	}
	return r.advance(ctx, change)
}

// release waits until the target has everything, and copies the group offsets. It then enters the phase RELEASING, after which
// not even an abort makes the topics writable on this cluster again.
func (r *run) release(ctx context.Context, h *metadata.Handback) error {
	var err error
	if r.ends == nil { // only once, because the feed checks the logs again whenever their write fence is confirmed
		r.ends, err = r.endTransactions(ctx)
	}
	if err != nil || !r.isComplete() {
		return cmp.Or(err, errPending)
	}
	partitions := maps.Clone(h.Partitions)
	for tp, p := range partitions {
		p.End = r.ends[tp]
		partitions[tp] = p
	}
	notes, err := r.copyGroups(ctx, h, partitions)
	if err != nil || !r.isComplete() {
		return cmp.Or(err, errPending)
	}
	if _, _, err := r.settleAll(ctx, r.ends); err != nil {
		return err
	}
	return r.advance(ctx, messages.ChangeHandback{Event: handback.Release, Partitions: slices.Collect(maps.Values(partitions)), Notes: notes})
}

// isComplete reports whether the target has the verified records below r.ends, on enough brokers.
func (r *run) isComplete() bool {
	copies := r.feed.Status().Copies
	return !slices.ContainsFunc(r.partitions, func(tp messages.TopicPartition) bool { return !copies[tp].IsSafe || copies[tp].Verified < r.ends[tp] })
}

// endTransactions returns the final log end offsets of the partitions, which reject writes, after ending their open transactions.
func (r *run) endTransactions(ctx context.Context) (map[messages.TopicPartition]int64, error) {
	for deadline := r.Clock.Now().Add(commitGrace); ; {
		ends, open, err := r.settleAll(ctx, nil)
		switch {
		case err != nil || len(open) == 0:
			return ends, err
		case r.Clock.Now().After(deadline.Add(commitGrace)):
			return nil, fmt.Errorf("the transactions of producers %v are still open on this cluster", open)
		case r.Clock.Now().After(deadline):
			_, err = guest.OnCoordinators(ctx, r.Service.Service, abortTxnsCall, messages.TransactionStateTopic, open)
		}
		if err = cmp.Or(err, r.Clock.Sleep(ctx, delayMaxWriteFenced)); err != nil {
			return nil, err
		}
	}
}

// settleAll returns the log ends, and the producers with open transactions. It fails if a log has changed since it had the
// earlier end, which may be nil.
func (r *run) settleAll(ctx context.Context, earlier map[messages.TopicPartition]int64) (ends map[messages.TopicPartition]int64, open []int64, _ error) {
	requests := make([]settleRequest, len(r.partitions))
	for i, tp := range r.partitions {
		requests[i] = settleRequest{PartitionRequest: guest.PartitionRequest{TopicPartition: tp}, End: messages.NoOffset}
		if earlier != nil {
			requests[i].End = earlier[tp]
		}
	}
	ends = map[messages.TopicPartition]int64{}
	for i, res := range guest.OnLeaders(ctx, r.Service.Service, settleCall, nil, requests) {
		if res.Err != nil {
			return nil, nil, res.Err
		}
		ends[r.partitions[i]], open = res.Value.End, append(open, res.Value.OpenProducers...)
	}
	return ends, open, nil
}

// leadersOf returns the leaders of the given partitions on the target.
func (r *run) leadersOf(partitions []messages.HandbackPartition) (leaders []kraft.Replica, _ error) {
	for _, p := range partitions {
		now, ok := r.feed.View.Partition(p.TopicPartition())
		if !ok || now.Leader < 0 {
			return nil, fmt.Errorf("%s has no leader on the target", p.TopicPartition())
		}
		leaders = append(leaders, now.LeaderReplica())
	}
	return leaders, nil
}

// targetOffsets returns the offsets of the given partitions on the target.
func (r *run) targetOffsets(ctx context.Context, partitions []messages.HandbackPartition) (map[messages.TopicPartition]kraft.Offsets, error) {
	leaders, err := r.leadersOf(partitions)
	if err != nil {
		return nil, err
	}
	return r.feed.Cluster.Offsets(ctx, leaders)
}

// restoreConfigs gives the target's topics their original configs, or after the release their final
// ones, and waits until their leaders accept writes again. A topic with LeftLocked continues to reject writes.
func (r *run) restoreConfigs(ctx context.Context, h *metadata.Handback, topics []messages.HandbackTopic) error {
	changes := map[string]map[string]*string{}
	var leaders []kraft.Replica
	for _, t := range topics {
		now, ok := r.feed.View.Topic(t.Name)
		if !ok || now.ID != t.TargetID {
			continue
		}
		changes[t.Name] = maps.Clone(t.Restore)
		if h.Released {
			changes[t.Name] = finalConfigs(t)
		}
		if t.LeftLocked {
			delete(changes[t.Name], messages.LockSize)
			delete(changes[t.Name], messages.LockCompression)
			continue
		}
		for n := range now.Partitions {
			if p, _ := r.feed.View.Partition(messages.TopicPartition{Topic: t.Name, Partition: n}); p.Leader >= 0 {
				leaders = append(leaders, p.LeaderReplica())
			}
		}
	}
	if err := r.feed.Controller.SetConfigs(ctx, changes, false); err != nil {
		return err
	}
	return r.feed.Cluster.CheckWritable(ctx, leaders)
}

// unlock makes the target's topics writable.
func (r *run) unlock(ctx context.Context, h *metadata.Handback) error {
	actors.FaultPoint("handback", "unlock", "before")
	if err := r.restoreConfigs(ctx, h, h.Topics); err != nil {
		return err
	}
	actors.FaultPoint("handback", "unlock", "after")
	return r.change(ctx, messages.ChangeHandback{Unlocked: true, Notes: r.leftovers(h)}).Err
}

// finish ends a handback whose target is writable. Unless the handback is being aborted, it changes
// the target's ACLs and starts mirroring from it. The ACLs are the last change to the target, because
// they may deny the handback's own user further access.
func (r *run) finish(ctx context.Context, h *metadata.Handback) error {
	change := messages.ChangeHandback{Event: handback.Restored, LastEpochs: map[string]messages.Epochs{}}
	view, _ := r.feed.View.Snapshot()
	_ = r.feed.Cluster.DeleteOriginals(ctx, view) // without the permission, the group expires
	if h.Phase == messages.HandbackAborting {
		return r.advance(ctx, change)
	}
	image := r.Store.Image()
	for _, t := range h.Topics {
		if t.MirrorBack {
			var err error
			if change.LastEpochs[t.Name], err = r.LastMirrorEpochs(ctx, image.Topic(t.Name)); err != nil {
				return err
			}
		}
	}
	notes, err := r.applyACLs(ctx, h)
	if err != nil {
		return fmt.Errorf("the target is writable, but its ACLs are incomplete: %w", err)
	}
	change.Notes = append(change.Notes, notes...)
	return r.advance(ctx, change)
}

// leftovers returns a note for the operator if partitions of the target are still assigned to the guest.
func (r *run) leftovers(h *metadata.Handback) []string {
	var names []string
	for _, p := range r.feed.View.Partitions(func(p kraft.Partition) bool { return slices.Contains(p.Replicas, h.Guest.BrokerID) }) {
		names = append(names, p.TopicPartition.String())
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return []string{fmt.Sprintf("broker %d is still among the replicas of %s on the target; start their other brokers, and reassign those that keep it", h.Guest.BrokerID, messages.ShortList(names))}
}

func newTopics(topics []messages.HandbackTopic) (out []messages.PlannedTopic) {
	for _, t := range topics {
		out = append(out, t.Planned())
	}
	return out
}
