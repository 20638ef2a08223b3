package world

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client/failover"
	"kagami/messages"
	"kagami/test/memnet"
	"kagami/test/testkit"
)

// This file has the mistakes that people make on a source, the rewinds that undo them, and the rule about those.

// actsSoon has the settings with which a site applies retention and compacts within seconds.
var actsSoon = []string{"log.retention.check.interval.ms=5000", "log.cleaner.backoff.ms=5000"}

func rewindSteps() []step {
	canRewind := func(t *team) bool { return t.window > 0 && canFailOver(t) }
	// A rewind of B does not undo the mistakes on C, so a later failover to C would lack records.
	canErr := func(t *team) bool { return isBusy(t) && t.c == nil }
	return []step{
		{name: "rewind", weight: essentialWeight, rewinds: true, applies: canRewind, take: (*team).rewindRandomly},
		{
			name: "make mistakes and rewind", weight: essentialWeight, rewinds: true, applies: both(canRewind, canErr),
			take: (*team).makeMistakesAndRewind,
		},
	}
}

// rewind is what makes a failover return to a time.
type rewind struct {
	at   time.Time
	keep []string
	// mistaken is the team that has made mistakes since, or nil. The rewind must then succeed.
	mistaken *team
	// These are by topic, and from the source before any mistake.
	records  map[string][]record
	configs  map[string]map[string]string
	archives []archive
	plan     *messages.RewindPlan // from the report
}

func (r *rewind) options() string {
	options := " --at " + r.at.UTC().Format(time.RFC3339)
	if len(r.keep) > 0 {
		options += " --keep " + strings.Join(r.keep, ",")
	}
	return options
}

// newRewind returns a move to the restore point of a time.
func (t *team) newRewind(at time.Time) *move {
	r := &rewind{at: at, records: map[string][]record{}}
	for _, topic := range t.standby.source.knownTopics("") {
		r.records[topic] = t.standby.source.recordsOf(topic)
	}
	return t.complete(&move{rewind: r})
}

// keepInputs keeps the topics that the team's producers write.
func (t *team) keepInputs(r *rewind) {
	r.keep = slices.DeleteFunc(namesOf(t.standby.topics(t.prefix())), func(topic string) bool {
		return topic == t.output() || topic == t.changelog()
	})
}

// rewindRandomly returns to any time, which may be refused.
func (t *team) rewindRandomly() {
	if t.chance(70) {
		t.wait(t.between(20*time.Second, 80*time.Second))
	}
	if !canFailOver(t) {
		return
	}
	m := t.newRewind(time.Now().Add(-pick(t.world, t.between(0, time.Minute), t.between(0, time.Since(t.began)))))
	if t.chance(30) {
		t.keepInputs(m.rewind)
	}
	m.loseSourceRandomly()
	m.failOver(m.to.sometimesCrash(25))
}

// newestPoint returns the time of the newest restore point, if all of the site's teams can return to it.
func (s *site) newestPoint() (at time.Time, ok bool) {
	var preview failover.Report
	r := s.run("failover --dry-run --json --at 0s --topics %s", patternsOf(s.mirroredTeams()))
	if !r.ok() {
		return at, false
	}
	require.NoError(s.t, json.Unmarshal([]byte(r.out), &preview))
	return time.UnixMilli(preview.Rewind.At), true
}

// makeMistakesAndRewind harms the team's topics on its home, disturbs the standby, and returns to the point before
// that.
func (t *team) makeMistakesAndRewind() {
	t.repairAll()
	archives := t.addRandomArchives()
	t.wait(t.between(5*time.Second, 70*time.Second))
	s := t.standby
	at, ok := s.newestPoint()
	if !ok {
		return
	}
	m := t.beginMistakes(at)
	t.spoilArchives(m.rewind, archives)
	cleanedAt := time.Now().Add(cleanupTime)
	mistakes := []func(){t.emptyTopics, t.shortenRetention, t.overwriteKeys, t.skipBacklog, t.deleteRandomTopic}
	for _, i := range t.rand.Perm(len(mistakes))[:1+t.rand.IntN(3)] {
		mistakes[i]()
		t.wait(t.between(0, 15*time.Second))
	}
	switch t.rand.IntN(4) {
	case 0:
		s.crashFor(0)
	case 1:
		s.impairLink(t.between(time.Second, 10*time.Second), memnet.Link{Cut: true})
	}
	t.wait(max(time.Until(cleanedAt), t.between(time.Second, 70*time.Second)))
	if t.window == day { // the outage can outlast a shorter window
		m.loseSourceRandomly()
	}
	m.failOver(s.sometimesCrash(25))
}

