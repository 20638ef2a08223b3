package world

import (
	"slices"
	"time"

	"kagami/test/memnet"
)

// step is something that a scenario can do with a team.
type step struct {
	name    string
	weight  int
	applies func(*team) bool
	take    func(*team)
	source  sourceKind // that A has if a seed features the step
	rewinds bool       // a seed that features it has a rewind window
}

// sourceKind says whether A looks like Apache Kafka to B's mirror.
type sourceKind int

const (
	anySource sourceKind = iota
	kagamiSource
	kafkaSource
)

// essentialWeight is the least weight of the steps that every scenario may take.
const essentialWeight = 8

// The conditions of steps.
func always(*team) bool            { return true }
func canChange(t *team) bool       { return t.home.isUp() && !t.isActive(t.home.fullDisk()) }
func hasCopier(t *team) bool       { return t.copier != noCopier }
func hasTransactions(t *team) bool { return t.transactions }
func canFailOver(t *team) bool {
	return t.standby != nil && t.standby.isUp() && t.standby.hasTopicsOf(t)
}
func isMirrored(t *team) bool { return canChange(t) && canFailOver(t) }
func hasMoved(t *team) bool   { return t.former != nil }

// isBusy reports whether the team's applications work, and its topics are being copied.
func isBusy(t *team) bool {
	return isMirrored(t) && t.isRunning() && !t.copierPaused && !t.isActive(t.standby.impairedLink())
}

func both(a, b func(*team) bool) func(*team) bool { return func(t *team) bool { return a(t) && b(t) } }

func steps() []step {
	return slices.Concat(changeSteps(), faultSteps(), aimedSteps(), operatorSteps(), rewindSteps(), returnSteps())
}

// changeSteps returns what teams do on their homes.
func changeSteps() []step {
	return []step{
		{name: "add a topic", weight: 3, applies: canChange, take: func(t *team) { t.addExtraTopic() }},
		{
			name: "add a partition", weight: 2, applies: canChange, take: func(t *team) {
				t.addPartition(t.randomTopic())
			},
		},
		{name: "purge a topic", weight: 4, applies: canChange, take: (*team).purgeRandomTopic},
		{name: "delete a topic", weight: 6, applies: canChange, take: (*team).deleteRandomTopic},
		{name: "reset a group", weight: 2, applies: both(canChange, hasCopier), take: (*team).resetOffsetsRandomly},
		{name: "change a password", weight: 1, applies: canChange, take: (*team).changePassword},
		{name: "grant access", weight: 2, applies: canChange, take: func(t *team) { t.grantGuest() }},
		{
			name: "revoke or deny access", weight: 2, applies: canChange, take: func(t *team) {
				t.withdrawGrant(t.chance(50))
			},
		},
		{name: "revoke or deny access after a move", weight: 4, take: (*team).retireOnFormerHome,
			applies: func(t *team) bool {
				return hasMoved(t) && canChange(t) && t.former.isUp() && !t.isActive(t.former.fullDisk())
			}},
		{name: "tamper with a copy", weight: 2, take: (*team).tamperWithCopy, applies: func(t *team) bool {
			return canFailOver(t) && len(t.standby.topics(t.input())) > 0
		}},
		{name: "wait", weight: essentialWeight, applies: always, take: func(t *team) { t.wait(t.randomDuration()) }},
	}
}

