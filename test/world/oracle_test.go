package world

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
)

// rule is one of the rules in the package comment.
type rule string

const (
	ruleWindow       rule = "window"
	ruleLimit        rule = "limit"
	ruleRemoval      rule = "removal"
	ruleRollback     rule = "rollback"
	ruleRewind       rule = "rewind"
	ruleCommit       rule = "commit"
	ruleAtomicity    rule = "atomicity"
	ruleProgress     rule = "progress"
	rulePurge        rule = "purge"
	ruleUndoneWork   rule = "undone-work"
	ruleWork         rule = "work"
	ruleOffsets      rule = "offsets"
	rulePosition     rule = "position"
	ruleMovedGroup   rule = "moved-group"
	ruleDuplicate    rule = "duplicate"
	ruleRetry        rule = "retry"
	ruleConfirmation rule = "confirmation"
	ruleIsolation    rule = "isolation"
	rulePoint        rule = "point"
	ruleCommand      rule = "command"
	ruleRefusal      rule = "refusal"
	ruleAccess       rule = "access"
	ruleKeptAccess   rule = "kept-access"
	ruleReadOnly     rule = "read-only"
	ruleAccident     rule = "accident"
	ruleConnector    rule = "connector"
	ruleRecovery     rule = "recovery"
	ruleAgreement    rule = "agreement"
	ruleAudit        rule = "audit"
)

func rules() []rule {
	return []rule{
		ruleWindow, ruleLimit, ruleRemoval, ruleRollback, ruleRewind, ruleCommit, ruleAtomicity, ruleProgress,
		rulePurge, ruleUndoneWork, ruleConnector, ruleWork,
		ruleOffsets, rulePosition, ruleMovedGroup, ruleDuplicate, ruleRetry, ruleConfirmation, ruleIsolation, rulePoint,
		ruleCommand, ruleRefusal,
		ruleAccess, ruleKeptAccess, ruleReadOnly, ruleAccident, ruleRecovery, ruleAgreement, ruleAudit,
	}
}

// violation is a broken rule, with the facts by which a known failure is recognized.
type violation struct {
	rule    rule
	text    string
	site    *site
	team    *team    // nil if it concerns no single team
	topic   string   // empty if it concerns no single topic
	records []record // the records or inputs concerned
	move    *move    // the failover or switchover that showed it, or nil
}

// violate ends the test, unless the violation is a known failure.
func (w *world) violate(v violation, format string, args ...any) {
	w.t.Helper()
	v.text = fmt.Sprintf(format, args...)
	w.logf("VIOLATION of the rule %q on %s: %s", v.rule, v.site, v.text)
	for _, known := range knownFailures() {
		if known.matches(v) {
			w.sawKnown[known.name] = true
			w.t.Logf("known failure: %s", known.name)
			return
		}
	}
	w.t.Fatalf("the rule %q is broken on %s: %s", v.rule, v.site, v.text)
}

// teamOf returns the owner of a topic.
func (w *world) teamOf(topic string) *team {
	return w.teams[slices.IndexFunc(w.teams, func(t *team) bool { return strings.HasPrefix(topic, t.prefix()) })]
}

// topicsOf returns the names of the topics with the prefix that the site has or had.
func (s *site) topicsOf(prefix string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(namesOf(s.topics(prefix)), s.knownTopics(prefix)...))))
}

// checkRemovals reads the topics with the prefix on all sites that are up.
func (w *world) checkRemovals(prefix string) {
	for _, s := range w.sites() {
		if s.isUp() {
			s.checkRemovalsHere(prefix)
		}
	}
}