// beginMistakes returns the move that undoes what the team does from now on.
func (t *team) beginMistakes(at time.Time) *move {
	t.checkRemovals(t.prefix())
	m := t.newRewind(at)
	m.rewind.mistaken = t
	m.rewind.configs = map[string]map[string]string{}
	for _, topic := range namesOf(t.home.topics(t.prefix())) {
		m.rewind.configs[topic] = t.home.configsOf(topic)
	}
	return m
}

// configsOf returns the configs of a topic that a mistake can change. It leaves out a default of segment.ms, which
// differs between the sites and is not mirrored.
func (s *site) configsOf(topic string) map[string]string {
	described, err := s.adm.DescribeTopicConfigs(s.t.Context(), topic)
	require.NoError(s.t, err)
	configs := map[string]string{}
	for _, c := range described[0].Configs {
		removes := slices.ContainsFunc(cleanupMistakes(), func(m cleanupMistake) bool { return m.key == c.Key })
		if removes || (c.Key == "segment.ms" && c.Source == kmsg.ConfigSourceDynamicTopicConfig) {
			configs[c.Key] = c.MaybeValue()
		}
	}
	return configs
}

// misconfigure changes configs of a topic on the team's home, until the mirrors are repaired.
func (t *team) misconfigure(topic string, changes map[string]string, then func()) {
	s := t.home
	before := t.home.configsOf(topic)
	set := func(values map[string]string) {
		var alters []kadm.AlterConfig
		for key := range changes {
			alter := kadm.AlterConfig{Name: key, Op: kadm.DeleteConfig}
			if value, ok := values[key]; ok {
				alter = kadm.AlterConfig{Name: key, Value: &value}
			}
			alters = append(alters, alter)
		}
		_, err := s.adm.AlterTopicConfigs(t.t.Context(), alters, topic) // the topic may have been deleted since
		require.NoError(t.t, err)
	}
	set(changes)
	t.inject(untilRepaired, fault{name: fmt.Sprintf("%s has %v on %s", topic, changes, s), team: t,
		needs: s, end: func() {
			set(before)
			then()
		}})
}

func (t *team) deletableTopics() []string {
	return slices.DeleteFunc(namesOf(t.home.topics(t.prefix())), isCompacted)
}

// emptyTopics purges busy topics to their ends, which can overtake the copy.
func (t *team) emptyTopics() {
	if t.chance(50) {
		t.standby.impairLink(3*time.Second, memnet.Link{Cut: true})
		t.wait(2 * time.Second)
	}
	for _, topic := range t.deletableTopics() {
		now := t.home.read(topic)
		t.purgeBelow(now, now.end)
	}
}

// shortenRetention lets the records of a topic expire after a second.
func (t *team) shortenRetention() {
	t.expire(pick(t.world, t.deletableTopics()...), map[string]string{"retention.ms": "1000", "segment.ms": "1000"})
	t.wait(15 * time.Second)
}

// expire sets configs with which the team's home may delete any record of a topic.
func (t *team) expire(topic string, changes map[string]string) {
	s := t.home
	now := s.read(topic)
	for p := range now.end {
		t.notePurge(partitionID{now.id, p}, math.MaxInt64)
	}
	began := len(t.purges) - len(now.end)
	t.misconfigure(topic, changes, func() {
		time.Sleep(time.Second) // until the site has applied the change
		after, _ := s.observe(now.topic)
		for i := began; i < began+len(now.end); i++ {
			p := &t.purges[i]
			if after.id == now.id {
				p.below = after.start[p.partition]
				t.purgedBelow[p.partitionID] = p.below
			}
		}
	})
}

