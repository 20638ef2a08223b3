package handback

// The guest takes a partition in steps, one in each pass: it becomes the first replica, compares the leader's log with the
// local one, follows it into the ISR, is elected, and stores its leader epoch in the lineage. To begin a new epoch after
// a local truncation, it leaves the partition and takes it again.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
)

// parallelComparisons limits the partitions whose logs are compared at once.
const parallelComparisons = 16

// requests collects what partitions ask of the target in one pass.
type requests struct {
	join, leave []target.Assignment
	follow      []target.LogEnd
	elect       []messages.TopicPartition
	isr         []target.ISRChange
	lineages    []messages.HandbackChange
	// fence is set if the guest can only give up a leadership by being fenced for a moment, which affects all partitions.
	fence bool
}

func (r *requests) add(other *requests) {
	r.join, r.leave = append(r.join, other.join...), append(r.leave, other.leave...)
	r.follow, r.elect = append(r.follow, other.follow...), append(r.elect, other.elect...)
	r.isr, r.lineages = append(r.isr, other.isr...), append(r.lineages, other.lineages...)
	r.fence = r.fence || other.fence
}

func request[T any](list *[]T, item T) error {
	*list = append(*list, item)
	return errPending
}

// fedStep is the work on one partition in a pass.
type fedStep struct {
	*pass
	requests *requests
	topic    fedTopic
	now      target.Partition
	part     *fedPartition
	stored   messages.HandbackPartition
	ours     fedLog
}

// needsGuest reports whether a partition is fed, or only the guest can lead it.
func (p *pass) needsGuest() bool {
	return slices.ContainsFunc(p.topics, func(t fedTopic) (needs bool) {
		t.each(func(tp messages.TopicPartition) {
			now, _ := p.view.Partition(tp)
			needs = needs || p.h.Feeds() && t.Stage == messages.TargetFed || p.dependsOnGuest(now)
		})
		return needs
	})
}

// leadPartitions takes the next step for every partition to which the guest is assigned, or should be.
func (p *pass) leadPartitions(ctx context.Context) error {
	var steps []fedStep
	for _, t := range p.topics {
		t.each(func(tp messages.TopicPartition) {
			if now, exists := p.view.Partition(tp); exists && now.TopicID == t.TargetID {
				stored := p.h.Partitions[tp]
				stored.Topic, stored.Partition = tp.Topic, tp.Partition
				steps = append(steps, fedStep{pass: p, requests: &requests{}, topic: t, now: now, part: p.partition(now), stored: stored})
			}
		})
	}
	errs, r := make([]error, len(steps)), &requests{}
	parallel.For(len(steps), parallelComparisons, func(i int) { errs[i] = steps[i].run(ctx) })
	for i, s := range steps {
		r.add(s.requests)
		if errs[i] != nil {
			p.note(s.topic.Name, fmt.Errorf("partition %d: %w", s.now.Partition, errs[i]))
		}
	}
	for _, now := range p.promotedWithGuest() {
		_ = fedStep{pass: p, requests: r, now: now}.leave() // the end of the target reports what remains
	}
	if s := p.session.Load(); s != nil {
		s.unfenced.Store(!r.fence)
	}
	// The comparisons may have used up the time.
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), taskTimeout, messages.ErrTimedOut)
	defer cancel()
	return p.send(ctx, r)
}

// promotedWithGuest returns the partitions of promoted topics that the guest can leave.
func (p *pass) promotedWithGuest() (partitions []target.Partition) {
	for _, t := range p.h.Topics {
		if t.Stage == messages.TargetPromoted {
			partitions = append(partitions, p.view.Partitions(func(now target.Partition) bool {
				return now.TopicID == t.TargetID && slices.Contains(now.Replicas, p.guest.BrokerID) && !p.dependsOnGuest(now)
			})...)
		}
	}
	return partitions
}

