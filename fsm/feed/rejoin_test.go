package feed

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
)

func withAdopted(adopted, added []messages.AdoptedTopic) []messages.AdoptedTopic {
	all := slices.Concat(added, adopted)
	slices.SortStableFunc(all, func(a, b messages.AdoptedTopic) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(all, func(a, b messages.AdoptedTopic) bool { return a.Name == b.Name })
}

// take does what kagami failover --to kagami does.
func (s *simulation) take(name string) {
	topics := slices.Clone(s.stored.Topics)
	t := &topics[slices.IndexFunc(topics, func(t messages.TargetTopic) bool { return t.Name == name })]
	t.Stage = messages.TargetFed
	t.Taken = true
	require.NoError(s.t, s.store(messages.ChangeTarget{Topics: topics}))
	s.changeTopic(name, func(t *LocalTopic) {
		t.Mirrored = false
		t.Moves = false
	})
	clear(s.offsetNeeds)
	clear(s.progressNeeds)
}

func (s *simulation) mirrorTaken(name string) {
	s.changeTopic(name, func(t *LocalTopic) { t.Mirrored = true })
}

// runWithOutages runs for a random time with the faults that leave the local logs and the target's phase alone.
func (s *simulation) runWithOutages() {
	const outages = 6
	faults := append(s.faults()[:outages], s.unregisterGuest, func() { s.failureRate = s.rand.Float64() / 3 })
	for range s.rand.IntN(300) {
		if s.rand.IntN(30) == 0 {
			faults[s.rand.IntN(len(faults))]()
		}
		s.step()
	}
}

// moveAll fails over, and requires that the target accepts writes.
func (s *simulation) moveAll() {
	s.heal()
	s.stop(input.Topic)
	s.stop(progress.Topic)
	s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
	s.await("writable", func() bool { return s.produce(input) })
	require.Equal(s.t, s.topic(input.Topic).Configs, s.kafka.topics[input.Topic].Configs)
}

func TestTakenTopicStaysLockedWhileTheOthersAreFed(t *testing.T) {
	s := fed(t)
	s.take(progress.Topic)
	s.workFor(3)
	s.run(2 * time.Second)
	s.settle()
	require.NotContains(t, s.kafka.partitions[progress].Replicas, int32(guestID))
	require.Zero(t, s.decision.Status.Topics[progress.Topic].CompleteAt)

	s.lose()
	require.True(t, s.promote())
	require.Equal(t, map[string]bool{input.Topic: true}, s.promoted)
}

func TestTopicThatIsReclaimedWhileItIsReleasedStaysLocked(t *testing.T) {
	s := fed(t)
	s.stop(input.Topic)
	s.await("releasing", func() bool { return s.stored.Named(input.Topic).Stage == messages.TargetReleasing })
	s.changeTopic(input.Topic, func(t *LocalTopic) { t.Moves = false })
	s.run(30 * time.Second)
	require.NotContains(t, s.kafka.partitions[input].Replicas, int32(guestID))
	require.False(t, s.produce(input))
}

func TestTargetOutlastsItsTakenTopicsUnlessTheyAreRetired(t *testing.T) {
	s := fed(t)
	s.take(progress.Topic)
	s.stop(input.Topic)
	s.run(15 * time.Second)
	require.NotContains(t, s.kafka.brokers, int32(guestID))
	require.True(t, s.stored.Feeds())

	s.changeTopic(progress.Topic, func(t *LocalTopic) { t.Retired = true })
	s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
	require.False(t, s.produce(progress))
}

func TestRejoinQuarantinesWhatOnlyTheTargetHas(t *testing.T) {
	s := fed(t)
	s.tail = []write{{input, 4, s.logs[input].values[4]}}
	s.truncate(input, 1)
	s.take(input.Topic)
	s.run(5 * time.Second)
	s.append(input)
	s.mirrorTaken(input.Topic)
	s.await("complete", func() bool { return s.decision.Status.Topics[input.Topic].CompleteAt > 0 })
	require.Equal(t, s.offset, s.kafka.offsets[input])
	require.Equal(t, map[string]bool{s.tail[0].value: true}, s.quarantined)
	require.EqualValues(t, 4, s.stored.Partitions[input].CopyFrom)
	s.moveAll()
}

func TestRejoinedTopicIsCompleteOnlyWithItsGroupOffsets(t *testing.T) {
	s := fed(t)
	s.take(input.Topic)
	s.run(tick)
	s.mirrorTaken(input.Topic)
	s.await("complete", func() bool { return s.decision.Status.Topics[input.Topic].CompleteAt > 0 })
	require.Equal(t, s.offset, s.kafka.offsets[input])
}

// rewound returns a simulation whose input topic rejoins after a rewind has deleted the offsets of some groups. This
// cluster has none for the target's group.
func rewound(t *testing.T, deleted ...string) *simulation {
	t.Helper()
	s := fed(t)
	require.Positive(t, s.kafka.offsets[input])
	s.take(input.Topic)
	s.run(5 * time.Second)
	s.groupIsUnknown = true
	s.changeTopic(input.Topic, func(t *LocalTopic) { t.RewoundGroups = deleted })
	s.crash()
	s.restart()
	s.mirrorTaken(input.Topic)
	return s
}

func TestOffsetsThatARewindHasDeletedAreDeletedBeforeTheTopicIsFedAgain(t *testing.T) {
	s := rewound(t, group)
	s.await("adopted", func() bool {
		return !s.stored.Named(input.Topic).Taken && len(s.stored.Partitions[input].Lineage) > 0
	})
	require.Equal(t, messages.NoOffset, s.kafka.offsets[input])
	s.run(15 * time.Second)
	require.Empty(t, s.decision.Status.Findings)
}

func TestTargetsOwnGroupKeepsItsOffsetsAfterARewind(t *testing.T) {
	s := rewound(t, "another")
	s.await("complete", func() bool { return s.decision.Status.Topics[input.Topic].CompleteAt > 0 })
	s.run(15 * time.Second)
	require.Equal(t, s.offset, s.kafka.offsets[input])
}

func TestRewoundGroupIsARiskUntilItsOffsetsCanBeDeleted(t *testing.T) {
	s := rewound(t, group)
	s.hasMembers = true
	s.stored.Address = "c:9092"
	risk := s.awaitRisk(protection.KindTargetOwnOffsets)
	require.Equal(t, []string{group}, risk.Groups)
	advice := protection.Connection{Bootstrap: "b:9094"}.Complete(risk.Text+risk.Fix, "m")
	require.Contains(t, advice, "kagami group delete -b c:9092 GROUP")
	require.NotContains(t, advice, "b:9094")
	s.hasMembers = false
	s.await("resolved", func() bool { return len(s.decision.Status.Findings) == 0 })
	require.Equal(t, messages.NoOffset, s.kafka.offsets[input])
}

func TestTopicRejoinsAfterItsHandoverIsUndone(t *testing.T) {
	s := fed(t)
	s.stop(input.Topic)
	s.settle()
	s.run(time.Second)
	s.staleUntil = s.now.Add(time.Second)
	s.kafka.setConfigs(ConfigChanges{input.Topic: missingConfigs(targetLock, s.kafka.topics[input.Topic])})
	s.take(input.Topic)
	s.mirrorTaken(input.Topic)
	s.settle()
	s.moveAll()
}

func TestTakenTopicsRejoinUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range uint64(max(1, simulationSeeds()/5)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newSimulation(t, seed)
			s.workFor(5)
			s.settle()
			for range 2 {
				names := []string{input.Topic, progress.Topic}[:1+s.rand.IntN(2)]
				s.truncate(input, s.rand.IntN(3))
				for _, name := range names {
					s.take(name)
				}
				s.runWithOutages()
				require.False(t, s.produce(input))
				s.append(input)
				for _, name := range names {
					s.mirrorTaken(name)
				}
				s.runWithOutages()
			}
			if seed%2 == 0 { // otherwise the failover has to finish the rejoin
				s.settle()
			}
			s.moveAll()
		})
	}
}
