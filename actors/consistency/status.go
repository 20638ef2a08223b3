package consistency

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"kagami/actors/mirror/groupsync"
	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
)

// heldAfter is how far the point trails the source's rounds before the status says what holds it back.
const heldAfter = 5 * time.Second

// snapshot is the outcome of a step. It is immutable.
type snapshot struct {
	sets     []set
	findings []protection.Finding // all but those that state a point
	pins     pins
	decision decision
	offered  cut.Point
	restored map[string]bool // the groups whose offsets a failover takes from the point
}

// set describes topics that transactions connect and that have a point.
type set struct {
	topics    []string
	at        time.Time
	rollsBack map[string]int64 // see protection.Point
	holder    string           // what holds it back, if that is worth saying
}

func (s *session) publish() {
	out := &snapshot{pins: s.findPins(), decision: decision{Stops: s.decided, Point: cut.Point{}}, offered: cut.Point{}}
	out.restored = s.findRestored()
	running := cut.Point{}
	for name, t := range s.stored {
		if t.StoppedAt != 0 {
			out.decision.Point[name] = t
		} else {
			running[name] = t
		}
	}
	for _, topics := range topicsBySet(running) {
		one := set{topics: topics, at: time.UnixMilli(running[topics[0]].At), rollsBack: s.countUndone(topics)}
		if s.rounds != nil && s.rounds.Newest.Sub(one.at) > heldAfter {
			one.holder = s.explain(topics[0])
		}
		for _, name := range topics {
			t := running[name]
			if len(one.rollsBack) == 0 { // the point has everything that this cluster had then
				t.At = max(t.At, s.askedAt)
			}
			out.offered[name] = t
		}
		out.sets, out.findings = append(out.sets, one), append(out.findings, s.describeAhead(one)...)
	}
	s.warnings = slices.DeleteFunc(s.warnings, func(f protection.Finding) bool {
		return !slices.ContainsFunc(f.For, func(name string) bool { return s.stored[name].StoppedAt != 0 })
	})
	out.findings = slices.Concat(out.findings, s.describeInexact(running), s.describeMissing(), s.warnings)
	s.handle.snapshot.Store(out)
}

// topicsBySet returns the topics of each set, all in order.
func topicsBySet(p cut.Point) (sets [][]string) {
	index := map[string]int{}
	for _, name := range slices.Sorted(maps.Keys(p)) {
		i, known := index[p[name].Set]
		if !known {
			i, sets = len(sets), append(sets, nil)
			index[p[name].Set] = i
		}
		sets[i] = append(sets[i], name)
	}
	return sets
}

// findPins returns the lowest stable offset of each partition in any point that a failover may yet use.
func (s *session) findPins() pins {
	out := pins{}
	pin := func(topic string, partition int32, offset int64) {
		if out[topic] == nil {
			out[topic] = map[int32]int64{}
		}
		out[topic][partition] = offset
	}
	for tp, offset := range s.result.Stable {
		pin(tp.Topic, tp.Partition, offset)
	}
	for _, point := range []cut.Point{s.inherited.pending, s.inherited.reached, s.stored} {
		for name, t := range point {
			for index, p := range t.Partitions {
				pin(name, index, p.Stable)
			}
		}
	}
	return out
}

// countUndone returns what the leaders have counted for the topics of a set.
func (s *session) countUndone(topics []string) (byTopic map[string]int64) {
	for _, name := range topics {
		var records int64
		for index, p := range s.stored[name].Partitions {
			c, reported := s.copies[name][index]
			if reported && p.End >= c.End { // the count is against the previous point
				continue
			}
			if c.Undo == nil {
				records = -1
				break
			}
			records += c.Undo.Records
		}
		if records != 0 && byTopic == nil {
			byTopic = map[string]int64{}
		}
		if records != 0 {
			byTopic[name] = records
		}
	}
	return byTopic
}

func (s *session) findRestored() map[string]bool {
	restored := map[string]bool{}
	for _, t := range s.stored {
		for _, group := range t.Groups {
			restored[group] = true
		}
	}
	return restored
}

