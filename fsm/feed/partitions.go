package feed

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/fsm/plan"
	"kagami/messages"
	"kagami/messages/targets"
)

// PartitionState names the work in progress on a partition of the target.
type PartitionState string

// The states of a partition. The guest goes through the first seven to become its leader. To begin a new leader epoch
// after a local truncation, the guest resigns and takes the partition again.
const (
	PartitionJoining   PartitionState = "JOINING"   // the guest becomes the first replica
	PartitionComparing PartitionState = "COMPARING" // the hosts' logs are compared with the local one
	PartitionAdopting  PartitionState = "ADOPTING"  // replaces COMPARING: the target's own records are quarantined
	PartitionFollowing PartitionState = "FOLLOWING" // the guest follows the leader into the ISR
	PartitionElecting  PartitionState = "ELECTING"
	PartitionOpening   PartitionState = "OPENING" // the guest's leader epoch is being stored in the lineage
	PartitionServing   PartitionState = "SERVING"
	PartitionResigning PartitionState = "RESIGNING"
	PartitionLeaving   PartitionState = "LEAVING"
	PartitionLeft      PartitionState = "LEFT"
	PartitionUnchanged PartitionState = "UNCHANGED" // an adopted partition is part of the usable copy
	PartitionWaiting   PartitionState = "WAITING"   // for the guest, a leader or the local log
)

// isSteady reports whether a partition can stay in the state without anything being wrong.
func (s PartitionState) isSteady() bool {
	return s == PartitionServing || s == PartitionLeft || s == PartitionUnchanged
}

type partitionKey struct {
	topic     messages.TopicID // on the target
	partition int32
}

// partition is what a feed knows about a partition of the target.
type partition struct {
	state   PartitionState
	problem error

	// prefix is the part of the local log that the target has or is getting. It is nil until the logs are compared.
	prefix *Prefix
	// comparedIn is the leader epoch in which prefix was found. It is NoEpoch before a comparison, and again once the
	// guest has begun to serve from that prefix.
	comparedIn    int32
	hostEnd       int64 // the high watermark of the broker with which prefix was found
	compareErr    error
	comparedAt    time.Time // when the last attempt ended
	hasOwnRecords bool
	// adopted holds the result of the adoption that found prefix. It is needed until the partition's lineage has been
	// stored.
	adopted *Adoption
	// hasCaughtUp is set once the hosts in the ISR of an adopted partition have had the local log and nothing else.
	hasCaughtUp bool
	// withheld means that no records are served, because the topic's configs on the target would not keep them.
	withheld bool

	leader      *Leader // nil unless the guest has stored leaderEpoch in the lineage
	leaderEpoch int32   // the guest's last leader epoch, or the one that is being stored
	servedFrom  int64   // the offset at which leaderEpoch began
	isr         ISR     // as of isrView
	isrView     *targets.Snapshot
	readErr     error // why the last read for a broker failed

	committed mark // the target's high watermark, as it was last known
	// cycle, released and logStart normally advance only with a sync cycle.
	cycle      *Log // the goal of the last complete sync cycle, or nil
	released   mark // how far a progress topic is served
	logStart   int64
	readBack   readBack
	difference error // the difference that the verification has found, or nil
}

// mark is an offset in a generation of the local log.
type mark struct{ offset, generation int64 }

func (f *Feed) partition(there targets.Partition) *partition {
	key := partitionKey{there.TopicID, there.Partition}
	if f.partitions[key] == nil {
		f.partitions[key] = &partition{
			state:       PartitionWaiting,
			comparedIn:  messages.NoEpoch,
			leaderEpoch: messages.NoEpoch,
		}
	}
	return f.partitions[key]
}

// leads reports whether the guest serves the partition in its current leader epoch.
func (part *partition) leads(there targets.Partition) bool {
	return part.leader != nil && part.leaderEpoch == there.LeaderEpoch
}

// isIntact reports whether a local log is known to begin with the prefix.
func (part *partition) isIntact(log Log) bool {
	return part.prefix != nil && part.prefix.generation == log.Generation
}

// forget discards the result of the last comparison, so that the logs are compared again.
func (part *partition) forget() {
	part.prefix = nil
	part.comparedIn = messages.NoEpoch
}

func without(brokers []int32, id int32) []int32 {
	return slices.DeleteFunc(slices.Clone(brokers), func(other int32) bool { return other == id })
}

