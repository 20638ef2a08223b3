package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// commitGrace is how long an open transaction may take to commit once this cluster rejects writes.
// The handback then aborts the transaction.
const commitGrace = time.Second

// failure is an error that repeating a step cannot resolve.
type failure struct{ error }

func failf(format string, args ...any) error { return failure{fmt.Errorf(format, args...)} }

// blockage is an error that lasts until something is repaired, such as a broker that is down. The status
// shows it as a problem.
type blockage struct{ error }

func blockedf(format string, args ...any) error { return blockage{fmt.Errorf(format, args...)} }

// partitionStep is one attempt at the work of a partition's state.
type partitionStep struct {
	*run
	h     *metadata.Handback
	topic messages.HandbackTopic
	p     *messages.HandbackPartition // the step may update it before it returns an event
	now   target.Partition            // the partition on the target
}

// stepPartition does the work of p's state. It returns the event that ends the state, or an error
// that says what the partition is waiting for.
func (r *run) stepPartition(ctx context.Context, h *metadata.Handback, p *messages.HandbackPartition) (messages.HandbackEvent, error) {
	switch {
	case h.Phase == messages.HandbackAborting && p.State != messages.PartitionAborting && p.State != messages.PartitionHandingOver:
		p.End = messages.NoOffset
		return handback.Abort, nil
	case h.Phase == messages.HandbackPreparing, p.State == messages.PartitionFailed, r.checkView() != nil:
		return "", errPending // the job actor or the stored state reports the cause
	}
	s := partitionStep{run: r, h: h, topic: h.Topic(p.Topic), p: p}
	s.now, _ = r.view.Partition(p.TopicPartition())
	event, err := s.step(ctx)
	if _, failed := errors.AsType[failure](err); failed && p.State != messages.PartitionHandingOver && p.State != messages.PartitionAborting {
		p.Error = err.Error()
		return handback.Fail, nil
	}
	return event, err
}

func (s partitionStep) step(ctx context.Context) (messages.HandbackEvent, error) {
	if s.now.TopicID.IsZero() || s.now.TopicID != s.topic.TargetID {
		if s.h.Phase == messages.HandbackAborting {
			return handback.Returned, nil // the target has nothing to clean up
		}
		return "", failf("the topic was deleted on the target")
	}
	if s.p.State != messages.PartitionHandingOver && s.p.State != messages.PartitionAborting && !slices.Contains(s.now.Replicas, s.guest.BrokerID) {
		return "", failf("someone has removed the guest from the partition's replicas on the target")
	}
	switch s.p.State { //nolint:exhaustive // the other states have no work
	case messages.PartitionPlanned:
		return handback.Prepared, nil
	case messages.PartitionSavingTail:
		return handback.TailSaved, s.saveTail(ctx)
	case messages.PartitionJoining:
		err := s.join(ctx)
		if errors.Is(err, target.ErrLogEndMoved) {
			return handback.TargetMoved, nil
		}
		return handback.Joined, err
	case messages.PartitionCopying:
		return handback.Fence, s.copy(ctx)
	case messages.PartitionDraining:
		_, err := s.verifyTo(ctx, s.p.End, true)
		return handback.Verified, err
	case messages.PartitionHandingOver, messages.PartitionAborting:
		return handback.Returned, s.giveBack(ctx)
	default:
		return "", errPending
	}
}

func (s partitionStep) guestLeads() bool { return s.now.Leader == s.guest.BrokerID }

func (s partitionStep) hostLeads() bool { return s.now.Leader >= 0 && !s.guestLeads() }

// checkLocked returns an error unless the target's topic has the configs of [messages.HandbackLock].
func (s partitionStep) checkLocked() error {
	if t, _ := s.view.Topic(s.p.Topic); !isLocked(t) {
		return errPending // the job actor sets the configs
	}
	return nil
}

// checkHostsInSync returns an error unless all of the partition's original replicas on the target are
// in the ISR. Their logs then agree below the high watermark, so all of them diverge from the local
// log at the same offset.
func (s partitionStep) checkHostsInSync() error {
	for _, host := range s.p.Replicas {
		if !slices.Contains(s.now.ISR, host) {
			return blockedf("broker %d is not in the ISR", host)
		}
	}
	return nil
}