func (p *pass) send(ctx context.Context, r *requests) error {
	if err := p.checkFresh(); err != nil {
		return err
	}
	assigned := func(a target.Assignment) string { return a.Topic }
	reassign := func(part []target.Assignment) []error { return p.controller.Reassign(ctx, part) }
	sendAll(p, r.leave, assigned, reassign)
	var err error
	if len(r.join) > 0 {
		err = p.whileUncordoned(ctx, func() { sendAll(p, r.join, assigned, reassign) })
	}
	sendAll(p, r.follow, func(e target.LogEnd) string { return e.Topic }, func(part []target.LogEnd) []error {
		errs := p.cluster.Follow(ctx, p.registration(), part)
		for i, e := range part {
			if errors.Is(errs[i], target.ErrLogEndMoved) {
				p.partition(target.Partition{TopicPartition: e.TopicPartition, TopicID: e.TopicID}).forget()
			}
		}
		return errs
	})
	sendAll(p, r.elect, func(tp messages.TopicPartition) string { return tp.Topic }, func(part []messages.TopicPartition) []error {
		return p.controller.ElectPreferred(ctx, part)
	})
	sendAll(p, r.isr, func(c target.ISRChange) string { return c.Current.Topic }, func(part []target.ISRChange) []error {
		return p.controller.AlterISR(ctx, p.registration(), part)
	})
	sendAll(p, r.lineages, func(c messages.HandbackChange) string { return c.To.Topic }, func(part []messages.HandbackChange) []error {
		return p.storePartitions(ctx, part)
	})
	return err
}

// sendAll sends items in batches, and notes their errors.
func sendAll[T any](p *pass, items []T, topicOf func(T) string, send func([]T) []error) {
	for part := range slices.Chunk(items, batchMax) {
		for i, err := range send(part) {
			p.note(topicOf(part[i]), err)
			p.busy = p.busy || err == nil
		}
	}
}

// forget makes the next pass compare the logs again.
func (part *fedPartition) forget() {
	part.update(func(s *partitionState) { s.prefix, s.comparedIn = nil, nil })
}

// run returns nil if the guest serves the partition, or has left it for good.
func (s fedStep) run(ctx context.Context) error {
	guest := s.guest.BrokerID
	leaving := !s.h.Feeds() || s.topic.Stage != messages.TargetFed
	var known bool
	s.ours, known = s.reading.of[s.now.TopicPartition]
	switch {
	case leaving && !s.dependsOnGuest(s.now):
		return s.leave()
	case !s.guestIsLive():
		return s.whyNotLive()
	case s.now.Leader < 0:
		return errors.New("it has no leader on the target")
	case !known:
		return errors.New("it is unavailable on this cluster")
	case s.part.leads(s.now):
		return s.lead(ctx)
	case s.now.Leader == guest:
		return s.beginEpoch(ctx)
	case slices.Index(s.now.Replicas, guest) == 0 && !slices.Contains(s.now.Removing, guest):
		return s.takeOver(ctx)
	case len(s.withoutGuest(slices.Concat(s.now.Adding, s.now.Removing))) > 0:
		return errors.New("a reassignment on the target has not finished")
	}
	return request(&s.requests.join, target.Assignment{TopicPartition: s.now.TopicPartition, Replicas: slices.Concat([]int32{guest}, s.wantedHosts())})
}

func (p *pass) whyNotLive() error {
	if s := p.session.Load(); s != nil && text(&s.problem) != "" {
		return errors.New(text(&s.problem))
	}
	return errPending
}

// wantedHosts returns the partition's replicas among the target's own brokers. A target that cannot cordon the guest may
// have chosen it for a new partition instead of one of them.
func (s fedStep) wantedHosts() []int32 {
	replicas := s.withoutGuest(s.now.Replicas)
	for _, b := range s.hosts() {
		if len(s.stored.Lineage) == 0 && len(replicas) < int(s.h.ReplicationFactor) && !slices.Contains(replicas, b.BrokerID) && !target.IsDefaultGuestID(b.BrokerID) {
			replicas = append(replicas, b.BrokerID)
		}
	}
	return replicas
}

// leave returns nil once the guest is neither in the partition's ISR nor meant to be a replica. Another broker must be in the ISR.
func (s fedStep) leave() error {
	hosts := messages.HandbackPartition{Topic: s.now.Topic, Partition: s.now.Partition, Replicas: s.withoutGuest(s.now.Replicas)}
	hosts.Replicas = slices.DeleteFunc(hosts.Replicas, func(id int32) bool { return slices.Contains(s.now.Removing, id) })
	if a, needed := s.assignmentWithoutGuest(hosts, s.now); needed {
		return request(&s.requests.leave, a)
	}
	if slices.Contains(s.now.ISR, s.guest.BrokerID) { // Kafka completes the reassignment only once all other replicas are in sync
		return s.askToBeFenced()
	}
	return nil
}