// checkRemovalsHere returns the contents of the topics by name.
func (s *site) checkRemovalsHere(prefix string) map[string]contents {
	topics := map[string]contents{}
	for _, topic := range s.topicsOf(prefix) {
		now, gone := s.observe(topic)
		topics[topic] = now
		v := violation{rule: ruleRemoval, site: s, team: s.teamOf(topic), topic: topic, records: gone}
		switch {
		case len(gone) == 0:
		case !s.truncatable[topic]:
			s.violate(v, "%s has lost %s without a request", topic, describe(gone))
		default:
			s.noteRemoved(topic, gone)
			s.checkExport(v)
		}
		if s.hasReaders && topic == v.team.input() && len(now.end) > 0 {
			s.checkReader(now)
		}
	}
	return topics
}

// checkExport requires that the records of v can be exported.
func (s *site) checkExport(v violation) {
	s.logf("(%s on %s no longer has %s)", v.topic, s, describe(v.records))
	s.checked(ruleRemoval)
	v.records = s.notExported(v.topic, v.records, "")
	if len(v.records) > 0 {
		s.violate(v, "kagami quarantine export lacks %s that left %s", describe(v.records), v.topic)
	}
}

// checkPurged requires that a copy keeps the records of a purge that it has followed, unless its disk has been full. A
// purge can separate records from their transaction's marker.
func (s *site) checkPurged(topic string, purged []record) {
	t := s.teamOf(topic)
	if len(purged) == 0 || s == t.home || s == t.former || s.retention > 0 || s.hadFullDisk(purged[0].known) {
		return
	}
	s.checked(ruleRemoval)
	if lost := s.notExported(topic, purged, "--uncommitted"); len(lost) > 0 {
		s.violate(violation{rule: ruleRemoval, site: s, team: t, topic: topic},
			"kagami quarantine export lacks %s that a purge has removed from %s", describe(lost), topic)
	}
}

// mirroredTeams returns the teams whose topics the site copies.
func (s *site) mirroredTeams() []*team {
	return slices.DeleteFunc(slices.Clone(s.teams), func(t *team) bool {
		if s == s.c {
			return t.home == s.c
		}
		return t.standby != s
	})
}

// windowOf returns the window that a status states for a topic. It is negative if there is none.
func windowOf(m client.MirrorStatus, topic string) time.Duration {
	millis := m.RPOMillis
	if i := slices.IndexFunc(m.Topics, func(t client.TopicStatus) bool { return t.Name == topic }); i >= 0 {
		millis = m.Topics[i].RPOMillis
	}
	return time.Duration(millis) * time.Millisecond
}

// checkWindow requires that the site has the records that its source had committed by the given time, except
// for as many as the command has counted.
func (s *site) checkWindow(v violation, now contents, committedBy time.Time, counted int64, statedBy string) {
	s.checked(v.rule)
	for _, r := range s.source.recordsOf(v.topic) {
		selected := !s.retired[v.topic] && (r.written.After(s.selectedFrom) || isCompacted(v.topic))
		if selected && !r.purged && r.known.Before(committedBy) && !now.has(r) && !s.wasPurged(now, r) {
			v.records = append(v.records, r)
		}
	}
	if int64(len(v.records)) > max(0, counted) {
		s.violate(v, "%s covers %s until %.3f and counts %d, but it lacks %s, the first of which %s had at %.3f",
			statedBy, v.topic,
			committedBy.Sub(s.began).Seconds(), counted, describe(v.records), s.source,
			v.records[0].known.Sub(s.began).Seconds())
	}
}

// checkAccess requires that only a team's home accepts its writes, and its former home unless that is fenced.
func (w *world) checkAccess() {
	for _, s := range w.sites() {
		if !s.isUp() {
			continue
		}
		for _, topic := range s.topics("") {
			t := w.teamOf(topic.Topic)
			if _, moved := t.emptyAtMove[topic.Topic]; s == t.former && !moved {
				continue // its mirror may have discovered the topic since
			}
			if s == t.home && t.former != nil && isConflicting(topic.Topic) {
				// A start of another team's topics lifts the stop's pattern, so the mirror may have discovered it.
				continue
			}
			want := s == t.home || (s == t.former && !t.fenced)
			for _, p := range topic.Partitions {
				if p.Leader >= 0 && !s.retired[topic.Topic] && s.acceptsWrites(topic, p.Partition) != want {
					w.violate(violation{rule: ruleReadOnly, site: s, team: t, topic: topic.Topic},
						"%s-%d should have writable=%t", topic.Topic, p.Partition, want)
				}
			}
		}
	}
}

