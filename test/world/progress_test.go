package world

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/fsm/protection"
)

// This file has the rules about what a failover would leave, which apply whether or not one follows.

// The documented defaults.
const (
	windowLimit = 30 * time.Second // kagami.ready.max.lag.ms
	holdLimit   = 5 * time.Minute  // how long progress waits for its results
)

// sighting is what one look has found on a site.
type sighting struct {
	site   *site
	asked  time.Time
	status client.MirrorStatus
	topics map[string]contents // read after the status
}

// look runs kagami status, and compares what it promises with what the site has.
func (s *site) look() client.MirrorStatus {
	before := map[*team]map[int32]int64{}
	for _, t := range s.mirroredTeams() {
		if t.copier != noCopier {
			before[t] = s.offsets(t.group(), t.input())
		}
	}
	l := sighting{site: s, asked: time.Now()}
	l.status = s.status(".*")
	l.topics = s.checkRemovalsHere("")
	l.checkLimits()
	l.checkUncopied()
	for _, t := range s.mirroredTeams() {
		l.checkWindows(t)
		s.checkGrants(t, l.asked, nil)
		l.checkConnector(t)
		if t.copier != noCopier {
			l.checkProgress(t, lowerOffsets(before[t], s.offsets(t.group(), t.input())))
		}
	}
	if l.status.Status == protection.Protected {
		// A truncation can reopen a transaction, whose records are gone only once it is aborted.
		maps.DeleteFunc(s.truncatable, func(topic string, _ bool) bool {
			return !slices.ContainsFunc(slices.Collect(maps.Keys(l.topics[topic].pending)), func(value string) bool {
				return s.knows(topic, value)
			})
		})
	}
	return l.status
}

// lookEverywhere looks at the mirrors of all sites that are up, and reads the topics of the others.
func (w *world) lookEverywhere() {
	for _, s := range w.sites() {
		switch {
		case !s.isUp():
		case s.hasMirror:
			s.look()
		default:
			s.checkRemovalsHere("")
		}
	}
}

// lowerOffsets returns the offsets that a group has had at least, at both of two readings.
func lowerOffsets(a, b map[int32]int64) map[int32]int64 {
	lower := map[int32]int64{}
	for p := range a {
		lower[p] = min(a[p], b[p])
	}
	return lower
}

func (l sighting) checkWindows(t *team) {
	s := l.site
	leftover, _ := protection.Find(l.status.Findings, protection.KindLeftover)
	for _, topic := range s.source.knownTopics(t.prefix()) {
		// A leftover is discovered once it has taken writes, which can be just after the status has called it not
		// mirrored.
		if window := windowOf(l.status, topic); window >= 0 && !leftover.Names(topic) {
			s.checkWindow(violation{rule: ruleWindow, site: s, team: t, topic: topic}, l.topics[topic],
				l.asked.Add(-window), 0, "the status")
		}
	}
}

// checkLimits requires that only what is within the limit on the window is called protected, and that progress waits
// for as long as it should.
func (l sighting) checkLimits() {
	s := l.site
	v := violation{rule: ruleLimit, site: s}
	var longest time.Duration
	for _, t := range append(slices.Clone(l.status.Topics), client.TopicStatus{
		Name: "the mirror", Exposure: l.status.Exposure,
	}) {
		window := time.Duration(t.RPOMillis) * time.Millisecond
		if window > windowLimit && t.Status != protection.AtRisk {
			s.checked(ruleLimit)
		}
		if t.Status == protection.Protected && (window < 0 || window > windowLimit) {
			s.violate(v, "%s is called protected with a window of %s", t.Name, window)
		}
		if window < 0 && t.Status != protection.FailedOver && t.Name != "the mirror" {
			window = holdLimit
		}
		longest = max(longest, window)
	}
	if at := l.asked.Add(-longest); at.After(s.completeAt) {
		s.completeAt = at
	}
	f, found := protection.Find(l.status.Findings, protection.KindProgressAhead)
	hasMovedOn := found && f.Risk && !f.Since.IsZero()
	if hasMovedOn && f.Since.Before(s.overdueFrom().Add(s.outageBefore(f.Since))) && f.Since.After(s.completeAt) {
		s.violate(v, "the copy was complete at %.3f, but progress no longer waits: %s",
			s.completeAt.Sub(s.began).Seconds(), f)
	}
}

