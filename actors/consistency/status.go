package consistency

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/internal/protection"
	"kagami/messages"
)

// heldAfter is how far the point trails the source's rounds before the status says what holds it back.
const heldAfter = 5 * time.Second

// snapshot is the outcome of a step. It is immutable.
type snapshot struct {
	sets     []set
	without  []protection.Finding // about the transactional topics that have no point
	pins     pins
	decision decision
	offer    offer
}

// set describes topics that transactions connect and that have a point.
type set struct {
	topics   []string
	at       time.Time
	excluded int
	holder   string // what holds it back, if that is worth saying
}

func (s *session) publish() {
	out := &snapshot{pins: pins{}, decision: decision{Stops: s.decided, Point: cut.Point{}}, offer: offer{s.stored, s.generation}}
	pin := func(tp messages.TopicPartition, offset int64) {
		if out.pins[tp.Topic] == nil {
			out.pins[tp.Topic] = map[int32]int64{}
		}
		out.pins[tp.Topic][tp.Partition] = offset
	}
	for tp, offset := range s.result.Stable {
		pin(tp, offset)
	}
	bySet := map[string]*set{}
	for _, name := range slices.Sorted(maps.Keys(s.stored)) {
		t := s.stored[name]
		for index, p := range t.Partitions {
			pin(messages.TopicPartition{Topic: name, Partition: index}, p.Stable)
		}
		if t.StoppedAt != 0 {
			out.decision.Point[name] = t
			continue
		}
		if bySet[t.Set] == nil {
			bySet[t.Set] = &set{at: time.UnixMilli(t.At), excluded: s.result.Excluded[t.Set]}
			if s.rounds != nil && s.rounds.Newest.Sub(bySet[t.Set].at) > heldAfter {
				bySet[t.Set].holder = s.explain(name)
			}
		}
		bySet[t.Set].topics = append(bySet[t.Set].topics, name)
	}
	for _, name := range slices.Sorted(maps.Keys(bySet)) {
		out.sets = append(out.sets, *bySet[name])
	}
	out.without = s.describeMissing()
	s.handle.snapshot.Store(out)
}

func (s *session) describeMissing() (findings []protection.Finding) {
	names, byCause := map[string]bool{}, map[string][]string{}
	maps.Copy(names, s.transactional)
	for tp := range s.result.Stable {
		names[tp.Topic] = true
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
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
	if denied, ok := errors.AsType[*fetch.InternalDeniedError](s.problem); ok {
		return denied.Error() + ", and kagami check prints the ACL to grant"
	}
	holder, held := s.result.Holders[cmp.Or(s.result.Point[topic].Set, topic)]
	switch t := s.image.Topic(holder.Topic); {
	case s.problem != nil:
		return s.problem.Error()
	case s.rounds != nil && s.rounds.Err != nil:
		return "it cannot be computed while the source is down"
	case s.inherited != nil && s.inherited.reached[topic].Partitions == nil && s.inherited.pending[topic].Partitions == nil:
		return "in a chain it comes from the source's mirror, which has none for these topics or is too far ahead"
	case s.series() == nil || s.series().earliest > s.Clock.Now().UnixMilli():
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
		r.Pending = true
		return
	}
	now, current := m.config.Clock.Now(), set{}
	describe := func(s set) protection.Finding {
		text := fmt.Sprintf("the consistent point is %s old; a failover rolls back to it", now.Sub(s.at).Round(100*time.Millisecond))
		if s.excluded > 0 {
			text += fmt.Sprintf(", which undoes %d later transaction(s)", s.excluded)
		}
		if s.holder != "" {
			text += "; " + s.holder
		}
		return protection.Finding{Kind: protection.KindPoint, Topics: slices.Clone(s.topics), Since: s.at, Text: text}
	}
	for _, one := range s.sets {
		age := max(0, now.Sub(one.at))
		r.Points = append(r.Points, protection.Point{Topics: one.topics, Age: age, Late: age > ageMax})
		if one.holder != "" {
			r.Findings = append(r.Findings, describe(one))
			continue
		}
		if current.topics == nil || one.at.Before(current.at) {
			current.at = one.at
		}
		current.topics, current.excluded = append(current.topics, one.topics...), current.excluded+one.excluded
	}
	if current.topics != nil {
		r.Findings = append(r.Findings, describe(current))
	}
	r.Findings = append(r.Findings, s.without...)
}
