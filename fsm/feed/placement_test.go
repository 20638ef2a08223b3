package feed

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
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
