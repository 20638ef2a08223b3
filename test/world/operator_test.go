package world

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/test/testkit"
)

// This file has what an operator does, as the runbooks describe it.

// apply declares the site's mirror with the given topic patterns and further configs.
func (s *site) apply(patterns []string, configs ...string) {
	file := "mirrors:\n  " + mirrorName + ":\n    topics: ['" + strings.Join(patterns, "', '") + "']\n    config:\n"
	values := map[string]string{}
	for _, config := range append(s.mirrorConfigs(), configs...) {
		key, value, _ := strings.Cut(config, "=")
		values[key] = value
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		value := values[key]
		if key == "sasl.jaas.config" {
			value = "{file: " + s.writeFile(value) + "}"
		} else {
			value = "'" + value + "'"
		}
		file += fmt.Sprintf("      %s: %s\n", key, value)
	}
	s.declared = file
	s.applyAgain()
}

func (s *site) applyAgain() {
	if !s.runWithInput(s.declared, "apply -f -").ok() {
		require.True(s.t, s.hasMirror, "apply fails")
		return
	}
	s.hasMirror = true
	if r := s.runQuietly(s.declared, "apply --dry-run -f -"); !strings.Contains(r.out, ": unchanged") {
		s.violate(violation{rule: ruleCommand, site: s}, "the file still differs after apply: %s", r)
	}
}

// protect makes B mirror all teams.
func (w *world) protect(configs ...string) {
	w.b.apply([]string{".*"}, configs...)
	for _, t := range w.teams {
		t.standby = w.b
		if w.fromKafka {
			t.setPasswordOn(w.b)
		}
	}
	w.inject(0, fault{name: "the first copy begins"})
}

// protectAndSettle is like protect, and waits until the copies count as healthy.
func (w *world) protectAndSettle() {
	w.protect()
	w.wait(settleTime + time.Second)
}

// protectFrom is like protect, with a start position that lies no later than now.
func (w *world) protectFrom(position string) {
	w.protect("mirror.start.position=" + position)
	w.selectedFrom = time.Now().Add(2 * time.Second) // the mirror resolves the position when it starts the topics
}

// addChain starts C, which mirrors B.
func (w *world) addChain() {
	w.c = w.newSite("c", 3, nil)
	w.c.source = w.b
	w.c.apply([]string{".*"})
}

// pauseOf returns the name of the fault that pause injects.
func (s *site) pauseOf(topic string) string { return fmt.Sprintf("%s is paused on %s", topic, s) }

// pause suspends the mirroring of a topic on the team's standby.
func (t *team) pause(d time.Duration, topic string) {
	s := t.standby
	name := s.pauseOf(topic)
	if t.isActive(name) || !s.run("mirror pause --topics %s", topic).ok() {
		return
	}
	t.wait(time.Second / 2)
	before := s.read(topic)
	moves := t.moves
	t.inject(d, fault{name: name, team: t, needs: s, end: func() {
		if t.moves == moves && len(s.read(topic).readable) > len(before.readable) {
			t.violate(violation{rule: ruleCommand, site: s, team: t, topic: topic}, "%s has grown while it was paused",
				topic)
		}
		s.run("mirror resume --topics %s", topic)
	}})
}

func patternsOf(teams []*team) string {
	var patterns []string
	for _, t := range teams {
		patterns = append(patterns, t.pattern())
	}
	return strings.Join(patterns, ",")
}

// prepare records what is known just before a move.
func (m *move) prepare() {
	s := m.to
	for _, other := range s.sites() {
		if other != s && other.isUp() {
			other.checkRemovalsHere("")
		}
	}
	m.before = s.checkRemovalsHere("")
	m.placeGroups()
	m.statusAt = time.Now()
	m.status = s.status(m.selection())
	m.began = time.Now()
	m.healthy, m.keepsPoint = map[*team]bool{}, map[*team]bool{}
	for _, t := range m.teams {
		m.healthy[t] = s.wasHealthy(t, m.lostAt(), m.disaster)
		m.keepsPoint[t] = !m.planned && !m.latest && !m.plain && m.rewind == nil && !t.version1 && s == t.standby &&
			!t.pointAt.IsZero() && !m.mayLosePoint(t)
	}
}

// lostAt returns when copying has ended.
func (m *move) lostAt() time.Time {
	if m.disaster != nil {
		return m.disaster.from
	}
	return m.began
}

