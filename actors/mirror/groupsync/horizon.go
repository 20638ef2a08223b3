package groupsync

import (
	"cmp"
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

// horizon computes up to which time progress that was read from the source may take effect: the
// start of the newest round that the copies of all ordinary partitions cover. It does no I/O.
type horizon struct {
	at time.Time // zero until a round is covered; it never moves back
	// holder is the partition that keeps at below the newest round, if roundsBehind is positive.
	// heldSince is the start of the first round that it lacks.
	holder       messages.TopicPartition
	heldSince    time.Time
	roundsBehind int
	// overtaken has the partitions that progress has moved on without, with the time at which that
	// began. They stay until they cover at.
	overtaken map[messages.TopicPartition]time.Time

	// counted has the partitions that can hold progress back, with the round since which they can.
	counted map[messages.TopicPartition]time.Time
	// marks has the rounds of the last holdMax of reachable time, and one more.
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
		h.pausedUntil, h.roundsBehind = r.Newest.Add(stopGrace), 0
	}
	if r.Newest.Before(h.pausedUntil) {
		return
	}
	overdue := h.isOverdue()
	oldest, overtaken := r.Newest, map[messages.TopicPartition]time.Time{}
	counted := make(map[messages.TopicPartition]time.Time, len(h.counted))
	for tp, c := range r.Partitions {
		// Nothing more can be copied from a topic that the source has deleted, so waiting is of no use.
		if !r.Unconfirmed && r.Gone[tp.Topic] || c.FirstCopy || !ordinary(tp.Topic) {
			continue
		}
		counted[tp] = cmp.Or(h.counted[tp], r.Newest)
		since, known := h.overtaken[tp]
		if limit := h.marks[0].began; overdue && c.Round.Before(limit) && !counted[tp].After(limit) {
			overtaken[tp] = cmp.Or(since, r.Newest)
			continue
		}
		if known && c.Round.Before(h.at) {
			overtaken[tp] = since
		}
		if c.Round.Before(oldest) || c.Round.Equal(oldest) && tp.Compare(h.holder) < 0 {
			oldest, h.holder = c.Round, tp
		}
	}
	if oldest.After(h.at) || h.at.After(r.Newest) { // the latter if the clock was set back
		h.at = oldest
	}
	h.counted, h.overtaken, h.heldSince, h.roundsBehind = counted, overtaken, time.Time{}, 0
	for _, m := range h.marks {
		if m.began.After(oldest) && !m.began.Before(counted[h.holder]) {
			h.heldSince = cmp.Or(h.heldSince, m.began)
			h.roundsBehind++
		}
	}
}

// isOverdue reports whether the source has been reachable for holdMax since the first mark.
func (h *horizon) isOverdue() bool {
	return len(h.marks) > 0 && h.marks[len(h.marks)-1].reachable-h.marks[0].reachable >= holdMax
}

// mark records a round, unless it is known.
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
	h.marks, h.outage = append(h.marks, mark), false
	for len(h.marks) > 1 && mark.reachable-h.marks[1].reachable >= holdMax {
		h.marks = slices.Delete(h.marks, 0, 1)
	}
}
