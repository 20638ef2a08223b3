package feed

// This file runs a feed between a model of this cluster and one of Kafka, and checks the invariants at every step.

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
	"kagami/test/sample"
)

const (
	tick           = 50 * time.Millisecond
	sessionTimeout = 9 * time.Second
	group          = "app"
)

// The application reads input, writes to results, and notes how far it has come in its group and in progress.
var (
	input    = messages.TopicPartition{Topic: "orders"}
	results  = messages.TopicPartition{Topic: "orders", Partition: 1}
	progress = messages.TopicPartition{Topic: "progress"}
	tenant   = messages.TopicPartition{Topic: "tenant"}

	began          = time.Unix(1e9, 0)
	errUnreachable = errors.New("unreachable")
)

type localLog struct {
	values     []string
	generation int64
	ownFrom    int64 // where the source's own records begin after a reversal, in leader epoch 1
}

type pendingAction struct {
	Action
	at time.Time
}

type write struct {
	tp     messages.TopicPartition
	offset int64
	value  string
}

type simulation struct {
	t    *testing.T
	rand *rand.Rand
	now  time.Time

	topics []LocalTopic
	logs   map[messages.TopicPartition]*localLog
	offset int64 // of the group in input
	acls   []messages.ACL
	stored *metadata.Target
	// offsetNeeds and progressNeeds say how many results an offset of the group, or a record of progress, stands for.
	offsetNeeds   map[int64]int64
	progressNeeds map[string]int64
	// unseenCut means that the feed has not read the logs since a truncation, so its offsets still refer to the earlier
	// records.
	unseenCut bool

	feed     *Feed // nil while Kagami is down
	guest    Guest
	decision Decision
	pending  []pendingAction
	view     *targets.Snapshot
	viewAt   time.Time

	kafka               *kafkaModel
	heartbeatAt, liveAt time.Time // of the guest
	// cutOff separates Kagami from Kafka. Until staleUntil, only the view is not refreshed.
	cutOff     bool
	staleUntil time.Time
	// slow has the replicas that do not fetch. Without a TopicID, it stands for all topics of that name.
	slow        map[targets.Replica]bool
	failureRate float64 // of actions
	// comparesOne means that an action has time for only its first comparison. Those of incomparable fail.
	comparesOne  bool
	incomparable messages.TopicPartition
	isIdle       bool // the feed decides only once a second, as a large one does without records

	promoted     map[string]bool
	acknowledged []write
	serial       int

	writtenAt map[string]time.Time // by value
	// sourceLostAt is zero while the source is running.
	sourceLostAt     time.Time
	withoutPoint     []string
	unsynced         map[string]bool // the topics whose group offsets the mirror has not copied
	hasMembers       bool            // the group on the target
	groupIsPending   bool            // it has offsets in an open transaction on the target
	groupIsLoading   bool            // its offsets cannot be read on the target
	groupIsUnknown   bool            // this cluster has no offsets of the group
	rejectsOriginals bool
	rejectsConfigs   bool
	accessErr        error          // of reading the target's ACLs
	staleACLs        []messages.ACL // those that a broker still lists after their deletion
	deniedTopic      string         // the guest may not alter or delete it, nor store its originals
	earlier          earlierCopy

	// After a reversal, a topic's local logs are empty until copiedAt. tail has what only the target has, and
	// quarantined its saved values.
	copiedAt    map[string]time.Time
	tail        []write
	quarantined map[string]bool

	returning returnModel
	producer  producerModel
}

func newSimulation(t *testing.T, seed uint64) *simulation {
	t.Helper()
	s := &simulation{
		t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: began, kafka: newKafkaModel(),
		logs:        map[messages.TopicPartition]*localLog{},
		offsetNeeds: map[int64]int64{}, progressNeeds: map[string]int64{}, slow: map[targets.Replica]bool{},
		promoted: map[string]bool{},
		stored:   newStoredTarget(), quarantined: map[string]bool{}, writtenAt: map[string]time.Time{},
		copiedAt: map[string]time.Time{},
	}
	s.addTopic(input.Topic, 2)
	s.addTopic(progress.Topic, 1)
	s.restart()
	return s
}