// selection returns the value of --topics.
func (m *move) selection() string {
	if len(m.teams) == len(m.to.teams) {
		return ".*"
	}
	return patternsOf(m.teams)
}

// failOver makes the topics of m.teams writable on m.to, and moves the applications there. interrupt, if not nil,
// runs while the command does.
func (m *move) failOver(interrupt func()) {
	s := m.to
	m.prepare()
	command := "failover --yes --json --topics " + m.selection()
	if m.latest {
		command += " --latest"
	}
	if m.rewind != nil {
		command += m.rewind.options()
	}
	if m.plain {
		command = fmt.Sprintf("kafka-cluster-mirrors --stop --wait --mirror %s --topics %s", mirrorName, m.selection())
	}
	if r := s.runQuietly("", command+" --dry-run"); r.ok() && !m.plain {
		require.NoError(s.t, json.Unmarshal([]byte(r.out), &m.preview))
	}
	done := make(chan result)
	go func() { done <- s.run("%s", command) }()
	if interrupt != nil {
		interrupt()
	}
	r := <-done
	if !r.ok() && interrupt != nil {
		r = s.run("%s", command)
	}
	if m.rewind != nil && m.checkRefusedRewind(r) {
		return
	}
	s.checked(ruleCommand)
	if !r.ok() {
		s.violate(violation{rule: ruleCommand, site: s, move: m}, "the failover fails: %s", r)
		return
	}
	if !m.plain {
		require.NoError(s.t, json.Unmarshal([]byte(r.out), &m.report))
	}
	if slices.ContainsFunc(m.teams, m.hasLateWrites) {
		s.source.hadLateClient = true
	}
	m.finish()
}

// hasLateWrites reports whether the home that a team is leaving has acknowledged a record since the move began.
func (m *move) hasLateWrites(t *team) bool {
	isLate := func(r record) bool { return r.known.After(m.began) }
	return slices.ContainsFunc(t.home.knownTopics(t.prefix()), func(topic string) bool {
		return slices.ContainsFunc(t.home.recordsOf(topic), isLate)
	})
}

// loseAndFailOver crashes the source of a site, and fails over all teams.
func (w *world) loseAndFailOver(to *site) *move {
	to.source.checkRemovalsHere("")
	m := &move{to: to, teams: w.teams, disaster: to.source.crashFor(untilRepaired)}
	m.failOver(nil)
	return m
}

// pendingStop matches the errors of a command that has timed out after it has requested the stop.
var pendingStop = regexp.MustCompile(`the stop (may still take effect|continues on the cluster)`)

// switchOver moves the teams without loss. It reports whether they have moved.
func (m *move) switchOver(reverse bool) bool {
	s := m.to
	from := m.to.source
	m.planned = true
	m.switchover = true
	mustSucceed := m.stopApplications() && !s.hasLatePoint()
	members := m.members()
	m.prepare()
	command := "switchover --yes --json --topics " + m.selection()
	if reverse {
		// The operator's own connection reaches the source as a super user.
		command += " --reverse --source-config " + s.writeFile("bootstrap.servers="+from.address,
			"security.protocol=PLAINTEXT") + " --reverse-config " + s.writeFile(from.mirrorConfigs()...)
	}
	timeout := 90 * time.Second
	if !mustSucceed && (m.producersRun || m.copiersRun) {
		timeout = 20 * time.Second
	}
	r := s.run("%s --timeout %s", command, timeout)
	m.checkRefusal(r, members)
	if mustSucceed && m.status.Status == protection.Protected && s.wasHealthy(nil, m.began, nil) {
		s.checked(ruleCommand)
		if !r.ok() {
			s.violate(violation{rule: ruleCommand, site: s, move: m}, "the switchover of a protected mirror fails: %s",
				r)
		}
	}
	if r.out == "" && !pendingStop.MatchString(r.err) {
		for _, t := range m.teams {
			t.restart(func() {})
		}
		return false
	}
	for _, t := range m.teams {
		t.consumers.kill()
	}
	switch {
	case r.ok():
	case m.producersRun && from.isLikeKafka() && strings.Contains(r.err, "written to the source too late"),
		m.copiersRun && strings.Contains(r.err, "committed offsets on the source too late"):
		m.planned, m.plain = false, true // its report counts what is lost, as if it were a stop
	default: // the topics are or may become writable, and the command asks to be repeated
		for _, t := range m.teams {
			t.kill()
		}
		s.endFaults(func(f *fault) bool { return !f.deletion })
		r = s.run("%s --timeout 90s", command)
	}
	require.NoError(s.t, json.Unmarshal([]byte(r.out), &m.report), "%s", r)
	if m.planned {
		if !r.ok() {
			s.violate(violation{rule: ruleCommand, site: s, move: m}, "the switchover cannot be completed: %s", r)
		}
		for _, t := range m.teams {
			m.checkOffsets(t)
		}
	}
	m.finish()
	return true
}