// checkUncopied requires that the mirror is not protected while it does not copy a topic that the source may be
// writing.
func (l sighting) checkUncopied() {
	s := l.site
	for _, t := range s.teams {
		_, moved := t.emptyAtMove[t.input()]
		stopped := moved && t.home == s && t.former == s.source && !t.switchedOver && !s.retired[t.input()]
		paused := t.standby == s && slices.ContainsFunc(s.faults, func(f *fault) bool {
			return f.name == s.pauseOf(t.input()) && !f.ended && f.from.After(t.movedAt)
		})
		if !stopped && !paused {
			continue
		}
		s.checked(ruleLimit)
		if l.status.Status == protection.Protected {
			s.violate(violation{rule: ruleLimit, site: s, team: t},
				"the mirror is called protected, although %s is stopped or paused", t.input())
		}
	}
}

// checkConnector requires that the site has the records that the positions in the team's progress topic stand for,
// unless the status says otherwise.
func (l sighting) checkConnector(t *team) {
	s := l.site
	if !t.connector || s == s.c || t.restored || t.namesSkips(l.status.Findings) {
		return
	}
	positions := l.topics[t.positions()] // it was read before the input
	input := l.topics[t.input()]
	inputs := map[string]record{}
	for _, r := range t.home.recordsOf(t.input()) {
		inputs[r.value] = r
	}
	for _, position := range t.home.recordsOf(t.positions()) {
		value, _, _ := strings.Cut(position.value, resultSeparator)
		r, known := inputs[value]
		if !known || !r.written.After(t.movedAt) || s.mayBeGone(input, r) ||
			l.asked.Sub(position.known) < 2*time.Second {
			continue
		}
		s.checked(ruleConnector)
		if _, copied := positions.readable[position.value]; copied {
			s.violate(violation{rule: ruleConnector, site: s, team: t, topic: t.positions()},
				"%s has %s, but %s lacks that record", t.positions(), position, t.input())
		}
	}
}

// overdueFrom returns the earliest time at which the site's progress may stop waiting.
func (s *site) overdueFrom() time.Time { return s.completeAt.Add(holdLimit - settleTime) }

// outageBefore returns for how long the site has certainly known its source to be cut off, between its last complete
// copy and a later time.
func (s *site) outageBefore(at time.Time) (total time.Duration) {
	const detection = time.Minute
	for _, f := range s.faults {
		if f.cut && f.name == s.impairedLink() && f.ended && f.from.After(s.completeAt) && f.until.Before(at) {
			total += max(0, f.until.Sub(f.from)-detection)
		}
	}
	return total
}

// namesSkips reports whether findings tell the operator that the team's copier may skip work.
func (t *team) namesSkips(findings []protection.Finding) bool {
	return slices.ContainsFunc(findings, func(f protection.Finding) bool {
		names := slices.Contains(f.Groups, t.group()) || f.Names(t.input()) || f.Names(t.output())
		warns := strings.Contains(f.Text, "skip") || f.Kind == protection.KindLiveGroup
		return names && warns && f.Kind != protection.KindNewerOffsets // which promises the opposite
	})
}

// resultsOf returns when each input's first result was written, by the input's value.
func resultsOf(records []record) map[string]time.Time {
	first := map[string]time.Time{}
	for _, r := range slices.Backward(records) {
		input, _, _ := strings.Cut(r.value, resultSeparator)
		first[input] = r.written
	}
	return first
}

// checkProgress requires that neither the copier's offsets nor the log start of its input have passed work whose
// results a failover would lack, unless the status says so.
func (l sighting) checkProgress(t *team, offsets map[int32]int64) {
	s := l.site
	input := l.topics[t.input()]
	output := l.topics[t.output()]
	for p, offset := range offsets {
		if end, known := input.end[p]; known && offset > end {
			s.violate(violation{rule: ruleOffsets, site: s, team: t, topic: t.input()},
				"%s is at %d in partition %d, which ends at %d", t.group(), offset, p, end)
		}
	}
	// The status of C does not repeat the warnings of B.
	inherits := s == s.c && (t.log.era > 0 || time.Since(s.began) > holdLimit)
	if inherits || t.restored || len(output.unavailable) > 0 || t.namesSkips(l.status.Findings) {
		return
	}
	copied := resultsOf(slices.Concat(slices.Collect(maps.Values(output.pending)), s.recordsOf(t.output())))
	onSource := resultsOf(s.source.recordsOf(t.output()))
	point, hasPoint := l.pointOf(t)
	var committed, purged, undone []record
	for _, r := range s.recordsOf(t.input()) {
		if t.maySkip[r.value] || !r.written.After(t.selectedFrom) || t.hasExpired(r) ||
			!t.home.knows(t.input(), r.value) {
			continue
		}
		writtenAt, hasResult := copied[r.value]
		passed := r.offset < offsets[r.partition]
		if processedAt, processed := onSource[r.value]; processed && !hasResult &&
			l.asked.Sub(processedAt) > 2*time.Second {
			s.checked(ruleProgress)
			if s.wasPurged(input, r) {
				s.checked(rulePurge)
			}
		}
		afterPoint := hasPoint && writtenAt.After(point)
		if afterPoint && l.asked.Sub(writtenAt) > 2*time.Second {
			s.checked(ruleUndoneWork)
		}
		switch {
		case afterPoint && (passed || r.purged):
			undone = append(undone, r)
		case hasResult:
		case r.purged:
			purged = append(purged, r)
		case passed:
			committed = append(committed, r)
		}
	}
	for rule, records := range map[rule][]record{ruleProgress: committed, rulePurge: purged, ruleUndoneWork: undone} {
		if records = s.withoutGaps(t.input(), records); len(records) > 0 {
			s.violate(violation{rule: rule, site: s, team: t, topic: t.input(), records: records},
				"%s has the offsets %v and its input starts at %v, but a failover would lack the results of %s",
				t.group(), offsets, input.start, describe(records))
		}
	}
}