func newStoredTarget() *metadata.Target {
	return &metadata.Target{
		Target: messages.Target{
			Mirror: "m", ID: "1", Phase: messages.TargetFeeding, Guest: messages.Guest{BrokerID: guestID},
			ReplicationFactor: 3,
		},
		Partitions: map[messages.TopicPartition]messages.TargetPartition{},
		Copies:     map[messages.TargetCopy]messages.CopyState{},
	}
}

func (s *simulation) addTopic(name string, partitions int32) {
	planned := messages.PlannedTopic{
		Name: name, Partitions: partitions, ReplicationFactor: 3, Configs: map[string]string{"retention.ms": oneDay},
	}
	s.topics = append(slices.Clone(s.topics), LocalTopic{
		PlannedTopic: planned, MinISR: modelMinISR, CreatedAt: int64(len(s.topics) + 1), Mirrored: true,
	})
	slices.SortFunc(s.topics, func(a, b LocalTopic) int { return cmp.Compare(a.Name, b.Name) })
	for n := range partitions {
		s.logs[messages.TopicPartition{Topic: name, Partition: n}] = &localLog{}
	}
}

func (s *simulation) changeTopic(name string, change func(*LocalTopic)) {
	s.topics = slices.Clone(s.topics)
	change(&s.topics[slices.IndexFunc(s.topics, func(t LocalTopic) bool { return t.Name == name })])
}

func (s *simulation) topic(name string) LocalTopic {
	for _, t := range s.topics {
		if t.Name == name {
			return t
		}
	}
	return LocalTopic{}
}

func (s *simulation) failf(format string, args ...any) {
	s.t.Helper()
	for _, p := range s.kafka.sortedPartitions() {
		s.t.Logf("%s: leader %d in epoch %d, replicas %v, ISR %v, adding %v, removing %v",
			p.TopicPartition, p.Leader, p.LeaderEpoch, p.Replicas, p.ISR, p.Adding, p.Removing)
	}
	if s.feed != nil {
		s.t.Logf("progress: %+v", s.feed.Progress(guestID))
	}
	s.t.Logf("stored: %s %+v %+v; promoted: %v", s.stored.Phase, s.stored.Topics, s.stored.Partitions, s.promoted)
	s.t.Fatalf("after %s: %s", s.now.Sub(began), fmt.Sprintf(format, args...))
}

func (s *simulation) newValue() string {
	s.serial++
	s.writtenAt[fmt.Sprint(s.serial)] = s.now
	return fmt.Sprint(s.serial)
}

func (s *simulation) append(tp messages.TopicPartition) (value string, end int64) {
	log := s.logs[tp]
	log.values = append(log.values, s.newValue())
	return log.values[len(log.values)-1], int64(len(log.values))
}

// work lets the application handle one record on the source.
func (s *simulation) work() {
	isWritable := s.topic(input.Topic).Mirrored || (s.isReturn() && !s.stored.IsFenced())
	if !isWritable || !s.sourceLostAt.IsZero() {
		return
	}
	_, s.offset = s.append(input)
	_, needed := s.append(results)
	if !s.unseenCut {
		s.offsetNeeds[s.offset] = needed
	}
	if s.topic(progress.Topic).Mirrored {
		value, _ := s.append(progress)
		s.progressNeeds[value] = needed
	}
}

// truncate removes up to n records, as an unclean election on the source does. With n = 0, only the local leader
// changes.
func (s *simulation) truncate(tp messages.TopicPartition, n int) {
	log := s.logs[tp]
	log.generation++
	if n == 0 || !s.topic(tp.Topic).Mirrored {
		return
	}
	log.values = slices.Clip(log.values[:max(0, len(log.values)-n)])
	log.ownFrom = min(log.ownFrom, int64(len(log.values)))
	s.unseenCut = true
	s.offset = min(s.offset, int64(len(s.logs[input].values)))
	clear(s.offsetNeeds)
	clear(s.progressNeeds)
}