// hasLatePoint reports whether a consistent point holds back the offsets of the whole mirror. One does so without a
// fault while a transaction from before the mirror's start is open.
func (s *site) hasLatePoint() bool {
	return slices.ContainsFunc(s.status(".*").Points, func(p protection.Point) bool { return p.Age > settleTime/2 })
}

// stopApplications stops those that do not run through a switchover, and reports whether nothing is left that can
// keep it from succeeding. A fence ends the writes of a producer without transactions.
func (m *move) stopApplications() (harmless bool) {
	harmless = !m.copiersRun
	for _, t := range m.teams {
		if !m.producersRun && !m.copiersRun {
			harmless = t.stop() && harmless
			continue
		}
		if m.producersRun {
			harmless = harmless && !t.transactions && !t.home.isLikeKafka()
		} else {
			harmless = t.producers.stop() && harmless
		}
		if !m.copiersRun {
			harmless = t.consumers.stop() && harmless
		}
	}
	return harmless
}

// members returns the IDs of the members that the teams' groups have on the source.
func (m *move) members() (ids []string) {
	for _, t := range m.teams {
		if !m.copiersRun || !m.to.source.isUp() {
			break
		}
		described, _ := m.to.source.adm.DescribeGroups(t.t.Context(), t.group())
		for _, member := range described[t.group()].Members {
			ids = append(ids, member.MemberID)
		}
	}
	return ids
}

// quietPeriod is how long a switchover requires the source to be idle.
const quietPeriod = 5 * time.Second

// checkRefusal requires that a switchover which has just ended has changed nothing, if a consumer or a producer was
// active all the time. members are those from before it.
func (m *move) checkRefusal(r result, members []string) {
	s := m.to
	writes := []time.Time{m.began, time.Now()}
	for _, t := range m.teams {
		for _, written := range s.source.recordsOf(t.input()) {
			if written.known.After(m.began) {
				writes = append(writes, written.known)
			}
		}
	}
	slices.SortFunc(writes, time.Time.Compare)
	producing := len(writes) > 2
	for i := range writes[1:] {
		producing = producing && writes[i+1].Sub(writes[i]) < quietPeriod-100*time.Millisecond
	}
	consuming := slices.ContainsFunc(m.members(), func(id string) bool { return slices.Contains(members, id) })
	if took := time.Since(m.began); r.out != "" && took < quietPeriod {
		s.violate(violation{rule: ruleRefusal, site: s, move: m}, "the source counts as idle after %s: %s", took, r)
	}
	if !producing && !consuming {
		return
	}
	s.checked(ruleRefusal)
	if r.out != "" {
		s.violate(violation{rule: ruleRefusal, site: s, move: m},
			"the topics were stopped while the source was in use (producers: %t, consumers: %t): %s",
			producing, consuming, r)
	}
}

// checkLateClient requires that a repeated switchover notices a record or a commit that a source without a fence has
// accepted since.
func (m *move) checkLateClient(t *team) {
	s := m.to
	late := "lacks 1 record"
	group := fmt.Sprint(t.prefix(), "late", t.serial.Add(1))
	switch {
	case !s.source.isUp() || !s.wasHealthy(nil, time.Now().Add(settleTime), nil):
		return
	case t.chance(50):
		require.NoError(t.t, s.source.adm.CommitAllOffsets(t.t.Context(), group,
			kadm.OffsetsList{{Topic: t.input(), At: 1, LeaderEpoch: -1}}.Offsets()))
		defer s.source.mustRun("group delete --yes %s", group)
		late = group
	case !s.source.writePadded(t.input(), 0):
		return
	}
	s.source.hadLateClient = true
	s.checked(ruleRefusal)
	if r := s.run("switchover --yes --timeout 90s --topics %s", m.selection()); r.ok() ||
		(!m.producersRun && !strings.Contains(r.err, late)) {
		s.violate(violation{rule: ruleRefusal, site: s, team: t, move: m},
			"a repeated switchover does not report %q: %s", late, r)
	}
}

