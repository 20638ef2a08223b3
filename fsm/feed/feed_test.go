package feed

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
)

// fed returns a simulation whose target has some records and the group's offset.
func fed(t *testing.T) *simulation {
	t.Helper()
	s := newSimulation(t, 1)
	s.workFor(5)
	s.settle()
	return s
}

func (s *simulation) workFor(records int) {
	for range records {
		s.work()
	}
}

// lose crashes Kagami, and waits until the target has noticed that.
func (s *simulation) lose() {
	s.crash()
	s.run(sessionTimeout + 2*ViewAgeMax + tick)
}

func (s *simulation) slowDown(tp messages.TopicPartition, hosts ...int32) {
	for _, id := range hosts {
		s.slow[targets.Replica{TopicPartition: tp, Broker: id}] = true
	}
}

func (s *simulation) awaitRisk(kind protection.Kind) protection.Finding {
	s.t.Helper()
	var f protection.Finding
	s.await(string(kind), func() bool {
		f, _ = protection.Find(s.decision.Status.Findings, kind)
		return f.Risk
	})
	return f
}

func TestProgressWaitsForTheResults(t *testing.T) {
	s := fed(t)
	s.slowDown(results, hostIDs...)
	s.workFor(5)
	s.run(10 * time.Second)
	require.True(t, s.hasLocalLog(input))
	require.EqualValues(t, 5, s.kafka.offsets[input])
	require.EqualValues(t, 5, s.kafka.inSync(progress)[0].end())
	s.settle()
}

func TestNoOffsetsWhileATopicIsMissingOnTheTarget(t *testing.T) {
	s := fed(t)
	require.NoError(t, s.kafka.createTopic("sums", nil, hostIDs))
	s.addTopic("sums", 1)
	s.workFor(5)
	require.Contains(t, s.awaitRisk(protection.KindTargetStalled).Text, "another topic of that name")
	require.EqualValues(t, 5, s.kafka.offsets[input])
	require.Equal(t, hostIDs, s.kafka.partitions[messages.TopicPartition{Topic: "sums"}].Replicas)
}

func TestNewFeedIsNotCheckedBeforeItHasFoundTheRisks(t *testing.T) {
	s := fed(t)
	require.NoError(t, s.kafka.createTopic("sums", nil, hostIDs))
	s.addTopic("sums", 1)
	s.awaitRisk(protection.KindTargetStalled)
	s.crash()
	s.restart()
	s.await("unchecked", func() bool { return !s.decision.Status.Checked })
	s.await("checked", func() bool { return s.decision.Status.Checked })
	_, found := protection.Find(s.decision.Status.Findings, protection.KindTargetStalled)
	require.True(t, found)
}

func TestPartitionsAreNotShownAsServedWithoutAFreshView(t *testing.T) {
	s := fed(t)
	s.cutOff = true
	s.run(2 * ViewAgeMax)
	row := s.feed.Progress(guestID)[0]
	require.EqualValues(t, PartitionWaiting, row.State)
	require.Empty(t, row.InSync)
}

func TestTopicHasNoCompleteTimeDuringItsFirstCopy(t *testing.T) {
	s := newSimulation(t, 1)
	s.workFor(5)
	s.slowDown(results, hostIDs...)
	s.run(20 * time.Second)
	require.Equal(t, int32(guestID), s.kafka.originals[input.Topic].Guest)
	require.Zero(t, s.kafka.originals[input.Topic].CompleteAt)
	require.Zero(t, s.decision.Status.CycleAt)
}

func TestTopicWithoutItsGroupOffsetsKeepsNoOtherFromBeingComplete(t *testing.T) {
	s := fed(t)
	s.unsynced = map[string]bool{"late": true, input.Topic: true}
	s.addTopic("late", 1)
	s.addTopic("sums", 1)
	s.run(20 * time.Second)
	require.Zero(t, s.kafka.originals["late"].CompleteAt)
	require.Positive(t, s.kafka.originals["sums"].CompleteAt)
	topics := s.decision.Status.Topics
	require.Equal(t, topics["sums"].CompleteAt, topics[input.Topic].CompleteAt, "it has been complete before")

	s.unsynced = nil
	s.await("the late topic", func() bool { return s.kafka.originals["late"].CompleteAt > 0 })
}

func TestHandoverWaitsForMinInSyncReplicas(t *testing.T) {
	s := fed(t)
	s.kafka.setFenced(2, true)
	s.kafka.setFenced(3, true)
	s.stop(input.Topic)
	s.run(time.Minute)
	require.True(t, hasWriteLock(s.kafka.topics[input.Topic]))
	require.Contains(t, s.decision.Status.Stuck, input.Topic)

	s.startHost(2)
	s.await("writable", func() bool { return s.produce(input) })
	require.Equal(t, map[string]string{"retention.ms": oneDay}, s.kafka.topics[input.Topic].Configs)
}

