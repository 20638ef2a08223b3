package cut

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
)

// Point is a consistent point, by topic. It has only topics that are part of transactions. It must not be
// modified.
type Point map[string]Topic

// Topic is one topic's part of a [Point].
type Topic struct {
	Created int64  // the metadata offset at which the local topic was created
	Set     string // the same for all topics that transactions connect
	// At is a time before which everything that the source committed in the set is part of the point.
	At int64
	// AskedAt is set only in a chain, where the point comes from the source's mirror. It is the time at which the
	// source was known to have this point, and so was holding progress back for it.
	AskedAt int64 `json:",omitempty"`
	// Overtaken means that group offsets from after the point may have taken effect.
	Overtaken bool `json:",omitempty"`
	// Observed means that a tracker has seen the commit of a transaction that uses the topic, and so knows its
	// application. An aborted transaction may have ended before it reached the application's other topics and its
	// group.
	Observed bool `json:",omitempty"`
	// Unsynced is set in a tracker's first points. These points lack the offsets of the groups that the tracker does
	// not know yet. The ordinary offset sync cannot apply those offsets while an older point is in force.
	Unsynced bool `json:",omitempty"`
	// StoppedAt is the time of the stop that uses this entry, or 0. Such an entry never changes.
	StoppedAt int64 `json:",omitempty"`
	// Groups lists, sorted, the groups for which Partitions holds every offset in the topic.
	Groups []string `json:",omitempty"`
	// Denied lists the groups whose offsets the source does not let the mirror read, in order.
	Denied []string `json:",omitempty"`
	// Unmirrored lists some of the topics outside the mirror that the topic's transactional producers use, in order.
	Unmirrored []string `json:",omitempty"`
	// Inputs lists, sorted, the topics in which offsets were committed by the transactions that wrote to this topic.
	Inputs     []string `json:",omitempty"`
	Partitions map[int32]Partition
}

// ProgressAt returns the time up to which group offsets and purges may take effect, because the point contains all
// results of the work that they stand for.
func (t Topic) ProgressAt() int64 { return cmp.Or(t.AskedAt, t.At) }