// checkOffsets requires that a switchover lets the team's copier continue where it stopped.
func (m *move) checkOffsets(t *team) {
	here := m.to.offsets(t.group(), t.input())
	there := m.to.source.offsets(t.group(), t.input())
	if !maps.Equal(here, there) {
		t.violate(violation{rule: ruleCommand, site: m.to, team: t, move: m},
			"%s has the offsets %v after the switchover, and had %v", t.group(), here, there)
	}
}

// finish checks the result of a move, and starts the applications on their new home.
func (m *move) finish() {
	s := m.to
	m.noteCost()
	for _, t := range m.teams {
		if m.producersRun {
			t.leftRunning = t.producers
			t.producers = nil
		}
		t.kill()
	}
	s.endFaults(func(f *fault) bool { return f.name == s.lostCoordinator() })
	for _, t := range m.teams {
		m.checkRecords(t)
		m.checkPoint(t)
		s.checkGrants(t, m.lostAt(), m.disaster)
		// A copy that was held may have seen inputs that the team has given up since.
		s.forget(t.input(), func(r record) bool { return r.purged && !t.home.knows(t.input(), r.value) })
		t.former = t.home
		t.home = s
		t.standby = nil
		t.fenced = m.report.SourceFenced
		t.checkWork(m)
		t.moves = t.moves + 1
		t.movedAt = time.Now()
		t.switchedOver = m.planned
		t.leftMistake = m.rewind != nil && m.rewind.mistaken == t
		t.log.beginEra()
		if m.report.ReverseMirror != "" {
			t.former.hasMirror = true
			t.followedBy(t.former)
		}
	}
	s.endFaults(func(f *fault) bool { return f.name == s.fullDisk() })
	s.wait(time.Second / 2)
	m.removeDenials()
	m.carryOn()
	for _, t := range m.teams {
		m.checkLogin(t)
		t.checkMovedGrants()
		for _, topic := range slices.Concat(t.coreTopics(), t.extras) {
			if _, exists := s.topic(topic); !exists {
				t.createTopic(topic)
			}
		}
		t.start()
	}
}

// checkLogin requires that the team's user and ACLs have arrived, if they had the time. Otherwise the operator
// creates them.
func (m *move) checkLogin(t *team) {
	err := t.logIn(t.home)
	if err == nil {
		return
	}
	if m.to.hadTimeToSync(t, t.passwordSet, m.lostAt(), m.disaster) && !t.userCreator[t.home] {
		t.violate(violation{rule: ruleRecovery, site: t.home, team: t, move: m}, "user %s cannot use its topics: %v",
			t, err)
	}
	t.setPassword()
	t.grantAccess()
}

func (t *team) logIn(s *site) error {
	cl := testkit.Client(t.t, s.login, kgo.SASL(scram.Auth{User: t.name, Pass: t.password}.AsSha256Mechanism()),
		kgo.RequestRetries(0))
	defer cl.Close()
	visible, err := kadm.NewClient(cl).ListTopics(t.t.Context())
	if err == nil && len(visible) == 0 {
		return errors.New("it may not describe any topic")
	}
	return err
}

// followedBy records that s has begun to mirror the team's home, for which it may truncate its topics.
func (t *team) followedBy(s *site) {
	t.standby = s
	t.former = nil
	t.fenced = false
	for _, topic := range s.topicsOf(t.prefix()) {
		s.truncatable[topic] = true
	}
	t.disturb(0, fmt.Sprintf("%s begins to mirror team %s", s, t))
}

// failBack makes the team's former home mirror its current one.
func (t *team) failBack() {
	t.former.createMirror()
	t.follow(t.former, false)
}

// createMirror creates the site's mirror without topics, unless it exists.
func (s *site) createMirror() {
	if !s.hasMirror {
		s.mustRun("mirror create --mirror %s --mirror-config %s", mirrorName, s.writeFile(s.mirrorConfigs()...))
		s.hasMirror = true
	}
}

// undoFailover returns the team to its former home, and gives up what it has written since the failover.
func (t *team) undoFailover() {
	t.stop()
	s := t.home
	t.home = t.former
	t.log.beginEra()
	t.follow(s, true)
	t.movedAt = time.Now()
	if len(t.home.offsets(t.group(), t.input())) == 0 { // the runbook says that nothing would replace its offsets
		_, err := s.adm.DeleteGroup(t.t.Context(), t.group())
		t.logf("%s is deleted on %s: %v", t.group(), s, err)
	}
	if t.logIn(t.home) != nil {
		t.setPassword() // it was changed after the failover
	}
	t.start()
}

