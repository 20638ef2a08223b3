package groupsync

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/fsm/source"
	"kagami/messages"
)

const (
	// holdMax is the longest that a partition holds progress back, not counting outages of the source.
	holdMax = 5 * time.Minute
	// stopGrace is how long a partition still holds progress back after its topic is stopped. The
	// progress topics that were stopped with it have stopped fetching by then.
	stopGrace = 10 * time.Second
)

// horizon computes the time up to which progress that was read from the source may take effect. That time is the start
// of the newest round that all ordinary partitions cover. A partition is ordinary unless its topic is stopped or is a
// progress topic. horizon does no I/O.
type horizon struct {
	at time.Time // zero until a round is covered; it never moves back
	// If roundsBehind is positive, holder is the partition that keeps the horizon behind the newest round. heldSince is
	// the start of the first round that holder has not covered.
	holder       messages.TopicPartition
	heldSince    time.Time
	roundsBehind int
	// overtaken holds the partitions for which the horizon has stopped waiting, with the time at which it stopped. A
	// partition is removed once it has caught up with the horizon.
	overtaken map[messages.TopicPartition]time.Time
	// overtakenTopics has their sorted topics, and overtakenSince the earliest of those times. They are reported far
	// more often than they change.
	overtakenTopics []string
	overtakenSince  time.Time

	// counted holds the partitions that can hold progress back, with the start of the first round in which they could.
	counted map[messages.TopicPartition]time.Time
	// marks holds the rounds of the last holdMax, not counting outages of the source, and the round before them.
	marks  []roundMark
	outage bool // the source was unreachable after the last mark
	// pausedUntil is the end of stopGrace.
	pausedUntil time.Time
}

// roundMark is the start of a round, and for how long the source had been reachable by then.
type roundMark struct {
	began     time.Time
	reachable time.Duration
}

// advance takes the latest rounds into account. ordinary reports whether a topic can hold progress
// back. During an outage the horizon stands still, so that failing over one topic does not release
// the progress of the others.
func (h *horizon) advance(r *source.Rounds, ordinary func(topic string) bool) {
	if r.Err != nil {
		h.outage = true
		return
	}
	h.mark(r.Newest)
	if h.roundsBehind > 0 && !ordinary(h.holder.Topic) {
		h.pausedUntil = r.Newest.Add(stopGrace)
		h.roundsBehind = 0
	}
	if r.Newest.Before(h.pausedUntil) {
		return
	}
	overdue := h.isOverdue()
	oldest := r.Newest
	overtaken := map[messages.TopicPartition]time.Time{}
	counted := make(map[messages.TopicPartition]time.Time, len(h.counted))
	for tp, c := range r.Partitions {
		// Nothing more can be copied from a topic that the source has deleted, so waiting is of no use.
		isDeleted := !r.Unconfirmed && r.Gone[tp.Topic]
		isFirstCopy := c.FirstCopy && !c.Replaced
		if isDeleted || isFirstCopy || !ordinary(tp.Topic) {
			continue
		}
		counted[tp] = cmp.Or(h.counted[tp], r.Newest)
		since, known := h.overtaken[tp]
		// A failover would restore a replaced log, so its progress must stay for as long as the copy takes.
		limit := h.marks[0].began
		isBehindLimit := c.Round.Before(limit) && !counted[tp].After(limit)
		if overdue && !c.Replaced && isBehindLimit {
			overtaken[tp] = cmp.Or(since, r.Newest)
			continue
		}
		if known && c.Round.Before(h.at) {
			overtaken[tp] = since
		}
		if c.Round.Before(oldest) || (c.Round.Equal(oldest) && tp.Compare(h.holder) < 0) {
			oldest = c.Round
			h.holder = tp
		}
	}
	if oldest.After(h.at) || h.at.After(r.Newest) { // the latter if the clock was set back
		h.at = oldest
	}
	h.counted = counted
	h.setOvertaken(overtaken)
	h.heldSince = time.Time{}
	h.roundsBehind = 0
	for _, m := range h.marks {
		if m.began.After(oldest) && !m.began.Before(counted[h.holder]) {
			h.heldSince = cmp.Or(h.heldSince, m.began)
			h.roundsBehind++
		}
	}
}

func (h *horizon) setOvertaken(partitions map[messages.TopicPartition]time.Time) {
	h.overtaken = partitions
	h.overtakenSince = time.Time{}
	topics := map[string]bool{}
	for tp, since := range partitions {
		topics[tp.Topic] = true
		if h.overtakenSince.IsZero() || since.Before(h.overtakenSince) {
			h.overtakenSince = since
		}
	}
	h.overtakenTopics = slices.Sorted(maps.Keys(topics))
}

// isOverdue reports whether the source has been reachable for holdMax since the first mark.
func (h *horizon) isOverdue() bool {
	return len(h.marks) > 0 && h.marks[len(h.marks)-1].reachable-h.marks[0].reachable >= holdMax
}

// mark records the round that began at the given time, unless that round is already recorded.
func (h *horizon) mark(began time.Time) {
	mark := roundMark{began: began}
	if len(h.marks) > 0 {
		last := h.marks[len(h.marks)-1]
		if last.began.Equal(began) {
			return
		}
		mark.reachable = last.reachable
		if !h.outage {
			mark.reachable += max(0, began.Sub(last.began))
		}
	}
	h.marks = append(h.marks, mark)
	h.outage = false
	for len(h.marks) > 1 && mark.reachable-h.marks[1].reachable >= holdMax {
		h.marks = slices.Delete(h.marks, 0, 1)
	}
}
