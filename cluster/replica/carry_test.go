package replica

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// trimPast trims the journal up to node n's current position, as if the other nodes were dead.
func (n *clusterNode) trimPast(sole ...messages.PartitionKey) {
	n.s.t.Helper()
	n.advanceAndCheckpoint()
	n.trimAll(sole...)
}

// After a crash, the last acknowledged operations of a partition are only in the journal. If they are
// carried over every trim, its replicas recover them. Otherwise they must not lead.
func TestReplicasOnDeadNodesRecoverCarriedOperations(t *testing.T) {
	for name, row := range map[string]struct {
		replicas []messages.NodeID
		carried  []bool // for each trim
	}{
		"one replica":             {[]messages.NodeID{2}, []bool{true, true, true}},
		"two replicas":            {[]messages.NodeID{2, 3}, []bool{true, true}},
		"one trim does not carry": {[]messages.NodeID{2}, []bool{true, false, true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2, 3)
			s.createTopic("t", 7, row.replicas...)
			n := s.nodes[2]
			n.append("t", "checkpointed")
			n.advanceAndCheckpoint()
			n.append("t", "inline")
			n.append("t", strings.Repeat("staged", stageBytesMin))
			n.append("t", "last")
			_, err := n.get("t").SetMode(t.Context(), messages.ModeSealed)
			require.NoError(t, err)
			key := n.get("t").Key()
			want := n.logBytes("t")
			n.kill()
			s.nodes[3].kill()
			complete := true
			for _, carried := range row.carried {
				complete = complete && carried
				if carried {
					s.nodes[1].trimPast(key)
				} else {
					s.nodes[1].trimPast()
				}
			}

			for _, id := range row.replicas {
				n := s.nodes[id]
				n.start()
				require.NoError(t, n.journal.ShardOf(key).CatchUp(t.Context()))
				require.Positive(t, n.journal.ShardOf(key).Stats().Gaps)
				require.Equal(t, complete, n.get("t").InSync())
				if complete {
					// The recovered operations must be durable, because the trimmed messages are not replayed again.
					n.kill()
					s.nodes[1].trimPast(key)
					n.start()
					require.NoError(t, n.journal.ShardOf(key).CatchUp(t.Context()))
					require.Equal(t, want, n.logBytes("t"))
					n.stop()
				}
			}
		})
	}
}

// The journal is trimmed past a live node whose only replica of a partition cannot be opened.
func TestReplicaOnFailingDiskRecoversCarriedOperations(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
	s.createTopic("t", 7, 2)
	n := s.nodes[2]
	n.append("t", "checkpointed")
	n.advanceAndCheckpoint()
	n.append("t", "acknowledged")
	key := n.get("t").Key()
	want := n.logBytes("t")
	n.kill()
	n.broken.unopened.Store(new("t"))
	n.start()
	require.NoError(t, n.journal.ShardOf(key).CatchUp(t.Context()))
	s.nodes[1].trimPast(key)
	s.nodes[1].trimPast(key)

	n.broken.unopened.Store(nil)
	n.replicas.retryUnopened()
	n.awaitLeader("t")
	require.Equal(t, want, n.logBytes("t"))
}

// A replica that was added to a partition has not seen its records. It must not start empty when
// the only complete replica loses its disk, even though its node has read the whole journal.
func TestAddedReplicaNeverStartsEmpty(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
	s.createTopic("t", 7, 1)
	s.nodes[1].append("t", "acknowledged")
	n := s.nodes[2]
	n.advanceAndCheckpoint()
	s.noCopies.Store(true)
	grow := wire.NewPtrPartitionChangeRecord()
	grow.TopicID = messages.TopicID{7}
	grow.PartitionID = 0
	grow.Replicas = []int32{1, 2}
	grow.Isr = []int32{1, 2}
	n.broken.unopened.Store(new("t")) // the retry must still know that the replica was added
	n.writeMetadata(grow)
	require.NoError(t, n.replicas.WaitOpened(t.Context(), n.store.Image().Offset()))
	n.broken.unopened.Store(nil)
	require.True(t, n.replicas.retryUnopened())
	isOpen := func() bool { // the journal knows the replica before the node serves it
		_, err := n.replicas.Get(messages.TopicPartition{Topic: "t"})
		return err == nil && n.journal.replica(s.nodes[1].get("t").Key()) != nil
	}
	testkit.Eventually(t, isOpen)
	startEmpty := func() bool { return n.get("t").order.(*replicatedOrderer).startEmpty(false) }
	require.False(t, startEmpty())

	n.advanceAndCheckpoint()
	n.stop()
	n.start()
	testkit.Eventually(t, isOpen)
	require.False(t, startEmpty(), "after a restart")
}