func (s fedStep) askToBeFenced() error {
	s.requests.fence = true
	return errPending
}

// resign ends the guest's leader epoch.
func (s fedStep) resign() error {
	if len(s.withoutGuest(s.now.ISR)) == 0 {
		return s.askToBeFenced()
	}
	return cmp.Or(s.leave(), errPending)
}

func (s fedStep) comparison(ctx context.Context, host int32) logComparison {
	policy := config.TopicValues(s.topic.local.Configs, s.NodeConfigs()).String(config.CleanupPolicy)
	return s.newComparison(ctx, s.stored, s.ours, isCompacted(policy), s.now.ReplicaOn(host))
}

// compareWith returns what a broker keeps of its log, and its high watermark.
func (s fedStep) compareWith(ctx context.Context, host int32) (prefix, int64, error) {
	start, end, err := s.cluster.Readable(ctx, s.now.ReplicaOn(host))
	if err != nil {
		return prefix{}, 0, err
	}
	common, err := s.comparison(ctx, host).commonPrefix(start, end)
	if errors.Is(err, errOwnRecords) {
		s.part.hasOwnRecords.Store(true)
	}
	return common, end, err
}

// takeOver makes the guest the leader in place of one of the target's own brokers.
func (s fedStep) takeOver(ctx context.Context) error {
	state := s.part.snapshot()
	if state.comparedIn == nil || *state.comparedIn != s.now.LeaderEpoch {
		common, hostEnd, err := s.compareWith(ctx, s.now.Leader)
		if err != nil {
			return err
		}
		state = partitionState{prefix: &common, comparedIn: &s.now.LeaderEpoch, hostEnd: hostEnd, leaderEpoch: messages.NoEpoch}
		s.part.update(func(stored *partitionState) { *stored = state })
	}
	if slices.Contains(s.now.ISR, s.guest.BrokerID) {
		return request(&s.requests.elect, s.now.TopicPartition)
	}
	return request(&s.requests.follow, target.LogEnd{Replica: s.now.LeaderReplica(), Offset: state.hostEnd})
}

// beginEpoch stores the guest's new leader epoch in the lineage, and then starts to serve.
func (s fedStep) beginEpoch(ctx context.Context) error {
	// Read the lock after the partition. It then shows whether the previous leader can have accepted records.
	if there, _ := s.view.Topic(s.topic.Name); !hasWriteLock(there) {
		return errPending
	}
	state, alone := s.part.snapshot(), len(s.withoutGuest(s.now.ISR)) == 0
	common, compared := state.prefix, state.comparedIn != nil
	isStored := len(s.stored.Lineage) > 0 && s.stored.Epoch >= s.now.LeaderEpoch
	switch {
	case compared && isStored && state.leaderEpoch == s.now.LeaderEpoch:
		return s.startServing(common.end, alone)
	case isStored, !compared && !alone:
		return s.resign()
	case compared && common.refills && !alone: // no broker may be elected while it lacks committed records
		return request(&s.requests.isr, target.ISRChange{Current: s.now})
	case !compared:
		found, err := s.compareWithFollowers(ctx)
		if err != nil {
			return err
		}
		common = &found
	}
	s.part.update(func(stored *partitionState) {
		*stored = partitionState{prefix: common, comparedIn: &s.now.LeaderEpoch, leaderEpoch: s.now.LeaderEpoch}
	})
	next := s.stored
	next.State, next.Epoch, next.End, next.Reader = messages.PartitionCopying, s.now.LeaderEpoch, messages.NoOffset, s.reader(common.end)
	next.Lineage = handback.ExtendLineage(s.stored.Lineage, next.Epoch, common.end, s.ours.Start)
	return request(&s.requests.lineages, messages.HandbackChange{From: s.stored.State, Event: handback.Joined, To: next})
}

// startServing begins the epoch at the offset cut. If the guest is alone in the ISR, the previous high watermark is
// unknown, so a broker joins only once it has everything that may have been served.
func (s fedStep) startServing(cut int64, alone bool) error {
	joinAt := cut
	if alone {
		joinAt = s.ours.limit
	}
	if !alone || !s.ours.frozen || !s.h.Feeds() {
		s.part.update(func(state *partitionState) {
			state.leader, state.comparedIn = handback.NewLeader(cut, joinAt, s.Clock.Now()), nil
		})
		s.part.servedFrom.Store(cut)
		s.beganEpochs.Store(true)
		s.logs.notify()
	}
	return errPending
}

