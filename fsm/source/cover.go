package source

import (
	"cmp"
	"time"

	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

// Poll is one query to the nodes that lead the mirror's partitions, which asks how far each copy has followed the
// rounds.
type Poll struct {
	ByLeader   map[messages.NodeID][]ObservedPartition
	partitions map[messages.TopicPartition]Coverage
}

// Poll returns what to send to each node. Unless all is set, it asks only about the partitions that have not
// reached the newest round, and returns false if there are none.
func (s *State) Poll(image *metadata.Image, mirror string, all bool) (Poll, bool) {
	if !all && (s.Err != nil || s.allCovered()) {
		return Poll{}, false
	}
	poll := Poll{
		ByLeader:   map[messages.NodeID][]ObservedPartition{},
		partitions: make(map[messages.TopicPartition]Coverage, len(s.Partitions)),
	}
	for name := range s.missing {
		for i := range s.Topics[name].Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: int32(i)}
			if c := s.coverageOf(tp); c.Appeared {
				poll.partitions[tp] = c
			}
		}
	}
	for _, t := range image.TopicsOfMirror(mirror) {
		if t.Desired == messages.DesiredStopped {
			continue
		}
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			seen, ok := s.observed[tp]
			if !ok {
				seen = ObservedPartition{
					TopicPartition: tp,
					Leader:         messages.NoNode,
					RoundEnd:       sources.RoundEnd{Offset: messages.NoOffset, Epoch: messages.NoEpoch},
				}
			}
			c := s.coverageOf(tp)
			if seen.Offset >= 0 {
				c.Seen = s.Newest
			}
			c.GoneSince = cmp.Or(c.GoneSince, s.Newest)
			if !s.Gone[t.Name] {
				c.GoneSince = time.Time{}
			}
			poll.partitions[tp] = c
			isBehind := seen.Offset >= 0 && c.Round.Before(s.Newest)
			if p.Leader != messages.NoNode && (all || isBehind) {
				poll.ByLeader[p.Leader] = append(poll.ByLeader[p.Leader], seen)
			}
		}
	}
	return poll, all || len(poll.ByLeader) > 0
}

// Cover ends a poll with the answers that have arrived.
func (s *State) Cover(poll Poll, answers map[messages.TopicPartition]CoveredPartition) {
	var lastSeen int64
	for tp, answer := range answers {
		c := poll.partitions[tp]
		// Ignore the rounds of an earlier coordinator, whose clock may differ.
		if reached := time.UnixMilli(answer.Round); !reached.Before(s.since) && !reached.After(s.Newest) {
			c.Round = reached
		}
		if answer.WithinLimitsUntil != 0 {
			c.WithinLimitsUntil = time.UnixMilli(answer.WithinLimitsUntil)
		}
		c.FirstCopy = answer.FirstCopy && !c.Appeared
		lastSeen = max(lastSeen, answer.SeenAt)
		c.Replaced = answer.Replaced
		poll.partitions[tp] = c
	}
	seen := time.UnixMilli(lastSeen)
	neverReached := s.Err != nil && s.Newest.IsZero()
	if neverReached && lastSeen > 0 && seen.Before(s.UnreachableSince) {
		s.UnreachableSince = seen // the outage began before this node became the coordinator
	}
	s.Partitions = poll.partitions
}

// coverageOf returns what is known about a partition before its leader answers.
func (s *State) coverageOf(tp messages.TopicPartition) Coverage {
	c, known := s.Partitions[tp]
	if lacked, ok := s.appeared[tp]; ok && !known {
		c = Coverage{Round: lacked, Appeared: true}
	}
	c.ISRShortfall = s.observed[tp].ISRShortfall
	return c
}

// allCovered reports whether every known partition has reached the newest round.
func (s *State) allCovered() bool {
	for _, c := range s.Partitions {
		if c.Round.Before(s.Newest) {
			return false
		}
	}
	return true
}
