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

	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// heldAfter is how far the point may trail the newest round before the status says what holds the point back.
const heldAfter = 5 * time.Second

// snapshot is the outcome of a step. It is immutable.
type snapshot struct {
	sets     []set
	findings []protection.Finding // all findings except those of the kind KindPoint
	pins     pins
	decision decision
	offered  cut.Point
	restored map[string]bool // the groups whose offsets a failover takes from the point
	// reachable means that the source responds. Otherwise lastContact is when it last did, or zero if that is unknown.
	reachable   bool
	lastContact time.Time
}

// set describes topics that transactions connect and that have a point.
type set struct {
	topics    []string
	at        time.Time
	rollsBack map[string]int64 // see protection.Point
	holder    string           // what holds the point back; empty unless it trails by more than heldAfter
}

func (s *session) publish() {
	out := &snapshot{pins: s.findPins(), decision: decision{Stops: s.decided, Point: cut.Point{}}, offered: cut.Point{}}
	out.restored = s.findRestored()
	out.reachable = s.isReachable()
	if s.rounds != nil {
		out.lastContact = s.rounds.UnreachableSince
	}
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
		if s.isReachable() && s.rounds.Newest.Sub(one.at) > heldAfter {
			why := s.explain(topics[0])
			one.holder = why.text
			out.findings = append(out.findings, why.describePartition(topics)...)
		}
		for _, name := range topics {
			t := running[name]
			// Nothing is undone, so the point has everything that this cluster had at askedAt.
			if len(one.rollsBack) == 0 {
				t.At = max(t.At, s.askedAt)
			}
			out.offered[name] = t
		}
		out.sets = append(out.sets, one)
		out.findings = append(out.findings, s.describeAhead(one)...)
		// An input keeps its records unless it falls behind.
		if s.rounds != nil && s.rounds.Newest.Sub(one.at) > heldAfter {
			out.findings = append(out.findings, describeOutgrown(one, s.stored, s.result.Sets)...)
		}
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
			i = len(sets)
			sets = append(sets, nil)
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

// countUndone returns, by topic, the records that a rollback of a set would undo, as the leaders have counted them. The
// count is -1 if it is unknown.
func (s *session) countUndone(topics []string) (byTopic map[string]int64) {
	for _, name := range topics {
		var records int64
		for index, p := range s.stored[name].Partitions {
			c, reported := s.copies[name][index]
			if reported && p.End >= c.End { // nothing to undo; c.Undo may still refer to the previous point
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
		Text: "may skip work after a failover if the application writes its results in transactions but commits " +
			"offsets outside them, because the offsets have passed a consistent point that has stood still for five " +
			"minutes; fix what holds the point back, or fail over with --latest",
	}}
}

// describeOutgrown warns about a set that later transactions have connected with a topic that has no point. If that
// topic is an input, the rollback does not restore it, so it may have lost the records whose results are undone. sets
// is [cut.Result].Sets.
func describeOutgrown(one set, stored cut.Point, sets map[string]string) []protection.Finding {
	if len(one.rollsBack) == 0 {
		return nil
	}
	for name, now := range sets {
		if _, has := stored[name]; !has && now == sets[one.topics[0]] {
			return []protection.Finding{{
				Kind: protection.KindInexact, Topics: slices.Clone(one.topics), For: one.topics,
				Text: "exactly-once applications may repeat or skip work after a failover, because they also use a " +
					"topic that has no consistent point yet; wait until it has one, or fail over with --latest",
			}}
		}
	}
	return nil
}

// describeInexact says what the applications of each set would lack after a rollback.
func (s *session) describeInexact(p cut.Point) (findings []protection.Finding) {
	isSelected := sync.OnceValue(func() func(string) bool { return s.image.Mirror(s.mirror).SelectedGroups() })
	for _, topics := range topicsBySet(p) {
		var groups, unmirrored []string
		for _, name := range topics {
			groups = append(groups, p[name].AllGroups()...)
			unmirrored = append(unmirrored, p[name].Unmirrored...)
		}
		groups = slices.DeleteFunc(groups, func(group string) bool { return isSelected()(group) })
		for _, name := range topics {
			groups = append(groups, p[name].Denied...)
		}
		unmirrored = slices.DeleteFunc(unmirrored, s.isDeleted)
		if p[topics[0]].Unsynced {
			findings = append(findings, protection.Finding{
				Kind: protection.KindInexact, Topics: slices.Clone(topics), For: topics,
				Text: "exactly-once applications may repeat work after a failover, because the consistent point does " +
					"not have their group offsets yet; wait until those have been copied",
			})
		}
		if len(groups) > 0 {
			findings = append(findings, protection.Finding{
				Kind: protection.KindInexact, Risk: true,
				Groups: slices.Compact(slices.Sorted(slices.Values(groups))), For: topics,
				Text: "committed in transactions, but the offsets are not mirrored, so the application will repeat " +
					"or skip work after a failover; " +
					"check " + config.MirrorGroupsInclude + ", " + config.MirrorGroupsExclude +
					" and that the source grants DESCRIBE on each group",
			})
		}
		if len(unmirrored) > 0 {
			findings = append(findings, protection.Finding{
				Kind:   protection.KindInexact,
				Topics: slices.Compact(slices.Sorted(slices.Values(unmirrored))), For: topics,
				Text: "not mirrored, but used in transactions by an application of mirrored topics, which will not " +
					"be exact after a failover; start mirroring each topic",
			})
		}
	}
	return findings
}

func (s *session) describeMissing() (findings []protection.Finding) {
	names := slices.Collect(maps.Keys(s.copies))
	byCause := map[cause][]string{}
	for tp := range s.result.Stable {
		names = append(names, tp.Topic)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		t := s.image.Topic(name)
		isInUse := t != nil && t.Desired != messages.DesiredStopped && !t.Start.Deletion.IsSettled()
		if _, has := s.stored[name]; !has && isInUse {
			why := s.explain(name)
			byCause[why] = append(byCause[why], name)
		}
	}
	for _, why := range slices.SortedFunc(maps.Keys(byCause), func(a, b cause) int {
		return cmp.Compare(byCause[a][0], byCause[b][0])
	}) {
		findings = append(findings, protection.Finding{
			Kind: protection.KindNoPoint, Topics: byCause[why],
			Text: "no consistent point, so a failover keeps all copied records and exactly-once applications may " +
				"repeat work; " + why.text,
		})
		findings = append(findings, why.describePartition(byCause[why])...)
	}
	return findings
}

// cause says why a point is missing or old.
type cause struct {
	text      string
	partition messages.TopicPartition // the mirrored partition that the point waits for, if any
}

// describePartition names the partition, if there is one, in a separate finding. A user who may see the point's topics
// may not be allowed to see that partition's name.
func (c cause) describePartition(topics []string) []protection.Finding {
	if c.partition.Topic == "" {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindPointHeld, Topics: []string{c.partition.Topic}, For: topics,
		Text: fmt.Sprintf("partition %d holds back the consistent point; resume or recover it, let it catch up, "+
			"or end its open transaction on the source", c.partition.Partition),
	}}
}

const causeUnmatched = "a producer with transaction version 1 commits about once per round trip to the source or " +
	"faster, so its transactions cannot be told apart; pause it once for a few seconds, let it commit less often, or " +
	"use transaction version 2 (Kafka 4.0 brokers and clients)"

// explain says why a topic's point is missing or old.
func (s *session) explain(topic string) cause {
	if text := s.explainUncomputed(topic); text != "" {
		return cause{text: text}
	}
	holder, held := s.result.Holders[cmp.Or(s.result.Point[topic].Set, topic)]
	t := s.image.Topic(holder.Topic)
	mirrored := t != nil && t.Mirror == s.mirror
	switch {
	// Some partition always lacks the newest transaction. That is the cause only if its copy is really behind.
	case s.result.Unmatched[topic] && (!mirrored || s.rounds.Newest.Sub(s.coverage(holder).Round) <= heldAfter):
		return cause{text: causeUnmatched}
	case !held && s.result.Point[topic].Partitions == nil:
		return cause{text: "it waits until all partitions of these topics have caught up"}
	case !held:
		return cause{text: "it is being computed"}
	case holder.Topic == messages.ConsumerOffsetsTopic:
		return cause{
			text: fmt.Sprintf("it waits for records or a transaction marker in the source's %s; "+
				"if this lasts, end the open transaction there, or check that the partition has a leader", holder),
		}
	case messages.IsInternalTopic(holder.Topic):
		return cause{
			text: fmt.Sprintf("it waits for records of the source's %s; "+
				"if this lasts, check that this partition has a leader", holder),
		}
	case mirrored:
		return cause{"it waits for records or a transaction marker in one partition", holder}
	}
	return cause{text: "it waits for a topic that has not been created here"}
}

// explainUncomputed says why a topic's point is missing or old for a reason outside the tracker's result. It returns ""
// if that result is the reason.
func (s *session) explainUncomputed(topic string) string {
	if denied, ok := errors.AsType[*fetch.InternalDeniedError](s.problem); ok && !s.chained[topic] {
		return denied.Error() + ", and kagami check prints the ACL to grant"
	}
	switch {
	case s.problem != nil && (!s.chained[topic] || s.inherited.reached == nil):
		return s.problem.Error()
	case s.rounds == nil:
		return "it is being computed"
	case s.rounds.Err != nil:
		return "it cannot be computed while the source is down"
	case s.isDeleted(topic):
		return "the source no longer has the topic"
	case s.stored[topic].Partitions != nil && !s.stored[topic].Observed && s.computed[topic].At > s.stored[topic].At:
		return "it waits for up to a minute for the point of another topic, because transactions that the mirror has " +
			"not seen may have used both"
	case s.chained[topic] && s.inherited.offeredSince[topic] == 0:
		return "in a chain it comes from the source's mirror, which has none for these topics; " +
			"see the status on the source"
	case s.chained[topic]:
		return "in a chain it comes from the source's mirror, and waits for that point or for this copy"
	case s.tracking == nil || s.tracking.Earliest == math.MaxInt64 || s.isPointWithheld(topic):
		return "it waits until the records and group offsets have caught up"
	}
	return ""
}

// isPointWithheld reports whether the tracker has a matched point for the topic that is not usable yet.
func (s *session) isPointWithheld(topic string) bool {
	return s.result.Point[topic].Partitions != nil && s.computed[topic].Partitions == nil && !s.result.Unmatched[topic]
}

// describeChange returns the entry for the audit trail, or "" if next merely advances the stored point.
func (s *session) describeChange(next cut.Point) string {
	changes := map[string][]string{}
	for name, t := range next {
		before, had := s.stored[name]
		switch {
		case t.StoppedAt != before.StoppedAt:
			what := "the failover rolls back to the point of " + timefmt.Time(time.UnixMilli(t.At))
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
		lines = append(lines, protection.Finding{
			Topics: slices.Sorted(slices.Values(changes[what])),
			Text:   what,
		}.String())
	}
	return strings.Join(lines[:min(len(lines), 10)], "; ")
}

// AddToReport adds the consistent point of a mirror that this node coordinates to its report. ageMax is the
// largest window that counts as protected.
func (m *Manager) AddToReport(r *protection.Report, mirror string, ageMax time.Duration) {
	s := m.snapshot(mirror)
	if s == nil {
		r.Pending = append(r.Pending, protection.CheckTransactions)
		r.PointsUnknown = true
		return
	}
	isFirstOffsets := func(f protection.Finding) bool { return f.Kind == protection.KindFirstOffsets }
	if i := slices.IndexFunc(r.Findings, isFirstOffsets); i >= 0 {
		r.Findings[i].Groups = slices.DeleteFunc(slices.Clone(r.Findings[i].Groups), func(group string) bool {
			return s.restored[group]
		})
		if len(r.Findings[i].Groups) == 0 {
			r.Findings = slices.Delete(r.Findings, i, i+1)
		}
	}
	now := m.config.Clock.Now()
	current := set{rollsBack: map[string]int64{}}
	for _, one := range s.sets {
		age := max(0, now.Sub(one.at))
		r.Points = append(r.Points, protection.Point{
			Topics:    one.topics,
			At:        one.at.UTC(),
			Age:       age,
			Late:      age > ageMax,
			RollsBack: one.rollsBack,
		})
		if one.holder != "" {
			r.Findings = append(r.Findings, s.describe(one))
			continue
		}
		if current.topics == nil || one.at.Before(current.at) {
			current.at = one.at
		}
		current.topics = append(current.topics, one.topics...)
		maps.Copy(current.rollsBack, one.rollsBack)
	}
	if current.topics != nil {
		r.Findings = append(r.Findings, s.describe(current))
	}
	r.Findings = append(r.Findings, s.findings...)
}

// describe says what a failover does to a set. The text must change only if the outcome does. It therefore never
// includes the point's age, and includes the point's time only while the point is not advancing.
func (s *snapshot) describe(one set) protection.Finding {
	text := "a failover rolls back to the consistent point"
	if !s.reachable || one.holder != "" {
		text += " of " + timefmt.Time(one.at)
	}
	if s.lastContact.After(one.at) {
		text += " (" + timefmt.Duration(s.lastContact.Sub(one.at)) + " before the last contact with the source)"
	}
	undone := "no copied record"
	if len(one.rollsBack) > 0 {
		undone = protection.CountRolledBack(one.rollsBack)
	}
	text += ", which undoes " + undone
	if one.holder != "" {
		text += "; the point is held back: " + one.holder
	}
	return protection.Finding{Kind: protection.KindPoint, Topics: slices.Clone(one.topics), Text: text}
}