// isrOf returns the controller's state of a partition that the guest leads.
func (part *partition) isrOf(there targets.Partition, view *targets.Snapshot) ISR {
	if part.isrView != view {
		part.isr = ISR{
			PartitionEpoch: there.PartitionEpoch,
			Members:        without(there.ISR, there.Leader),
			Live:           map[int32]int64{},
		}
		part.isrView = view
		for _, id := range without(there.Replicas, there.Leader) {
			if b := view.Brokers[id]; b.Live() {
				part.isr.Live[id] = b.Epoch
			}
		}
	}
	return part.isr
}

// requests collects what the partitions ask of the target in one decision.
type requests struct {
	place    Place
	steer    Steer
	follow   Follow
	adopt    Adopt
	compare  Compare
	prefixes CheckPrefixes
	lineages StoreLineages
	// fenceGuest is set if the guest can only give up a leadership by becoming a fenced broker for a moment, which
	// affects all partitions.
	fenceGuest bool
}

func (p *pass) send(r *requests) {
	p.unfenced = !r.fenceGuest
	p.place(&r.place)
	p.adopt(&r.adopt)
	p.startComparisons(&r.compare, &r.prefixes)

	if len(r.steer.Reassign)+len(r.steer.Elect)+len(r.steer.ISR) > 0 && p.isFree(laneSteer) {
		p.start(laneSteer, &r.steer, nil)
	}
	if len(r.lineages.Partitions) > 0 && p.isFree(laneLineages) {
		p.start(laneLineages, &r.lineages, nil)
	}
	if len(r.follow.Ends) > 0 && p.isFree(laneFollow) {
		p.start(laneFollow, &r.follow, func(time.Time) { p.endFollow(&r.follow) })
	}
}

// endFollow has those partitions compared again whose logs on the target have changed since their comparison.
func (f *Feed) endFollow(a *Follow) {
	for i, err := range a.Errs {
		end := a.Ends[i]
		a.Fail(end.Topic, err)

		part := f.partitions[partitionKey{end.TopicID, end.Partition}]
		if part != nil && errors.Is(err, targets.ErrLogEndMoved) {
			part.forget()
		}
	}
}

// needsGuest reports whether a partition is fed, or only the guest can lead it.
func (p *pass) needsGuest() bool {
	for t := range p.topicsThat(topic.isManaged) {
		for tp := range t.partitions {
			if t.isFollowed() || p.dependsOnGuest(p.View.Partitions[tp]) {
				return true
			}
		}
	}
	return false
}

// dependsOnGuest reports whether the guest is the only replica that the target could elect.
func (p *pass) dependsOnGuest(there targets.Partition) bool {
	if !slices.Contains(there.Replicas, p.guestID) {
		return false
	}
	electable := slices.Concat(there.ISR, there.Eligible, there.LastKnown)
	return len(without(electable, p.guestID)) == 0
}

// stepPartitions takes the next step for every partition to which the guest is assigned, or should be.
func (p *pass) stepPartitions(r *requests) {
	for _, t := range p.topics {
		for tp := range t.partitions {
			there, exists := p.View.Partitions[tp]
			switch {
			case !exists || !t.isOurs():
			case t.isManaged():
				s := step{pass: p, requests: r, topic: t, there: there, part: p.partition(there)}
				s.part.state, s.part.problem = s.run()
				p.waiting = p.waiting || !s.part.state.isSteady()
				if s.part.problem != nil {
					p.note(t.Name, fmt.Errorf("partition %d: %w", tp.Partition, s.part.problem))
				}
			case t.state == TopicPromoted && !p.dependsOnGuest(there):
				step{pass: p, requests: r, there: there}.leave() // ending the target reports any replicas that remain
			}
		}
	}
}

// step is the work on one partition in a decision.
type step struct {
	*pass
	*requests
	topic topic
	there targets.Partition
	part  *partition
}

// run takes the partition's next step. It returns the partition's state, and an error if the partition does not advance
// by itself.
func (s step) run() (PartitionState, error) {
	log, known := s.logs.Of[s.there.TopicPartition]
	switch {
	case !s.topic.isFollowed() && !s.dependsOnGuest(s.there):
		return s.leave(), nil
	case !s.live:
		return PartitionWaiting, s.Guest.Problem
	case slices.Equal(s.there.Replicas, []int32{s.guestID}):
		return s.addMissingHosts()
	case s.there.Leader < 0:
		return PartitionWaiting, errors.New("it has no leader on the target")
	case !known:
		return PartitionWaiting, errors.New("it is unavailable on this cluster")
	case s.part.leads(s.there):
		return s.lead(log)
	case s.keepsEarlierCopy(s.topic) && len(s.stored().Lineage) == 0:
		return PartitionUnchanged, nil
	case s.awaitsOtherAdoptions():
		return PartitionAdopting, nil
	case s.there.Leader == s.guestID:
		return s.open(log)
	case slices.Index(s.there.Replicas, s.guestID) == 0: // Kafka elects it even if a reassignment is going to remove it
		return s.takeOver(log)
	}
	return s.join()
}

