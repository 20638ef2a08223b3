// Package oldsource decides whether clients still use the cluster from which topics have moved away.
//
// The mirror's coordinator keeps a [Topic] for each stopped topic, and passes it the end offsets and group offsets that
// it reads there. The first reading is the baseline, so a failover's tail does not count. What a new coordinator needs
// is stored with the topic's stop, and [Findings] reads only that. The package performs no I/O and reads no clock.
package oldsource

import (
	"maps"
	"slices"
	"time"

	"kagami/fsm/plan"
	"kagami/messages"
)

const (
	// groupsStoredMax limits the groups in a topic's stored baseline. With more, a new coordinator takes its own.
	groupsStoredMax = 1000
	// committersMax limits the groups that are reported for one topic.
	committersMax = 100
)

// Topic is the watch over one stop of one topic. It is not safe for concurrent use.
type Topic struct {
	stop  messages.TopicStop
	state messages.OldSource

	seenSince time.Time // since when all partitions have responded in every reading, or zero
	activeAt  time.Time // when a reading last found records or commits, or zero
	pause     time.Duration
	// wrote means that the latest reading has found records, and wroteBefore that the one before it has.
	wrote, wroteBefore bool
}

// New continues the watch that is stored with a stop, or begins one.
func New(stop messages.TopicStop) *Topic {
	t := &Topic{stop: stop}
	if stop.OldSource != nil {
		t.state = clone(*stop.OldSource)
	}
	return t
}

func clone(s messages.OldSource) messages.OldSource {
	s.Ends = slices.Clone(s.Ends)
	s.Groups = maps.Clone(s.Groups)
	s.Committers = slices.Clone(s.Committers)
	return s
}

// StoppedAt identifies the stop.
func (t *Topic) StoppedAt() int64 { return t.stop.At }

// NeedsBaseline reports whether the next reading must fill all fields of [Partition].
func (t *Topic) NeedsBaseline() bool {
	return len(t.state.Ends) == 0 || slices.Contains(t.state.Ends, messages.NoOffset)
}

// NeedsAllGroups reports whether [Topic.ObserveGroups] ignores an incomplete reading.
func (t *Topic) NeedsAllGroups() bool { return t.state.Groups == nil }

// Partition is one reading of a partition on the old source.
type Partition struct {
	End int64 // the high watermark, or NoOffset if the leader has not responded
	// Moved means that the stop had finished after End was read. Known is then the highest end offset that the mirror
	// saw before its stop.
	Moved bool
	Known int64
	// DatedLater is the offset of the first record with a timestamp after the stop. It is beyond End if there is none,
	// and NoOffset if that is unknown.
	DatedLater int64
}

// baseline returns where the log ended at the move.
func (t *Topic) baseline(p Partition) int64 {
	switch {
	case !p.Moved, t.state.Rewritten:
		return p.End
	case t.stop.Switchover:
		return min(p.End, p.Known)
	case p.DatedLater < p.Known: // a record from before the stop is dated later, so timestamps prove nothing here
		return p.End
	}
	return min(p.End, p.DatedLater)
}

// Range is a part of a log that has appeared since the last reading.
type Range struct {
	Partition int32
	From, To  int64
}

// ObserveEnds begins a reading. It returns the ranges for [Topic.ObserveRecords].
func (t *Topic) ObserveEnds(partitions []Partition, now time.Time) (grown []Range) {
	t.wroteBefore = t.wrote
	t.wrote = false
	if t.seenSince.IsZero() {
		t.seenSince = now
	}
	if len(t.state.Ends) == 0 {
		t.state.Ends = slices.Repeat([]int64{messages.NoOffset}, len(partitions))
	}
	for len(t.state.Ends) < len(partitions) { // these were added after the move
		t.state.Ends = append(t.state.Ends, 0)
	}
	for i, p := range partitions {
		end := &t.state.Ends[i]
		switch {
		case p.End == messages.NoOffset:
			t.Miss()
			continue
		case *end == messages.NoOffset:
			*end = t.baseline(p)
		}
		*end = min(*end, p.End) // the log may have lost its end in a crash
		if *end < p.End {
			grown = append(grown, Range{Partition: int32(i), From: *end, To: p.End})
		}
	}
	return grown
}

