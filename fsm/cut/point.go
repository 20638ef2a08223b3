package cut

import (
	"maps"
	"reflect"
	"time"
)

// TrailMax is how far a point may trail the copy. Beyond that, a rollback would cost more than it is worth,
// and the topics have no point.
const TrailMax = time.Minute

// Point is a consistent point, by topic. It has only topics that are part of transactions. It must not be
// modified.
type Point map[string]Topic

// Topic is one topic's part of a [Point].
type Topic struct {
	Created int64  // the metadata offset at which the local topic was created
	Set     string // the same for all topics that transactions connect
	// At is a time before which everything that the source committed in the set is part of the point.
	At int64
	// Unsynced is set for a moment in a tracker's first points. Those lack the offsets that were committed before
	// it began, and the ordinary offset sync cannot apply them while an older point is in force.
	Unsynced bool `json:",omitempty"`
	// StoppedAt is the time of the stop that uses this entry, or 0. Such an entry never changes.
	StoppedAt  int64 `json:",omitempty"`
	Partitions map[int32]Partition
}

// Partition is one partition's part of a [Point].
type Partition struct {
	// No COMMIT marker at or above End counts.
	End int64
	// Stable is the first offset of the earliest transaction that is open at End, or else End.
	Stable int64
	// Commit lists the producers whose transaction is open at End and part of the point.
	Commit []int64 `json:",omitempty"`
	// Offsets has the offsets of the groups that commit in transactions.
	Offsets map[string]Offset `json:",omitempty"`
}

// TopicFacts is the state of a mirror topic, for [Point.Next].
type TopicFacts struct {
	Created int64
	// Stopped is set once a stop has been requested. StoppedAt is its time if it uses the point, and 0 otherwise.
	Stopped   bool
	StoppedAt int64
	// CopiedAt is the latest time up to which one of its partitions is known to have been copied, or 0.
	CopiedAt int64
	// Ends has the log ends that the leaders have just reported.
	Ends map[int32]int64
}

// Facts is what [Point.Next] needs to know besides the two points.
type Facts struct {
	Topics map[string]TopicFacts // all topics of the mirror that either point has
	// Released is the time up to which group offsets and purges have taken effect. An older point would undo
	// the results of that work.
	Released int64
	// Earliest is the earliest time that a computed point may have. A tracker's points lack the offsets that
	// were committed before it started, so a later sync of offsets must take effect before one is stored.
	Earliest int64
	// Unsynced is set until an offset sync from after the tracker's start has taken effect.
	Unsynced bool
}

// Next returns the point to store, given that p is stored and computed is the tracker's result, if any.
//
// Entries of different points do not fit together. So while computed lacks a topic, as it does for some
// seconds after a gap or a restart, p stays in force as a whole, until it trails the copy by [TrailMax].
func (p Point) Next(computed Point, f Facts) Point {
	stored := p.usable(f, func(name string, t Topic) bool { return t.StoppedAt == 0 && t.Created == f.Topics[name].Created })
	next := computed.usable(f, func(name string, t Topic) bool {
		_, known := stored[name]
		stopped := f.Topics[name].Stopped
		return t.At >= f.Earliest && (known || t.At >= f.Released && !stopped) && !(stopped && f.Unsynced)
	})
	for name, t := range next {
		t.Unsynced = f.Unsynced
		next[name] = t
	}
	for name := range stored {
		if _, ok := next[name]; !ok {
			next = stored
			break
		}
	}
	for name, t := range next {
		facts := f.Topics[name]
		t.Created, t.StoppedAt = facts.Created, facts.StoppedAt
		next[name] = t
	}
	for name, t := range p {
		if facts := f.Topics[name]; t.StoppedAt != 0 && t.StoppedAt == facts.StoppedAt && t.Created == facts.Created {
			next[name] = t
		}
	}
	return next
}

// usable returns the sets of p whose topics all pass the check and can still return to the point. It omits
// topics that have left the mirror or were stopped without the point.
func (p Point) usable(f Facts, check func(name string, t Topic) bool) Point {
	out, broken := Point{}, map[string]bool{}
	for name, t := range p {
		facts, exists := f.Topics[name]
		if !exists || facts.Stopped && facts.StoppedAt == 0 || t.StoppedAt != 0 {
			continue
		}
		out[name], broken[t.Set] = t, broken[t.Set] || !check(name, t) || facts.CopiedAt-t.At > TrailMax.Milliseconds()
		for index, end := range facts.Ends {
			broken[t.Set] = broken[t.Set] || end < t.Partitions[index].End // a single node lost power, or followed a truncation
		}
	}
	maps.DeleteFunc(out, func(_ string, t Topic) bool { return broken[t.Set] })
	return out
}

// Oldest returns the earliest time of the topics that have not been stopped. ok is false if there are none.
func (p Point) Oldest() (at int64, ok bool) {
	for _, t := range p {
		if t.StoppedAt == 0 && (!ok || t.At < at) {
			at, ok = t.At, true
		}
	}
	return at, ok
}

// SameState reports whether two points differ at most in their times.
func (p Point) SameState(other Point) bool {
	return maps.EqualFunc(p, other, func(a, b Topic) bool {
		a.At = b.At
		return reflect.DeepEqual(a, b)
	})
}
