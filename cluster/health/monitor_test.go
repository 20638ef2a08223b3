package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestReadinessWaitsOnlyForReplicasThatHavePeers(t *testing.T) {
	topic := wire.NewPtrTopicRecord()
	topic.Name, topic.TopicID = "t", messages.TopicID{1}
	records := []metadata.Record{topic}
	for i, replicas := range [][]messages.NodeID{{1}, {1, 2}} {
		records = append(records, metadata.PartitionRecord(topic.TopicID, int32(i), metadata.Partition{Leader: 1, Replicas: replicas, ISR: replicas}))
	}
	d, err := metadata.EmptyImage().Apply(0, records)
	require.NoError(t, err)
	check := func(behind ...messages.PartitionKey) error { return checkReplicasComplete(d.New, behind) }
	require.NoError(t, check(d.New.Topic("t").Key(0)), "the only replica")
	require.NoError(t, check(messages.PartitionKey{TopicID: messages.TopicID{2}}), "a deleted topic")
	require.ErrorContains(t, check(d.New.Topic("t").Key(1), messages.PartitionKey{TopicID: replica.MetadataTopicID}), "2 replica(s)")
}
