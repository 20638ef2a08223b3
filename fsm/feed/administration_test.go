package feed

// These tests administer the target while it is fed.

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
)

// spareID is a host that has no replicas at first.
const spareID = 4

func (s *simulation) failOver() {
	s.t.Helper()
	s.stop(input.Topic)
	s.stop(progress.Topic)
	s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
	require.True(s.t, s.produce(input))
}

// requireFeedContinues requires that new records and the group's offset reach the target.
func (s *simulation) requireFeedContinues() {
	s.t.Helper()
	s.workFor(3)
	s.await("fed", func() bool { return s.kafka.offsets[input] == s.offset })
}

// beginMove starts a reassignment of input in which the spare host does not catch up.
func (s *simulation) beginMove(replicas ...int32) {
	s.t.Helper()
	s.startHost(spareID)
	s.slowDown(input, spareID)
	require.NoError(s.t, s.kafka.reassign(targets.Assignment{TopicPartition: input, Replicas: replicas}))
}

// grow gives the topic of input count partitions, and returns their hosts once the guest leads them.
func (s *simulation) grow(count int32) (hosts [][]int32) {
	s.t.Helper()
	for n := s.topic(input.Topic).Partitions; n < count; n++ {
		s.logs[messages.TopicPartition{Topic: input.Topic, Partition: n}] = &localLog{}
	}
	s.changeTopic(input.Topic, func(t *LocalTopic) { t.Partitions = count })
	for n := range count {
		tp := messages.TopicPartition{Topic: input.Topic, Partition: n}
		s.await("led by the guest", func() bool { return s.kafka.partitions[tp].Leader == guestID })
		hosts = append(hosts, without(s.kafka.partitions[tp].Intended(), guestID))
	}
	return hosts
}

func (s *simulation) replicasNote() string {
	s.run(time.Second)
	f, _ := protection.Find(s.decision.Status.Findings, protection.KindTargetReplicas)
	return f.Text
}

func TestHandoverLeavesOutAnUnregisteredHost(t *testing.T) {
	s := fed(t)
	remaining := without(without(s.kafka.partitions[input].Replicas, guestID), 3)
	s.kafka.unregister(3)
	s.truncate(input, 1) // the guest resigns, and must not drop the replica unnoticed
	s.requireFeedContinues()
	require.Contains(t, s.replicasNote(), "broker 3 of the target are missing")
	s.failOver()
	require.Equal(t, remaining, s.kafka.partitions[input].Replicas)
	require.Regexp(t, "orders.*broker 3 of the target are missing", s.stored.Notes)
}

// repeatLostMoves follows the note about a reassignment that cannot complete, if the feed has given it. The feed
// leaves that to the operator; see lostDestination.
func (s *simulation) repeatLostMoves() {
	for tp, p := range s.kafka.partitions {
		isLost := slices.ContainsFunc(without(p.Adding, guestID), func(id int32) bool {
			return slices.Contains(p.Removing, id)
		})
		isInSync := len(without(p.ISR, guestID)) == len(without(p.Replicas, guestID))
		if isLost && isInSync &&
			strings.Contains(fmt.Sprint(s.decision.Status.Findings, s.stored.Notes), "cannot complete") {
			require.NoError(s.t, s.kafka.reassign(targets.Assignment{TopicPartition: tp}))
			require.NoError(s.t, s.kafka.reassign(targets.Assignment{
				TopicPartition: tp, Replicas: without(p.Intended(), guestID),
			}))
		}
	}
}

func TestHandoverNamesAMoveToAnUnregisteredBroker(t *testing.T) {
	s := fed(t)
	s.beginMove(1, 2, 3, spareID)
	s.kafka.unregister(spareID)
	s.failOver()
	require.Regexp(t, "cannot complete, because it was adding broker 4", s.stored.Notes)
}