// describeAhead names the groups whose offsets are newer than a set's point, and which a failover does not restore.
func (s *session) describeAhead(one set) []protection.Finding {
	if !s.stored[one.topics[0]].Overtaken || len(one.rollsBack) == 0 {
		return nil
	}
	restored := s.findRestored()
	groups := slices.DeleteFunc(slices.Clone(s.ahead), func(group string) bool { return restored[group] })
	if len(groups) == 0 {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindProgressAhead, Risk: true, Groups: groups, For: one.topics,
		Text: "offsets have moved past a consistent point that is over five minutes old; a group that writes its results in transactions, " +
			"but commits outside them, may skip work after a failover; let the point catch up, or fail over with --latest",
	}}
}

// describeInexact says what the applications of each set would lack after a rollback.
func (s *session) describeInexact(p cut.Point) (findings []protection.Finding) {
	isSelected := sync.OnceValue(func() func(string) bool { return groupsync.SelectedGroups(s.image.Mirror(s.mirror)) })
	for _, topics := range topicsBySet(p) {
		var groups, unmirrored []string
		for _, name := range topics {
			groups, unmirrored = append(groups, p[name].AllGroups()...), append(unmirrored, p[name].Unmirrored...)
		}
		groups = slices.DeleteFunc(groups, func(group string) bool { return isSelected()(group) })
		for _, name := range topics {
			groups = append(groups, p[name].Denied...)
		}
		unmirrored = slices.DeleteFunc(unmirrored, s.isDeleted)
		if p[topics[0]].Unsynced {
			findings = append(findings, protection.Finding{
				Kind: protection.KindInexact, Topics: slices.Clone(topics), For: topics,
				Text: "the consistent point is not complete until the group offsets have caught up, so exactly-once applications may repeat work after a failover",
			})
		}
		if len(groups) > 0 {
			findings = append(findings, protection.Finding{
				Kind: protection.KindInexact, Groups: slices.Compact(slices.Sorted(slices.Values(groups))), For: topics,
				Text: "commits in transactions, but its offsets are not mirrored, so its application will repeat or skip work after a failover; " +
					"check " + config.MirrorGroupsInclude + ", " + config.MirrorGroupsExclude + " and that the source grants DESCRIBE on it",
			})
		}
		if len(unmirrored) > 0 {
			findings = append(findings, protection.Finding{
				Kind: protection.KindInexact, Topics: slices.Compact(slices.Sorted(slices.Values(unmirrored))), For: topics,
				Text: "not mirrored, but used in transactions by an application of mirrored topics, which will not be exact after a failover; start mirroring it",
			})
		}
	}
	return findings
}