// AllGroups returns the groups of which the entry has some or all offsets, in order.
func (t Topic) AllGroups() []string {
	groups := slices.Clone(t.Groups)
	for _, p := range t.Partitions {
		groups = slices.AppendSeq(groups, maps.Keys(p.Offsets))
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// Partition is one partition's part of a [Point].
type Partition struct {
	// A COMMIT marker at or above End is not part of the point.
	End int64
	// Stable is the first offset of the earliest transaction that is open at End, or else End.
	Stable int64
	// Start is the copy's log start when the point was last advanced.
	Start int64 `json:",omitempty"`
	// Commit lists the producers whose transaction is open at End and part of the point.
	Commit []int64 `json:",omitempty"`
	// Offsets has the offsets of the groups that commit in transactions.
	Offsets map[string]Offset `json:",omitempty"`
}

// needsRecordsBelow reports whether a log that begins at start has lost records that the point needs: those at a
// group's offset, or those of an open transaction.
func (p Partition) needsRecordsBelow(start int64) bool {
	isGone := func(offset int64) bool { return p.Start <= offset && offset < min(start, p.End) }
	for _, o := range p.Offsets {
		if isGone(o.Value) {
			return true
		}
	}
	return isGone(p.Stable)
}

// Copy is what the leader of a partition has just reported.
type Copy struct {
	// Start is the lowest offset that a rollback can keep or restore, and End is the log end.
	Start, End int64
	Undo       *Undo `json:",omitempty"` // what a rollback to the stored point undoes; nil if unknown or no point
	// Truncated means that the log has lost records of the stored point since the previous report. Other records may
	// have their offsets by now.
	Truncated bool `json:",omitempty"`
}

// TopicFacts is the state of a mirror topic, for [Point.Next].
type TopicFacts struct {
	Created int64
	// Stopped is set once a stop has been requested. StoppedAt is its time if it uses the point, and 0 otherwise.
	Stopped   bool
	StoppedAt int64
	Copies    map[int32]Copy
}

// Facts is what [Point.Next] needs to know besides the two points.
type Facts struct {
	Topics map[string]TopicFacts // all topics of the mirror that either point has
	// Released is the time up to which group offsets and purges have taken effect. A rollback to an older point would
	// remove the results of work that they already count as done.
	Released int64
	// Overdue is the time before which a point may no longer hold back group offsets and purges.
	Overdue int64
}

// Next returns the point to store. p is the stored point, and computed holds the newly computed sets that are usable,
// if any.
//
// Each set is decided on its own. A set's entries from different points do not fit together, so a stored set stays in
// force until computed has all of its topics, or until the set expires. The exception is the sets in which no
// commit has been observed. They may belong to one application, so they stay or expire together.
func (p Point) Next(computed Point, f Facts) Point {
	stored := p.usable(f, func(name string, t Topic) bool { return t.Created == f.Topics[name].Created })
	next := computed.usable(f, func(name string, t Topic) bool {
		_, known := stored[name]
		stopped := f.Topics[name].Stopped
		mayJoin := t.ProgressAt() >= f.Released && !stopped
		return (known || mayJoin) && !(stopped && t.Unsynced)
	})
	overtaken := next.Sets(func(name string, t Topic) bool {
		return t.Overtaken || (stored[name].Overtaken && t.ProgressAt() < f.Released)
	})
	for name, t := range next {
		t.Overtaken = overtaken[t.Set]
		next[name] = t.withStarts(stored[name], f.Topics[name].Copies)
	}
	next.keepUnreplaced(stored.withoutExpired(next, f))
	for name, t := range next {
		facts := f.Topics[name]
		t.Created = facts.Created
		t.StoppedAt = facts.StoppedAt
		t.Overtaken = t.Overtaken || t.ProgressAt() < f.Overdue
		next[name] = t
	}
	next.DeleteSets(next.incomplete(f, stored.undoBySet(f)))
	for name, t := range p {
		if facts := f.Topics[name]; t.StoppedAt != 0 && t.StoppedAt == facts.StoppedAt && t.Created == facts.Created {
			next[name] = t
		}
	}
	return next
}

// Sets returns the sets that have a matching topic.
func (p Point) Sets(match func(name string, t Topic) bool) map[string]bool {
	out := map[string]bool{}
	for name, t := range p {
		if match(name, t) {
			out[t.Set] = true
		}
	}
	return out
}

// DeleteSets removes all topics of the given sets. The caller must own p.
func (p Point) DeleteSets(sets map[string]bool) {
	maps.DeleteFunc(p, func(_ string, t Topic) bool { return sets[t.Set] })
}

// usable returns the sets of p whose topics all pass the check and whose logs still reach the point. It omits
// topics that have left the mirror, or have been stopped already or without the point.
func (p Point) usable(f Facts, check func(name string, t Topic) bool) Point {
	out := Point{}
	for name, t := range p {
		facts, exists := f.Topics[name]
		stoppedWithoutPoint := facts.Stopped && facts.StoppedAt == 0
		if exists && t.StoppedAt == 0 && !stoppedWithoutPoint {
			out[name] = t
		}
	}
	out.DeleteSets(out.Sets(func(name string, t Topic) bool {
		for index, c := range f.Topics[name].Copies {
			if c.End < t.Partitions[index].End || c.Truncated { // a single node lost power, or followed a truncation
				return true
			}
		}
		return !check(name, t)
	}))
	return out
}

// withStarts returns the computed entry t with its log starts filled in. They come from copies if t is newer than the
// stored entry, and otherwise from the stored entry.
func (t Topic) withStarts(stored Topic, copies map[int32]Copy) Topic {
	partitions := make(map[int32]Partition, len(t.Partitions))
	for index, p := range t.Partitions {
		p.Start = stored.Partitions[index].Start
		if c, reported := copies[index]; reported && t.At > stored.At && c.Start <= p.End {
			p.Start = c.Start
		}
		partitions[index] = p
	}
	t.Partitions = partitions
	return t
}

func (p Point) undoBySet(f Facts) map[string]Undo {
	bySet := map[string]Undo{}
	for name, t := range p {
		for _, c := range f.Topics[name].Copies {
			if c.Undo != nil {
				bySet[t.Set] = bySet[t.Set].Plus(*c.Undo)
			}
		}
	}
	return bySet
}

// withoutExpired returns the sets of a stored point that may stay in force if next does not replace them. A set expires
// if it undoes too much. Unobserved sets also expire once they have kept one of them from advancing for [UndoSpanMax].
func (p Point) withoutExpired(next Point, f Facts) Point {
	out := maps.Clone(p)
	undo := p.undoBySet(f)
	unobserved := p.Unobserved()
	out.DeleteSets(p.setsWithUnobserved(func(name string, t Topic) bool {
		return undo[t.Set].isExcessive() || (unobserved[t.Set] && next[name].At-t.At > UndoSpanMax.Milliseconds())
	}))
	return out
}

// Unobserved returns the sets in which no topic is [Topic.Observed].
func (p Point) Unobserved() map[string]bool {
	observed := p.Sets(func(_ string, t Topic) bool { return t.Observed })
	return p.Sets(func(_ string, t Topic) bool { return !observed[t.Set] })
}

// setsWithUnobserved is like [Point.Sets], but returns all unobserved sets if one of them matches. A transaction that
// no tracker has seen may have written to several of them, and must be in the points of all or none.
func (p Point) setsWithUnobserved(match func(name string, t Topic) bool) map[string]bool {
	sets := p.Sets(match)
	unobserved := p.Unobserved()
	for set := range unobserved {
		if sets[set] {
			maps.Copy(sets, unobserved)
			break
		}
	}
	return sets
}

// incomplete returns the sets that a rollback cannot reach, or for which it would remove results whose input is gone.
func (p Point) incomplete(f Facts, undo map[string]Undo) map[string]bool {
	return p.Sets(func(name string, t Topic) bool {
		for index, c := range f.Topics[name].Copies {
			entry := t.Partitions[index]
			if entry.needsRecordsBelow(c.Start) && (undo[t.Set].Records > 0 || c.Start > entry.End) {
				return true
			}
		}
		return false
	})
}

// keepUnreplaced adds to p each stored set of which p lacks a topic. The sets of p that overlap such a stored set are
// removed.
func (p Point) keepUnreplaced(stored Point) {
	for {
		kept := stored.setsWithUnobserved(func(name string, _ Topic) bool { return p[name].Partitions == nil })
		overlapping := p.Sets(func(name string, _ Topic) bool { return kept[stored[name].Set] })
		if len(overlapping) == 0 {
			for name, t := range stored {
				if kept[t.Set] {
					p[name] = t
				}
			}
			return
		}
		p.DeleteSets(overlapping)
	}
}

// Oldest returns the time up to which the point lets progress take effect. ok is false if it holds nothing back.
func (p Point) Oldest() (at int64, ok bool) {
	for _, t := range p {
		holdsBack := t.StoppedAt == 0 && !t.Overtaken
		if holdsBack && (!ok || t.ProgressAt() < at) {
			at = t.ProgressAt()
			ok = true
		}
	}
	return at, ok
}

// SameState reports whether two points differ at most in their times.
func (p Point) SameState(other Point) bool {
	return maps.EqualFunc(p, other, func(a, b Topic) bool {
		a.At = b.At
		a.AskedAt = b.AskedAt
		return reflect.DeepEqual(a, b)
	})
}

// Ends is the part of a [Point] that a target needs.
type Ends map[string]TopicEnds

// TopicEnds holds a topic's [Topic].At, and the [Partition].End of each of its partitions.
type TopicEnds struct {
	At         int64
	Partitions map[int32]int64
}

// Ends returns where the partitions of p end.
func (p Point) Ends() Ends {
	out := Ends{}
	for name, t := range p {
		ends := TopicEnds{At: t.At, Partitions: map[int32]int64{}}
		for index, partition := range t.Partitions {
			ends.Partitions[index] = partition.End
		}
		out[name] = ends
	}
	return out
}
