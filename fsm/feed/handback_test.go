package feed

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch/kraft"
	"kagami/messages"
)

// handingBack returns a simulation in which a handback has just locked topics that have records of their own.
func handingBack(t *testing.T, seed uint64) *simulation {
	t.Helper()
	s := newSimulation(t, seed)
	s.workFor(20)
	s.handback, s.trusted = true, map[messages.TopicPartition]int64{}
	s.reverse()
	clear(s.copiedAt)
	clear(s.kafka.offsets)
	for i := range s.stored.Adopted {
		s.stored.Adopted[i].HandedOver, s.stored.Adopted[i].HandedBack = false, true
	}
	return s
}

// allCopies reports whether the feed has decided that a condition holds for every partition.
func (s *simulation) allCopies(holds func(messages.TopicPartition, Copy) bool) bool {
	for tp := range s.logs {
		if c, known := s.decision.Status.Copies[tp]; !known || !holds(tp, c) {
			return false
		}
	}
	return true
}

func (s *simulation) isServing() bool {
	return s.allCopies(func(tp messages.TopicPartition, c Copy) bool { return c.Copied == int64(len(s.logs[tp].values)) })
}

func (s *simulation) mayFence() bool {
	return s.allCopies(func(_ messages.TopicPartition, c Copy) bool { return c.IsSafe && c.IsClose })
}

func (s *simulation) mayRelease() bool {
	return s.allCopies(func(tp messages.TopicPartition, c Copy) bool {
		return c.IsSafe && c.Verified >= int64(len(s.logs[tp].values))
	})
}

// leaveHandback does what a release and an abort have in common.
func (s *simulation) leaveHandback() {
	require.NoError(s.t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
	s.heal()
	s.await("left", func() bool { return s.decision.Status.Left })
	require.NotContains(s.t, s.kafka.brokers, int32(guestID))
	for tp := range s.logs {
		require.NotContains(s.t, s.kafka.partitions[tp].Intended(), int32(guestID))
		require.True(s.t, hasWriteLock(s.kafka.topics[tp.Topic]), "only the handback unlocks topics")
	}
}

func TestHandbackIsCompleteWhenTheFeedSaysSo(t *testing.T) {
	t.Parallel()
	for seed := range uint64(simulationSeeds()) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := handingBack(t, seed)
			faults := s.faults()[:6] // a local log is not truncated, and nobody else ends the handback
			faults = append(faults, func() { s.truncate(input, 0) }, func() { s.failureRate = s.rand.Float64() / 3 })
			finishAt, fenceAt, healAt := s.now.Add(time.Duration(s.rand.IntN(600))*tick), s.now.Add(time.Minute), s.now.Add(90*time.Second)
			aborts, fenced := s.rand.IntN(4) == 0, false
			s.await("ready", func() bool {
				s.verifies = s.now.After(finishAt)
				fenced = fenced || s.mayFence() || s.now.After(fenceAt)
				if !fenced && s.rand.IntN(8) == 0 {
					s.work()
				}
				if s.now.After(healAt) {
					s.heal()
				} else if s.rand.IntN(30) == 0 {
					faults[s.rand.IntN(len(faults))]()
				}
				return aborts && s.verifies || fenced && s.mayRelease()
			})
			for tp := range s.logs {
				require.True(t, aborts || s.hasLocalLog(tp) && len(without(s.view.Partitions[tp].ISR, guestID)) >= modelMinISR, "%s is released too early", tp)
			}
			s.leaveHandback()
			require.Empty(t, s.kafka.offsets, "the handback copies the group offsets")
			for tp := range s.logs {
				require.True(t, aborts || s.hasLocalLog(tp), tp)
			}
		})
	}
}

func TestHandbackReadsEveryBatchBack(t *testing.T) {
	s := handingBack(t, 1)
	s.workFor(30)
	s.await("serving", s.isServing)
	for _, l := range s.kafka.inSync(results) {
		l.records[40].value = "changed"
	}
	s.verifies = true
	s.await("failed", func() bool { return s.decision.Status.Copies[results].Failure != nil })
	require.False(t, s.mayFence())
	require.EqualValues(t, 40, s.decision.Status.Copies[results].Verified)

	// A restart while writes are paused continues where the verification was when they were.
	s.crash()
	s.restart()
	s.trusted[results] = 41
	s.await("complete", s.mayRelease)
}

func TestHandbackPausesWritesOnlyWhenLittleIsLeft(t *testing.T) {
	s := handingBack(t, 1)
	s.await("serving", s.isServing)
	s.verifies = true
	s.await("close", s.mayFence)
	for _, id := range hostIDs {
		s.slow[kraft.Replica{TopicPartition: input, Broker: id}] = true
	}
	s.work()
	s.run(2 * verifiedWithin)
	require.False(t, s.mayFence())
}

func TestNoHandoverBeforeTheHostsHaveTruncated(t *testing.T) {
	s := handingBack(t, 1)
	local := s.logs[input]
	local.values = local.values[:10] // so the hosts lack nothing, and have a tail
	for _, id := range hostIDs {
		s.slow[kraft.Replica{TopicPartition: input, Broker: id}] = true
	}
	s.verifies = true
	s.run(20 * time.Second)
	require.Equal(t, PartitionServing, s.decision.Status.Copies[input].State)
	require.False(t, s.mayRelease())
	require.ErrorContains(t, s.decision.Status.Copies[input].Problem, "fetched")
}

func TestHandbackFailsWhenTheTargetIsUsedWithoutIt(t *testing.T) {
	s := handingBack(t, 1)
	s.await("serving", s.isServing)
	s.crash()
	s.run(2 * sessionTimeout)
	s.kafka.unlock(input.Topic)
	s.promoted[input.Topic] = true
	s.await("writable", func() bool { return s.produce(input) })
	s.kafka.deleteTopic(progress.Topic)
	s.restart()
	s.run(10 * time.Second)
	require.True(t, s.allCopies(func(_ messages.TopicPartition, c Copy) bool { return c.Failure != nil }))
	require.NoError(t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
	s.await("left", func() bool { return s.decision.Status.Left })
	require.Equal(t, []string{input.Topic}, slices.Collect(maps.Keys(s.kafka.topics)))
}

func TestHostWithoutTheOlderRecordsIsNotRefilledByAHandback(t *testing.T) {
	s := handingBack(t, 1)
	s.await("serving", s.isServing)
	now, stored, log := s.kafka.partitions[input], s.stored.Partitions[input], s.feed.logs.Of[input]
	stored.KeepBelow, log.Start = 5, 5
	s.stored.Partitions[input], s.feed.logs.Of[input] = stored, log
	r, err := s.feed.Fetch(messages.FollowerFetch{
		Broker: 1, BrokerEpoch: s.kafka.brokers[1].Epoch, TopicID: now.TopicID, LeaderEpoch: now.LeaderEpoch, LastEpoch: messages.NoEpoch, MaxBytes: 1,
	}, s.view, s.stored, s.now)
	require.NoError(t, err)
	require.False(t, r.OutOfRange)
	require.Nil(t, r.Read)
}