func TestTopicThatLacksRecordsStaysLockedAndLetsTheOthersMove(t *testing.T) {
	s := fed(t)
	sums := messages.TopicPartition{Topic: "sums"}
	s.addTopic(sums.Topic, 1)
	s.settle()
	s.slowDown(sums, hostIDs...)
	s.append(sums)
	s.stop(sums.Topic)
	s.stop(input.Topic)
	s.run(2 * releasePatience)
	require.True(t, hasWriteLock(s.kafka.topics[sums.Topic]))
	require.False(t, hasWriteLock(s.kafka.topics[input.Topic]))
}

func TestPromotedTopicIsLeftAloneAfterAStaleView(t *testing.T) {
	s := fed(t)
	s.cutOff = true
	s.run(sessionTimeout + 2*ViewAgeMax + tick)
	require.True(t, s.promote())
	s.workFor(5)
	s.changeTopic(input.Topic, func(t *LocalTopic) { t.Configs = map[string]string{"retention.ms": "1"} })
	s.addTopic("sums", 1)
	s.acls = parseACLs("allow app read topic sums")
	s.cutOff, s.staleUntil = false, s.now.Add(10*time.Second)
	s.run(time.Minute)
	require.Equal(t, messages.TargetPromoted, s.stored.Named(input.Topic).Stage)
	require.NotContains(t, s.kafka.topics, "sums")
	require.True(t, s.produce(input))
}

func TestOwnRecordsAreNeverTruncated(t *testing.T) {
	s := fed(t)
	s.lose()
	locked := s.kafka.topics[input.Topic]
	s.kafka.unlock(input.Topic)
	s.await("writable", func() bool { return s.produce(input) })
	s.kafka.topics[input.Topic] = locked
	s.workFor(5)
	s.restart()
	s.run(time.Minute)
	require.Equal(t, messages.TargetPromoted, s.stored.Named(input.Topic).Stage)
}

func TestChangesOnTheTargetAreRepaired(t *testing.T) {
	s := fed(t)
	want := s.kafka.topics[input.Topic].Configs
	s.kafka.unlock(input.Topic)
	s.kafka.setConfigs(ConfigChanges{input.Topic: {"retention.ms": new("3600000"), "retention.bytes": new("1")}})
	s.kafka.offsets[input] = 1
	clear(s.kafka.originals)
	s.settle()
	require.Equal(t, want, s.kafka.topics[input.Topic].Configs)

	s.kafka.deleteTopic(input.Topic)
	s.settle()
}

func TestDifferenceOnAHostIsARisk(t *testing.T) {
	s := fed(t)
	s.lose()
	for _, l := range s.kafka.inSync(input) {
		l.records[0].value = "other"
	}
	s.restart()
	require.Equal(t, []string{input.Topic}, s.awaitRisk(protection.KindTargetDiffers).Topics)
}

func TestOffsetsFollowATruncationWithoutACycle(t *testing.T) {
	s := fed(t)
	s.slowDown(results, hostIDs...)
	s.work()
	s.truncate(input, 4)
	s.run(10 * time.Second)
	require.True(t, s.hasLocalLog(input))
	require.EqualValues(t, 2, s.kafka.offsets[input])
}

func TestNewPartitionsAreFed(t *testing.T) {
	s := fed(t)
	s.changeTopic(progress.Topic, func(t *LocalTopic) { t.Partitions++ })
	s.logs[messages.TopicPartition{Topic: progress.Topic, Partition: 1}] = &localLog{values: []string{"a"}}
	s.settle()
}

func TestQuarantinedTopicIsDeletedUnlessTheTargetIsPromoted(t *testing.T) {
	quarantine := func(t *LocalTopic) { t.Quarantined = true }
	s := fed(t)
	s.changeTopic(progress.Topic, quarantine)
	s.await("forgotten", func() bool { return s.stored.Named(progress.Topic).Name == "" })
	require.NotContains(t, s.kafka.topics, progress.Topic)

	s = fed(t)
	s.lose()
	s.kafka.unlock(input.Topic)
	s.changeTopic(progress.Topic, quarantine)
	s.restart()
	s.run(time.Minute)
	require.Contains(t, s.kafka.topics, progress.Topic)
}

func TestTopicIsNotCreatedBeforeItsConfigsAreKnown(t *testing.T) {
	s := newSimulation(t, 1)
	s.changeTopic(input.Topic, func(t *LocalTopic) { t.ConfigsPending = true })
	s.run(10 * time.Second)
	require.NotContains(t, s.kafka.topics, input.Topic)
}

func TestStraysAreGivenBack(t *testing.T) {
	for _, replicas := range [][]int32{{guestID}, {guestID, 1}, {guestID, 1, 2}, {1, guestID, 2}} {
		s := fed(t)
		require.NoError(t, s.kafka.createTopic(tenant.Topic, nil, replicas))
		s.run(5 * time.Second)
		p := s.kafka.partitions[tenant]
		require.Len(t, p.ISR, len(replicas), replicas)
		require.NotContains(t, p.Replicas, int32(guestID), replicas)
	}
}