// pointOf returns the time to which a failover would roll the team's results back, if progress must not pass it. Once
// the point is overdue, the status names only a copier that can lose results and does not get its offsets restored.
func (l sighting) pointOf(t *team) (at time.Time, ok bool) {
	s := l.site
	i := slices.IndexFunc(l.status.Points, func(p protection.Point) bool {
		return slices.Contains(p.Topics, t.output())
	})
	if i < 0 || s == s.c || t.copier == atLeastOnce {
		return time.Time{}, false
	}
	p := l.status.Points[i]
	return p.At, l.asked.Before(s.overdueFrom()) || (t.copier == resultsInTransactions && p.RollsBack[t.output()] > 0)
}

// withoutGaps removes the records that a restart of the log has removed, because that waits for nothing.
func (s *site) withoutGaps(topic string, records []record) []record {
	if len(records) == 0 {
		return nil
	}
	var rows []struct {
		Topic     string
		Partition int32
		GapTo     int64
	}
	require.NoError(s.t, json.Unmarshal([]byte(s.runQuietly("", "mirror describe --json").out), &rows))
	for _, row := range rows {
		records = slices.DeleteFunc(records, func(r record) bool {
			return row.Topic == topic && row.Partition == r.partition && r.offset < row.GapTo
		})
	}
	return records
}

// readerSuffix ends the names of the groups of readers, which no mirror copies.
const readerSuffix = "-reader"

// reader is a consumer with default settings that reads a topic on one site now and then, even if that is a copy.
type reader struct {
	topic kadm.TopicID
	seen  map[string]bool // by value
	from  map[int32]int64 // it has read everything from this offset on
	next  map[int32]int64 // the offsets that it has last committed
}

// checkReader requires that a truncation has lowered the offsets of the topic's reader, so that it skips nothing. It
// then lets the reader catch up, unless a truncation may be in progress.
func (s *site) checkReader(now contents) {
	group := now.topic + readerSuffix
	r := s.readers[now.topic]
	if r == nil || r.topic != now.id {
		r = &reader{topic: now.id, seen: map[string]bool{}, from: map[int32]int64{}, next: map[int32]int64{}}
		s.readers[now.topic] = r
	}
	offsets := s.offsets(group, now.topic)
	v := violation{rule: ruleOffsets, site: s, team: s.teamOf(now.topic), topic: now.topic}
	for p, end := range now.end {
		if offsets[p] < r.next[p] {
			s.checked(ruleOffsets)
		}
		if offsets[p] > end {
			s.violate(v, "%s is at %d in partition %d, which ends at %d", group, offsets[p], p, end)
		}
	}
	for _, found := range now.readable {
		if r.from[found.partition] <= found.offset && found.offset < offsets[found.partition] && !r.seen[found.value] {
			s.violate(v, "%s has the offsets %v, but has never read %s", group, offsets, found)
		}
	}
	if !s.truncatable[now.topic] {
		s.advanceReader(r, now, offsets)
	}
}

func (s *site) advanceReader(r *reader, now contents, offsets map[int32]int64) {
	var commit kadm.Offsets
	for p, start := range now.start {
		if offsets[p] < start {
			r.from[p] = max(r.from[p], start)
		}
		records, next, err := s.fetch(kadm.TopicDetail{Topic: now.topic, ID: now.id}, p, max(start, offsets[p]), false)
		if err != nil { // the log start has just moved
			continue
		}
		for _, found := range records {
			r.seen[string(found.Value)] = true
		}
		if next > offsets[p] {
			commit.AddOffset(now.topic, p, next, -1)
			r.next[p] = next
		}
	}
	if len(commit) == 0 {
		return
	}
	responses, err := s.adm.CommitOffsets(s.t.Context(), now.topic+readerSuffix, commit)
	if err = cmp.Or(err, responses.Error()); err != nil {
		s.logf("the reader of %s cannot commit on %s: %v", now.topic, s, err)
	}
}