// faultSteps returns the faults that come at any moment.
func faultSteps() []step {
	return []step{
		{name: "stop a site", weight: 5, applies: always, take: func(t *team) { t.stopRandomSite() }},
		{
			name: "impair a link", weight: 5, applies: always, take: func(t *team) {
				pick(t.world, t.sites()...).impairLink(t.randomDuration(), t.randomLink())
			},
		},
		{
			name: "fill a disk", weight: 1, applies: always, take: func(t *team) {
				pick(t.world, t.sites()...).fillDisk(t.randomDuration())
			},
		},
		{name: "restore the source", weight: 3, applies: isBusy, take: func(t *team) { t.home.restoreRandomly() }},
		{
			name: "restore the standby", weight: 1, applies: isMirrored, take: func(t *team) {
				t.standby.restoreRandomly()
			},
		},
		{name: "replace the source", weight: 1, applies: isBusy, take: (*team).replaceSource},
		{name: "create a conflicting topic", weight: 1, take: (*team).createConflict, applies: func(t *team) bool {
			return isMirrored(t) && !t.home.hasMirror && t.c == nil && !t.isActive(t.standby.fullDisk())
		}},
		{
			name: "miss a tombstone", weight: 1, applies: func(t *team) bool { return isMirrored(t) && t.plain },
			take: (*team).missTombstone,
		},
		{
			name: "lose a partition", weight: 5, applies: canChange, take: func(t *team) {
				t.losePartition(t.randomDuration(), t.randomTopic(), 0)
			},
		},
		{
			name: "pause a copier", weight: 1, applies: both(canChange, hasCopier),
			take: func(t *team) { t.pauseCopier(t.randomDuration()) },
		},
		{name: "deny the mirror a topic", weight: 2, applies: isMirrored, take: func(t *team) {
			t.denyMirror(t.randomDuration(), t.randomTopic(), pick(t.world, "Read", "DescribeConfigs"))
		}},
	}
}

// aimedSteps returns the steps that create a moment at which a failover could do harm.
func aimedSteps() []step {
	hasPoint := func(t *team) bool { return t.copier == exactlyOnce || t.copier == resultsInTransactions }
	return []step{
		{name: "stall a copier's results", weight: 5, applies: both(isBusy, hasCopier), take: (*team).stallResults},
		{name: "stall the consistent point", weight: 4, applies: both(isBusy, hasPoint), take: (*team).stallPoint},
		{
			name: "tear transactions and fail over", weight: 6, applies: both(isBusy, hasTransactions),
			take: (*team).tearTransactions,
		},
		{
			name: "purge past the copy and fail over", weight: 2, applies: both(isBusy, hasCopier),
			take: (*team).purgePastCopy,
		},
		{name: "write faster than the link", weight: 2, applies: isBusy, take: (*team).outrunLink},
		{
			name: "fail over after trouble", weight: essentialWeight, applies: isMirrored,
			take: (*team).failOverAfterTrouble,
		},
		{
			name: "stop during transactions", weight: 3, applies: both(isBusy, hasTransactions),
			take: (*team).stopDuringTransactions,
		},
		{name: "fail over with unanswered requests", weight: 4, applies: isBusy, take: (*team).failOverUnanswered},
		{
			name: "let a topic go and move", weight: 6, applies: func(t *team) bool { return isMirrored(t) && t.plain },
			take: (*team).letTopicGoAndMove,
		},
		{name: "switch over with running producers", weight: 4, applies: isBusy, source: kafkaSource,
			take: func(t *team) {
				t.switchOverRandomly(&move{producersRun: true})
			}},
		{name: "switch over with running consumers", weight: 2, applies: both(isBusy, hasCopier), take: func(t *team) {
			t.switchOverRandomly(&move{producersRun: t.chance(30), copiersRun: true})
		}},
	}
}

// operatorSteps returns what the operator does at any moment.
func operatorSteps() []step {
	return []step{
		{
			name: "pause a topic", weight: 5, applies: isMirrored, take: func(t *team) {
				t.pause(t.randomDuration(), t.randomTopic())
			},
		},
		{name: "compare the tools", weight: 6, applies: always, take: (*team).compareToolsOfRandomSite},
		{
			name: "apply the file again", weight: 1, applies: func(t *team) bool { return t.b.isUp() },
			take: func(t *team) { t.b.applyAgain() },
		},
		{name: "repair the mirrors", weight: 3, applies: always, take: func(t *team) { t.repairAll() }},
		{name: "close a loop", weight: 2, take: (*team).closeLoop, applies: func(t *team) bool {
			return isMirrored(t) && t.home.hasMirror && len(t.standby.topics(t.input())) > 0
		}},
		{name: "fail over", weight: 10, applies: canFailOver, take: (*team).failOverRandomly},
		{name: "switch over", weight: 6, applies: isMirrored, take: func(t *team) { t.switchOverRandomly(&move{}) }},
		{name: "deny writes and switch over", weight: 2, applies: isMirrored, take: (*team).switchOverBehindDenial},
	}
}