func (s *session) describeMissing() (findings []protection.Finding) {
	names, byCause := slices.Collect(maps.Keys(s.copies)), map[string][]string{}
	for tp := range s.result.Stable {
		names = append(names, tp.Topic)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		t := s.image.Topic(name)
		if _, has := s.stored[name]; !has && t != nil && t.Desired != messages.DesiredStopped {
			cause := s.explain(name)
			byCause[cause] = append(byCause[cause], name)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		findings = append(findings, protection.Finding{
			Kind: protection.KindNoPoint, Topics: byCause[cause],
			Text: "no consistent point, so a failover keeps all copied records and exactly-once applications may repeat work; " + cause,
		})
	}
	return findings
}

// explain says why a topic's point is missing or old.
func (s *session) explain(topic string) string {
	if denied, ok := errors.AsType[*fetch.InternalDeniedError](s.problem); ok && !s.chained[topic] {
		return denied.Error() + ", and kagami check prints the ACL to grant"
	}
	holder, held := s.result.Holders[cmp.Or(s.result.Point[topic].Set, topic)]
	switch t := s.image.Topic(holder.Topic); {
	case s.problem != nil && (!s.chained[topic] || s.inherited.reached == nil):
		return s.problem.Error()
	case s.rounds != nil && s.rounds.Err != nil:
		return "it cannot be computed while the source is down"
	case s.isDeleted(topic):
		return "the source no longer has the topic"
	case s.chained[topic] && s.inherited.offeredSince[topic] == 0:
		return "in a chain it comes from the source's mirror, which has none for these topics"
	case s.chained[topic]:
		return "in a chain it comes from the source's mirror, and waits for that point or for this copy"
	case s.tracking == nil || s.tracking.Earliest == math.MaxInt64 || s.result.Point[topic].Partitions != nil && s.computed[topic].Partitions == nil:
		return "it waits until the records and group offsets have caught up"
	case !held && s.result.Point[topic].Partitions == nil:
		return "it waits until all partitions of these topics have caught up"
	case !held:
		return "it is being computed"
	case holder.Topic == messages.TransactionStateTopic:
		return "transaction markers cannot be matched to the source's decisions yet"
	case holder.Topic == messages.ConsumerOffsetsTopic || t != nil && t.Mirror == s.mirror:
		return fmt.Sprintf("it waits for records or a transaction marker in %s", holder)
	}
	return "it waits for a topic that has not been created here"
}

// describeChange returns the entry for the audit trail, or "" if next merely advances the stored point.
func (s *session) describeChange(next cut.Point) string {
	changes := map[string][]string{}
	for name, t := range next {
		before, had := s.stored[name]
		switch {
		case t.StoppedAt != before.StoppedAt:
			what := "the failover rolls back to the point of " + time.UnixMilli(t.At).UTC().Format("2006-01-02T15:04:05.000Z")
			changes[what] = append(changes[what], name)
		case t.Overtaken && !before.Overtaken:
			const what = "group offsets no longer wait for the point"
			changes[what] = append(changes[what], name)
		case !had:
			changes["a point exists"] = append(changes["a point exists"], name)
		}
	}
	for name, before := range s.stored {
		if _, has := next[name]; !has && before.StoppedAt == 0 {
			what := "the point is lost"
			if t := s.image.Topic(name); t == nil || t.Desired == messages.DesiredStopped {
				what = "the point is not used"
			}
			changes[what] = append(changes[what], name)
		}
	}
	var lines []string
	for _, what := range slices.Sorted(maps.Keys(changes)) {
		lines = append(lines, protection.Finding{Topics: slices.Sorted(slices.Values(changes[what])), Text: what}.String())
	}
	return strings.Join(lines[:min(len(lines), 10)], "; ")
}

// AddToReport adds the consistent point of a mirror that this node coordinates to its report. ageMax is the
// largest window that counts as protected.
func (m *Manager) AddToReport(r *protection.Report, mirror string, ageMax time.Duration) {
	s := m.snapshot(mirror)
	if s == nil {
		r.Pending, r.PointsUnknown = append(r.Pending, protection.CheckTransactions), true
		return
	}
	if i := slices.IndexFunc(r.Findings, func(f protection.Finding) bool { return f.Kind == protection.KindFirstOffsets }); i >= 0 {
		r.Findings[i].Groups = slices.DeleteFunc(slices.Clone(r.Findings[i].Groups), func(group string) bool { return s.restored[group] })
		if len(r.Findings[i].Groups) == 0 {
			r.Findings = slices.Delete(r.Findings, i, i+1)
		}
	}
	now, current := m.config.Clock.Now(), set{rollsBack: map[string]int64{}}
	for _, one := range s.sets {
		age := max(0, now.Sub(one.at))
		r.Points = append(r.Points, protection.Point{Topics: one.topics, At: one.at.UTC(), Age: age, Late: age > ageMax, RollsBack: one.rollsBack})
		if one.holder != "" {
			r.Findings = append(r.Findings, one.describe(now))
			continue
		}
		if current.topics == nil || one.at.Before(current.at) {
			current.at = one.at
		}
		current.topics = append(current.topics, one.topics...)
		maps.Copy(current.rollsBack, one.rollsBack)
	}
	if current.topics != nil {
		r.Findings = append(r.Findings, current.describe(now))
	}
	r.Findings = append(r.Findings, s.findings...)
}

func (s set) describe(now time.Time) protection.Finding {
	text := fmt.Sprintf("the consistent point is %s old; a failover rolls back to it", now.Sub(s.at).Round(100*time.Millisecond))
	if count := protection.CountRolledBack(s.rollsBack); count != "0" {
		text += ", which undoes " + count + " copied record(s)"
	}
	if s.holder != "" {
		text += "; " + s.holder
	}
	return protection.Finding{Kind: protection.KindPoint, Topics: slices.Clone(s.topics), Since: s.at, Text: text}
}
