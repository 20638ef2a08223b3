package placement

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestLeadershipIsTransferableOnlyToLiveInSyncReplica(t *testing.T) {
	var records []metadata.Record
	for i, replicas := range [][]messages.NodeID{{1, 2, 3}, {1}, {1, 3}, {1, 4}, {2, 1}} {
		r := wire.NewPtrTopicRecord()
		r.Name = fmt.Sprint("t", i)
		r.TopicID = messages.TopicID{byte(i + 1)}
		records = append(records, r, metadata.PartitionRecord(r.TopicID, 0, metadata.Partition{
			Leader: replicas[0], Replicas: replicas, ISR: replicas,
		}))
	}
	d, err := metadata.EmptyImage().Apply(7, records)
	require.NoError(t, err)
	// Only t0 can move. t1 has no follower, t2's follower is out of sync, t3's follower is down,
	// and node 1 does not lead t4.
	inSync := func(id messages.NodeID, _ messages.PartitionKey) bool { return id != 3 }
	require.Equal(t, 1, TransferableLeaders(d.New, 1, []messages.NodeID{1, 2, 3}, inSync))
	require.Equal(t, 0, TransferableLeaders(d.New, 1, []messages.NodeID{1}, inSync))
}