// returnSteps returns the ways in which a team that has moved gets a standby again.
func returnSteps() []step {
	return []step{
		{
			name: "fail back", weight: 24,
			applies: func(t *team) bool { return hasMoved(t) && !t.former.isLikeKafka() }, source: kagamiSource,
			take: func(t *team) { t.reconnect(t.failBack) },
		},
		{
			name: "undo a failover", weight: 14,
			applies: func(t *team) bool { return hasMoved(t) && !t.fenced && !t.leftMistake },
			take:    func(t *team) { t.reconnect(t.undoFailover) },
		},
	}
}

// takeRandomStep picks a step by weight among those that apply to some team, and then such a team. It reports whether
// there was one.
func (w *world) takeRandomStep(enabled []step) bool {
	var weighted []step
	for _, s := range enabled {
		if slices.ContainsFunc(w.teams, s.applies) {
			weighted = append(weighted, slices.Repeat([]step{s}, s.weight)...)
		}
	}
	if len(weighted) == 0 {
		return false
	}
	s := pick(w, weighted...)
	teams := slices.DeleteFunc(slices.Clone(w.teams), func(t *team) bool { return !s.applies(t) })
	if len(teams) == 0 { // a mirror has changed something meanwhile
		return false
	}
	t := pick(w, teams...)
	w.logf("STEP for team %s: %s", t, s.name)
	w.coverage.Steps[s.name]++
	s.take(t)
	return true
}

func (s *site) hasTopicsOf(t *team) bool { return len(s.topics(t.prefix())) > 0 }

func (t *team) randomTopic() string { return pick(t.world, t.home.topics(t.prefix())...).Topic }

func (t *team) purgeRandomTopic() {
	topic := t.randomTopic()
	if topic == t.output() || isCompacted(topic) {
		topic = t.input()
	}
	t.purge(topic)
}

func (t *team) deleteRandomTopic() {
	topics := slices.DeleteFunc(namesOf(t.home.topics(t.prefix())), func(topic string) bool {
		return topic == t.input() || topic == t.output()
	})
	if len(topics) > 0 {
		t.deleteTopic(pick(t.world, topics...), t.chance(50))
	}
}

func (w *world) stopRandomSite() {
	switch s := pick(w, w.sites()...); {
	case !s.isUp():
	case w.chance(75):
		s.crashFor(w.randomDuration())
	default:
		s.shutDownFor(w.randomDuration())
	}
}

func (w *world) randomLink() memnet.Link {
	return pick(w, memnet.Link{Cut: true}, memnet.Link{Delay: w.between(20*time.Millisecond, 1500*time.Millisecond)},
		memnet.Link{BytesPerSecond: 500 + w.rand.IntN(5000)})
}

func (t *team) compareToolsOfRandomSite() {
	if s := pick(t.world, t.sites()...); s.isUp() && s.hasMirror {
		s.checkAgreement()
	}
}

// restoreRandomly restores the site from a backup of some seconds ago. The operator may notice soon.
func (s *site) restoreRandomly() {
	s.restoreAfter(s.between(2*time.Second, 12*time.Second))
	s.wait(pick(s.world, s.between(0, 2*time.Second), s.between(5*time.Second, 20*time.Second)))
	s.lookEverywhere()
	if s.chance(60) {
		s.repairAll()
	}
}

// complete makes m a move of the team alone, or of all teams that have the same standby.
func (t *team) complete(m *move) *move {
	m.to, m.teams = t.standby, []*team{t}
	if t.chance(50) {
		m.teams = slices.DeleteFunc(m.to.mirroredTeams(), func(other *team) bool { return !m.to.hasTopicsOf(other) })
	}
	return m
}

// stall keeps a topic from being copied, although its applications can still write it.
func (t *team) stall(d time.Duration, topic string) {
	if t.chance(70) {
		t.pause(d, topic)
	} else {
		t.denyMirror(d, topic, "Read")
	}
}

// sometimesHoldLimit returns 0, or a time after which progress no longer waits.
func (w *world) sometimesHoldLimit() time.Duration {
	if w.waitsLong && w.chance(40) {
		return holdLimit + w.between(0, settleTime)
	}
	return 0
}

