package journal

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// A new shard takes about half of its parent's partitions, and no other partition moves.
func TestSplitMovesHalfOfOneShard(t *testing.T) {
	for before := Layout(1); before.Next() < ShardsMax; before = before.With(before.Next()) {
		child := before.Next()
		moved := 0
		stayed := 0
		for partition := range int32(20_000) {
			key := messages.PartitionKey{TopicID: messages.TopicID{7}, Partition: partition}
			switch from, to := before.ShardOf(key), before.With(child).ShardOf(key); {
			case from == Parent(child) && to == child:
				moved++
			case from != to:
				t.Fatalf("shard %d moves partition %d from shard %d to %d", child, partition, from, to)
			case from == Parent(child):
				stayed++
			}
		}
		require.InEpsilon(t, stayed, moved, 0.3, "shard %d", child)
		require.Less(t, At(SplitBase(Parent(child))+StreamMessagesMax-1, MessageEntriesMax-1),
			At(SplitBase(child)+1, 0))
		require.Positive(t, At(SplitBase(child)+StreamMessagesMax-1, MessageEntriesMax-1))
	}
}

func TestShardCountFollowsClusterSize(t *testing.T) {
	for nodes, want := range map[int]int32{0: 1, 3: 1, 5: 1, 6: 2, 8: 2, 9: 4, 14: 4, 15: 8, 1000: ShardsMax} {
		require.Equal(t, want, ShardsFor(nodes), "%d nodes", nodes)
	}
}