// move is a failover, a stop or a switchover.
type move struct {
	to      *site
	teams   []*team
	planned bool // it is a switchover
	latest  bool // it has --latest
	// switchover remains set if late writes have turned a switchover into a stop.
	switchover bool
	plain      bool    // it is a plain --stop, which has no report
	disaster   *fault  // the loss of the source, or nil
	rewind     *rewind // nil unless it has --at
	// These applications keep running during a switchover. The producers also run through any move, and are then
	// turned to the new home.
	producersRun, copiersRun bool

	status          client.MirrorStatus // from just before
	statusAt, began time.Time
	before          map[string]contents           // of the topics on the new home
	placed          map[placement]map[int32]int64 // the offsets of idle groups on the new home, by partition
	healthy         map[*team]bool
	keepsPoint      map[*team]bool  // nothing has happened that may cost the team its consistent point
	preview, report failover.Report // of --dry-run just before, and of the move
}

func topicReport(r failover.Report, topic string) (failover.TopicReport, bool) {
	for _, t := range r.Topics {
		if t.Name == topic {
			return t, true
		}
	}
	return failover.TopicReport{}, false
}

// checkRecords checks a team's topics right after they have moved.
func (m *move) checkRecords(t *team) {
	s := m.to
	t.emptyAtMove = map[string]bool{}
	topics := map[string]contents{}
	for _, topic := range slices.Compact(
		slices.Sorted(slices.Values(append(s.topicsOf(t.prefix()), s.source.knownTopics(t.prefix())...)))) {
		now, gone := s.observe(topic)
		topics[topic] = now
		t.emptyAtMove[topic] = len(now.readable) == 0 ||
			(strings.HasSuffix(topic, "-connect-offsets") && windowOf(m.status, topic) < 0)
		m.checkCommitsPrecedeDisaster(t, now)
		v := violation{rule: ruleWindow, site: s, team: t, topic: topic, move: m}
		report, reported := topicReport(m.report, topic)
		if m.rewinds(topic) {
			m.checkRewound(violation{rule: ruleRewind, site: s, team: t, topic: topic, move: m}, now)
		} else if window := windowOf(m.status, topic); window >= 0 {
			s.checkWindow(v, now, m.statusAt.Add(-window), 0, "the status before the move")
		}
		if !report.MissingAfter.IsZero() {
			s.checkWindow(v, now, report.MissingAfter, report.Missing, "the failover's report")
		}
		if reported {
			m.checkPreview(violation{rule: ruleRollback, site: s, team: t, topic: topic, move: m}, report)
		}
		v.rule = ruleCommand
		if m.planned {
			s.checkWindow(v, now, m.completeAt(), 0, "the switchover")
		}
		if len(now.pending) > 0 {
			s.violate(v, "a transaction is still open in %s", topic)
		}
		if reported && !m.planned && !m.plain {
			m.checkPositions(violation{rule: rulePosition, site: s, team: t, topic: topic, move: m}, now)
		}
		m.checkMovedGroups(violation{rule: ruleMovedGroup, site: s, team: t, topic: topic, move: m}, now)
		if len(now.readable) > 0 && !s.retired[topic] {
			m.checkCleanStart(violation{rule: rulePosition, site: s, team: t, topic: topic, move: m}, now)
		}
		m.checkRollback(violation{rule: ruleRollback, site: s, team: t, topic: topic, records: gone, move: m})
	}
	m.checkAtomicity(t, topics)
	m.checkRepeatedCommits(t, topics)
}

