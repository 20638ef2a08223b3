package world

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
)

// placement is an idle group in one topic.
type placement struct{ group, topic string }

// placeGroups gives two idle groups offsets in every partition of the new home: one has read everything, and the other
// all but the last readable record.
func (m *move) placeGroups() {
	s := m.to
	m.placed = map[placement]map[int32]int64{}
	for _, topic := range slices.Sorted(maps.Keys(m.before)) {
		behind := map[int32]int64{}
		for _, r := range m.before[topic].readable {
			behind[r.partition] = max(behind[r.partition], r.offset)
		}
		for name, offsets := range map[string]map[int32]int64{"-caught-up": m.before[topic].end, "-behind": behind} {
			var commit kadm.Offsets
			for p, offset := range offsets {
				commit.AddOffset(topic, p, offset, -1)
			}
			at := placement{topic + name + readerSuffix, topic}
			if responses, err := s.adm.CommitOffsets(s.t.Context(), at.group, commit); len(commit) > 0 &&
				cmp.Or(err, responses.Error()) == nil {
				m.placed[at] = offsets
			}
		}
	}
	time.Sleep(time.Millisecond) // a group that has committed since the stop is not moved
}

// checkMovedGroups requires that no group has passed a record, readable or not, and that a caught-up one has passed the
// jump.
func (m *move) checkMovedGroups(v violation, now contents) {
	s := m.to
	report, _ := topicReport(m.report, v.topic)
	for at, placed := range m.placed {
		if at.topic != v.topic || m.before[v.topic].id != now.id {
			continue
		}
		for p, offset := range s.offsets(at.group, v.topic) {
			from, known := placed[p]
			if !known || now.unavailable[p] || from < now.start[p] {
				continue
			}
			jump := report.Jumps[p]
			if jump.Size() > 0 {
				from = min(from, jump.From) // a rollback has lowered it
			}
			records, _, err := s.fetch(kadm.TopicDetail{Topic: v.topic, ID: now.id}, p, min(from, offset), false)
			if err != nil {
				continue // the log start has just moved
			}
			next := now.end[p]
			if len(records) > 0 {
				next = records[0].Offset
			}
			if offset > from {
				s.checked(ruleMovedGroup)
			}
			switch stopsNow := !m.statusShowsFailedOver(v.topic); {
			case offset > next:
				s.violate(v, "%s was moved from %d to %d in partition %d, which has a record at %d",
					at.group, from, offset, p, next)
			case stopsNow && offset < jump.To && jump.To <= next && !slices.Contains(m.report.GroupsUnmoved, v.topic):
				s.violate(v, "%s has no record to read before the jump of partition %d, but stays at %d",
					at.group, p, offset)
			}
		}
	}
}

// statusShowsFailedOver reports whether the topic was stopped before the move.
func (m *move) statusShowsFailedOver(topic string) bool {
	return slices.ContainsFunc(m.status.Details, func(p client.DescribedPartition) bool {
		return p.Topic == topic && p.Stop != nil
	})
}
