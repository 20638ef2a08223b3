package feed

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
)

const lateTopic = "late"

// fedToOneHost is like fed, with a target of one broker.
func fedToOneHost(t *testing.T) *simulation {
	t.Helper()
	s := newSimulation(t, 1)
	s.kafka.unregister(2)
	s.kafka.unregister(3)
	s.stored.ReplicationFactor = 1
	for _, topic := range s.topics {
		s.changeTopic(topic.Name, func(t *LocalTopic) { t.MinISR = 1 })
	}
	s.requireFeedContinues()
	return s
}

// awaitHosts waits until the guest leads all partitions of a topic and the hosts have a new record in each, and returns
// those hosts.
func (s *simulation) awaitHosts(name string) (hosts [][]int32) {
	s.t.Helper()
	for n := range s.topic(name).Partitions {
		tp := messages.TopicPartition{Topic: name, Partition: n}
		s.append(tp)
		s.await("fed", func() bool {
			return s.kafka.partitions[tp].Leader == guestID && len(s.kafka.inSync(tp)) > 0 && s.hasLocalLog(tp)
		})
		hosts = append(hosts, without(s.kafka.partitions[tp].Replicas, guestID))
	}
	return hosts
}

func (s *simulation) requireHandover(name string) {
	s.t.Helper()
	s.stop(name)
	s.await("released", func() bool { return s.stored.Named(name).Stage == messages.TargetReleased })
}

func TestTargetOfOneBrokerGetsNewTopicsAndPartitions(t *testing.T) {
	s := fedToOneHost(t)
	s.addTopic(lateTopic, 2)
	require.Equal(t, [][]int32{{1}, {1}}, s.awaitHosts(lateTopic))
	require.Equal(t, [][]int32{{1}, {1}, {1}}, s.grow(3))
	s.requireHandover(lateTopic)
	s.requireHandover(input.Topic)
}

func TestPartitionThatIsOnlyOnTheGuestGetsHosts(t *testing.T) {
	for name, end := range map[string]func(*simulation){
		"feed":     func(s *simulation) { require.Equal(s.t, [][]int32{{1}, {1}}, s.awaitHosts(lateTopic)) },
		"failover": func(s *simulation) { s.requireHandover(lateTopic) },
		"removal": func(s *simulation) {
			require.NoError(s.t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
			s.await("removed", func() bool { return s.stored.Phase == messages.TargetRemoved })
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := fedToOneHost(t)
			s.crash()
			s.addTopic(lateTopic, 2)
			s.append(messages.TopicPartition{Topic: lateTopic})
			late := s.topic(lateTopic)
			configs := maps.Clone(late.Configs)
			maps.Copy(configs, targetLock)
			require.NoError(t, s.kafka.createTopic(lateTopic, configs, []int32{guestID}, []int32{1}))
			stored := messages.TargetTopic{
				Name: lateTopic, CreatedAt: late.CreatedAt, TargetID: s.kafka.topics[lateTopic].ID,
			}
			require.NoError(t,
				s.store(messages.ChangeTarget{Topics: append([]messages.TargetTopic{stored}, s.stored.Topics...)}))
			s.lose()
			s.restart()
			end(s)
		})
	}
}

func TestReplicationFactorFollowsTheRegisteredHosts(t *testing.T) {
	for name, c := range map[string]struct {
		stored              messages.Target
		hosts, theirDefault int
		want                int16
	}{
		"one host":        {hosts: 1, theirDefault: 1, want: 1},
		"two hosts":       {hosts: 2, theirDefault: 1, want: 2},
		"five hosts":      {hosts: 5, theirDefault: 1, want: 3},
		"higher default":  {hosts: 5, theirDefault: 4, want: 4},
		"grown":           {stored: messages.Target{ReplicationFactor: 1}, hosts: 3, want: 3},
		"shrunk":          {stored: messages.Target{ReplicationFactor: 3}, hosts: 2, want: 3},
		"operator's wish": {stored: messages.Target{ReplicationFactor: 2, FixedReplication: true}, hosts: 3, want: 2},
	} {
		view := &targets.Snapshot{Brokers: map[int32]targets.Broker{guestID: {Guest: true}}}
		for id := range int32(c.hosts) {
			view.Brokers[id] = targets.Broker{Fenced: id > 0}
		}
		require.Equal(t, c.want, ReplicationFactor(c.stored, view, c.theirDefault), name)
	}
}

func TestNewTopicGetsReplicasOnTheHostsThatTheTargetHasGained(t *testing.T) {
	s := fedToOneHost(t)
	require.Empty(t, s.replicasNote())
	s.startHost(2)
	s.kafka.register(3) // it is down
	s.run(time.Second)
	s.addTopic(lateTopic, 1)
	require.ElementsMatch(t, hostIDs, s.awaitHosts(lateTopic)[0])
	require.Len(t, s.grow(3)[2], 1, "a topic keeps its number of replicas")

	require.Contains(t, s.replicasNote(), "fewer than 3 replicas")
	note, _ := protection.Find(s.decision.Status.Findings, protection.KindTargetReplicas)
	require.Equal(t, []string{input.Topic, progress.Topic}, note.Topics)
	require.EqualValues(t, 1, s.stored.Named(input.Topic).Replicas)
	require.EqualValues(t, 3, s.stored.Named(lateTopic).Replicas)
	s.requireHandover(lateTopic)
}

func TestNewTopicIsFedAlthoughTheTargetHasTooFewHosts(t *testing.T) {
	s := fed(t)
	s.kafka.cordon(3)
	s.run(time.Second)
	s.addTopic(lateTopic, 1)
	require.ElementsMatch(t, []int32{1, 2}, s.awaitHosts(lateTopic)[0])
	s.run(time.Second)
	require.Regexp(t, "late.*fewer than 3 replicas", s.decision.Status.Findings)
}

func TestReplicaCountsOnceItsReassignmentIsComplete(t *testing.T) {
	s := fedToOneHost(t)
	s.startHost(2)
	s.slowDown(progress, 2)
	require.NoError(t, s.kafka.reassign(targets.Assignment{TopicPartition: progress, Replicas: []int32{1, 2}}))
	s.run(time.Second)
	require.EqualValues(t, 1, s.stored.Named(progress.Topic).Replicas)
	clear(s.slow)
	s.await("counted", func() bool { return s.stored.Named(progress.Topic).Replicas == 2 })
}