func (s *simulation) stop(name string) {
	if s.hasEarlierCopy() { // kagami failover refuses
		return
	}
	s.changeTopic(name, func(t *LocalTopic) {
		t.Mirrored, t.Moves = false, t.Moves || (t.Mirrored && s.stored.Feeds())
	})
}

func (s *simulation) crash() {
	for _, a := range s.pending {
		if s.rand.IntN(2) == 0 {
			_ = s.execute(a.Action)
		}
	}
	s.feed = nil
	s.pending = nil
	s.decision = Decision{}
}

func (s *simulation) restart() {
	s.feed = New()
	s.guest = Guest{Registration: targets.Registration{BrokerID: guestID, Epoch: -1}}
	s.view = nil
	s.viewAt = time.Time{}
}

// promote does what kagami target promote does, and reports whether the guest has been gone for long enough.
func (s *simulation) promote() bool {
	if s.now.Sub(s.liveAt) <= ViewAgeMax+time.Second {
		return false
	}
	for _, name := range slices.Sorted(maps.Keys(s.kafka.originals)) {
		partitions := slices.DeleteFunc(s.kafka.sortedPartitions(), func(p targets.Partition) bool {
			return p.Topic != name
		})
		isLeaderless := func(p targets.Partition) bool { return p.Leader < 0 }
		if s.kafka.originals[name].CompleteAt == 0 || slices.ContainsFunc(partitions, isLeaderless) {
			continue
		}
		for _, p := range partitions {
			if removal, ok := s.kafka.snapshot().Removal(p, guestID); ok {
				_ = s.kafka.reassign(removal)
			}
		}
		s.kafka.unlock(name)
		s.promoted[name] = true
	}
	return true
}

// unregisterGuest does what Strimzi's operator does to a broker that it does not know.
func (s *simulation) unregisterGuest() {
	s.kafka.unregister(guestID)
	s.guest.RemovedAt = append(s.guest.RemovedAt, s.now)
}

func (s *simulation) produce(tp messages.TopicPartition) bool {
	value := s.newValue()
	offset, acknowledged := s.kafka.produce(tp, value)
	if acknowledged {
		s.acknowledged = append(s.acknowledged, write{tp, offset, value})
	}
	return acknowledged
}

func (s *simulation) run(d time.Duration) {
	for range d / tick {
		s.step()
	}
}

// await runs until a condition holds.
func (s *simulation) await(what string, done func() bool) {
	s.t.Helper()
	for deadline := s.now.Add(3 * time.Minute); !done(); s.step() {
		if s.now.After(deadline) {
			s.failf("never %s; status %+v", what, s.decision.Status)
		}
	}
}

func (s *simulation) step() {
	s.now = s.now.Add(tick)
	if s.feed != nil {
		s.observe()
		if !s.isIdle || s.now.Nanosecond() == 0 {
			s.decide()
		}
		s.finishActions()
		s.heartbeat()
	}
	if s.now.Sub(s.heartbeatAt) > sessionTimeout {
		s.kafka.setFenced(guestID, true)
	}
	if s.kafka.brokers[guestID].Live() {
		s.liveAt = s.now
	}
	s.replicate()
	s.checkRetention()
	s.checkEarlierCopy()
	s.checkOneWritable()
	for _, w := range slices.Concat(s.acknowledged, slices.DeleteFunc(slices.Clone(s.tail), func(w write) bool {
		return s.quarantined[w.value]
	})) {
		for _, l := range s.kafka.inSync(w.tp) {
			if l.end() <= w.offset || l.records[w.offset].value != w.value {
				s.failf("an in-sync replica lacks the acknowledged write %+v", w)
			}
		}
	}
}