// exposeProgress lets the copier work for a little longer than d, and purge its input. It looks at the result, and may
// then lose the source.
func (t *team) exposeProgress(d time.Duration) {
	t.wait(d + t.between(4*time.Second, 10*time.Second))
	if !canChange(t) {
		return
	}
	t.purge(t.input())
	t.wait(t.between(4*time.Second, 6*time.Second))
	t.lookEverywhere()
	if t.chance(65) && canFailOver(t) {
		m := t.complete(&move{plain: t.chance(35)})
		m.loseSourceRandomly()
		m.failOver(nil)
	}
}

// repairMostly usually ends the faults, because with them the next step may have no work to put at risk.
func (t *team) repairMostly() {
	if !t.wasHealthy(t, time.Now().Add(settleTime), nil) && t.chance(80) {
		t.repairAll()
		t.awaitProgress(ruleRecovery)
	}
}

func (t *team) stallResults() {
	t.repairMostly()
	stalled := t.output()
	if t.connector && t.chance(50) {
		stalled = t.input()
	}
	before := t.sometimesHoldLimit()
	t.stall(before+17*time.Second+t.randomDuration(), stalled)
	if before > 0 && t.chance(30) { // which does not count towards the limit
		t.wait(5 * time.Second)
		t.standby.impairLink(before-10*time.Second, memnet.Link{Cut: true})
	}
	t.exposeProgress(before)
}

func (t *team) stallPoint() {
	t.repairMostly()
	before := t.sometimesHoldLimit()
	t.standby.stallPoints(before + 17*time.Second + t.randomDuration())
	t.exposeProgress(before)
	if t.chance(40) {
		t.wait(windowLimit - 8*time.Second)
	}
}

// purgePastCopy lets the copy of the input fall behind its purge. The source is lost just before or after the copy has
// restarted at the gap.
func (t *team) purgePastCopy() {
	t.repairMostly()
	d := t.between(4*time.Second, 10*time.Second)
	t.pause(d, t.input())
	t.wait(d - time.Second)
	t.purge(t.input())
	t.wait(t.between(0, 2500*time.Millisecond))
	m := t.complete(&move{latest: t.chance(30)})
	m.loseSource(t.chance(50))
	m.failOver(nil)
}

// tearTransactions loses the source while the copy has only a part of the latest transactions.
func (t *team) tearTransactions() {
	t.repairMostly()
	t.stall(time.Minute, pick(t.world, t.audit(), t.audit(), t.audit(), t.input()))
	t.wait(t.between(5*time.Second, 14*time.Second))
	m := t.complete(&move{})
	m.loseSourceRandomly()
	m.failOver(nil)
}

// outrunLink writes a topic faster than it can be copied, until its window has passed the limit.
func (t *team) outrunLink() {
	const bandwidth = 4000
	topic := t.addExtraTopic()
	t.wait(5 * time.Second)
	thin := t.standby.impairLink(untilRepaired, memnet.Link{BytesPerSecond: bandwidth})
	for second := range 48 {
		if second < 16 {
			t.home.writePadded(topic, 4*bandwidth)
		}
		t.wait(time.Second - time.Millisecond)
		if second > 36 && second%3 == 0 {
			t.standby.look()
		}
	}
	thin.until = time.Now().Add(t.between(0, 10*time.Second))
}

// stopDuringTransactions makes the topics writable without a rollback, at a moment when the copy has an open
// transaction.
func (t *team) stopDuringTransactions() {
	t.repairMostly()
	for range 100 {
		if len(t.standby.read(t.input()).pending) > 0 {
			break
		}
		t.wait(t.between(10*time.Millisecond, 200*time.Millisecond))
	}
	m := t.complete(&move{plain: true})
	m.loseSource(t.chance(50))
	m.failOver(nil)
}

// failOverUnanswered loses the source's last responses together with the source. The producers keep running.
func (t *team) failOverUnanswered() {
	t.repairMostly()
	m := t.complete(&move{producersRun: true})
	for _, other := range m.teams {
		if other.isRunning() {
			other.producers.route.deaf.Store(true)
		}
	}
	t.wait(t.between(time.Second, 3*time.Second))
	m.loseSource(t.chance(70))
	t.wait(t.between(0, 2*time.Second))
	m.failOver(nil)
}

