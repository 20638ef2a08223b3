package feed

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

func readyReturn(t *testing.T) *simulation {
	t.Helper()
	s := returningTo(t, 1)
	s.workFor(30)
	s.await("ready", func() bool { return s.decision.Status.Return.Ready })
	return s
}

func (s *simulation) switchOver() {
	require.NoError(s.t, s.store(messages.ChangeTarget{Return: &messages.ReturnChange{SwitchOver: true}}))
}

func (s *simulation) removeReturn() {
	require.NoError(s.t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
}

func (s *simulation) awaitStep(step messages.ReturnStep) {
	s.t.Helper()
	s.await(string(step), func() bool { return s.stored.Step() == step })
}

// endReturn waits for the end, and requires that the guest has left nothing behind but the locks that it reports.
func (s *simulation) endReturn() {
	s.t.Helper()
	s.heal()
	s.await("ended", func() bool { return s.stored.Phase.Ended() })
	require.NotContains(s.t, s.kafka.brokers, int32(guestID))
	for name, there := range s.kafka.topics {
		want := maps.Clone(s.topic(name).Configs)
		if adopted := s.stored.Adoption(name, there.ID); adopted != nil {
			want = maps.Clone(adopted.Retention)
			if s.stored.IsFenced() {
				want = s.topic(name).Followed.Apply(want)
			}
		}
		if slices.Contains(s.stored.Return.LeftLocked, name) {
			want[messages.LockSize] = targetLock[messages.LockSize]
			want[messages.LockCompression] = targetLock[messages.LockCompression]
		}
		require.Equal(s.t, want, there.Configs, name)
	}
	for tp, p := range s.kafka.partitions {
		require.NotContains(s.t, p.Intended(), int32(guestID))
		require.True(s.t, !s.stored.IsFenced() || s.hasLocalLog(tp), tp)
	}
}

func TestReturnKeepsItsInvariantsUnderFaults(t *testing.T) {
	t.Parallel()
	steps := []messages.ReturnStep{
		messages.ReturnCopying, messages.ReturnVerifying, messages.ReturnDraining, messages.ReturnReleasing, "", "",
	}
	for seed := range uint64(simulationSeeds()) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := returningTo(t, seed)
			faults := append(s.faults()[:6], // a local log is not truncated, and nobody else ends the return
				func() { s.truncate(input, 0) }, func() { s.failureRate = s.rand.Float64() / 3 }, s.endTransaction)
			switchAt := s.rand.IntN(400)
			removeIn := steps[s.rand.IntN(len(steps))]
			for n := 0; n < 1000 && s.stored.Runs(); n++ {
				if n == switchAt && s.stored.Feeds() {
					s.switchOver()
				}
				if s.stored.Step() == removeIn && s.stored.Feeds() && s.rand.IntN(40) == 0 {
					s.removeReturn()
				}
				if !s.stored.IsFenced() && s.rand.IntN(8) == 0 {
					s.work()
					s.returning.inTransaction = true
				}
				if s.rand.IntN(30) == 0 {
					faults[s.rand.IntN(len(faults))]()
				}
				s.step()
			}
			s.endReturn()
			require.True(t, s.returning.hasACLs || s.stored.Phase == messages.TargetRemoved)
		})
	}
}

func TestReturnReadsEveryBatchBack(t *testing.T) {
	s := readyReturn(t)
	for _, l := range s.kafka.inSync(results) {
		l.records[40].value = "changed"
	}
	s.switchOver()
	s.run(time.Minute)
	require.True(t, s.decision.Status.Return.Failed)
	require.False(t, s.stored.IsFenced())
	require.EqualValues(t, 40, s.decision.Status.Return.Copies[results].Verified)
}

func TestRestartWhileWritesArePausedDoesNotReadTheCopyBackAgain(t *testing.T) {
	s := readyReturn(t)
	s.switchOver()
	s.awaitStep(messages.ReturnDraining)
	s.crash()
	reads := len(s.returning.readBack)
	s.endReturn()
	require.Len(t, s.returning.readBack, reads)
}