// checkRetention lets the hosts clean their logs. They must remove nothing from a locked topic that the source keeps.
func (s *simulation) checkRetention() {
	if s.now.Nanosecond() != 0 || (s.isReturn() && s.stored.Return.Left) { // a removal restores the retention
		return
	}
	ageOf := func(value string) time.Duration { return s.now.Sub(cmp.Or(s.writtenAt[value], began)) }
	s.kafka.clean(ageOf)
	for r, l := range s.kafka.logs {
		if l.removedBelow > 0 && hasWriteLock(s.kafka.topics[r.Topic]) &&
			!removable(s.topic(r.Topic).Configs, s.now.Sub(began)) {
			s.failf("broker %d has removed records of %s under the configs %v",
				r.Broker, r.TopicPartition, s.kafka.topics[r.Topic].Configs)
		}
	}
}

func (s *simulation) observe() {
	if !s.cutOff && !s.now.Before(s.staleUntil) && s.rand.IntN(3) > 0 {
		s.view = s.kafka.snapshot()
		s.viewAt = s.now
	}
	if s.rand.IntN(2) == 0 {
		return
	}
	logs := &Logs{Began: s.now, Of: map[messages.TopicPartition]Log{}}
	for tp, log := range s.logs {
		t := s.topic(tp.Topic)
		end := int64(len(log.values))
		if !s.isCopied(tp.Topic) {
			logs.Of[tp] = Log{LocalLog: LocalLog{Generation: log.generation}}
			continue
		}
		logs.Of[tp] = Log{
			LocalLog: LocalLog{
				End: end, Generation: log.generation, Writable: t.Moves, CompleteAt: s.sourceSeenAt().UnixMilli(),
			}, Limit: end, Final: t.Moves && !s.isReturn(), Progress: tp == progress && !s.isReturn(),
			Frozen: !t.Mirrored && !t.Moves && s.stored.Named(t.Name).Taken,
		}
	}
	s.feed.SetLogs(logs)
	s.unseenCut = false
}

func (s *simulation) decide() {
	in := Input{Now: s.now, Stored: s.stored, Topics: s.topics, View: s.view, ViewAt: s.viewAt, Guest: s.guest}
	if s.view == nil {
		in.View = &targets.Snapshot{}
		in.Unready = errUnreachable
	}
	s.decision = s.feed.Decide(in)
	for _, a := range s.decision.Actions {
		_, isRead := a.(*ReadSyncs)
		store, isStore := a.(*Store)
		needsView := !isRead && !(isStore && store.Change.CaughtUp)
		isFinishing := s.stored.Step() == messages.ReturnReleasing && s.stored.Return.Left
		if needsView && !isFinishing && s.now.Sub(s.viewAt) > ViewAgeMax {
			s.failf("%T follows from a stale view", a)
		}
		s.checkDecided(a)
		s.pending = append(s.pending, pendingAction{a, s.now.Add(time.Duration(s.rand.IntN(4)) * tick)})
	}
}

// checkDecided checks the invariants that must hold when an action is decided.
func (s *simulation) checkDecided(action Action) {
	switch a := action.(type) {
	case *Commit:
		for _, g := range a.Groups {
			for _, o := range g.Offsets {
				s.requireRecords(o.TopicPartition, o.Offset, "the group's offset")
				s.requireRecords(results, s.offsetNeeds[o.Offset], "the group's offset")
			}
		}
	case *SetConfigs:
		for _, w := range s.tail {
			if a.Others[w.tp.Topic] != nil && !s.quarantined[w.value] {
				s.failf("the retention of %s changes before its records are in the quarantine", w.tp)
			}
		}
	case *Store:
		if a.Change.CaughtUp && slices.ContainsFunc(s.topics, func(t LocalTopic) bool { return !s.isCopied(t.Name) }) {
			s.failf("the target's copy is given up before this cluster has a complete one")
		}
		for _, t := range a.Change.Topics {
			if t.Stage == messages.TargetReleasing && s.stored.Named(t.Name).Stage != t.Stage {
				s.checkHandover(t.Name, len(a.Change.SkippedGroups) > 0)
			}
		}
	}
}

func (s *simulation) requireRecords(tp messages.TopicPartition, end int64, what string) {
	for _, l := range s.kafka.inSync(tp) {
		if l.end() < end {
			s.failf("%s overtakes the records of %s, which end at %d and not %d", what, tp, l.end(), end)
		}
	}
}