// overwriteKeys writes garbage for every key of the changelog, which both sites may then compact.
func (t *team) overwriteKeys() {
	if t.copier != exactlyOnce {
		return
	}
	t.misconfigure(t.changelog(), map[string]string{
		"segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01",
	}, func() {})
	cl := testkit.Client(t.t, t.home.address)
	defer cl.Close()
	for range 3 {
		for key := range 8 {
			r := &kgo.Record{
				Topic: t.changelog(), Key: fmt.Append(nil, "k", key),
				Value: fmt.Append(nil, "garbage", t.serial.Add(1)),
			}
			require.NoError(t.t, cl.ProduceSync(t.t.Context(), r).FirstErr())
			t.home.remember(r.Topic, newRecord(r))
		}
		t.wait(5 * time.Second)
	}
}

// skipBacklog resets the copier past input that it has not processed.
func (t *team) skipBacklog() {
	if t.copier == noCopier {
		return
	}
	t.consumers.stop()
	t.wait(5 * time.Second)
	t.restart(func() { t.home.run("group reset %s --topic %s --to latest --execute", t.group(), t.input()) })
}

// rewinds reports whether the move returns a topic to a restore point.
func (m *move) rewinds(topic string) bool {
	return m.rewind != nil && !slices.Contains(m.rewind.keep, topic)
}

// checkRefusedRewind reports whether the command has refused the rewind, and requires that it has then changed nothing.
func (m *move) checkRefusedRewind(r result) bool {
	s := m.to
	if r.ok() {
		var report failover.Report
		require.NoError(s.t, json.Unmarshal([]byte(r.out), &report))
		m.rewind.plan = report.Rewind
		if report.Rewind.Began { // the first command has printed the plan
			m.rewind.plan = cmp.Or(m.preview.Rewind, report.Rewind)
		}
	}
	if r.ok() || m.rewind.mistaken != nil || !strings.Contains(r.err, "nothing was changed") {
		return false
	}
	s.checked(ruleRewind)
	s.checkRemovalsHere("")
	s.checkAccess()
	return true
}

// warnsOf reports whether the plan says that the team's copier may skip work.
func (r *rewind) warnsOf(t *team) bool {
	return slices.ContainsFunc(r.plan.Warnings, func(n messages.RewindNote) bool {
		return slices.Contains(n.Topics, t.input()) || slices.Contains(n.Topics, t.output())
	})
}

// checkRewound judges a topic that has just been rewound.
func (m *move) checkRewound(v violation, now contents) {
	s := m.to
	r := m.rewind
	i := slices.IndexFunc(r.plan.Topics, func(t messages.RewindTopic) bool { return t.Name == v.topic })
	if i < 0 {
		return
	}
	s.checked(ruleRewind)
	at := time.UnixMilli(r.plan.At)
	completeAt := time.UnixMilli(r.plan.Topics[i].CompleteAt)
	if at.After(r.at) || (r.mistaken != nil && !at.Equal(r.at)) {
		s.violate(v, "the point of %s was chosen for %s", at, r.at)
	}
	for _, found := range now.readable {
		if found.written.After(at) {
			s.violate(v, "%s has %s, which was written %s after the point", v.topic, found, found.written.Sub(at))
		}
	}
	for _, wanted := range r.records[v.topic] {
		wasPurged := slices.ContainsFunc(s.purges, func(p purge) bool {
			return p.partitionID == partitionID{now.id, wanted.partition} && wanted.offset < p.below && p.at.Before(at)
		})
		selected := !s.retired[v.topic] && (wanted.written.After(s.selectedFrom) || isCompacted(v.topic))
		if selected && wanted.known.Before(completeAt) && !wasPurged && !now.has(wanted) {
			v.records = append(v.records, wanted)
		}
	}
	if len(v.records) > 0 {
		s.violate(v, "%s is called complete until %.3f, but lacks %s",
			v.topic, completeAt.Sub(s.began).Seconds(), describe(v.records))
	}
	m.checkArchive(v, completeAt)
	if before, known := r.configs[v.topic]; known && !r.plan.Topics[i].New &&
		!maps.Equal(before, s.configsOf(v.topic)) {
		s.violate(v, "%s had the configs %v, and has %v", v.topic, before, s.configsOf(v.topic))
	}
}