func TestReturnPausesWritesOnlyWhenItCanFinish(t *testing.T) {
	for name, obstruct := range map[string]func(*simulation){
		"hosts are behind": func(s *simulation) {
			s.slowDown(input, hostIDs...)
			s.work()
		},
		"a group has members": func(s *simulation) { s.hasMembers = true },
		"the target rejects a config": func(s *simulation) {
			s.returning.rejectsConfigs = true
			s.changeTopic(input.Topic, func(t *LocalTopic) {
				t.Followed = FollowConfigs(configsOf("segment.ms=8"), nil, config.TopicValues(nil, nil), false)
			})
		},
		"an earlier build has planned it": func(s *simulation) { s.stored.Return.CopyACLs = new(false) },
	} {
		s := readyReturn(t)
		obstruct(s)
		s.run(time.Second)
		s.switchOver()
		s.run(20 * time.Second)
		require.Equal(t, messages.ReturnVerifying, s.stored.Step(), name)
		require.Equal(
			t,
			s.returning.rejectsConfigs,
			strings.Contains(s.decision.Status.Problem, "rejects the configs"),
			name,
		)
		s.hasMembers = false
		s.returning.rejectsConfigs = false
		s.stored.Return.CopyACLs = nil
		s.endReturn()
	}
}

func TestReturnIsNotReadyWhileTheTargetFallsBehind(t *testing.T) {
	s := readyReturn(t)
	s.slowDown(input, hostIDs...)
	s.work()
	s.run(readyWithin + time.Second)
	require.False(t, s.decision.Status.Return.Ready)
}

func TestTopicThatJoinsAReturnIsCopiedAndReadBack(t *testing.T) {
	s := readyReturn(t)
	s.switchOver()
	joined := messages.TopicPartition{Topic: "the-new-one"}
	s.addTopic(joined.Topic, 1)
	s.changeTopic(joined.Topic, func(t *LocalTopic) { t.Mirrored = false })
	s.append(joined)
	s.endReturn()
	require.Equal(t, messages.TargetReleased, s.stored.Named(joined.Topic).Stage)
	require.True(t, s.hasLocalLog(joined))
}

func TestReadBackAloneRejectsNothing(t *testing.T) {
	s := readyReturn(t)
	require.False(t, s.decision.Status.Return.Verified)
	require.NoError(t, s.store(messages.ChangeTarget{Return: &messages.ReturnChange{ReadBack: true}}))
	s.await("verified", func() bool { return s.decision.Status.Return.Verified })
	s.run(time.Minute)
	require.Equal(t, messages.ReturnCopying, s.stored.Step())
	require.False(t, s.stored.Rejects(messages.PlainCommits))
}

func TestResultsOfCommittedJobsMayArriveBeforeTheWriteFence(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		s := readyReturn(t)
		s.switchOver()
		s.await("commits are rejected", func() bool { return s.stored.Rejects(messages.PlainCommits) })
		if restarts {
			s.crash()
			s.restart()
		}
		s.run(sendGrace)
		require.False(t, s.stored.IsFenced())
		s.awaitStep(messages.ReturnDraining)
		s.removeReturn()
		require.False(t, s.stored.Rejects(messages.PlainCommits))
	}
}

func TestOpenTransactionMayCommitBeforeItIsAborted(t *testing.T) {
	s := readyReturn(t)
	s.returning.inTransaction = true
	s.switchOver()
	s.awaitStep(messages.ReturnDraining)
	s.run(commitGrace)
	require.True(t, s.returning.inTransaction)
	require.False(t, s.stored.Rejects(messages.TransactionalCommits))
	s.endReturn()
}

func TestRemovalBeforeTheReleaseNeedsNoTarget(t *testing.T) {
	s := readyReturn(t)
	s.switchOver()
	s.awaitStep(messages.ReturnDraining)
	s.cutOff = true
	s.removeReturn()
	require.False(t, s.stored.IsFenced())
	s.run(time.Minute)
	s.endReturn()
	require.Equal(t, []string{input.Topic, progress.Topic, created.Topic}, s.stored.Return.LeftLocked)
}