// compareWithFollowers returns the longest prefix that a running broker keeps. It leaves out those that keep failing.
func (s fedStep) compareWithFollowers(ctx context.Context) (prefix, error) {
	var found []prefix
	var failure error
	for host := range s.isrOf(s.now).Live {
		bounded, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
		common, _, err := s.compareWith(bounded, host)
		cancel()
		if err == nil {
			found = append(found, common)
		}
		failure = cmp.Or(failure, err)
	}
	if len(found) == 0 || s.part.hasOwnRecords.Load() || failure != nil && s.Clock.Now().Sub(s.stalledAt) < handback.LagMax {
		return prefix{}, cmp.Or(failure, errors.New("none of its brokers on the target is running"))
	}
	return slices.MaxFunc(found, func(a, b prefix) int { return cmp.Compare(a.end, b.end) }), nil
}

// reader returns the partition's [messages.HandbackPartition.Reader] for a copy that continues at an offset.
func (s fedStep) reader(offset int64) messages.NodeID {
	r, err := s.Replicas.Get(s.now.TopicPartition)
	if len(s.stored.Lineage) == 0 || offset <= s.ours.Start || err == nil && r.InSync() && r.Log().PurgedTo() <= offset {
		return s.readerOf(s.now.TopicPartition)
	}
	return s.stored.Reader
}

// lead checks that the local log still begins with what the target has got, and maintains the ISR.
func (s fedStep) lead(ctx context.Context) error {
	switch intact, err := s.checkPrefix(ctx); {
	case err != nil:
		return err
	case !intact:
		return s.resign()
	}
	isr := s.isrOf(s.now)
	var members []int32
	var changed, silent bool
	s.part.update(func(state *partitionState) {
		members, changed = state.leader.NextISR(isr, s.ours.End, s.Clock.Now())
		silent = state.leader.Silent(s.Clock.Now())
	})
	if changed {
		change := target.ISRChange{Current: s.now}
		for _, id := range members {
			change.Followers = append(change.Followers, target.Registration{BrokerID: id, Epoch: isr.Live[id]})
		}
		return request(&s.requests.isr, change)
	}
	switch {
	case silent:
		return s.describeSilence()
	case text(&s.part.readErr) != "":
		return errors.New(text(&s.part.readErr))
	}
	return s.ours.err
}

func (s fedStep) describeSilence() error {
	rejection := text(&s.logs.rejection)
	if rejection != "" {
		rejection = ", which last rejected a connection because " + rejection
	}
	return fmt.Errorf("no broker fetches from the guest at %s%s; see docs/how-to/hand-back.md#troubleshooting", s.session.Load().address, rejection)
}

func (s fedStep) checkPrefix(ctx context.Context) (intact bool, err error) {
	served := s.part.snapshot().prefix
	if served == nil || served.generation == s.ours.Generation {
		return served != nil, nil
	}
	intact, err = s.comparison(ctx, -1).stillHas(*served)
	switch {
	case err != nil:
		return false, err
	case !intact:
		s.log.Info("the local log was truncated, and the target follows", zap.Stringer(messages.FieldPartition, s.now.TopicPartition))
		s.part.forget()
		s.part.logStart.Store(0)
		return false, nil
	}
	s.part.update(func(state *partitionState) {
		if state.prefix == served {
			state.prefix = &prefix{end: served.end, last: served.last, generation: s.ours.Generation}
		} else { // more was served meanwhile
			err = errPending
		}
	})
	s.logs.notify()
	return true, err
}

// committed returns the offset below which every broker that can lead a partition has the local records, or false if
// that is unknown.
func (p *pass) committed(tp messages.TopicPartition) (offset int64, known bool) {
	return p.committedIn(p.reading, tp)
}

func (f *feed) committedIn(logs *localLogs, tp messages.TopicPartition) (offset int64, known bool) {
	now, exists := f.view.Partition(tp)
	log, read := logs.of[tp]
	if !exists || !read || !slices.ContainsFunc(now.ISR, func(id int32) bool { return id != f.guest.BrokerID }) {
		return 0, false
	}
	f.partition(now).update(func(s *partitionState) {
		if s.leads(now.LeaderEpoch) && s.isIntact(log.Generation) {
			offset, known = s.leader.HighWatermark(), true
		}
	})
	return offset, known
}
