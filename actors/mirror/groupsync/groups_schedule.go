package groupsync

import (
	"hash/maphash"
	"slices"
	"time"

	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/groups"
)

// The budgets of a groupSchedule limit how many groups are read per second of the sync interval. A group costs 1, or 1
// for every offsetsPerGroup offsets if that is more.
const (
	offsetsPerGroup = syncOffsetsPerSecond / syncGroupsPerSecond
	// dueBudget is for the groups whose local offsets are missing or incomplete.
	dueBudget = 10_000
	// suspectBudget is for the idle groups that may have committed. sweepBudget is for all other idle groups.
	suspectBudget = 1000
	sweepBudget   = 500
	// listedPerSecond bounds the load of listing the source's groups.
	listedPerSecond = 10_000

	// activeFor is how long a group is read in every sync after it committed or had members.
	activeFor = 5 * time.Minute
	// newActiveFor replaces activeFor for a new group. If more than newActiveMax groups appear at once, only those with
	// members count as active.
	newActiveFor = time.Minute
	newActiveMax = 100
)

// groupSchedule decides which of the source's groups an offset sync reads. Active groups are read
// every time and idle ones in turn, so that abandoned groups do not delay the others. It does no I/O.
type groupSchedule struct {
	byName map[string]*scheduledGroup
	order  []*scheduledGroup // least recently read first
	// relistAt is when the source's groups should be listed again.
	relistAt time.Time
	seed     maphash.Seed
}

// scheduledGroup is what is remembered about one of the source's groups.
type scheduledGroup struct {
	name           string
	share, members bool
	activeUntil    time.Time
	// unread is set until the group is first read, and again when mirroring of one of its topics restarts.
	unread bool
	// retry is set if the last attempt to copy its offsets failed or was incomplete.
	retry bool
	// The remaining fields describe the last successful read.
	topics   []string
	offsets  int
	digest   uint64
	seenAt   time.Time // when offsets with this digest were first read; zero if the group was never read
	shardEnd int64     // the end of the group's partition of __consumer_offsets before the read
}

func newGroupSchedule() *groupSchedule {
	return &groupSchedule{byName: map[string]*scheduledGroup{}, seed: maphash.MakeSeed()}
}

// list records the result of listing the source's groups. selected holds the groups that the mirror selects, and total
// counts all groups. Groups that are missing from selected are forgotten only if the listing is complete.
func (s *groupSchedule) list(selected []fetch.SourceGroup, total int, complete bool, now time.Time) {
	listed := make(map[string]*scheduledGroup, len(selected))
	var added []*scheduledGroup
	for _, l := range selected {
		g := s.byName[l.Name]
		if g == nil {
			g = &scheduledGroup{name: l.Name, unread: true}
			s.byName[l.Name] = g
			added = append(added, g)
		}
		// Every type except share groups commits ordinary offsets, including streams groups (KIP-1071).
		g.share = l.Type == groups.TypeShare
		g.members = l.State != "" && l.State != "Empty" && l.State != "Dead"
		listed[l.Name] = g
		if g.members {
			g.activeUntil = now.Add(activeFor)
		}
	}
	if len(added) <= newActiveMax {
		for _, g := range added {
			g.activeUntil = now.Add(newActiveFor)
		}
	}
	s.order = append(s.order, added...)
	if complete {
		s.byName = listed
		s.relistAt = now.Add(time.Duration(total) * time.Second / listedPerSecond)
		s.order = slices.DeleteFunc(s.order, func(g *scheduledGroup) bool { return listed[g.name] == nil })
	}
}

// withMembers returns those of the groups that have members on the source.
func (s *groupSchedule) withMembers(names map[string][]string) map[string]bool {
	found := map[string]bool{}
	for name := range names {
		if g := s.byName[name]; g != nil && g.members {
			found[name] = true
		}
	}
	return found
}

// restart makes the groups that have offsets in any of the topics count as unread.
func (s *groupSchedule) restart(topics map[string]bool) {
	if len(topics) == 0 {
		return
	}
	for _, g := range s.order {
		if slices.ContainsFunc(g.topics, func(topic string) bool { return topics[topic] }) {
			// The horizon has advanced without waiting for these topics, so it does not prove that the results of the
			// group's earlier commits have been copied.
			g.unread = true
			g.seenAt = time.Time{}
		}
	}
}

// isLarge reports whether a sync may have to leave idle groups out.
func (s *groupSchedule) isLarge() bool {
	cost := 0
	for _, g := range s.order {
		cost += g.cost()
	}
	return cost > suspectBudget+sweepBudget
}

func (g *scheduledGroup) cost() int { return max(1, g.offsets/offsetsPerGroup) }

// shardEnd returns the end of the partition of __consumer_offsets that stores a group, or NoOffset.
func shardEnd(shardEnds []int64, group string) int64 {
	if len(shardEnds) == 0 {
		return messages.NoOffset
	}
	return shardEnds[messages.CoordinatorShard(group, int32(len(shardEnds)))]
}

// pick returns the groups to read now, with the budgets multiplied by scale. complete is false if
// unread groups were left out.
//
// A consumer that uses assign() commits without being a member, so its group looks abandoned. shardEnds holds the end
// offsets of the source's __consumer_offsets. An idle group is suspected of such a commit only if its partition of that
// topic has grown. If shardEnds is nil, every idle group is suspected.
func (s *groupSchedule) pick(now time.Time, shardEnds []int64, scale int) (picked []*scheduledGroup, complete bool) {
	due := dueBudget * scale
	suspect := suspectBudget * scale
	sweep := sweepBudget * scale
	isSuspect := func(g *scheduledGroup) bool {
		end := shardEnd(shardEnds, g.name)
		return end < 0 || end != g.shardEnd
	}
	rest := s.order[:0]
	complete = true
	for _, g := range s.order {
		switch {
		case g.members || now.Before(g.activeUntil):
		case (g.unread || g.retry) && due > 0:
			due -= g.cost()
		case suspect > 0 && isSuspect(g):
			suspect -= g.cost()
		case sweep > 0:
			sweep -= g.cost()
		default:
			rest = append(rest, g)
			complete = complete && !g.unread
			continue
		}
		picked = append(picked, g)
	}
	s.order = append(rest, picked...)
	return picked, complete
}

// observe records all of a group's offsets, from a read that ended at now. It reports whether they
// differ from the last read or the group was unread.
func (s *groupSchedule) observe(
	g *scheduledGroup, offsets committedOffsets, shardEnds []int64, now time.Time,
) (changed bool) {
	type entry struct {
		messages.TopicPartition
		fetch.CommittedOffset
	}
	var digest uint64
	topics := make([]string, 0, len(offsets))
	for tp, c := range offsets {
		digest += maphash.Comparable(s.seed, entry{tp, c}) // a sum does not depend on the map's order
		topics = append(topics, tp.Topic)
	}
	changed = g.unread
	if g.seenAt.IsZero() || digest != g.digest {
		if !g.seenAt.IsZero() {
			g.activeUntil = now.Add(activeFor)
		}
		slices.Sort(topics)
		g.digest = digest
		g.seenAt = now
		g.topics = slices.Clone(slices.Compact(topics))
		changed = true
	}
	g.unread = false
	g.retry = false
	g.offsets = len(offsets)
	g.shardEnd = shardEnd(shardEnds, g.name)
	return changed
}