func TestRemovalAfterTheReleaseStillGivesTheTargetItsACLs(t *testing.T) {
	s := readyReturn(t)
	s.switchOver()
	s.awaitStep(messages.ReturnReleasing)
	s.removeReturn()
	s.endReturn()
	require.True(t, s.returning.hasACLs)
}

func TestRemovedReturnUnlocksWhatItHasNotChanged(t *testing.T) {
	s := returningTo(t, 1)
	s.slowDown(input, hostIDs...)
	s.slowDown(results, hostIDs...)
	s.await("led", func() bool { return s.stored.Partitions[input].Touched() })
	s.lose()
	s.removeReturn()
	s.endReturn()
	require.Equal(t, "its original records, unchanged", s.stored.Partitions[input].Holds())
	require.False(t, hasWriteLock(s.kafka.topics[input.Topic]))
}

func TestReturnTruncatesNothingUntilAllTopicsExist(t *testing.T) {
	s := returningTo(t, 1)
	require.NoError(t, s.kafka.createTopic(created.Topic, nil, hostIDs))
	s.promoted[created.Topic] = true
	s.run(10 * time.Second)
	require.True(t, s.decision.Status.Return.Failed)
	require.Empty(t, s.stored.Partitions)
}

func TestRemovedReturnDoesNotTakeATopicToReplaceForItsCopy(t *testing.T) {
	s := returningTo(t, 1)
	require.NoError(t, s.kafka.createTopic(created.Topic, messages.AdoptionLock(), hostIDs))
	s.stored.Replaced = map[string]messages.TopicID{created.Topic: s.kafka.topics[created.Topic].ID}
	s.removeReturn()
	s.await("ended", func() bool { return s.stored.Phase.Ended() })
	require.Zero(t, s.stored.Named(created.Topic).TargetID)
	require.Contains(t, s.stored.Notes[0], "stay locked")
}

func TestNoHandoverBeforeTheHostsHaveTruncated(t *testing.T) {
	s := returningTo(t, 1)
	local := s.logs[input]
	local.values = local.values[:10] // so the hosts lack nothing, and have a tail
	s.slowDown(input, hostIDs...)
	s.switchOver()
	s.run(20 * time.Second)
	require.Equal(t, PartitionServing, s.decision.Status.Return.Copies[input].State)
	require.False(t, s.stored.IsFenced())
	require.ErrorContains(t, s.decision.Status.Return.Copies[input].Problem, "fetched")
}

func TestReturnFailsWhenTheTargetIsUsedWithoutIt(t *testing.T) {
	s := readyReturn(t)
	s.lose()
	s.kafka.unlock(input.Topic)
	s.promoted[input.Topic] = true
	s.await("writable", func() bool { return s.produce(input) })
	s.kafka.deleteTopic(progress.Topic)
	s.restart()
	s.switchOver()
	s.run(10 * time.Second)
	for _, tp := range []messages.TopicPartition{input, results, progress} {
		require.Error(t, s.decision.Status.Return.Copies[tp].Failure, tp)
	}
	require.False(t, s.stored.IsFenced())
	s.removeReturn()
	s.endReturn()
	require.NotContains(t, s.kafka.topics, progress.Topic)
	require.True(t, s.stored.Partitions[progress].Missing)
	require.True(t, s.stored.Partitions[input].Unverified)
	require.Contains(t, s.stored.Notes[0], "someone has unlocked")
}

func TestHostWithoutTheOlderRecordsIsNotRefilledByAReturn(t *testing.T) {
	s := readyReturn(t)
	now := s.kafka.partitions[input]
	stored := s.stored.Partitions[input]
	log := s.feed.logs.Of[input]
	stored.KeepBelow = 5
	log.Start = 5
	s.stored.Partitions[input] = stored
	s.feed.logs.Of[input] = log
	r, err := s.feed.Fetch(messages.FollowerFetch{
		Broker: 1, BrokerEpoch: s.kafka.brokers[1].Epoch, TopicID: now.TopicID, LeaderEpoch: now.LeaderEpoch,
		LastEpoch: messages.NoEpoch, MaxBytes: 1,
	}, s.view, s.stored, s.now)
	require.NoError(t, err)
	require.False(t, r.OutOfRange)
	require.Nil(t, r.Read)
}
