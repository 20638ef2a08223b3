package world

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/memnet"
	"kagami/test/virtual"
)

const (
	defaultSeeds   = 6
	stepsPerSeed   = 12
	scenarioLength = 75 * time.Minute // no step begins after this much time
)

// TestGeneratedScenarios runs the scenarios of some seeds. A seed fixes the choices, but not the order in which
// goroutines run, and a choice can depend on an earlier outcome.
func TestGeneratedScenarios(t *testing.T) {
	t.Parallel()
	first := numberFromEnv(t, "WORLD_SEED", 1)
	for i := range numberFromEnv(t, "WORLD_SEEDS", defaultSeeds) {
		t.Run(fmt.Sprint("seed=", first+i), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				t.Logf("repeat with: make world SEED=%d", first+i)
				newWorld(t, first+i).generate()
			})
		})
	}
}

func numberFromEnv(t *testing.T, name string, fallback uint64) uint64 {
	t.Helper()
	if os.Getenv(name) == "" {
		return fallback
	}
	n, err := strconv.ParseUint(os.Getenv(name), 10, 64)
	require.NoError(t, err, name)
	return n
}

func (w *world) generate() {
	for _, name := range []string{"red", "blue", "green"}[:2+w.rand.IntN(2)] {
		w.addTeam(name, w.randomWorkload())
	}
	w.protectFromRandomPosition()
	if w.chance(25) {
		w.addChain()
	}
	w.wait(w.between(5*time.Second, 15*time.Second))
	if w.chance(70) {
		w.wait(settleTime)
	}
	// Leaving out some kinds of steps lets the others meet more often, and undisturbed.
	enabled := slices.DeleteFunc(steps(), func(s step) bool { return s.weight < essentialWeight && w.chance(40) })
	if w.chance(60) { // without these, a team's copy is often healthy when it fails over
		enabled = append(enabled, siteFaults()...)
	}
	for range stepsPerSeed {
		if time.Since(w.began) < scenarioLength {
			w.takeRandomStep(enabled)
			w.checkAccess()
			w.wait(w.between(0, 3*time.Second))
		}
	}
	if w.c != nil && w.chance(60) {
		w.loseChain()
	}
	w.finish()
}

func (w *world) randomWorkload() workload {
	load := workload{transactions: w.chance(55), copier: pick(w, noCopier, atLeastOnce, exactlyOnce, exactlyOnce), interval: w.between(700*time.Millisecond, 2*time.Second)}
	load.plain = !load.transactions || w.chance(40)
	if load.transactions && w.chance(30) {
		load.openFor = pick(w, 8*time.Second, 40*time.Second, 3*time.Minute)
	}
	return load
}

func (w *world) protectFromRandomPosition() {
	if w.chance(85) {
		w.wait(w.between(0, 5*time.Second))
		w.protect()
		return
	}
	t := pick(w, w.teams...)
	if w.chance(50) {
		w.wait(5 * time.Second)
		t.pauseCopier(w.randomDuration() + time.Minute)
	}
	w.wait(w.between(5*time.Second, 15*time.Second))
	w.protectFrom(pick(w, "latest", time.Now().Add(-3*time.Second).UTC().Format(time.RFC3339)))
}

// randomDuration returns a duration from a moment to an hour. Most lie around the product's timers of seconds, one
// minute and five minutes.
func (w *world) randomDuration() time.Duration {
	switch n := w.rand.IntN(200); {
	case n < 80:
		return w.between(100*time.Millisecond, 8*time.Second)
	case n < 150:
		return w.between(8*time.Second, 50*time.Second)
	case n < 186:
		return w.between(55*time.Second, 100*time.Second)
	case n < 199:
		return w.between(290*time.Second, 400*time.Second)
	}
	return w.between(10*time.Minute, time.Hour)
}

// step is something that a scenario can do with a team.
type step struct {
	weight  int
	applies func(*team) bool
	take    func(*team)
}

// essentialWeight is the least weight of the steps that every scenario may take.
const essentialWeight = 8

func always(*team) bool { return true }

// siteFaults returns the steps that affect all teams.
func siteFaults() []step {
	return []step{
		{5, always, func(t *team) { t.stopRandomSite() }},
		{5, always, func(t *team) { pick(t.world, t.sites()...).impairLink(t.randomDuration(), t.randomLink()) }},
		{1, always, func(t *team) { pick(t.world, t.sites()...).fillDisk(t.randomDuration()) }},
	}
}