// completeAt returns the time up to which a switchover has all records. Only a fence stops later ones.
func (m *move) completeAt() time.Time {
	if m.producersRun && !m.report.SourceFenced {
		return m.began
	}
	return time.Now()
}

// checkPositions judges a consumer that has stored the offset after each partition's last record on the source.
// It must be able to continue there, and all new records must lie ahead of it.
func (m *move) checkPositions(v violation, now contents) {
	s := m.to
	detail, _ := s.topic(v.topic)
	if slices.Contains(m.report.WithoutJump, v.topic) {
		return
	}
	report, _ := topicReport(m.report, v.topic)
	stored := map[int32]int64{}
	for _, r := range s.source.recordsOf(v.topic) {
		stored[r.partition] = max(stored[r.partition], r.offset+1)
		if here, ok := now.readable[r.value]; ok && v.team.moves == 0 && here.offset != r.offset &&
			here.offset < report.Jumps[r.partition].To {
			s.violate(v, "%s was appended again to %s, but not after the offset jump", here, v.topic)
		}
	}
	for p, offset := range stored {
		if _, exists := detail.Partitions[p]; !exists || now.unavailable[p] || offset < now.start[p] {
			continue
		}
		// The copy cannot know of a jump that the source has made while it was not copied.
		jump := report.Jumps[p]
		if offset >= jump.From+unseenJump && v.team.moves > 0 {
			continue
		}
		s.checked(rulePosition)
		if offset > jump.To {
			s.violate(v, "a consumer at offset %d of %s-%d skips the records from %d on", offset, v.topic, p, jump.To)
		}
		if _, _, err := s.fetch(detail, p, offset, true); err != nil {
			s.violate(v, "a consumer cannot continue at offset %d of %s-%d: %v", offset, v.topic, p, err)
		}
	}
}

// unseenElections is half of the leader epochs that a stop skips. The rest allows for the source's real elections.
const unseenElections = 500

// checkCleanStart requires that clients of the source cannot mistake the new home's log for that of the source. Its
// leader epochs leave room for elections that the mirror has not seen, and it has none of the source's producers,
// except the idempotent ones after a switchover.
func (m *move) checkCleanStart(v violation, now contents) {
	s := m.to
	detail, _ := s.topic(v.topic)
	for _, r := range now.readable {
		if epoch := detail.Partitions[r.partition].LeaderEpoch; epoch < r.epoch+unseenElections &&
			m.before[v.topic].readable[r.value].offset == r.offset && r.offset > 0 {
			s.violate(v, "%s-%d has the leader epoch %d after %s of the epoch %d",
				v.topic, r.partition, epoch, r, r.epoch)
		}
	}
	described, err := s.adm.DescribeProducers(s.t.Context(), kadm.TopicDetails{v.topic: detail}.TopicsSet())
	require.NoError(s.t, err)
	// The site's own coordinator may have ended a transaction from before the topic was mirrored, with only a marker.
	producers := slices.DeleteFunc(described.SortedProducers(), func(p kadm.DescribedProducer) bool {
		return p.LastSequence < 0 || (m.switchover && p.CoordinatorEpoch < 0 && p.CurrentTxnStartOffset < 0)
	})
	if len(producers) > 0 {
		v.rule = ruleCommand
		s.violate(v, "%s still has the source's producer %d", v.topic, producers[0].ProducerID)
	}
}

// unseenJump is the least distance at which an offset of the source can follow a jump of its own.
const unseenJump = 10_000

// isCalm reports whether nothing can have been copied since the move was prepared.
func (m *move) isCalm() bool {
	const calm = 5 * time.Second
	return m.disaster != nil && m.began.Sub(m.disaster.from) >= calm && !m.disaster.ended &&
		!m.to.startedAt.After(m.began)
}

