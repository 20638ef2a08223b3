package handback

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/actors"
	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// verifiedWithin limits what is left to copy while writes are paused. This cluster starts to reject
// writes only if every partition was fully copied and verified at most this long ago, or has little
// left to verify.
const verifiedWithin = 3 * time.Second

// createdAtOnce limits the topics in one request to the target.
const createdAtOnce = 100

// stepJob does the next piece of work of the handback's phase. A returned error says what the
// handback is waiting for.
func (r *run) stepJob(ctx context.Context, startSession func() error) error {
	h := r.handback()
	if h.Phase.Ended() {
		return errPending
	}
	if h.Standing {
		return r.feed.step(ctx, h, startSession)
	}
	if h.Unlocked {
		return r.finish(ctx, h)
	}
	if err := r.checkView(); err != nil {
		return err
	}
	if anyPartition(h, func(p messages.HandbackPartition) bool { return !p.State.Ended() }) {
		return r.supportPartitions(ctx, h, startSession)
	}
	if err := r.giveBackAgain(ctx, h, startSession); err != nil {
		return err
	}
	if err := r.removeGuest(ctx, h); err != nil {
		return err
	}
	switch h.Phase { //nolint:exhaustive // the partitions end only in these phases
	case messages.HandbackDraining:
		return r.release(ctx, h)
	case messages.HandbackReleasing:
		return r.unlock(ctx, h)
	default:
		return r.finishAbort(ctx, h)
	}
}