// saveTail finds where the target's log diverges from the local one, and quarantines the records that
// only the target has.
func (s partitionStep) saveTail(ctx context.Context) error {
	if err := cmp.Or(s.checkLocked(), s.checkHostsInSync()); err != nil {
		return err
	}
	if !s.hostLeads() {
		return failf("the guest became the leader before the target's records were saved")
	}
	tp, leader := s.p.TopicPartition(), s.now.LeaderReplica()
	all, err := s.cluster.Offsets(ctx, []target.Replica{leader})
	if err != nil {
		return err
	}
	if o := all[tp]; o.Stable < o.End && !s.topic.Incomplete {
		return failf("a transaction is open on the target")
	}
	found, err := s.inspect.call(ctx, newInspectRequest(s.topic, *s.p, all[tp]))
	if err != nil {
		return err
	}
	s.p.Divergence = found.Divergence
	if found.SaveFrom >= found.TargetEnd {
		return nil
	}
	release, err := acquire(ctx, s.tailSlots)
	if err != nil {
		return err
	}
	defer release()
	req := tailRequest{Client: s.settings.Brokers, Leader: leader, inspection: found, Mirror: s.mirror, Handback: s.id, Principal: s.h.Principal, Cluster: s.h.TargetClusterID}
	if s.topic.Compacted {
		req.CompactedEpochs = s.p.EarlierEpochs
	}
	return s.saveTailOnReplicas(ctx, req)
}

// join makes the temporary broker a follower, then the leader, and then the only member of the ISR.
// Each call makes one of these changes. join returns nil when all are made, and from then on none of
// the target's own brokers can be elected.
func (s partitionStep) join(ctx context.Context) error {
	if err := s.checkLocked(); err != nil {
		return err
	}
	switch {
	case len(s.now.Replicas) == 0 || s.now.Replicas[0] != s.guest.BrokerID:
		return failf("the partition was reassigned on the target")
	case !s.guestIsLive():
		return errPending
	case s.guestLeads():
		return s.isolate(ctx)
	case !s.hostLeads():
		return blockedf("the partition has no leader on the target")
	}
	if err := s.checkHostsInSync(); err != nil {
		return err
	}
	// Fetch even if the temporary broker is already in the ISR. The fetch also checks that the log has
	// not grown since its extra records were quarantined. That can happen if the leader was slow to
	// apply the config that rejects writes.
	err := s.follow.do(ctx, target.LogEnd{Replica: s.now.LeaderReplica(), Offset: s.p.TargetEnd})
	if err == nil && slices.Contains(s.now.ISR, s.guest.BrokerID) {
		err = s.elect.do(ctx, s.p.TopicPartition())
	}
	return cmp.Or(err, errPending)
}

// isolate removes the target's own brokers from the ISR, once all of them have fetched from the
// temporary broker. It then sets the leader epoch for the copied batches, which lets copying begin.
func (s partitionStep) isolate(ctx context.Context) error {
	hosts, err := s.hostsOf(*s.p, s.now)
	if err != nil {
		return err
	}
	for _, at := range hosts.fetching {
		if at.offset > s.p.TargetEnd {
			return failf("broker %d accepted records after the topic was locked", at.BrokerID)
		}
	}
	switch {
	case len(s.now.ISR) > 1 && hosts.absent != nil:
		return blockage{hosts.absent}
	case len(s.now.ISR) > 1:
		return cmp.Or(s.alterISR.do(ctx, target.ISRChange{Current: s.now}), errPending)
	case slices.ContainsFunc(s.now.Eligible, func(id int32) bool { return id != s.guest.BrokerID }):
		return failf("the target lists brokers %v as eligible leaders, so they could be elected with part of the copy", s.now.Eligible)
	}
	s.p.Epoch, s.p.Reader = s.now.LeaderEpoch, s.readerOf(s.p.TopicPartition())
	return nil
}

// copy monitors the target's brokers while they fetch, and verifies their records in the phase
// VERIFYING. Once this cluster rejects writes, it ends the open transactions and sets the final log
// end offset. Only then does it return nil.
func (s partitionStep) copy(ctx context.Context) error {
	switch s.h.Phase { //nolint:exhaustive // the default case covers the phase COPYING, the only other one with this state
	case messages.HandbackDraining:
		return s.settleEnd(ctx)
	case messages.HandbackVerifying:
		part, began := s.parts[s.p.TopicPartition()], s.Clock.Now()
		local := part.local.Load()
		if local == nil {
			return errPending
		}
		reads, err := s.verifyTo(ctx, local.End, false)
		part.littleLeft.Store(err == nil && reads <= 1)
		if err != nil {
			return err
		}
		part.verifiedAt.Store(began.UnixNano())
		return errPending
	default:
		hosts, err := s.checkHosts()
		return cmp.Or(err, hosts.absent, errPending)
	}
}

