package feed

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
)

func (s *simulation) saveTopics(a *SaveTopics) {
	for _, leader := range a.Leaders {
		if !s.kafka.brokers[leader.Broker].Live() {
			a.Fail(leader.Topic, errUnreachable)
			continue
		}
		for _, value := range s.kafka.log(leader).values() {
			s.quarantined[value] = true
		}
	}
}

func (s *simulation) deleteTopic(name string, id messages.TopicID) {
	if s.kafka.topics[name].ID != id {
		return
	}
	for _, w := range s.tail {
		if w.tp.Topic == name && !s.quarantined[w.value] {
			s.failf("topic %s is deleted before %+v is in the quarantine", name, w)
		}
	}
	s.kafka.deleteTopic(name)
}

// withNamesake returns a simulation whose target has its own input topic, with more partitions.
func withNamesake(t *testing.T, seed uint64) *simulation {
	t.Helper()
	s := newSimulation(t, seed)
	require.NoError(t, s.kafka.createTopic(input.Topic, map[string]string{"segment.ms": "1"}, hostIDs,
		hostIDs, hostIDs))
	for n := range int32(3) {
		require.True(t, s.produce(messages.TopicPartition{Topic: input.Topic, Partition: n}))
	}
	s.tail = s.acknowledged
	s.acknowledged = nil
	s.workFor(5)
	return s
}

func (s *simulation) lockNamesake() {
	s.kafka.setConfigs(ConfigChanges{input.Topic: missingConfigs(messages.AdoptionLock(), s.kafka.topics[input.Topic])})
}

func TestNamesakeIsReplacedUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range uint64(max(1, simulationSeeds()/5)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := withNamesake(t, seed)
			s.awaitRisk(protection.KindTargetConflict)
			s.lockNamesake()
			s.stored.Replaced = map[string]messages.TopicID{input.Topic: s.kafka.topics[input.Topic].ID}
			s.failureRate = 0.5
			s.runWithOutages()
			s.moveAll()
			require.EqualValues(t, 2, s.kafka.topics[input.Topic].Partitions)
		})
	}
}

func TestReplacementNeedsTheLockAndTheConsentForThatTopic(t *testing.T) {
	for _, isLocked := range []bool{false, true} {
		s := withNamesake(t, 1)
		id := s.kafka.topics[input.Topic].ID
		s.stored.Topics = []messages.TargetTopic{{Name: input.Topic, CreatedAt: s.topic(input.Topic).CreatedAt}}
		s.stored.Replaced = map[string]messages.TopicID{input.Topic: id}
		if isLocked {
			s.lockNamesake()
			s.stored.Replaced[input.Topic] = messages.NewTopicID()
		}
		s.run(5 * time.Second)
		s.awaitRisk(protection.KindTargetConflict)
		require.Equal(t, id, s.kafka.topics[input.Topic].ID)
	}
}