// join makes the guest the partition's first replica, and thereby its preferred leader.
func (s step) join() (PartitionState, error) {
	if err := checkJoin(s.View, s.there, s.guestID, s.Stored.Address); err != nil {
		return PartitionWaiting, err
	}

	hosts := s.View.HostsOf(s.there, s.guestID)
	first := s.View.Partitions[messages.TopicPartition{Topic: s.there.Topic}]
	wasCreatedWithGuest := s.there.LeaderEpoch == 0 && slices.Contains(s.there.Replicas, s.guestID)
	isNew := wasCreatedWithGuest && len(s.stored().Lineage) == 0 && !isMoving(s.there, s.guestID)
	if isNew && len(without(first.Removing, s.guestID)) > 0 { // see planGrowth
		hosts = hosts[:min(len(hosts), max(1, intendedHostCount(first, s.guestID)))]
	}

	s.requests.place.join(s.there, s.guestID, hosts)
	return PartitionJoining, nil
}

// addMissingHosts gives hosts to a partition that a target which cannot cordon the guest has assigned to it alone.
func (s step) addMissingHosts() (PartitionState, error) {
	hosts := addHosts(s.View, s.guestID, s.there, int(s.topic.ReplicationFactor))
	if len(hosts) == 0 {
		return PartitionWaiting, errors.New("it has no replica on the target's brokers, and none of them can take one")
	}
	s.requests.place.join(s.there, s.guestID, hosts)
	return PartitionJoining, nil
}

func (s step) stored() messages.TargetPartition {
	stored := s.Stored.Partitions[s.there.TopicPartition]
	stored.Topic = s.there.Topic
	stored.Partition = s.there.Partition
	if len(stored.Lineage) == 0 {
		stored.ProducerMask = messages.ProducerMask(s.topic.SourceID, s.there.TopicID)
	}
	return stored
}

// leave takes the guest out of the partition's replicas and ISR. Another broker must be in the ISR.
func (s step) leave() PartitionState {
	switch removal, ok := s.View.Removal(s.there, s.guestID); {
	case ok:
		s.steer.Reassign = append(s.steer.Reassign, removal)
	case slices.Contains(s.there.ISR, s.guestID):
		// Kafka completes the reassignment only once all other replicas are in sync.
		s.fenceGuest = true
	default:
		return PartitionLeft
	}
	return PartitionLeaving
}

func (s step) isAlone() bool { return len(without(s.there.ISR, s.guestID)) == 0 }

// resign ends the guest's leader epoch. An unregistered host stays among the replicas, because it may return.
func (s step) resign() (PartitionState, error) {
	if s.isAlone() || len(s.View.MissingHosts(s.there, s.guestID)) > 0 {
		s.fenceGuest = true
	} else {
		s.leave()
	}
	return PartitionResigning, nil
}

// takeOver makes the guest the leader in place of one of the target's own brokers.
func (s step) takeOver(log Log) (PartitionState, error) {
	switch {
	case s.part.comparedIn != s.there.LeaderEpoch:
		return s.askToCompare(log, []int32{s.there.Leader})
	case slices.Contains(s.there.ISR, s.guestID):
		s.steer.Elect = append(s.steer.Elect, s.there.TopicPartition)
		return PartitionElecting, nil
	}
	s.follow.Ends = append(s.follow.Ends, targets.LogEnd{Replica: s.there.LeaderReplica(), Offset: s.part.hostEnd})
	return PartitionFollowing, nil
}