func (t *team) failOverRandomly() {
	m := t.complete(&move{producersRun: t.chance(30)})
	m.latest = t.chance(12)
	m.plain = !m.latest && t.chance(15)
	m.loseSourceRandomly()
	m.failOver(m.to.sometimesCrash(12))
}

// sometimesCrash returns nil, or a function that crashes and restarts the site after a moment.
func (s *site) sometimesCrash(percent int) func() {
	if !s.chance(percent) {
		return nil
	}
	return func() {
		time.Sleep(pick(s.world, s.between(0, 20*time.Millisecond), s.between(0, 3*time.Second)))
		s.endFault(s.crashFor(0))
	}
}

// failOverAfterTrouble lets one team's trouble last for a while, and then fails over all teams that have its standby.
func (t *team) failOverAfterTrouble() {
	s := t.standby
	d := pick(t.world, t.between(10*time.Second, 50*time.Second), t.between(65*time.Second, 100*time.Second),
		t.randomDuration())
	if t.chance(50) {
		t.repairAll()
		t.wait(settleTime + time.Second)
	}
	s.look()
	s.checkAgreement()
	pick(t.world,
		func() { t.deleteRandomTopic() },
		func() { t.breakDown(d+time.Minute, t.randomTopic()) },
		func() { t.pause(d+time.Minute, t.randomTopic()) },
	)()
	t.wait(d)
	m := &move{
		to: s, teams: slices.DeleteFunc(s.mirroredTeams(), func(other *team) bool { return !s.hasTopicsOf(other) }),
	}
	m.loseSourceRandomly()
	m.failOver(nil)
}

// loseSource crashes the source, or else cuts the link to it.
func (m *move) loseSource(crash bool) {
	s := m.to
	if crash && s.source.isUp() {
		m.disaster = s.source.crashFor(untilRepaired)
	} else {
		m.disaster = s.impairLink(untilRepaired, memnet.Link{Cut: true})
	}
}

// loseSourceRandomly may let a disaster precede the move, and then the time that people need to decide.
func (m *move) loseSourceRandomly() {
	s := m.to
	if s.chance(20) {
		return
	}
	if s.source.isUp() {
		s.source.checkRemovalsHere("")
	}
	m.loseSource(s.chance(60))
	if m.disaster != nil {
		s.wait(pick(s.world, s.between(0, 3*time.Second), s.randomDuration()))
		m.disaster.until = time.Now().Add(s.randomDuration())
	}
}

func (t *team) switchOverRandomly(m *move) {
	switch {
	case m.producersRun || m.copiersRun:
		t.repairAll()
		t.awaitProgress(ruleRecovery)
	case t.chance(60):
		t.repairAll()
	}
	t.complete(m)
	fromKafka := t.home.isLikeKafka()
	if m.switchOver(!fromKafka && t.chance(50)) && fromKafka && m.planned {
		m.checkLateClient(t)
	}
}

// switchOverBehindDenial fences the source with an ACL, which the standby may copy.
func (t *team) switchOverBehindDenial() {
	from := t.home
	t.stop()
	from.mustRun("acl add %s", t.writeDenial())
	t.wait(pick(t.world, time.Second, syncTime))
	(&move{to: t.standby, teams: []*team{t}}).switchOver(false)
	from.mustRun("acl remove --yes %s", t.writeDenial())
}

// reconnect ends the faults that would make a start fail, and then starts the team's topics.
func (t *team) reconnect(start func()) {
	t.endFaults(func(f *fault) bool { return f.team == nil || f.team == t })
	t.wait(t.between(time.Second, 5*time.Second))
	start()
}

// loseChain fails over to C, after which neither A nor B is used again.
func (w *world) loseChain() {
	if !w.c.isUp() || w.chance(50) {
		w.repairAll()
		w.wait(w.between(0, 10*time.Second))
	}
	m := &move{
		to: w.c, teams: slices.DeleteFunc(slices.Clone(w.teams), func(t *team) bool { return !w.c.hasTopicsOf(t) }),
	}
	if len(m.teams) == len(w.teams) {
		m.loseSourceRandomly()
		m.failOver(nil)
		w.abandon(w.a, w.b)
	}
}
