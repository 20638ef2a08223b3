package rewind

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Holds says, by topic, which records the window needs. It must not be modified.
type Holds map[string]TopicHolds

// TopicHolds has the holds of a topic's partitions. A partition that is missing from it needs all of its records.
type TopicHolds struct {
	Created    int64 // as in [Entry]
	Partitions []Hold
	Compaction Compaction `json:",omitzero"`
	HasPoints  bool       `json:",omitempty"` // the topic can be rewound
	version    int64      // the time of the point that the holds come from
}

// Hold says where the removal of a partition's records stops. The zero value lets nothing be removed.
type Hold struct {
	Start  int64 `json:",omitempty"` // for retention and purges
	Stable int64 `json:",omitempty"` // for compaction
	Empty  bool  `json:",omitempty"` // the oldest point has no record of the partition
	// Compaction is the topic's. [Holds.Of] sets it.
	Compaction Compaction `json:"-"`
}

// Of returns the hold of a partition.
func (hs Holds) Of(topic string, created int64, partition int32) Hold {
	if t := hs[topic]; t.Created == created && int(partition) < len(t.Partitions) {
		hold := t.Partitions[partition]
		hold.Compaction = t.Compaction
		return hold
	}
	return Hold{}
}

// HasPoints reports whether any topic can be rewound.
func (hs Holds) HasPoints() bool {
	for _, t := range hs {
		if t.HasPoints {
			return true
		}
	}
	return false
}

func (t TopicHolds) equal(other TopicHolds) bool {
	return t.Created == other.Created && t.Compaction == other.Compaction && t.HasPoints == other.HasPoints &&
		slices.Equal(t.Partitions, other.Partitions)
}

// Space says how urgently the disks need the space that the window takes.
type Space int

// The values of [Space].
const (
	SpaceEnough Space = iota + 1
	SpaceTight        // mirroring will stop soon
	SpaceNone         // mirroring has stopped
)

// shrinkShare is the part of its points that the window gives up in one step while space is tight.
const shrinkShare = 4

// Advance moves the start of the window, and reports whether the notes have changed. The points in inUse stay in the
// window, unless disk space is short.
func (h *History) Advance(now int64, window time.Duration, inUse []int64, space Space) bool {
	before := h.Notes
	full := h.Find(now - window.Milliseconds())
	if window > 0 {
		h.HeldFrom = max(h.HeldFrom, slices.Min(append(slices.Clone(inUse), full)))
	} else if h.Reach().Oldest != 0 { // no point could record that the window has ended
		h.HeldFrom = h.Newest() + 1
	}
	if window == 0 || h.HeldFrom <= full {
		h.ShrunkAt = 0
	}
	reach := h.Reach()
	canShrink := reach.Oldest != 0 && reach.Oldest < h.Newest()
	if window > 0 && space != SpaceEnough && canShrink {
		first, _ := slices.BinarySearch(h.times, reach.Oldest)
		h.HeldFrom = h.times[first+max(1, (len(h.times)-first)/shrinkShare)]
		if space == SpaceNone {
			h.HeldFrom = h.Newest()
		}
		if h.ShrunkAt == 0 {
			h.ShrunkAt = now
		}
	}
	return h.HeldFrom != before.HeldFrom || h.ShrunkAt != before.ShrunkAt
}

// reachOf returns the time of the oldest point to which a topic can be rewound, or 0.
func (h *History) reachOf(e Entry) int64 {
	if e.HeldFrom == 0 {
		return 0
	}
	return h.firstFrom(max(h.HeldFrom, e.HeldFrom))
}

// Holds returns which records the window needs, and whether that has changed since the last call. The notes and the
// points must have been stored first, because records that the holds release are deleted for good.
func (h *History) Holds() (_ Holds, changed bool, _ error) {
	next := Holds{}
	wanted := map[string]int64{}
	for name, e := range h.latest {
		switch version := lastUntil(h.versions[name], h.reachOf(e)); {
		case e.Ended:
		case version == 0 || version == lastUntil(h.versions[name], h.Newest()):
			// Later points need no more than the newest.
			next[name] = holdsOf(e, e.Taken)
		case h.holds[name].version == version:
			next[name] = h.holds[name]
		default:
			wanted[name] = version
		}
	}
	entries, err := h.read(wanted)
	if err != nil {
		return nil, false, err
	}
	for name, e := range entries {
		next[name] = holdsOf(e, wanted[name])
	}
	for name, t := range next {
		from := h.reachOf(h.latest[name])
		t.HasPoints = from != 0
		t.Compaction = h.compactionSince(name, cmp.Or(from, h.Newest()))
		next[name] = t
	}
	changed = h.holds == nil || !maps.EqualFunc(next, h.holds, TopicHolds.equal)
	h.holds = next
	return next, changed, nil
}

func holdsOf(e Entry, version int64) TopicHolds {
	t := TopicHolds{Created: e.Created, version: version}
	for _, p := range e.Partitions {
		// The last record was in the active segment, which is never compacted. Only a later config may have closed
		// that.
		stable := max(0, min(p.Stable, p.Until-1))
		t.Partitions = append(t.Partitions, Hold{Start: p.Start, Stable: stable, Empty: p.Start == p.Until})
	}
	return t
}

// Reach says how far back a mirror can be rewound.
type Reach struct {
	// Oldest is the time of the oldest point to which any topic can be rewound, or 0.
	Oldest int64
	// Shorter groups the topics that cannot be rewound as far as Oldest, by the time of their oldest point. That time
	// is 0 for topics without a point.
	Shorter map[int64][]string
}

// Reach returns the reach as of the newest point.
func (h *History) Reach() Reach {
	r := Reach{Shorter: map[int64][]string{}}
	for _, e := range h.latest {
		if from := h.reachOf(e); from != 0 && (r.Oldest == 0 || from < r.Oldest) {
			r.Oldest = from
		}
	}
	for name, e := range h.latest {
		from := h.reachOf(e)
		// The topic did not exist before its first point.
		isNew := e.Backfilled == 0 && e.ValidFrom == 0 && from != 0 && from == h.versions[name][0]
		if !e.Ended && from != r.Oldest && !isNew {
			r.Shorter[from] = append(r.Shorter[from], name)
		}
	}
	return r
}

// Awaits reports whether a topic has no point in the window yet.
func (h *History) Awaits(topic string) bool { return h.latest[topic].HeldFrom == 0 }

// Covers reports whether a topic can be rewound to a time.
func (h *History) Covers(topic string, at int64) bool {
	from := h.reachOf(h.latest[topic])
	return from != 0 && from <= at
}