var (
	refusedTopic = regexp.MustCompile(`(?m)^(\S+): invalid request.*`)
	loopingTopic = regexp.MustCompile(`(?m)^(\S+): invalid request: mirror loop: .* stop it there first`)
)

// follow starts the team's topics on s, where they are writable.
func (t *team) follow(s *site, mayNeedForce bool) {
	t.checkRemovals(t.prefix())
	theirs := t.home.topics(t.prefix())
	for _, ours := range s.topics(t.prefix()) {
		// Only the same topic, with all of its partitions, can be continued.
		i := slices.IndexFunc(theirs, func(d kadm.TopicDetail) bool { return d.ID == ours.ID })
		if i < 0 || len(theirs[i].Partitions) < len(ours.Partitions) {
			s.deleteTopic(ours.Topic)
		}
	}
	for topic := range s.retired {
		if t.teamOf(topic) == t {
			delete(s.retired, topic)
		}
	}
	command := "mirror start --topics " + strings.Join(append(namesOf(theirs), t.pattern()), ",")
	written := slices.DeleteFunc(s.recordsOf(t.input()), func(r record) bool {
		return !mayNeedForce || r.purged || !r.written.After(t.movedAt)
	})
	r := s.run("%s", command)
	if len(written) > 0 {
		t.checked(ruleAccident)
		if !strings.Contains(r.err, t.input()) || r.ok() {
			t.violate(violation{rule: ruleAccident, site: s, team: t},
				"a start without --force gives up %s that clients have written here", describe(written))
		}
	}
	if !r.ok() {
		for _, refused := range refusedTopic.FindAllStringSubmatch(r.err, -1) {
			if strings.Contains(refused[0], "topics of the same failover") {
				continue // another topic is the cause, and is judged itself
			}
			if topic := refused[1]; !mayNeedForce && !t.emptyAtMove[topic] {
				t.violate(violation{rule: ruleCommand, site: s, team: t, topic: topic},
					"the failback of %s needs --force: %s", topic, r)
			}
		}
		for _, looping := range loopingTopic.FindAllStringSubmatch(r.err, -1) { // a former home has discovered it
			t.home.mustRun("failover --yes --latest --topics %s", looping[1])
		}
		s.mustRun("%s --force", command)
	}
	t.followedBy(s)
	t.wait(time.Second / 2)
}

// repairTimeout exceeds the product's longest timers, which are five minutes.
const repairTimeout = 7 * time.Minute

// repair follows the advice of kagami status until the mirror is protected or has failed over. No fault may
// be active.
func (s *site) repair() {
	var m client.MirrorStatus
	for began, pause := time.Now(),
		2*time.Second; time.Since(began) < repairTimeout; pause = min(2*pause, 30*time.Second) {
		m = s.look()
		s.checked(ruleRecovery)
		if (m.Status == protection.Protected && m.MissingAfter.After(began)) ||
			(m.Status == protection.FailedOver && len(s.mirroredTeams()) == 0) {
			return
		}
		s.followAdvice()
		s.wait(pause)
	}
	s.violate(violation{rule: ruleRecovery, site: s}, "the mirror is still %s after %s without faults: %s",
		m.Status, repairTimeout, m.Reason)
}

var recoverAdvice = regexp.MustCompile(`run kagami mirror recover -b \S+ --force`)