// checkHosts returns the state of the partition's replicas on the target's own brokers. It fails if
// too few are fetching: an abort requires one, and otherwise min.insync.replicas applies.
func (s partitionStep) checkHosts() (hostStates, error) {
	if s.hostLeads() {
		return hostStates{}, failf("broker %d was elected leader before the copy was complete", s.now.Leader)
	}
	if !s.guestIsLive() {
		return hostStates{}, errPending
	}
	hosts, err := s.hostsOf(*s.p, s.now)
	required := max(1, min(s.topic.MinISR, len(s.p.Replicas)))
	if s.h.Phase == messages.HandbackAborting {
		required = 1
	}
	if err == nil && len(hosts.fetching) < required {
		err = blockedf("%d of the brokers %v must have the copy, but %w", required, s.p.Replicas, hosts.absent)
	}
	return hosts, err
}

// settleEnd sets the final log end offset of a partition that rejects writes, after ending its open
// transactions.
func (s partitionStep) settleEnd(ctx context.Context) error {
	for deadline := s.Clock.Now().Add(commitGrace); ; {
		state, err := s.settle.call(ctx, settleRequest{partitionRequest: partitionRequest{s.p.TopicPartition()}, End: messages.NoOffset})
		switch {
		case err != nil:
			return err
		case len(state.OpenProducers) == 0:
			s.p.End = state.End
			return nil
		case s.Clock.Now().After(deadline.Add(commitGrace)):
			return fmt.Errorf("the transactions of producers %v are still open on this cluster", state.OpenProducers)
		case s.Clock.Now().After(deadline):
			err = s.abort.do(ctx, state.OpenProducers)
		}
		if err = cmp.Or(err, s.Clock.Sleep(ctx, delayMaxFenced)); err != nil {
			return err
		}
	}
}

// giveBack restores the original assignment and adds to the ISR the target's brokers that have the
// longest log. The target's controller then elects one of them. giveBack returns nil once the
// partition no longer needs the temporary broker as its leader.
func (s partitionStep) giveBack(ctx context.Context) error {
	if a, needed := s.assignmentWithoutGuest(*s.p, s.now); needed {
		return cmp.Or(s.reassign.do(ctx, a), errPending)
	}
	if !s.dependsOnGuest(s.now) {
		return nil
	}
	states, err := s.checkHosts()
	if err != nil {
		return err
	}
	hosts, end := states.fetching, s.p.End
	complete := s.p.State == messages.PartitionHandingOver || s.p.State == messages.PartitionHandedOver
	if !complete {
		if slices.ContainsFunc(hosts, func(at position) bool { return !at.final || s.p.Touched() && !at.onCopy }) {
			return errPending
		}
		// The other brokers will truncate to the new leader's log. That log must therefore have all of
		// the target's original records that the handback does not replace.
		original := s.p.TargetEnd
		if s.p.Touched() {
			original = s.p.CopyFrom
		}
		if end = slices.MaxFunc(hosts, compareOffsets).offset; end < original {
			return blockedf("no running broker has the original records up to offset %d", original)
		}
	}
	change := target.ISRChange{Current: s.now}
	for _, at := range hosts {
		if at.offset == end && at.onCopy == s.p.Touched() {
			change.Followers = append(change.Followers, at.Registration)
		} else if complete {
			return fmt.Errorf("broker %d is at offset %d of %d", at.BrokerID, at.offset, end)
		}
	}
	return cmp.Or(s.alterISR.do(ctx, change), errPending)
}

// dependsOnGuest reports whether the guest is a partition's only possible leader.
func (r *run) dependsOnGuest(now target.Partition) bool {
	isHost := func(id int32) bool { return id != r.guest.BrokerID }
	return slices.Contains(now.Replicas, r.guest.BrokerID) && !slices.ContainsFunc(slices.Concat(now.ISR, now.Eligible, now.LastKnown), isHost)
}

// assignmentWithoutGuest returns the request that removes the guest from a partition's replicas.
// needed is false if the guest is not a replica or is being removed already.
func (r *run) assignmentWithoutGuest(p messages.HandbackPartition, now target.Partition) (a target.Assignment, needed bool) {
	a.TopicPartition = p.TopicPartition()
	// If the temporary broker is still being added, leave Replicas nil to cancel that reassignment. The
	// controller would otherwise keep waiting for the broker to catch up.
	if !slices.Contains(now.Adding, r.guest.BrokerID) {
		a.Replicas = p.Replicas
	}
	return a, slices.Contains(now.Replicas, r.guest.BrokerID) && !slices.Contains(now.Removing, r.guest.BrokerID)
}