func TestGuestJoinsAPartitionWithAnUnregisteredHost(t *testing.T) {
	s := fed(t)
	s.lose()
	s.beginMove(hostIDs...)
	s.kafka.unregister(3)
	s.restart()
	s.requireFeedContinues()
	require.Contains(t, s.replicasNote(), "fewer than 3 replicas")
}

func TestHandoverKeepsTheReplicaOfACordonedHost(t *testing.T) {
	s := fed(t)
	s.kafka.cordon(3)
	s.truncate(input, 1)
	s.requireFeedContinues()
	s.failOver()
	require.ElementsMatch(t, hostIDs, s.kafka.partitions[input].ISR)
	require.Regexp(t, "broker 3 of the target is cordoned", s.stored.Notes)
}

func TestCordonThatKeepsTheGuestOutIsARisk(t *testing.T) {
	s := fed(t)
	s.beginMove(hostIDs...)
	s.kafka.cordon(3)
	require.Contains(t, s.awaitRisk(protection.KindTargetStalled).Text, "while broker 3 is cordoned")
}

func TestReassignmentSurvivesARestartAndAFailover(t *testing.T) {
	for name, wanted := range map[string][]int32{"replace": {spareID, 1, 2}, "add": {1, 2, 3, spareID}} {
		t.Run(name, func(t *testing.T) {
			s := fed(t)
			s.beginMove(wanted...)
			s.lose()
			s.restart()
			s.requireFeedContinues()
			s.failOver()
			require.ElementsMatch(t, hostIDs, s.kafka.partitions[input].ISR)
			clear(s.slow)
			s.await("moved", func() bool { return slices.Equal(wanted, s.kafka.partitions[input].Replicas) })
		})
	}
}

func TestGuestDoesNotCutAReassignmentShort(t *testing.T) {
	s := fed(t)
	s.beginMove(hostIDs...) // this removes the guest at once
	s.beginMove(1, 2, spareID)
	risk := s.awaitRisk(protection.KindTargetStalled)
	require.Regexp(t, `"topic":"orders","partition":0,"replicas":\[1,2,4\].* --cancel `, risk.Text)
	require.ElementsMatch(t, hostIDs, s.kafka.partitions[input].ISR)
	require.NoError(t, s.kafka.reassign(targets.Assignment{TopicPartition: input}))
	s.requireFeedContinues()
}

func TestGuestTakesAPartitionAgainWhileAHostIsDown(t *testing.T) {
	s := fed(t)
	s.kafka.setFenced(3, true)
	s.truncate(input, 1)
	s.requireFeedContinues()
	s.failOver()
}

func TestNewPartitionsAreSpreadOverBrokersAndRacks(t *testing.T) {
	s := fed(t)
	racks := map[int32]string{1: "a", 2: "b", 3: "c", 4: "a", 5: "b", 6: "c"}
	for id, rack := range racks {
		s.startHost(id)
		s.kafka.changeBroker(id, func(b *targets.Broker) { b.Rack = rack })
	}
	leaders := map[int32]int{}
	replicas := map[int32]int{}
	for _, hosts := range s.grow(12) {
		var used []string
		for _, id := range hosts {
			used = append(used, racks[id])
			replicas[id]++
		}
		require.ElementsMatch(t, []string{"a", "b", "c"}, used)
		leaders[hosts[0]]++
	}
	require.Equal(t, slices.Repeat([]int{2}, 6), slices.Collect(maps.Values(leaders)))
	for id := range racks {
		require.InDelta(t, 6, replicas[id], 1)
	}
}

func TestTopicGrowsWhileTheTargetIsAdministered(t *testing.T) {
	stop := func(k *kafkaModel, id int32) { k.setFenced(id, true) }
	for name, c := range map[string]struct {
		change   func(*kafkaModel, int32)
		hasSpare bool
		want     []int32
	}{
		"stopped host":                {stop, false, hostIDs},
		"stopped host and spare":      {stop, true, []int32{1, 2, spareID}},
		"cordoned host and spare":     {(*kafkaModel).cordon, true, []int32{1, 2, spareID}},
		"unregistered host":           {(*kafkaModel).unregister, false, []int32{1, 2}},
		"unregistered host and spare": {(*kafkaModel).unregister, true, []int32{1, 2, spareID}},
	} {
		t.Run(name, func(t *testing.T) {
			s := fed(t)
			c.change(s.kafka, 3)
			if c.hasSpare {
				s.startHost(spareID)
			}
			s.run(time.Second)
			require.ElementsMatch(t, c.want, s.grow(3)[2])
		})
	}
}