func (s *simulation) checkHandover(name string, skippedGroups bool) {
	for tp, p := range s.view.Partitions {
		needed := min(modelMinISR, len(without(p.Replicas, guestID)))
		if tp.Topic == name && len(without(p.ISR, guestID)) < max(1, needed) {
			s.failf("%s is handed over below min.insync.replicas", tp)
		}
		if tp.Topic == name && !s.hasLocalLog(tp) {
			s.failf("%s is handed over with other records", tp)
		}
	}
	if s.isReturn() {
		s.checkRelease()
	}
	if name == input.Topic && !skippedGroups && s.kafka.offsets[input] != s.offset {
		s.failf("%s is handed over with offset %d instead of %d", name, s.kafka.offsets[input], s.offset)
	}
}

func (s *simulation) hasLocalLog(tp messages.TopicPartition) bool {
	return !slices.ContainsFunc(s.kafka.inSync(tp), func(l *replicaLog) bool {
		return !slices.Equal(l.values(), s.logs[tp].values)
	})
}

func (s *simulation) finishActions() {
	var later []pendingAction
	for _, a := range s.pending {
		if s.now.Before(a.at) {
			later = append(later, a)
			continue
		}
		fails := s.rand.Float64() < s.failureRate
		err := errUnreachable
		if !fails || s.rand.IntN(2) == 0 { // a request that has timed out may have had its effect
			err = s.execute(a.Action)
		}
		if fails {
			err = errUnreachable
		}
		a.Result().Err = err
		s.feed.Done(a.Action, s.now)
	}
	s.pending = later
}

func (s *simulation) heartbeat() {
	if s.cutOff || !s.guest.Running || s.now.Sub(s.heartbeatAt) < 5*tick {
		return
	}
	b := s.kafka.brokers[guestID]
	switch {
	case b.Registration == s.guest.Registration:
		s.kafka.setFenced(guestID, !s.decision.Unfenced)
	case !b.Live() && s.feed.MayRegister(s.now):
		s.guest.Registration = s.kafka.register(guestID)
	default:
		return
	}
	s.heartbeatAt = s.now
}

func (s *simulation) responds(r targets.Replica) bool {
	r.TopicID = messages.TopicID{}
	return s.kafka.brokers[r.Broker].Live() && !s.slow[r]
}

// replicate lets some followers fetch.
func (s *simulation) replicate() {
	for _, p := range s.kafka.sortedPartitions() {
		for _, id := range without(p.Replicas, guestID) {
			p = s.kafka.partitions[p.TopicPartition]
			switch {
			case p.Leader < 0 || !s.responds(p.ReplicaOn(id)) || s.rand.IntN(2) == 0:
			case p.Leader == guestID:
				s.fetchFromGuest(p, id)
			case p.Leader == id:
				s.kafka.advance(p.TopicPartition)
			default:
				s.kafka.log(p.ReplicaOn(id)).follow(s.kafka.log(p.LeaderReplica()))
				s.kafka.join(p.TopicPartition, id)
			}
		}
	}
}

func (s *simulation) fetchFromGuest(p targets.Partition, host int32) {
	if s.feed == nil || s.cutOff || s.view == nil {
		return
	}
	l := s.kafka.log(p.ReplicaOn(host))
	r, err := s.feed.Fetch(messages.FollowerFetch{
		Broker: host, BrokerEpoch: s.kafka.brokers[host].Epoch, TopicID: p.TopicID, Partition: p.Partition,
		LeaderEpoch: p.LeaderEpoch,
		Offset:      l.end(), LastEpoch: l.lastEpoch(), MaxBytes: 1,
	}, s.view, s.stored, s.now)
	if err != nil {
		return
	}
	if r.Truncate {
		l.truncateTo(r.DivergingEpoch, r.TruncateTo)
		return
	}
	for n := 0; r.Read != nil && n < 3 && l.end() < r.Read.End; n++ {
		b, err := s.readLocal(r.Read.Stored, r.Read.Generation, l.end())
		_, last, _ := Rewrite(r.Read.Stored, b)
		if !s.feed.Served(r.Read, last, err) {
			break
		}
		value := s.logs[p.TopicPartition].values[l.end()]
		if len(p.ISR) == 1 { // no sync cycle could complete before a host has joined
			clear(s.progressNeeds)
		} else if s.topic(progress.Topic).Mirrored && !s.isReturn() {
			s.requireRecords(results, s.progressNeeds[value], "the progress topic")
		}
		l.records = append(l.records, record{value, last.LeaderEpoch})
		l.ledIn = 0
	}
	l.highWatermark = min(r.HighWatermark, l.end())
}

