package rewind

import (
	"slices"
	"time"
)

// RemovalSpan is the period over which early removals are added up. It is a risk if the source removes more than half
// of a topic within this period.
const RemovalSpan = 10 * time.Minute

// Removal records that the source has removed most of a topic before it had expired.
type Removal struct {
	Topic   string
	Created int64 // as in [Entry]
	// At is when the removal began. Before is a time before its cause, which may be an earlier change to a shorter
	// retention.
	At, Before int64
	// Event is the same for the removals that one waiver acknowledges.
	Event   int64
	Offsets int64
	// WaivedAt is when the removal was first seen to be waived, or 0. Only offsets that are removed after that count
	// towards the topic's next Removal.
	WaivedAt int64
}

// Early is a part of a log that the source has removed before it had expired. Its times are as in [Removal].
type Early struct{ At, Before, Offsets int64 }

// Remains is what the leader of a partition knows about the source's early removals.
type Remains struct {
	Early []Early `json:",omitempty"` // within the last RemovalSpan
	// Left counts the offsets that the source still has.
	Left int64
	// Quarantined counts the removed offsets that the quarantine has gained since the time in the request. ExpireAt is
	// when the first of them expire.
	Quarantined, ExpireAt int64 `json:",omitempty"`
}

// NoteRemoval records a removal if the partitions of a topic show one, and reports whether the notes have changed.
func (n *Notes) NoteRemoval(now int64, topic string, created int64, partitions []Remains) bool {
	i := slices.IndexFunc(n.Removals, func(r Removal) bool { return r.Topic == topic })
	since := now - RemovalSpan.Milliseconds()
	if i >= 0 {
		since = max(since, n.Removals[i].WaivedAt)
	}
	found := Removal{Topic: topic, Created: created, At: now, Before: now}
	left := int64(0)
	for _, p := range partitions {
		left += p.Left
		for _, e := range p.Early {
			if e.At > since {
				found.At = min(found.At, e.At)
				found.Before = min(found.Before, e.Before)
				found.Offsets = found.Offsets + e.Offsets
			}
		}
	}
	if i >= 0 && n.Removals[i].WaivedAt == 0 { // a removal is already open, and further partitions may add to it
		open := &n.Removals[i]
		grown := found.At <= open.At && found.Offsets > open.Offsets
		if grown {
			open.Offsets = found.Offsets
		}
		return grown
	}
	if found.Offsets <= left {
		return false
	}
	found.Event = n.eventAt(found.At)
	n.Removals = append(slices.DeleteFunc(n.Removals, func(r Removal) bool { return r.Topic == topic }), found)
	return true
}

// eventAt returns the open event that a removal belongs to, or a new one. Events are whole seconds.
func (n *Notes) eventAt(at int64) int64 {
	event := at / 1000 * 1000
	for _, r := range n.Removals {
		if r.WaivedAt == 0 && at-r.Event < RemovalSpan.Milliseconds() {
			return r.Event
		}
		if r.WaivedAt != 0 {
			event = max(event, r.Event+1000)
		}
	}
	return event
}

// Review marks the removals that are waived, and forgets those that no longer matter. It reports whether the notes have
// changed.
func (n *Notes) Review(now int64, isMirrored, isWaived func(Removal) bool) (changed bool) {
	count := len(n.Removals)
	n.Removals = slices.DeleteFunc(n.Removals, func(r Removal) bool {
		return !isMirrored(r) || (r.WaivedAt != 0 && now-r.WaivedAt > RemovalSpan.Milliseconds())
	})
	for i, r := range n.Removals {
		if r.WaivedAt == 0 && isWaived(r) {
			n.Removals[i].WaivedAt = now
			changed = true
		}
	}
	return changed || len(n.Removals) < count
}