// followAdvice retires the topics that the last status allows, or else does what kagami status recommends.
func (s *site) followAdvice() {
	advice := s.runQuietly("", "status").String()
	for _, f := range s.lastStatus.Findings {
		recreated := slices.DeleteFunc(slices.Clone(f.Topics), func(topic string) bool {
			return !slices.Contains(s.mirroredTeams(), s.teamOf(topic))
		})
		if f.Kind == protection.KindRecreated && len(recreated) > 0 {
			s.replaceTopics(recreated...)
			return
		}
	}
	if patterns := protection.RetirePatterns(s.lastStatus.Findings); patterns != "" {
		s.retire(patterns)
		return
	}
	for _, f := range s.lastStatus.Findings {
		switch {
		case !f.Risk:
		case f.Kind == protection.KindEarlyRemoval:
			s.mustRun("waive %s:%s", f.Kind, pick(s.world, f.Event, f.Topics[0]))
		case f.Kind == protection.KindRecordsMissing && s.startsAboveItsSource(f.Topics[0]):
			s.mustRun("waive %s:%s", f.Kind, f.Topics[0])
		case f.Kind == "acl-deleted" || f.Kind == protection.KindRewindShort,
			f.Kind == protection.KindOldSourceWrites && s.source.hadLateClient:
			// These events stay until they are waived. The use of an old source is expected only after checkLateClient,
			// or if the applications were still writing during a failover.
			s.mustRun("waive %s:%s", f.Kind, f.Event)
		}
	}
	if !strings.Contains(advice, "kagami mirror describe --failed") {
		return
	}
	var rows []struct{ Topic, Resolution string }
	require.NoError(s.t, json.Unmarshal([]byte(s.mustRun("mirror describe --failed --json").out), &rows))
	for _, row := range slices.Compact(rows) {
		switch {
		case recoverAdvice.MatchString(row.Resolution):
			s.truncatable[row.Topic] = true
			s.run("mirror recover --force --topics %s", row.Topic)
		case strings.Contains(row.Resolution, "--quarantine"):
			s.replaceTopics(row.Topic)
		}
	}
}

// startsAboveItsSource reports whether a copy lacks the start of a log, as after a purge here and a failback.
func (s *site) startsAboveItsSource(topic string) bool {
	if s.source.node == nil {
		return false
	}
	theirs := s.source.read(topic).start
	for partition, start := range s.read(topic).start {
		if start > theirs[partition] {
			return true
		}
	}
	return false
}

func (s *site) retire(patterns string) {
	_, retired, _ := strings.Cut(s.run("retire --yes --topics %s", patterns).out, ": ")
	for topic := range strings.SplitSeq(strings.TrimSpace(retired), ", ") {
		s.retired[topic] = topic != ""
	}
}

// replaceTopics mirrors topics that the source has recreated. The old records must stay available.
func (s *site) replaceTopics(topics ...string) {
	s.checkRemovalsHere("")
	s.mustRun("retire --yes --quarantine --topics %s", strings.Join(topics, ","))
	for _, topic := range topics {
		s.checkQuarantined(topic)
	}
}

// checkQuarantined requires that the quarantine has the records of a copy that has just been removed.
func (s *site) checkQuarantined(topic string) {
	s.deletedAt[topic] = time.Now()
	s.truncatable[topic] = true
	delete(s.retired, topic)
	s.checkRemovalsHere(topic)
	s.forget(topic, func(r record) bool { return r.purged })
}

// abandon gives up sites for good.
func (w *world) abandon(sites ...*site) {
	w.endFaults(everyFault)
	for _, s := range sites {
		s.checkAudit()
		s.close()
		s.hasMirror = false
	}
}

// repairAll ends all faults, and repairs every mirror, upstream ones first.
func (w *world) repairAll() {
	deleted := slices.ContainsFunc(w.faults, func(f *fault) bool { return f.deletion && !f.ended })
	w.endFaults(everyFault)
	if deleted {
		w.wait(3 * time.Second) // until a round has seen it
	}
	for _, s := range w.sites() {
		if s.hasMirror {
			s.repair()
		}
	}
	for _, t := range w.teams {
		t.restored = false
	}
	w.inject(0, fault{name: "the mirrors were repaired"})
}

// finish repairs the mirrors, and requires that every team's applications work.
func (w *world) finish() {
	w.repairAll()
	for _, t := range w.teams {
		t.awaitProgress(ruleRecovery)
	}
	for _, t := range w.teams {
		t.stop()
	}
	w.wait(2 * time.Second)
	w.checkRemovals("")
	w.checkAccess()
	for _, t := range w.teams {
		t.checkWork(nil)
	}
	for _, s := range w.sites() {
		s.checkAudit()
	}
}

// awaitProgress waits until the team's applications have written to all of their topics since it was called.
func (t *team) awaitProgress(promise rule) {
	began := time.Now()
	isIdle := func(topic string) bool {
		return !slices.ContainsFunc(t.home.recordsOf(topic), func(r record) bool { return !r.written.Before(began) })
	}
	var idle []string
	for range repairTimeout / time.Second {
		idle = slices.DeleteFunc(t.coreTopics(), func(topic string) bool { return !isIdle(topic) })
		if len(idle) == 0 {
			return
		}
		t.wait(time.Second - time.Millisecond)
	}
	t.violate(violation{rule: promise, site: t.home, team: t}, "team %s does not write to %v", t, idle)
}