// checkPreview requires that a failover does what --dry-run has said, if nothing could be copied in between.
func (m *move) checkPreview(v violation, report failover.TopicReport) {
	preview, ok := topicReport(m.preview, v.topic)
	if !ok || !m.isCalm() {
		return
	}
	if preview.RolledBack >= 0 && preview.RolledBack != report.RolledBack {
		m.to.violate(v, "the preview rolls back %d records of %s, and the failover %d",
			preview.RolledBack, v.topic, report.RolledBack)
	}
	if report.MissingAfter.Before(preview.MissingAfter) {
		v.rule = ruleWindow
		m.to.violate(v, "the preview covers %s until %s, and the failover until %s",
			v.topic, preview.MissingAfter, report.MissingAfter)
	}
}

// notePoints records the points that a status of the site shows for its healthy teams.
func (s *site) notePoints(m client.MirrorStatus) {
	for _, p := range m.Points {
		if t := s.teamOf(p.Topics[0]); t.standby == s && t.wasHealthy(t, time.Now(), nil) &&
			slices.Equal(p.Topics, t.transactionalTopics()) {
			t.pointAt = p.At
		}
	}
}

// mayLosePoint reports whether the team's commits since its last known point can span a minute, or a disk was full.
func (m *move) mayLosePoint(t *team) bool {
	limit := t.pointAt.Add(55 * time.Second)
	for _, topic := range t.transactionalTopics() {
		isLate := func(r record) bool { return r.transactional && r.known.After(limit) }
		if m.lostAt().After(limit) && slices.ContainsFunc(m.to.source.recordsOf(topic), isLate) {
			return true
		}
	}
	return m.to.hadFullDisk(t.pointAt)
}

// checkPoint requires that the team has failed over to a consistent point, unless something explains why not.
func (m *move) checkPoint(t *team) {
	live := slices.ContainsFunc(m.report.Warnings, func(f protection.Finding) bool {
		return f.Kind == protection.KindLiveGroup && slices.Contains(f.Groups, t.group())
	})
	if !m.keepsPoint[t] || live {
		return
	}
	t.checked(rulePoint)
	for _, topic := range t.transactionalTopics() {
		if !slices.Contains(m.report.Consistent, topic) {
			t.violate(violation{rule: rulePoint, site: m.to, team: t, topic: topic, move: m},
				"%s had a point at %.3f, but is not at one", topic, t.pointAt.Sub(t.began).Seconds())
		}
	}
}

// rollbackMax is how much of a healthy team's transactions a failover may remove.
const rollbackMax = 5 * time.Second

// checkRollback judges the records of v, which the move has removed.
func (m *move) checkRollback(v violation) {
	s := m.to
	if len(v.records) > 0 {
		s.checkExport(v)
	}
	if s.truncatable[v.topic] {
		return
	}
	report, _ := topicReport(m.report, v.topic)
	if hidden := len(m.before[v.topic].pending); m.isCalm() && !isCompacted(v.topic) &&
		report.RolledBack > int64(len(v.records)+hidden) {
		s.violate(v, "the report counts %d for %s, which has lost %d readable records and had %d others",
			report.RolledBack, v.topic, len(v.records), hidden)
	}
	if len(v.records) == 0 {
		return
	}
	s.checked(ruleRollback)
	isTransactional := func(r record) bool { return r.transactional }
	if plain := slices.DeleteFunc(slices.Clone(v.records), isTransactional); len(plain) > 0 && !m.rewinds(v.topic) {
		s.violate(v, "%s has lost %s without a transaction", v.topic, describe(plain))
	}
	// The ledger keeps a record that an earlier truncation has removed for as long as compaction can explain its
	// absence.
	removed := slices.DeleteFunc(slices.Clone(v.records), func(r record) bool {
		_, was := m.before[v.topic].readable[r.value]
		return isCompacted(v.topic) && !was
	})
	if report.RolledBack < int64(len(removed)) {
		s.violate(v, "the report counts %d for %s, which has lost %s", report.RolledBack, v.topic, describe(removed))
	}
	var commits []time.Time
	for _, r := range s.source.recordsOf(v.topic) {
		if slices.ContainsFunc(v.records, func(gone record) bool { return gone.value == r.value }) {
			commits = append(commits, r.known)
		}
	}
	if len(commits) == 0 || !m.healthy[v.team] || s == s.c || m.rewind != nil {
		return
	}
	s.checked(ruleIsolation)
	if span := slices.MaxFunc(commits, time.Time.Compare).Sub(slices.MinFunc(commits,
		time.Time.Compare)); span > rollbackMax {
		v.rule = ruleIsolation
		s.violate(v, "the copy of %s was healthy, but has lost %s of transactions: %s",
			v.topic, span, describe(v.records))
	}
}