// Node 2 has ignored the partition's records, and finds the replica in its first image after a restart.
func TestReplicaThatWasAddedWhileItsNodeWasDownNeverStartsEmpty(t *testing.T) {
	both := []messages.NodeID{1, 2}
	for name, changes := range map[string][]metadata.Partition{
		"without a reassignment": {{Replicas: both}},
		"by a cancelled reassignment": {
			{Replicas: both, Target: both, Adding: both[1:]}, {Replicas: both[:1], Former: both[1:]},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
			s.createTopic("t", 7, 1)
			leader := s.nodes[1]
			n := s.nodes[2]
			leader.append("t", "acknowledged")
			key := leader.get("t").Key()
			n.advanceAndCheckpoint()
			n.stop()
			s.noCopies.Store(true)
			for _, p := range changes {
				leader.writeMetadata(metadata.ReassignmentRecord(key.TopicID, 0, p))
			}
			n.start()
			testkit.Eventually(t, func() bool { return n.journal.replica(key) != nil })
			require.False(t, n.journal.replica(key).startEmpty(false))
		})
	}
}

// Node 2 was down when the topic was created, and has its records only in the buffer, which a restart loses. If it
// started empty after node 1 had lost its disk, the partition would lose the records without an unclean election.
func TestReplicaThatHasLostItsBufferNeverStartsEmpty(t *testing.T) {
	for name, end := range map[string]func(n *clusterNode){
		"crash": func(n *clusterNode) {
			n.advanceAndCheckpoint()
			n.kill()
		},
		"shutdown": (*clusterNode).stop,
	} {
		t.Run(name, func(t *testing.T) {
			s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
			leader := s.nodes[1]
			n := s.nodes[2]
			n.stop()
			s.noCopies.Store(true)
			leader.createTopic("t", 7, 1, 2)
			leader.awaitLeader("t")
			key := leader.get("t").Key()
			start := func() *replicatedOrderer {
				n.start()
				testkit.Eventually(t, func() bool { return n.journal.replica(key) != nil })
				return n.journal.replica(key)
			}
			start()
			leader.append("t", "acknowledged")
			require.NoError(t, n.journal.ShardOf(key).CatchUp(t.Context()))
			end(n)
			require.False(t, start().startEmpty(false))
		})
	}
}

// A repair can finish at any moment while a gap is being skipped. The replica must not then be in sync
// without the operations that were carried over.
func TestReplicaThatIsBehindKeepsCarriedOperations(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1)
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	n.append("t", "applied")
	o := n.get("t").order.(*replicatedOrderer)
	// An append returns before its message counts as applied.
	require.NoError(t, n.journal.ShardOf(o.local.key).CatchUp(t.Context()))
	n.broken.unsynced.Store(new("t"))
	o.mu.Lock()
	o.syncFailedLocked(errBrokenDisk)
	o.mu.Unlock()

	seal := journal.Operation{Kind: journal.OpMode, Mode: messages.ModeSealed, Generation: o.State().Generation}
	carried := []journal.CarriedOperation{{Position: journal.At(o.shard().Applied()+1, 0), Op: seal}}
	require.ErrorIs(t, o.applyCarried(carried), errOnlyCopyUnwritable)
	n.broken.unsynced.Store(nil)
	testkit.Eventually(t, n.get("t").InSync)
	require.Equal(t, messages.ModeSealed, o.State().Mode)
}

// The journal is trimmed past a live node whose stored position does not advance. A partition that is
// created afterwards has nothing to carry over, and its only replica must survive the node's restart.
func TestPartitionCreatedAfterTrimSurvivesGap(t *testing.T) {
	for name, row := range map[string]struct{ checkpointed, trimmedAgain bool }{
		"checkpointed": {checkpointed: true}, "only in the journal": {},
		"carried over a second trim": {trimmedAgain: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
			n := s.nodes[2]
			n.advanceAndCheckpoint()
			for partition := range int32(64) { // keeps the stored position of every shard from advancing
				n.journal.pinUnopened(messages.PartitionKey{Partition: partition})
			}
			s.nodes[1].trimPast()
			s.createTopic("t", 7, 2)
			n.append("t", "acknowledged")
			if row.checkpointed {
				n.advanceAndCheckpoint()
			}
			key := n.get("t").Key()
			want := n.logBytes("t")
			n.kill()
			if row.trimmedAgain {
				s.nodes[1].trimPast(key)
			}

			n.start()
			shard := n.journal.ShardOf(key)
			require.NoError(t, shard.CatchUp(t.Context()))
			require.Positive(t, shard.Stats().Gaps)
			require.True(t, n.get("t").InSync())
			require.Equal(t, want, n.logBytes("t"))
		})
	}
}