func TestGrowthDuringAReassignmentKeepsTheReplicationFactor(t *testing.T) {
	s := fed(t)
	s.beginMove(1, 2, spareID)
	require.Len(t, s.grow(3)[2], 3)
}

func TestTieredTopicIsARiskButFailsOver(t *testing.T) {
	s := fed(t)
	s.kafka.setConfigs(ConfigChanges{input.Topic: {config.RemoteStorageEnable: new("true")}})
	require.Equal(t, []string{input.Topic}, s.awaitRisk(protection.KindTargetDiffers).Topics)
	s.failOver()
}

func TestErrorOfOneTopicLeavesTheOthersAlone(t *testing.T) {
	s := fed(t)
	s.deniedTopic = progress.Topic
	s.changeTopic(progress.Topic, func(t *LocalTopic) {
		t.Configs = map[string]string{"retention.ms": oneDay, "compression.type": "lz4", "segment.ms": oneDay}
	})
	s.awaitRisk(protection.KindTargetStalled)
	require.WithinDuration(t, s.now, time.UnixMilli(s.kafka.originals[input.Topic].CompleteAt), 5*time.Second)
	s.guest.Problem = errUnreachable
	s.unregisterGuest()
	for range 2 * time.Second / tick {
		s.step()
		require.Equal(t, []string{progress.Topic}, s.decision.Status.Stuck)
	}

	s.stop(input.Topic)
	s.stop(progress.Topic)
	s.await("released", func() bool { return s.stored.Named(input.Topic).Stage == messages.TargetReleased })
	s.run(time.Second)
	require.Equal(t, messages.TargetReleasing, s.stored.Named(progress.Topic).Stage)
}

func TestDeniedDeletionIsReportedAtOnce(t *testing.T) {
	s := fed(t)
	s.deniedTopic = progress.Topic
	s.changeTopic(progress.Topic, func(t *LocalTopic) { t.Quarantined = true })
	s.run(time.Second)
	f, _ := protection.Find(s.decision.Status.Findings, protection.KindDeleted)
	require.Contains(t, f.Text, "grant it DELETE")
	s.deniedTopic = ""
	s.await("without findings", func() bool { return len(s.decision.Status.Findings) == 0 })
}

func TestOnlyALastingOrRefusedReadOfACLsIsARisk(t *testing.T) {
	for err, wantAtOnce := range map[error]bool{errUnreachable: false, targets.ErrDenied: true} {
		s := fed(t)
		s.accessErr = err
		s.run(2 * accessInterval)
		_, found := protection.Find(s.decision.Status.Findings, protection.KindTargetAccess)
		require.Equal(t, wantAtOnce, found)
		s.awaitRisk(protection.KindTargetAccess)
	}
}

func TestGrantThatReturnsIsCreatedAlthoughABrokerStillListsIt(t *testing.T) {
	grant := parseACLs("allow app read topic orders")
	s := fed(t)
	s.acls = grant
	s.run(2 * accessInterval)
	s.acls = nil
	s.await("the deletion", func() bool { return len(s.kafka.acls) == 0 })

	s.acls = grant
	s.staleACLs = grant
	s.run(accessInterval)
	require.True(t, s.kafka.acls[grant[0]])
	s.staleACLs = nil
	s.run(2 * accessInterval)
	require.False(t, hasRisk(s.decision.Status.Findings))
	require.Equal(t, messages.CopyPresent, s.stored.Copies[messages.TargetCopy{ACL: grant[0]}])
}