// open stores the guest's new leader epoch in the lineage, and then starts to serve.
func (s step) open(log Log) (PartitionState, error) {
	part := s.part
	stored := s.stored()
	epoch := s.there.LeaderEpoch

	// The comparison is valid only if no other leader epoch came between it and the guest's.
	compared := part.comparedIn != messages.NoEpoch && part.comparedIn >= epoch-1
	isStored := stored.Epoch() >= epoch

	switch {
	case compared && isStored && part.leaderEpoch == epoch:
		s.startServing(log)
		return PartitionOpening, nil
	case isStored: // the epoch may have been served, so it cannot begin again at another offset
		return s.resign()
	case !compared && !s.isAlone(): // a host takes over, and its log is compared
		return s.resign()
	case !compared:
		return s.askToCompare(log, slices.Sorted(maps.Keys(part.isrOf(s.there, s.View).Live)))
	case part.prefix.refills && !s.isAlone(): // no broker may be elected while it lacks committed records
		s.steer.ISR = append(s.steer.ISR, targets.ISRChange{Current: s.there})
		return PartitionOpening, nil
	}

	part.leader = nil
	part.leaderEpoch = epoch

	next := Lineage{TargetPartition: stored, From: part.prefix.end}
	isFirstEpoch := len(stored.Lineage) == 0
	if isFirstEpoch || next.From <= log.Start {
		next.From = messages.NoOffset
	}
	if isFirstEpoch {
		next.TakenIn = epoch
	}
	if isFirstEpoch && part.adopted != nil {
		next.Lineage = part.adopted.Epochs
		next.KeepBelow = part.adopted.KeepBelow
		next.Divergence = part.adopted.Summary()
	}
	if s.isReturn() && next.Replicas == nil {
		next.Replicas = without(s.there.Replicas, s.guestID)
	}

	next.Lineage = ExtendLineage(next.Lineage, epoch, part.prefix.end, log.Start)
	s.lineages.Partitions = append(s.lineages.Partitions, next)
	return PartitionOpening, nil
}

// startServing begins the guest's leader epoch at the end of the common prefix. If the guest is alone in the ISR, the
// previous high watermark is unknown, so a broker joins only once it has everything that may have been served.
func (s step) startServing(log Log) {
	cut := s.part.prefix.end
	joinAt := s.part.prefix.end
	if s.isAlone() {
		awaitsLimit := log.Frozen && s.Stored.Feeds() && !s.topic.stored.Taken
		if awaitsLimit {
			return
		}
		joinAt = log.Limit
		s.part.released = mark{log.Limit, log.Generation} // no sync cycle could complete before a broker has joined
	}

	s.part.leader = NewLeader(cut, joinAt, s.Now)
	s.part.comparedIn = messages.NoEpoch
	s.part.servedFrom = cut
	s.part.readBack.next = min(s.part.readBack.next, cut)
	s.serves = true
	s.cycles.noteCut(s.there.TopicPartition, cut)
}

// lead checks that the local log still begins with the records that were served to the target, and maintains the ISR.
func (s step) lead(log Log) (PartitionState, error) {
	switch {
	case s.part.prefix == nil:
		return s.resign()
	case !s.part.isIntact(log):
		return s.askToCheckPrefix(log)
	}

	isr := s.part.isrOf(s.there, s.View)
	members, changed := s.part.leader.NextISR(isr, log.End, s.Now)
	switch {
	case changed:
		change := targets.ISRChange{Current: s.there}
		for _, id := range members {
			change.Followers = append(change.Followers, targets.Registration{BrokerID: id, Epoch: isr.Live[id]})
		}
		s.steer.ISR = append(s.steer.ISR, change)
		s.waiting = true
	case s.part.leader.Silent(s.Now):
		err := fmt.Errorf("the target does not fetch from %s; see docs/how-to/return.md#troubleshooting, "+
			"and to change a setting, %s", s.Guest, plan.SettingsAdvice(s.isReturn()))
		return PartitionServing, err
	}
	return PartitionServing, cmp.Or(s.part.readErr, log.Err)
}

// committed returns the offset below which every broker that can lead a partition has the local records, or false if
// that is unknown.
func (p *pass) committed(tp messages.TopicPartition) (offset int64, known bool) {
	there, exists := p.View.Partitions[tp]
	log, read := p.logs.Of[tp]
	if !exists || !read {
		return 0, false
	}

	part := p.partition(there)
	if !part.leads(there) || !part.isIntact(log) || len(part.isrOf(there, p.View).Members) == 0 {
		return 0, false
	}
	return part.leader.HighWatermark(), true
}

// copied is like committed, but also requires that none of those brokers still has diverging records above the offset.
func (p *pass) copied(tp messages.TopicPartition) (offset int64, known bool) {
	offset, known = p.committed(tp)
	if !known {
		return 0, false
	}
	part := p.partition(p.View.Partitions[tp])
	return offset, part.leader.HasHeardAll(part.isr)
}