func (s *simulation) readLocal(p messages.TargetPartition, generation, offset int64) ([]byte, error) {
	log := s.logs[p.TopicPartition()]
	if log == nil || log.generation != generation {
		return nil, errRejected
	}
	r := record{value: log.values[offset]}
	if offset >= log.ownFrom {
		r.epoch = 1
	}
	b, _, err := Rewrite(p, r.encode(offset))
	return b, err
}

func (s *simulation) localReader(c Comparison) LocalReader {
	return func(offset int64) ([]byte, error) { return s.readLocal(c.Stored, c.Log.Generation, offset) }
}

// touch fails the test if a change concerns a topic that the feed must leave alone.
func (s *simulation) touch(a Action, name string) {
	if s.promoted[name] || name == tenant.Topic || s.stored.Named(name).Stage.Ended() {
		s.failf("%T changes topic %s, which belongs to the target", a, name)
	}
}

// heal ends all faults.
func (s *simulation) heal() {
	s.cutOff = false
	s.failureRate = 0
	s.rejectsConfigs = false
	s.rejectsOriginals = false
	clear(s.slow)
	if s.feed == nil {
		s.restart()
	}
	for _, id := range hostIDs {
		s.startHost(id)
	}
}

func (s *simulation) startHost(id int32) {
	if !s.kafka.brokers[id].Live() {
		s.kafka.register(id)
		s.kafka.setFenced(id, false)
	}
}

// isSettled reports whether the target is what the operator has asked for.
func (s *simulation) isSettled() bool {
	for _, t := range s.topics {
		stage := s.stored.Named(t.Name).Stage
		switch {
		case s.promoted[t.Name] && !stage.Ended() && s.stored.Feeds(), t.Moves && !stage.Ended() &&
			(len(s.promoted) == 0 || s.kafka.topics[t.Name].Partitions > 0):
			return false
		case t.Mirrored && s.stored.Feeds() && len(s.promoted) == 0 && !s.isFed(t):
			return false
		}
	}
	for tp, p := range s.kafka.partitions {
		if slices.Contains(p.Replicas, guestID) && ((tp == tenant && !s.isReportedStray(p)) ||
			s.stored.Named(tp.Topic).Stage.Ended() || (tp != tenant && !s.stored.Feeds())) {
			return false
		}
	}
	return s.stored.Phase != messages.TargetRemoving
}

// isReportedStray reports whether a partition cannot be given back, because its hosts left the ISR first, and the
// operator is told.
func (s *simulation) isReportedStray(p targets.Partition) bool {
	_, reported := protection.Find(s.decision.Status.Findings, protection.KindTargetGuest)
	return slices.Equal(p.ISR, []int32{guestID}) && p.LeaderEpoch > 0 && (reported || len(s.stored.Notes) > 0)
}

func (s *simulation) isFed(t LocalTopic) bool {
	for n := range t.Partitions {
		tp := messages.TopicPartition{Topic: t.Name, Partition: n}
		if p := s.kafka.partitions[tp]; p.Leader != guestID || len(p.ISR) < len(p.Replicas) || !s.hasLocalLog(tp) {
			return false
		}
	}
	return s.kafka.originals[t.Name].CompleteAt > 0 && s.decision.Status.Topics[t.Name].CompleteAt > 0 &&
		(t.Name != input.Topic || s.kafka.offsets[input] == s.offset)
}

func (s *simulation) settle() {
	s.t.Helper()
	s.heal()
	s.await("settled", func() bool {
		s.repeatLostMoves()
		return s.isSettled()
	})
}