func anyPartition(h *metadata.Handback, match func(messages.HandbackPartition) bool) bool {
	for _, p := range h.Partitions {
		if match(p) {
			return true
		}
	}
	return false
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

// supportPartitions keeps the temporary broker running and the target's topics locked against writes
// while the partition actors work. It also ends the phases PREPARING and VERIFYING once all
// partitions are ready.
func (r *run) supportPartitions(ctx context.Context, h *metadata.Handback, startSession func() error) error {
	r.restartGuestIfAbortIsBlocked(h)
	// An abort needs the temporary broker only if one of its partitions is not led by one of the
	// target's own brokers.
	if h.Phase != messages.HandbackAborting || anyPartition(h, func(p messages.HandbackPartition) bool {
		now, ok := r.view.Partition(p.TopicPartition())
		return ok && (now.Leader < 0 || now.Leader == r.guest.BrokerID) && slices.Contains(now.Replicas, r.guest.BrokerID)
	}) {
		if err := startSession(); err != nil {
			return err
		}
		r.session.Load().unfenced.Store(h.Phase != messages.HandbackPreparing)
	}
	if err := r.lockTopics(ctx, h); err != nil {
		return err
	}
	switch h.Phase { //nolint:exhaustive // in the other phases only the partition actors have work
	case messages.HandbackPreparing:
		return r.prepare(ctx, h)
	case messages.HandbackVerifying:
		return r.fence(ctx, h)
	default:
		return errPending
	}
}

func isLocked(t target.Topic) bool { return maps.Equal(t.Configs, messages.HandbackLock()) }

// lockTopics sets the configs that make the target's topics reject writes. It also sets them again if
// someone, such as a tool that manages topics, has changed them.
//
// The operator may have taken a topic back into use while this cluster was down. A topic is therefore
// not locked if it has received records by the phase PREPARING, or later if it is no longer assigned to
// the guest. An abort locks only topics that may have a partial copy.
func (r *run) lockTopics(ctx context.Context, h *metadata.Handback) error {
	lock := map[string]*string{}
	for key, value := range messages.HandbackLock() {
		lock[key] = &value
	}
	changes := map[string]map[string]*string{}
	var mustBeIdle []messages.HandbackPartition
	for tp, p := range h.Partitions {
		if t, ok := r.view.Topic(tp.Topic); !ok || t.ID != h.Topic(tp.Topic).TargetID || isLocked(t) {
			continue
		}
		switch now, exists := r.view.Partition(tp); {
		case h.Phase == messages.HandbackPreparing && exists:
			changes[tp.Topic], mustBeIdle = lock, append(mustBeIdle, p)
		case slices.Contains(now.Replicas, r.guest.BrokerID) && (h.Phase != messages.HandbackAborting || p.Touched()):
			changes[tp.Topic] = lock
		}
	}
	offsets, err := r.targetOffsets(ctx, mustBeIdle)
	if err != nil {
		return err
	}
	for _, p := range mustBeIdle {
		if offsets[p.TopicPartition()].End > p.TargetEnd {
			return fmt.Errorf("%s has new records on the target since the handback was planned; stop its producers, abort the handback and start a new one", p.TopicPartition())
		}
	}
	return r.controller.SetConfigs(ctx, changes, false)
}

// prepare creates the missing topics and partitions on the target, stores their assignments, and then
// adds the temporary broker to every partition's replicas. That broker must still be fenced:
// unfencing also cordons it, and Kafka assigns no replicas to a cordoned broker.
func (r *run) prepare(ctx context.Context, h *metadata.Handback) error {
	if err := r.createTopics(ctx, h); err != nil {
		return err
	}
	var assignments []target.Assignment
	var created []messages.HandbackChange
	for tp, p := range h.Partitions {
		switch now, _ := r.view.Partition(tp); {
		case p.Replicas == nil:
			p.Replicas = now.Replicas
			created = append(created, messages.HandbackChange{From: p.State, To: p})
		case slices.Equal(now.Replicas, p.Replicas):
			assignments = append(assignments, target.Assignment{TopicPartition: tp, Replicas: slices.Concat([]int32{r.guest.BrokerID}, p.Replicas)})
		case !slices.Contains(now.Replicas, r.guest.BrokerID):
			return fmt.Errorf("%s was reassigned on the target; abort the handback and start a new one", tp)
		}
	}
	switch {
	case len(created) > 0:
		return r.change(ctx, messages.ChangeHandback{Partitions: created}).Failure()
	case len(assignments) == 0:
		if err := r.controller.SetConfigs(ctx, configChanges(h.Topics, interimConfigs), false); err != nil {
			return err
		}
		return r.advance(ctx, messages.ChangeHandback{Event: handback.Prepared})
	case r.registration().Epoch < 0:
		return errPending
	}
	for chunk := range slices.Chunk(assignments, batchMax) {
		if err := cmp.Or(r.controller.Reassign(ctx, chunk)...); err != nil {
			return err
		}
	}
	return errPending
}

// createTopics returns nil once the target has all partitions and the IDs of its topics are stored.
func (r *run) createTopics(ctx context.Context, h *metadata.Handback) error {
	topics, adopted, pending := slices.Clone(h.Topics), false, false
	var missing []messages.HandbackTopic
	for i, t := range topics {
		switch now, exists := r.view.Topic(t.Name); {
		case !exists && t.TargetID.IsZero():
			missing = append(missing, t)
		case t.TargetID.IsZero() && isLocked(now): // an earlier call created the topic
			topics[i].TargetID, adopted = now.ID, true
		case now.ID != t.TargetID:
			return fmt.Errorf("someone else has created or deleted topic %s on the target; abort the handback", t.Name)
		case now.Partitions < t.Partitions:
			if err := r.controller.CreatePartitions(ctx, t.Name, t.Partitions, false); err != nil {
				return err
			}
			pending = true
		}
	}
	if len(missing) > 0 {
		errs, err := r.controller.CreateTopics(ctx, missing[:min(len(missing), createdAtOnce)], messages.HandbackLock(), false)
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

// fence makes this cluster reject writes to the topics, once the target has nearly caught up.
func (r *run) fence(ctx context.Context, h *metadata.Handback) error {
	if err := firstFailure(h); err != nil {
		return err
	}
	// Check that the group offsets can be copied now, while applications can still write.
	if _, _, err := r.planGroups(ctx, h); err != nil {
		return err
	}
	recent := r.Clock.Now().Add(-verifiedWithin).UnixNano()
	change := messages.ChangeHandback{Event: handback.Fence}
	for tp, p := range h.Partitions {
		part := r.parts[tp]
		if part.pollErr.Load() != nil || part.verifiedAt.Load() < recent && !part.littleLeft.Load() {
			return errPending
		}
		p.VerifiedTo = part.verified.Load()
		change.Partitions = append(change.Partitions, messages.HandbackChange{From: p.State, To: p})
	}
	var err error
	if change.Topics, err = r.compareAgain(ctx, h); err != nil {
		return err
	}
	return r.advance(ctx, change)
}

// giveBackAgain returns nil once every partition can be led by one of the target's own brokers. Even
// a partition that was handed over may need the temporary broker again: that broker leads until the
// reassignment completes, and the other ISR members may fail meanwhile.
func (r *run) giveBackAgain(ctx context.Context, h *metadata.Handback, startSession func() error) (err error) {
	for tp, p := range h.Partitions {
		now, _ := r.view.Partition(tp)
		if !r.dependsOnGuest(now) {
			continue
		}
		if err := startSession(); err != nil {
			return err
		}
		r.session.Load().unfenced.Store(true)
		if stepErr := (partitionStep{run: r, h: h, topic: h.Topic(p.Topic), p: &p, now: now}).giveBack(ctx); stepErr != nil {
			err = fmt.Errorf("return %s to the target's brokers: %w", tp, stepErr)
		}
	}
	return err
}

// removeGuest stops the temporary broker, removes it from all assignments and unregisters it.
func (r *run) removeGuest(ctx context.Context, h *metadata.Handback) error {
	if s := r.session.Load(); s != nil {
		s.leaving.Store(true)
	}
	r.stopSession()
	if h.Phase == messages.HandbackAborting {
		// A request that the abort interrupted may still have changed the target. Catch up with the
		// target's metadata log before checking the assignments.
		for since := r.Clock.Now(); !r.view.CurrentAt(since); {
			if err := cmp.Or(r.checkView(), r.Clock.Sleep(ctx, delayMin)); err != nil {
				return err
			}
		}
	}
	for tp, p := range h.Partitions {
		now, _ := r.view.Partition(tp)
		if a, needed := r.assignmentWithoutGuest(p, now); needed {
			return cmp.Or(r.reassign.do(ctx, a), errPending)
		}
	}
	if _, registered := r.view.Brokers()[r.guest.BrokerID]; registered {
		return cmp.Or(r.controller.Unregister(ctx, r.guest.BrokerID), errPending)
	}
	return nil
}

// targetOffsets returns the offsets of the given partitions on the target.
func (r *run) targetOffsets(ctx context.Context, partitions []messages.HandbackPartition) (map[messages.TopicPartition]target.Offsets, error) {
	var leaders []target.Replica
	for _, p := range partitions {
		now, ok := r.view.Partition(p.TopicPartition())
		if !ok || now.Leader < 0 {
			return nil, fmt.Errorf("%s has no leader on the target", p.TopicPartition())
		}
		leaders = append(leaders, now.LeaderReplica())
	}
	return r.cluster.Offsets(ctx, leaders)
}

// release checks that the partitions end at the same offsets on both clusters, and copies the group
// offsets. It then enters the phase RELEASING, after which not even an abort makes the topics
// writable on this cluster again.
func (r *run) release(ctx context.Context, h *metadata.Handback) error {
	partitions := h.SortedPartitions()
	offsets, err := r.targetOffsets(ctx, partitions)
	if err != nil {
		return err
	}
	requests := make([]settleRequest, len(partitions))
	for i, p := range partitions {
		if o := offsets[p.TopicPartition()]; o.End != p.End || o.Stable != p.End {
			return fmt.Errorf("%s ends at offset %d on the target and is stable up to %d, but both should be %d", p.TopicPartition(), o.End, o.Stable, p.End)
		}
		requests[i] = settleRequest{partitionRequest: partitionRequest{p.TopicPartition()}, End: p.End}
	}
	for _, res := range onLeaders(ctx, r.Service, settleCall, nil, requests) {
		if res.err != nil {
			return res.err
		}
	}
	notes, err := r.copyGroups(ctx, h, offsets)
	if err != nil {
		return err
	}
	return r.advance(ctx, messages.ChangeHandback{Event: handback.Release, Notes: notes})
}

// restoreConfigs gives the target's topics their original configs, or after the release their final
// ones, and waits until their brokers accept writes again. A topic with LeftLocked continues to reject writes.
func (r *run) restoreConfigs(ctx context.Context, h *metadata.Handback, topics []messages.HandbackTopic) error {
	changes := map[string]map[string]*string{}
	var unlocked []string
	for _, t := range topics {
		now, ok := r.view.Topic(t.Name)
		if !ok || now.ID != t.TargetID {
			continue
		}
		changes[t.Name] = maps.Clone(t.Restore)
		if h.Released {
			changes[t.Name] = finalConfigs(t)
		}
		if t.LeftLocked {
			changes[t.Name][messages.HandbackWriteLock] = new("0")
		} else {
			unlocked = append(unlocked, t.Name)
		}
	}
	if err := r.controller.SetConfigs(ctx, changes, false); err != nil || len(unlocked) == 0 {
		return err
	}
	for id, b := range r.view.Brokers() {
		if !b.Live() || !anyPartition(h, func(p messages.HandbackPartition) bool { return slices.Contains(p.Replicas, id) }) {
			continue
		}
		if err := r.cluster.CheckUnlocked(ctx, id, unlocked); err != nil {
			return err
		}
	}
	return nil
}

// unlock makes the target's topics writable.
func (r *run) unlock(ctx context.Context, h *metadata.Handback) error {
	if err := r.restoreConfigs(ctx, h, h.Topics); err != nil {
		return err
	}
	return r.change(ctx, messages.ChangeHandback{Unlocked: true, Notes: r.leftovers(h)}).Err
}

// finish ends a handback whose target is writable. Unless the handback is being aborted, it changes
// the target's ACLs and starts mirroring from it. The ACLs are the last change to the target, because
// they may deny the handback's own user further access.
func (r *run) finish(ctx context.Context, h *metadata.Handback) error {
	change := messages.ChangeHandback{Event: handback.Restored, LastEpochs: map[string]messages.Epochs{}}
	if err := r.completeTransactions(ctx, h.Topics, &change); err != nil {
		return err
	}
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

// leftovers returns notes for the operator about the target's partitions that are still assigned to the
// temporary broker.
func (r *run) leftovers(h *metadata.Handback) (notes []string) {
	var open []string
	for _, p := range h.SortedPartitions() {
		if now, _ := r.view.Partition(p.TopicPartition()); slices.Contains(now.Replicas, r.guest.BrokerID) {
			open = append(open, p.TopicPartition().String())
		}
	}
	if len(open) > 0 {
		notes = append(notes, fmt.Sprintf("the target removes broker %d from the replicas of %s by itself once their other replicas are in sync", r.guest.BrokerID, shortList(open)))
	}
	if strays := r.view.Strays(); len(strays) > 0 {
		notes = append(notes, describeStrays(strays, r.guest.BrokerID))
	}
	return notes
}