// warnedOfSkips reports whether the operator was told that the team's copier may skip work.
func (m *move) warnedOfSkips(t *team) bool {
	findings := m.status.Findings
	if m.rewind != nil {
		return m.rewind.warnsOf(t)
	}
	if m.to == t.c { // its status refers to that of B
		findings = slices.Concat(findings, t.b.lastStatus.Findings)
	}
	return m.latest || t.namesSkips(findings)
}

// calledExact reports whether the operator was told that the team's copier repeats nothing.
func (m *move) calledExact(t *team) bool {
	isOwn := func(name string) bool { return strings.HasPrefix(name, t.prefix()) }
	inexact := slices.ContainsFunc(m.report.Inconsistent, isOwn) ||
		slices.ContainsFunc(m.report.Warnings, func(f protection.Finding) bool {
			// Which is about skips.
			return f.Kind != protection.KindProgressAhead &&
				slices.ContainsFunc(slices.Concat(f.Topics, f.Groups), isOwn)
		})
	return t.copier == exactlyOnce && !t.restored &&
		(m.planned || (!inexact && slices.Contains(m.report.Consistent, t.output())))
}

// checkWork finds the inputs that the team's copier has skipped or repeated on its home, or will once it starts.
// m is the move that has just brought the team there, or nil.
func (t *team) checkWork(m *move) {
	if t.copier == noCopier {
		return
	}
	offsets := t.home.offsets(t.group(), t.input())
	results := map[string]int{}
	for value := range t.home.read(t.output()).readable {
		input, _, _ := strings.Cut(value, resultSeparator)
		results[input]++
	}
	var skipped, repeated []record
	for _, r := range t.home.recordsOf(t.input()) {
		count := results[r.value]
		if !r.purged && r.offset >= offsets[r.partition] {
			count++
		}
		switch {
		case t.hasExpired(r):
		case count == 0 && !t.maySkip[r.value] && r.written.After(t.selectedFrom):
			skipped = append(skipped, r)
			t.maySkip[r.value] = true
		case count > 1 && !t.mayRepeat[r.value]:
			repeated = append(repeated, r)
			t.mayRepeat[r.value] = true
		}
	}
	for input := range results {
		if m != nil && !m.calledExact(t) && !t.home.knows(t.input(), input) { // its producer may still send it again
			t.mayRepeat[input] = true
		}
	}
	t.checked(ruleWork)
	t.logf("(%s has the offsets %v, skips %d inputs and repeats %d)", t.group(), offsets, len(skipped), len(repeated))
	v := violation{rule: ruleWork, site: t.home, team: t, topic: t.input(), move: m}
	if len(skipped) > 0 && (m == nil || !m.warnedOfSkips(t)) {
		v.records = skipped
		t.violate(v, "%s skips %s without a warning", t.group(), describe(skipped))
	}
	if len(repeated) > 0 && ((m == nil && t.copier == exactlyOnce) || (m != nil && m.calledExact(t))) {
		v.records = repeated
		t.violate(v, "%s was called exact, but repeats %s", t.group(), describe(repeated))
	}
}