// faults returns what can happen in a run. Each seed enables some of them.
func (s *simulation) faults() []func() {
	anyPartition := func() messages.TopicPartition {
		return []messages.TopicPartition{input, results, progress}[s.rand.IntN(3)]
	}
	anyHost := func() int32 { return hostIDs[s.rand.IntN(len(hostIDs))] }
	return []func(){
		func() {
			if s.feed == nil {
				s.restart()
			} else {
				s.crash()
			}
		},
		func() { s.cutOff, s.staleUntil = !s.cutOff, s.now.Add(time.Duration(s.rand.IntN(60))*tick) },
		func() { s.staleUntil = s.now.Add(time.Duration(s.rand.IntN(60)) * tick) },
		func() { s.kafka.setFenced(anyHost(), true) },
		func() { s.startHost(anyHost()) },
		func() {
			r := targets.Replica{TopicPartition: anyPartition(), Broker: anyHost()}
			s.slow[r] = !s.slow[r]
		},
		func() { s.truncate(anyPartition(), s.rand.IntN(8)) },
		func() { s.failureRate = s.rand.Float64() / 3 },
		func() { s.promote() },
		s.unregisterGuest,
		func() { // only this host is ever unregistered, so every partition keeps min.insync.replicas
			s.kafka.unregister(3)
		},
		func() {
			s.startHost(spareID)
			replicas := [][]int32{{spareID, 1, 2}, {2, 1, 3}, {1, 2, 3, spareID}}[s.rand.IntN(3)]
			if p := s.kafka.partitions[anyPartition()]; len(p.Adding)+len(p.Removing) == 0 {
				_ = s.kafka.reassign(targets.Assignment{TopicPartition: p.TopicPartition, Replicas: replicas})
			}
		},
		func() {
			if s.kafka.brokers[guestID].Live() && s.kafka.brokers[1].Live() {
				_ = s.kafka.createTopic(tenant.Topic, nil, [][]int32{{guestID, 1, 2}, {1, guestID, 2}}[s.rand.IntN(2)])
			}
		},
		func() {
			if s.rand.IntN(3) == 0 {
				s.stop(input.Topic)
				s.stop(progress.Topic)
			}
		},
		func() {
			if s.rand.IntN(6) == 0 && s.stored.Feeds() {
				require.NoError(s.t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
			}
		},
	}
}

// moveUnderFaults runs the feed with some of the faults, and then moves the topics to the target. It returns false if a
// fault has ended the feed instead.
func (s *simulation) moveUnderFaults() bool {
	faults := slices.DeleteFunc(s.faults(), func(func()) bool { return s.rand.IntN(3) == 0 })
	for range time.Minute / tick {
		if s.rand.IntN(4) == 0 {
			s.work()
		}
		if s.rand.IntN(20) == 0 {
			s.produce([]messages.TopicPartition{input, results, tenant}[s.rand.IntN(3)])
		}
		if s.rand.IntN(30) == 0 && len(faults) > 0 {
			faults[s.rand.IntN(len(faults))]()
		}
		s.step()
	}
	s.settle()
	if len(s.promoted) > 0 || (!s.stored.Feeds() && s.stored.Phase != messages.TargetFinished) {
		return false
	}
	s.stop(input.Topic)
	s.stop(progress.Topic)
	s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
	require.NotContains(s.t, s.kafka.brokers, int32(guestID))
	s.await("writable", func() bool { return s.produce(input) })
	return true
}

func TestFeedKeepsItsInvariantsUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range uint64(simulationSeeds()) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newSimulation(t, seed)
			for reversals := 0; s.moveUnderFaults() && reversals < 2; reversals++ {
				s.reverse()
			}
		})
	}
}

// simulationSeeds returns the number of seeds, which KAGAMI_FEED_SEEDS raises for a longer search.
func simulationSeeds() int {
	n, _ := strconv.Atoi(os.Getenv("KAGAMI_FEED_SEEDS"))
	return cmp.Or(n, sample.Count(50))
}
