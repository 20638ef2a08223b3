package feed

// This file adds a return to the simulation, and has its invariants.

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

const openProducer = 7

type returnModel struct {
	// inTransaction means that a transaction is open in results. Its marker is a further record.
	inTransaction     bool
	hasPendingOffsets bool
	rejectsConfigs    bool
	readBack          []string // the values
	hasACLs           bool
}

// returningTo returns a simulation in which a return has just locked topics that have records of their own. It also has
// a topic that the target lacks.
func returningTo(t *testing.T, seed uint64) *simulation {
	t.Helper()
	s := newSimulation(t, seed)
	s.workFor(20)
	s.reverse()
	clear(s.copiedAt)
	s.stored.Return = &messages.Return{}
	for i := range s.stored.Adopted {
		s.stored.Adopted[i].HandedOver, s.stored.Adopted[i].ByReturn = false, true
	}
	s.addTopic(created.Topic, 1)
	s.append(created)
	stored := messages.TargetTopic{Name: created.Topic, CreatedAt: s.topic(created.Topic).CreatedAt}
	s.stored.Topics = append(s.stored.Topics, stored)
	for _, t := range s.topics {
		s.changeTopic(t.Name, func(t *LocalTopic) { t.Mirrored = false })
	}
	return s
}

var created = messages.TopicPartition{Topic: "since"}

func (s *simulation) isReturn() bool { return s.stored.Return != nil }

func (s *simulation) storeReturn(c *messages.ReturnChange) {
	if c != nil {
		s.stored.Target = c.ApplyTo(s.stored.Target)
		s.stored.Revision++
		for _, h := range c.Holdings {
			part := s.stored.Partition(h.TopicPartition)
			part.Holding = h.Holding
			s.stored.Partitions[h.TopicPartition] = part
		}
	}
	for _, t := range s.topics {
		s.changeTopic(t.Name, func(t *LocalTopic) { t.Moves = s.stored.IsFenced() })
	}
}

func (s *simulation) endTransaction() {
	if s.returning.inTransaction {
		s.returning.inTransaction = false
		s.append(results)
	}
}

func (s *simulation) settleLogs(a *SettleLogs) {
	if s.returning.inTransaction || s.returning.hasPendingOffsets {
		a.Open = []int64{openProducer}
	}
	// Another transaction begins as soon as it may, and has only offsets.
	s.returning.hasPendingOffsets = s.returning.hasPendingOffsets || !s.stored.Rejects(messages.TransactionalCommits)
	a.Ends = map[messages.TopicPartition]int64{}
	for _, tp := range a.Partitions {
		a.Ends[tp] = int64(len(s.logs[tp].values))
		s.logs[tp].generation++
	}
	if slices.Contains(a.Abort, openProducer) { // the coordinator writes the marker later
		s.endTransaction()
		s.returning.hasPendingOffsets = false
	}
}

func (s *simulation) executeForReturn(action Action) error {
	if s.cutOff {
		return errUnreachable
	}
	switch a := action.(type) {
	case *CheckReturn:
		if s.returning.rejectsConfigs && a.Configs[input.Topic] != nil {
			a.Fail(input.Topic, errRejected)
		}
		if a.SwitchesOver && s.hasMembers {
			return errRejected
		}
	case *CopyGroups:
		s.kafka.offsets[input] = min(s.offset, a.Ends[input])
	case *CopyAccess:
		if _, registered := s.kafka.brokers[guestID]; registered || s.stored.Step() != messages.ReturnReleasing {
			s.failf("the target's ACLs change before the guest has handed the topics over")
		}
		s.returning.hasACLs = true
	case *Inspect:
		for _, p := range a.Partitions {
			l := s.kafka.log(p.Leader)
			if l.highWatermark < l.end() { // Kafka responds with OFFSET_NOT_AVAILABLE
				return errRejected
			}
			require.NoError(s.t, p.With(l.committed()))
		}
	}
	return nil
}

// checkOneWritable checks that the target accepts writes only while this cluster rejects them. The exception is a
// topic that a removed return has left as it was.
func (s *simulation) checkOneWritable() {
	if !s.isReturn() || s.stored.Step() == messages.ReturnReleasing {
		return
	}
	for tp, p := range s.kafka.partitions {
		if tp == tenant || s.promoted[tp.Topic] || hasWriteLock(s.kafka.topics[tp.Topic]) {
			continue
		}
		hasChanged := p.Leader >= 0 && !slices.Equal(s.kafka.log(p.LeaderReplica()).values(), s.earlier.values[tp])
		if s.stored.Feeds() || hasChanged || tp == created {
			s.failf("%s is unlocked on the target before its release", tp)
		}
	}
}

// checkRelease checks what checkHandover does not.
func (s *simulation) checkRelease() {
	mayCommit := s.returning.inTransaction || s.returning.hasPendingOffsets
	if !s.stored.IsFenced() || !s.stored.Rejects(messages.TransactionalCommits) || mayCommit {
		s.failf("the topics are released while applications can still write or commit")
	}
	for tp, log := range s.logs {
		for _, value := range log.values[s.stored.Partitions[tp].CopyFrom:] {
			if !slices.Contains(s.returning.readBack, value) {
				s.failf("%s is released before record %s has been read back", tp, value)
			}
		}
	}
}