func TestNewTopicOfAnotherMirrorIsGivenBack(t *testing.T) {
	s := fed(t)
	require.NoError(t, s.kafka.createTopic(tenant.Topic, messages.TargetLock(), []int32{guestID}))
	other := int32(guestID + 1)
	view := &targets.Snapshot{Brokers: map[int32]targets.Broker{guestID: s.kafka.brokers[guestID]}}
	require.ErrorContains(t, checkJoin(view, s.kafka.partitions[tenant], other, ""), "another mirror")

	s.run(5 * time.Second)
	require.Len(t, s.kafka.partitions[tenant].ISR, 1)
	require.NotContains(t, s.kafka.partitions[tenant].Replicas, int32(guestID))
}

func TestHostsDoNotEnterTheISROfAStrayThatMayHaveRecords(t *testing.T) {
	s := fed(t)
	require.NoError(t, s.kafka.createTopic(tenant.Topic, nil, []int32{1, guestID}))
	s.kafka.setFenced(1, true)
	s.awaitRisk(protection.KindTargetGuest)
	require.Equal(t, []int32{guestID}, s.kafka.partitions[tenant].ISR)
}

func TestRemovalKeepsOnlyTheAccessOfMovedTopics(t *testing.T) {
	s := newSimulation(t, 1)
	s.acls = parseACLs("allow app read topic orders", "allow connect read topic progress")
	s.settle()
	s.stop(input.Topic)
	s.settle()
	require.Len(t, s.kafka.acls, 2)
	require.NoError(t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
	s.settle()
	require.Equal(t, s.acls[:1], slices.Collect(maps.Keys(s.kafka.acls)))
	require.True(t, hasWriteLock(s.kafka.topics[progress.Topic]))
}

func TestHandoverCopiesTheLastACLs(t *testing.T) {
	s := fed(t)
	s.run(time.Second)
	s.acls = parseACLs("allow app read topic orders")
	s.stop(input.Topic)
	s.await("writable", func() bool { return s.produce(input) })
	require.Len(t, s.kafka.acls, 1)
}

func TestRepeatedUnregistrationIsOnlyANote(t *testing.T) {
	s := fed(t)
	for range removalsMax {
		s.unregisterGuest()
		for range 2 * time.Minute / (5 * tick) {
			s.work()
			s.run(5 * tick)
			require.False(t, slices.ContainsFunc(s.decision.Status.Findings,
				func(f protection.Finding) bool { return f.Risk }), s.decision.Status.Findings)
			require.WithinDuration(t, s.now, s.decision.Status.CycleAt, 5*time.Second)
		}
	}
	_, noted := protection.Find(s.decision.Status.Findings, protection.KindTargetGuest)
	require.True(t, noted)
}

func TestHandoverSurvivesAnUnregistrationAtAnyMoment(t *testing.T) {
	for after, finished := time.Duration(0), false; !finished; after += tick {
		s := fed(t)
		s.workFor(3)
		s.stop(input.Topic)
		s.stop(progress.Topic)
		s.run(after)
		finished = s.stored.Phase == messages.TargetFinished
		s.unregisterGuest()
		s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
		require.NotContains(t, s.kafka.brokers, int32(guestID), after)
		s.await("writable", func() bool { return s.produce(input) })
	}
}

func TestGroupThatCannotBeReadKeepsItsOpenTransaction(t *testing.T) {
	s := fed(t)
	s.groupIsPending = true
	risk := s.awaitRisk(protection.KindTargetGroups)
	s.groupIsLoading = true
	s.run(2 * readBackInterval)
	require.Contains(t, s.decision.Status.Findings, risk)

	s.groupIsLoading = false
	s.groupIsPending = false
	s.run(2 * readBackInterval)
	require.Empty(t, s.decision.Status.Findings)
}

func TestFailingComparisonDoesNotKeepOthersFromTheirTurn(t *testing.T) {
	s := fed(t)
	s.lose()
	s.comparesOne = true
	s.incomparable = input
	s.restart()
	s.work()
	s.await("the other partition served", func() bool { return s.hasLocalLog(results) })
	require.False(t, s.hasLocalLog(input))
}

func TestPrefixCheckThatIsCutShortJudgesNoOtherPartition(t *testing.T) {
	s := fed(t)
	epoch := s.kafka.partitions[results].LeaderEpoch
	s.comparesOne = true
	s.truncate(input, 0)
	s.truncate(results, 0)
	s.truncate(progress, 2)
	s.workFor(3)
	s.settle()
	require.Equal(t, epoch, s.kafka.partitions[results].LeaderEpoch)
}

func TestIdleFeedStaysSteadyAndCompletesItsCycles(t *testing.T) {
	s := fed(t)
	s.run(problemAfter)
	s.isIdle = true
	for range 30 {
		s.run(time.Second)
		require.True(t, s.decision.Steady, "the feed would speed up again")
		require.Empty(t, s.decision.Status.Findings)
		require.WithinDuration(t, s.now, s.decision.Status.CycleAt, StalledAfter)
	}
	s.stop(input.Topic)
	s.run(time.Second)
	require.False(t, s.decision.Steady, "a handover ends the idle pace")
}