func steps() []step {
	canChange := func(t *team) bool { return t.home.isUp() && !t.isActive(t.home.fullDisk()) }
	hasCopier := func(t *team) bool { return canChange(t) && t.copier != noCopier }
	canFailOver := func(t *team) bool { return t.standby != nil && t.standby.isUp() && t.standby.hasTopicsOf(t) }
	hasMoved := func(t *team) bool { return t.former != nil }
	return []step{
		{3, canChange, (*team).addExtraTopic},
		{2, canChange, func(t *team) { t.addPartition(t.randomTopic()) }},
		{4, canChange, (*team).purgeRandomTopic},
		{6, canChange, (*team).deleteRandomTopic},
		{2, hasCopier, (*team).resetOffsetsRandomly},
		{1, canChange, (*team).changePassword},
		{1, canChange, func(t *team) { t.grantReader(t.randomTopic()) }},

		{5, canChange, func(t *team) { t.losePartition(t.randomDuration(), t.randomTopic(), 0) }},
		{1, hasCopier, func(t *team) { t.pauseCopier(t.randomDuration()) }},
		{2, func(t *team) bool { return canChange(t) && t.standby != nil }, func(t *team) {
			t.denyMirror(t.randomDuration(), t.randomTopic(), pick(t.world, "Read", "DescribeConfigs"))
		}},
		{10, always, func(t *team) { t.wait(t.randomDuration()) }},

		{5, func(t *team) bool { return canFailOver(t) && t.home.isUp() }, func(t *team) { t.pause(t.randomDuration(), t.randomTopic()) }},
		{6, always, (*team).lookAtRandomSite},
		{1, func(t *team) bool { return t.b.isUp() }, func(t *team) { t.b.applyAgain() }},
		{2, always, func(t *team) { t.repairAll() }},
		{14, canFailOver, (*team).failOverRandomly},
		{8, func(t *team) bool { return canFailOver(t) && canChange(t) }, (*team).failOverAfterTrouble},
		{5, func(t *team) bool { return canFailOver(t) && t.home.isUp() }, (*team).switchOverRandomly},
		{14, hasMoved, func(t *team) { t.reconnect(t.failBack) }},
		{8, func(t *team) bool { return hasMoved(t) && !t.fenced }, func(t *team) { t.reconnect(t.undoFailover) }},
	}
}

// takeRandomStep picks a team, and then a step by weight among those that apply to it.
func (w *world) takeRandomStep(enabled []step) {
	t := pick(w, w.teams...)
	var weighted []step
	for _, s := range enabled {
		if s.applies(t) {
			weighted = append(weighted, slices.Repeat([]step{s}, s.weight)...)
		}
	}
	pick(w, weighted...).take(t)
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
	topics := slices.DeleteFunc(namesOf(t.home.topics(t.prefix())), func(topic string) bool { return topic == t.input() || topic == t.output() })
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
	return pick(w, memnet.Link{Cut: true}, memnet.Link{Delay: w.between(20*time.Millisecond, 1500*time.Millisecond)}, memnet.Link{BytesPerSecond: 500 + w.rand.IntN(5000)})
}

func (t *team) lookAtRandomSite() {
	if s := pick(t.world, t.sites()...); s.isUp() && s.hasMirror {
		s.look()
		s.checkAgreement()
	}
}

// randomMove returns a move of the team alone, or of all teams that have the same standby.
func (t *team) randomMove() *move {
	m := &move{to: t.standby, teams: []*team{t}}
	if t.chance(60) {
		m.teams = slices.DeleteFunc(m.to.mirroredTeams(), func(other *team) bool { return !m.to.hasTopicsOf(other) })
	}
	return m
}

func (t *team) failOverRandomly() {
	m := t.randomMove()
	m.latest = t.chance(12)
	m.loseSourceRandomly()
	var interrupt func()
	s := m.to
	if t.chance(12) {
		interrupt = func() {
			time.Sleep(pick(t.world, t.between(0, 20*time.Millisecond), t.between(0, 3*time.Second)))
			t.endFault(s.crashFor(0))
		}
	}
	m.failOver(interrupt)
}

// failOverAfterTrouble lets one team's trouble last for a while, and then fails over all teams that have its standby.
func (t *team) failOverAfterTrouble() {
	s, d := t.standby, pick(t.world, t.between(10*time.Second, 50*time.Second), t.between(65*time.Second, 100*time.Second), t.randomDuration())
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
	m := &move{to: s, teams: slices.DeleteFunc(s.mirroredTeams(), func(other *team) bool { return !s.hasTopicsOf(other) })}
	m.loseSourceRandomly()
	m.failOver(nil)
}

// loseSourceRandomly may let a disaster precede the move, and then the time that people need to decide.
func (m *move) loseSourceRandomly() {
	s := m.to
	switch n := s.rand.IntN(10); {
	case n < 5 && s.source.isUp():
		s.source.checkRemovalsHere("")
		m.disaster = s.source.crashFor(untilRepaired)
	case n < 8:
		m.disaster = s.impairLink(untilRepaired, memnet.Link{Cut: true})
	}
	if m.disaster != nil {
		s.wait(pick(s.world, s.between(0, 3*time.Second), s.randomDuration()))
		m.disaster.until = time.Now().Add(s.randomDuration())
	}
}

func (t *team) switchOverRandomly() {
	if t.chance(60) {
		t.repairAll()
	}
	t.randomMove().switchOver(t.chance(50))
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
	m := &move{to: w.c, teams: slices.DeleteFunc(slices.Clone(w.teams), func(t *team) bool { return !w.c.hasTopicsOf(t) })}
	if len(m.teams) == len(w.teams) {
		m.loseSourceRandomly()
		m.failOver(nil)
		w.abandon(w.a, w.b)
	}
}