// ObserveRecords ends a reading. hasRecords tells records from transaction markers. It is not called for a topic that
// keeps growing, so a busy one costs no reads. A range that it fails to read is part of the next reading.
func (t *Topic) ObserveRecords(grown []Range, hasRecords func(Range) (bool, error), now time.Time) {
	for _, r := range grown {
		found := t.wrote || t.wroteBefore
		if !found {
			var err error
			if found, err = hasRecords(r); err != nil {
				continue
			}
		}
		t.state.Ends[r.Partition] = r.To
		t.wrote = found
	}
	if t.wrote {
		t.state.Written = true
		t.noteActivity(now)
	}
}

// Groups is one reading of the groups' offsets in a topic.
type Groups struct {
	Offsets  messages.TopicOffsets
	Complete bool                    // no group is missing
	Selected func(group string) bool // whether the mirror copies a group
}

// ObserveGroups takes the groups of a reading whose logs have grown by the given ranges.
func (t *Topic) ObserveGroups(read Groups, grown []Range, now time.Time) {
	isBaseline := t.NeedsAllGroups()
	if isBaseline && !read.Complete {
		return
	}
	if isBaseline {
		t.state.Groups = map[string]messages.OffsetSum{}
	}
	for group, offsets := range read.Offsets {
		sum := messages.OffsetSum{Partitions: len(offsets)}
		for _, offset := range offsets {
			sum.Sum += offset
		}
		before := t.state.Groups[group]
		t.state.Groups[group] = sum
		hasCommitted := sum != before && sum.Partitions >= before.Partitions // offsets also expire
		if isBaseline {
			hasCommitted = slices.ContainsFunc(grown, func(r Range) bool {
				return r.From < offsets[r.Partition] && offsets[r.Partition] <= r.To
			})
		}
		if hasCommitted && read.Selected(group) {
			t.noteCommit(group, now)
		}
	}
}

func (t *Topic) noteCommit(group string, now time.Time) {
	t.noteActivity(now)
	at, known := slices.BinarySearch(t.state.Committers, group)
	if !known && len(t.state.Committers) < committersMax {
		t.state.Committers = slices.Insert(t.state.Committers, at, group)
	}
}

func (t *Topic) noteActivity(now time.Time) {
	if !t.activeAt.IsZero() && now.After(t.activeAt) {
		// The commit that follows a slow writer's record must not hide the writer's pace, so a long pause fades slowly.
		t.pause = max(now.Sub(t.activeAt), t.pause*3/4)
	}
	t.activeAt = now
}

// Miss notes that the old source has not responded.
func (t *Topic) Miss() { t.seenSince = time.Time{} }

// Responds reports whether all partitions have responded in the latest reading.
func (t *Topic) Responds() bool { return !t.seenSince.IsZero() }

// Suspend forgets all that was seen, because a return replaces the logs and offsets. If that is aborted, the next
// reading is a new baseline.
func (t *Topic) Suspend() {
	*t = Topic{stop: t.stop, seenSince: t.seenSince, state: messages.OldSource{Rewritten: true}}
}

// FailBack ends the watch, because the old source has mirrored the topic from this cluster.
func (t *Topic) FailBack() { *t = Topic{stop: t.stop, state: messages.OldSource{FailedBack: true}} }

// ToStore returns what must replace the stored state, which may be nil. The offsets of clients that have been
// reported are no reason for that, so those clients cause no further writes to the metadata log.
func (t *Topic) ToStore(stored *messages.OldSource) (_ messages.OldSource, due bool) {
	if stored == nil {
		stored = &messages.OldSource{}
	}
	next := t.state
	if len(next.Groups) > groupsStoredMax {
		next.Groups = nil
	}
	hasOtherFindings := next.Written != stored.Written || !slices.Equal(next.Committers, stored.Committers)
	hasOtherPhase := next.Rewritten != stored.Rewritten || next.FailedBack != stored.FailedBack
	hasOtherEnds := !next.Written && !slices.Equal(next.Ends, stored.Ends)
	hasOtherBaseline := hasOtherEnds || (next.Groups == nil) != (stored.Groups == nil)
	if hasOtherFindings || hasOtherPhase || hasOtherBaseline {
		return clone(next), true
	}
	return messages.OldSource{}, false
}

// Clients returns what a plan needs to know before it locks the topic on the old source.
func (t *Topic) Clients(now time.Time) plan.Clients {
	c := plan.Clients{MayReconnect: !t.stop.Switchover, Active: !t.activeAt.IsZero(), Pause: t.pause}
	if t.Responds() {
		c.ReachableFor = now.Sub(t.seenSince)
	}
	if c.Active {
		c.IdleFor = now.Sub(t.activeAt)
	}
	return c
}
