package replica

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/test/testkit"
)

// splitOff splits the shard of a partition until the partition has moved, and returns its new shard.
func (n *clusterNode) splitOff(key messages.PartitionKey) int32 {
	n.s.t.Helper()
	for from := n.journal.ShardOf(key); n.journal.ShardOf(key) == from; {
		require.NoError(n.s.t, n.journal.Split(n.s.t.Context(), n.journal.Layout().Next()))
	}
	return n.journal.ShardOf(key).ID()
}

const (
	movingTopicID  = 2 // its first partition moves from shard 0 to shard 2, and then to shard 6
	stayingTopicID = 5 // its first partition stays in shard 0
)

// awaitShard waits until the node has caught up with the shard that a partition has moved to.
func (n *clusterNode) awaitShard(key messages.PartitionKey, id int32) {
	n.s.t.Helper()
	testkit.Eventually(n.s.t, func() bool { return n.journal.ShardOf(key).ID() == id })
	require.NoError(n.s.t, n.journal.Shard(id).CatchUp(n.s.t.Context()))
}

// A partition continues in a new shard. A node that was down follows it there, whether it can read the
// splits, has missed them, or has lost its disk.
func TestReplicasFollowSplits(t *testing.T) {
	for name, row := range map[string]struct{ trimmed, wiped bool }{
		"replayed": {}, "trimmed": {trimmed: true}, "empty disk": {trimmed: true, wiped: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2, 3)
			s.createTopic("t", movingTopicID, 1, 2, 3)
			leader := s.nodes[1]
			absent := s.nodes[3]
			leader.awaitLeader("t")
			leader.append("t", "before")
			absent.kill()
			key := leader.get("t").Key()
			shard := int32(0)
			for range 2 {
				shard = leader.splitOff(key)
				leader.append("t", "inline")
				leader.append("t", strings.Repeat("staged", stageBytesMin))
			}
			s.nodes[2].awaitShard(key, shard)
			if row.trimmed {
				leader.trimPast()
			}
			if row.wiped {
				absent.dir = t.TempDir()
			}
			absent.start()
			absent.awaitShard(key, shard)
			s.awaitEqual(1, "t")

			absent.kill() // it must remember the splits, and have stored everything from before them
			leader.stop()
			absent.start()
			require.Equal(t, shard, absent.journal.ShardOf(key).ID())
			s.moveLeader(3, movingTopicID, 3)
			absent.awaitLeader("t")
			absent.append("t", "after")
			require.EqualValues(t, 6, absent.get("t").State().End)
			s.awaitEqual(3, "t")
		})
	}
}

// A node that has not read a split yet can still propose to the old shard. That has no effect, not even
// on a dead node with the partition's only replica, for which the operations are carried over trims.
func TestOperationAfterSplitHasNoEffect(t *testing.T) {
	for name, trims := range map[string]int{"replayed": 0, "carried": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
			s.createTopic("t", movingTopicID, 2)
			n := s.nodes[2]
			n.awaitLeader("t")
			n.advanceAndCheckpoint()
			n.append("t", "only in the journal")
			key := n.get("t").Key()
			want := n.logBytes("t")
			state := n.get("t").order.State()
			old := s.streams[n.journal.ShardOf(key).ID()]
			n.kill()
			shard := s.nodes[1].splitOff(key)
			late := journal.Operation{Kind: journal.OpTruncate, Generation: state.Generation, Base: state.LogEnd}
			message := journal.Message{
				Author: journal.Author{Node: 2}, Number: 1, Entries: []journal.Entry{{Key: key, Op: late}},
			}
			old.Publish("", message.AppendTo(nil), func(uint64, error) {})
			for range trims {
				s.nodes[1].trimPast(key)
			}

			n.start()
			n.awaitShard(key, shard)
			n.awaitLeader("t")
			require.NoError(t, n.journal.Shard(journal.Parent(shard)).CatchUp(t.Context()))
			require.Equal(t, want, n.logBytes("t"))
			n.append("t", "more")
		})
	}
}

// A replica that failed to open still needs the old shard, so its node switches only once it has opened.
// Meanwhile it gives up the shard's other partitions, which it cannot serve.
func TestSplitWaitsForReplicaThatNeedsOldShard(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
	s.createTopic("t", movingTopicID, 2)
	s.createTopic("stays", stayingTopicID, 2, 1)
	n := s.nodes[2]
	n.awaitLeader("t")
	n.advanceAndCheckpoint()
	n.append("t", "only in the journal")
	key := n.get("t").Key()
	want := n.logBytes("t")
	n.kill()
	shard := s.nodes[1].splitOff(key)
	n.broken.unopened.Store(new("t"))
	n.start()
	otherIsBehind := func() bool { return NewBehindSet(n.journal.Behind()).Has(s.nodes[1].get("stays").Key()) }
	testkit.Eventually(t, otherIsBehind)
	require.False(t, n.journal.Layout().Has(shard))

	n.broken.unopened.Store(nil)
	n.replicas.retryUnopened()
	n.awaitShard(key, shard)
	n.awaitLeader("t")
	require.Equal(t, want, n.logBytes("t"))
	testkit.Eventually(t, func() bool { return !otherIsBehind() })
}
