package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/membership"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// imageWithTwoPartitions has the topic "t". Partition 0 is only on node 1, and partition 1 also on node 2.
func imageWithTwoPartitions(t *testing.T) *metadata.Image {
	t.Helper()
	topic := wire.NewPtrTopicRecord()
	topic.Name = "t"
	topic.TopicID = messages.TopicID{1}
	records := []metadata.Record{topic}
	for i, replicas := range [][]messages.NodeID{{1}, {1, 2}} {
		records = append(records, metadata.PartitionRecord(topic.TopicID, int32(i), metadata.Partition{
			Leader: 1, Replicas: replicas, ISR: replicas,
		}))
	}
	d, err := metadata.EmptyImage().Apply(0, records)
	require.NoError(t, err)
	return d.New
}

// A blank replica starts empty if it is the only one, and waits if the assignment is unknown.
func TestPeersDistinguishesOnlyReplicaFromUnknownPartition(t *testing.T) {
	img := imageWithTwoPartitions(t)
	members := membership.NewSingleNode(1)
	topic := img.Topic("t")
	require.Equal(t, []messages.NodeID{}, Peers(members, img, topic.Key(0)))
	require.Equal(t, []messages.NodeID{2}, Peers(members, img, topic.Key(1)))
	require.Nil(t, Peers(members, img, topic.Key(2)))
	require.Nil(t, Peers(members, nil, topic.Key(0)))
}

func TestReadinessWaitsOnlyForReplicasThatHavePeers(t *testing.T) {
	img := imageWithTwoPartitions(t)
	check := func(behind ...messages.PartitionKey) error { return checkReplicasComplete(img, behind) }
	require.NoError(t, check(img.Topic("t").Key(0)), "the only replica")
	require.NoError(t, check(messages.PartitionKey{TopicID: messages.TopicID{2}}), "a deleted topic")
	require.ErrorContains(t, check(img.Topic("t").Key(1), messages.PartitionKey{TopicID: messages.MetadataTopicID}),
		"2 replicas")
}

// Otherwise kagami cluster wait would call a new cluster complete before its last node has joined.
func TestConfiguredNodesAreExpectedUntilTheyAreUnregistered(t *testing.T) {
	d, err := metadata.EmptyImage().Apply(0, []metadata.Record{
		&wire.RegisterNodeRecord{NodeID: 1}, &wire.RegisterNodeRecord{NodeID: 2}, &wire.RegisterNodeRecord{NodeID: 4},
		&wire.UnregisterNodeRecord{NodeID: 2},
	})
	require.NoError(t, err)
	m := &Monitor{ConfiguredNodes: []messages.NodeID{3, 2, 1}}
	require.Equal(t, []messages.NodeID{1, 3, 4}, m.ExpectedNodes(d.New))
}
