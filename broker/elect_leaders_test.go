package broker

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// Node 2 leads both partitions and is down. Node 1 is in sync for partition 0, so the controller
// will elect it there, and only partition 1 needs an unclean election.
func TestUncleanElectionIsNotNeededWhileAnInSyncReplicaIsAlive(t *testing.T) {
	w := newFakeNode(t, func(_ *fakeNode, c *Config) {
		c.Live = func(node messages.NodeID) bool { return node == 1 }
		c.InSync = func() func(messages.NodeID, messages.PartitionKey) bool {
			return func(node messages.NodeID, key messages.PartitionKey) bool { return node == 1 && key.Partition == 0 }
		}
		c.ElectUnclean = func(context.Context, messages.Requester, messages.PartitionKey, bool) (string, error) {
			return "lost records", nil
		}
	})
	topic := w.createTopic("t", 2, nil)
	replicas := []messages.NodeID{2, 1}
	for p := range int32(2) {
		w.apply(metadata.PartitionRecord(topic.ID, p, metadata.Partition{
			Leader: 2, LeaderEpoch: 1, Replicas: replicas, ISR: replicas,
		}))
	}
	req := kmsg.NewPtrElectLeadersRequest()
	req.Version = 2
	req.ElectionType = electUnclean
	req.Topics = []kmsg.ElectLeadersRequestTopic{{Topic: "t", Partitions: []int32{0, 1}}}
	results := w.dial().call(req).(*kmsg.ElectLeadersResponse).Topics[0].Partitions
	require.Equal(t, kerr.ElectionNotNeeded.Code, results[0].ErrorCode)
	require.Zero(t, results[1].ErrorCode)
	require.Equal(t, new("lost records"), results[1].ErrorMessage)
}
