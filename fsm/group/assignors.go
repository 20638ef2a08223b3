package group

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"kagami/messages"
)

// The names of the server-side assignors (KIP-848).
const (
	AssignorUniform = "uniform"
	AssignorRange   = "range"
)

// assignmentSpec is the input of an assignor.
type assignmentSpec struct {
	members []specMember // The group's members, sorted by member ID.
	topics  map[messages.TopicID]int32
}

type specMember struct {
	id, instance string
	topics       []messages.TopicID // The subscribed topics that exist, sorted.
	current      []partition        // The previous target assignment, sorted.
}

// assign returns each member's sorted target assignment, in the order of s.members.
func (s assignmentSpec) assign(assignor string) [][]partition {
	var out [][]partition
	switch {
	case len(s.members) == 0:
		return nil
	case assignor == AssignorRange:
		out = s.assignRange()
	case s.isHomogeneous():
		out = s.assignUniformHomogeneous()
	default:
		out = s.assignUniformHeterogeneous()
	}
	for _, ps := range out {
		slices.SortFunc(ps, comparePartitions)
	}
	return out
}

// isHomogeneous reports whether all members subscribe to the same topics.
func (s assignmentSpec) isHomogeneous() bool {
	return !slices.ContainsFunc(s.members[1:], func(m specMember) bool {
		return !slices.Equal(m.topics, s.members[0].topics)
	})
}

// subscribers maps each topic to the indexes of its subscribers in s.members.
func (s assignmentSpec) subscribers() map[messages.TopicID][]int {
	out := map[messages.TopicID][]int{}
	for i, m := range s.members {
		for _, t := range m.topics {
			out[t] = append(out[t], i)
		}
	}
	return out
}

func (s assignmentSpec) sortedTopics() []messages.TopicID {
	return slices.SortedFunc(maps.Keys(s.topics), func(a, b messages.TopicID) int { return bytes.Compare(a[:], b[:]) })
}

// assignRange gives each subscriber a contiguous range of a topic's partitions. It orders the members
// the same way for every topic, static members first, so topics with the same subscribers are
// co-partitioned.
func (s assignmentSpec) assignRange() [][]partition {
	out := make([][]partition, len(s.members))
	subscribers := s.subscribers()
	for _, topic := range s.sortedTopics() {
		members := subscribers[topic]
		slices.SortFunc(members, func(a, b int) int {
			x := s.members[a]
			y := s.members[b]
			if (x.instance == "") != (y.instance == "") {
				return cmp.Compare(y.instance, x.instance) // Static members sort before members without an instance ID.
			}
			return cmp.Or(cmp.Compare(x.instance, y.instance), cmp.Compare(x.id, y.id))
		})
		next := int32(0)
		left := s.topics[topic]
		for i, m := range members {
			n := left / int32(len(members)-i)
			if left%int32(len(members)-i) > 0 {
				n++
			}
			for range n {
				out[m] = append(out[m], partition{topic, next})
				next++
			}
			left -= n
		}
	}
	return out
}

// assignUniformHomogeneous gives the members partition counts that differ by at most one, moving
// as few partitions as possible. All members must have the same subscription.
func (s assignmentSpec) assignUniformHomogeneous() [][]partition {
	out, free := s.retainValidAssignments(s.subscribers())
	total := len(free)
	for _, ps := range out {
		total += len(ps)
	}
	least := total / len(s.members)
	bigger := total % len(s.members)
	for i, ps := range out {
		quota := least
		if len(ps) > least && bigger > 0 {
			quota++
			bigger--
		}
		if len(ps) > quota {
			free = append(free, ps[quota:]...)
			out[i] = ps[:quota:quota]
		}
	}
	slices.SortFunc(free, comparePartitions)
	for _, quota := range []int{least, least + 1} {
		for i := range out {
			for len(out[i]) < quota && len(free) > 0 {
				out[i] = append(out[i], free[0])
				free = free[1:]
			}
		}
	}
	return out
}

// retainValidAssignments returns each member's previous target assignment, without the partitions
// that no longer exist, whose topic the member no longer subscribes to, or that an earlier member
// keeps. free lists the subscribed partitions that are left unassigned.
func (s assignmentSpec) retainValidAssignments(
	subscribers map[messages.TopicID][]int,
) (out [][]partition, free []partition) {
	out = make([][]partition, len(s.members))
	taken := map[partition]struct{}{}
	for i, m := range s.members {
		for _, p := range m.current {
			_, twice := taken[p]
			_, reads := slices.BinarySearchFunc(m.topics, p.topic, func(a, b messages.TopicID) int {
				return bytes.Compare(a[:], b[:])
			})
			if !reads || twice || p.number >= s.topics[p.topic] {
				continue
			}
			taken[p] = struct{}{}
			out[i] = append(out[i], p)
		}
	}
	for _, topic := range s.sortedTopics() {
		if len(subscribers[topic]) == 0 {
			continue
		}
		for n := range s.topics[topic] {
			if _, ok := taken[partition{topic, n}]; !ok {
				free = append(free, partition{topic, n})
			}
		}
	}
	return out, free
}

// assignUniformHeterogeneous handles members with different subscriptions. It gives each unassigned
// partition to the least loaded subscriber, starting with the topics that have the fewest
// subscribers. It then moves partitions while that improves the balance.
func (s assignmentSpec) assignUniformHeterogeneous() [][]partition {
	subscribers := s.subscribers()
	out, free := s.retainValidAssignments(subscribers)
	slices.SortStableFunc(free, func(a, b partition) int {
		return cmp.Or(cmp.Compare(len(subscribers[a.topic]), len(subscribers[b.topic])), comparePartitions(a, b))
	})
	for _, p := range free {
		to := subscribers[p.topic][0]
		for _, m := range subscribers[p.topic] {
			if len(out[m]) < len(out[to]) {
				to = m
			}
		}
		out[to] = append(out[to], p)
	}
	// Move partitions between members until no move is possible. Every move improves the balance,
	// so the loop terminates.
	for moved := true; moved; {
		moved = false
		for _, topic := range s.sortedTopics() {
			for s.moveOnePartition(out, topic, subscribers[topic]) {
				moved = true
			}
		}
	}
	return out
}

// moveOnePartition transfers one partition of a topic from its most loaded owner to its least loaded
// subscriber. It returns false if that would not improve the balance.
func (s assignmentSpec) moveOnePartition(out [][]partition, topic messages.TopicID, members []int) bool {
	from := -1
	to := -1
	at := -1
	for _, m := range members {
		if to < 0 || len(out[m]) < len(out[to]) {
			to = m
		}
		if from >= 0 && len(out[m]) <= len(out[from]) {
			continue
		}
		if i := slices.IndexFunc(out[m], func(p partition) bool { return p.topic == topic }); i >= 0 {
			from = m
			at = i
		}
	}
	if from < 0 || len(out[from])-len(out[to]) < 2 {
		return false
	}
	out[to] = append(out[to], out[from][at])
	out[from] = slices.Delete(out[from], at, at+1)
	return true
}
