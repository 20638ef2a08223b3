package replica

import (
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// The old leader commits a batch that the new replica lacks, just before a reassignment switches to
// that replica. The old replica must keep its log so that the new one can copy the batch.
func TestFormerReplicaServesCopiesUntilReleased(t *testing.T) {
	type nodes = []messages.NodeID
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
	old := s.nodes[1]
	next := s.nodes[2]
	s.createTopic("t", 7, 1)
	key := old.get("t").Key()
	assign := func(p metadata.Partition) { next.writeMetadata(metadata.PartitionRecord(key.TopicID, 0, p)) }
	confirms := func(epoch int32) bool {
		return next.journal.ConfirmInSync(t.Context(),
			SyncRequest{Checks: []SyncCheck{old.journal.NewSyncCheck(key, epoch)}}) != nil
	}
	old.append("t", "a")
	assign(metadata.Partition{Leader: 1, Replicas: nodes{1, 2}, Adding: nodes{2}, Target: nodes{2}})
	s.awaitEqual(1, "t")
	require.True(t, confirms(0))
	require.False(t, confirms(1))

	next.noStaging.Store(true)
	s.noCopies.Store(true)
	old.append("t", strings.Repeat("b", stageBytesMin))
	require.False(t, confirms(0))
	assign(metadata.Partition{Leader: 2, LeaderEpoch: 1, Replicas: nodes{2}, Former: nodes{1}, Target: nodes{2}})
	old.stop()
	old.start()
	s.noCopies.Store(false)
	next.awaitLeader("t")
	require.True(t, confirms(1))
	require.EqualValues(t, 2, next.get("t").Log().End())

	old.stop()
	assign(metadata.Partition{Leader: 2, LeaderEpoch: 1, Replicas: nodes{2}})
	next.append("t", "c")
	require.DirExists(t, filepath.Join(old.dir, "t-0"))
	old.start()
	require.NoError(t, old.replicas.WaitApplied(t.Context(), next.store.Image().Offset()))
	require.NoDirExists(t, filepath.Join(old.dir, "t-0"))

	assign(metadata.Partition{Leader: 2, LeaderEpoch: 1, Replicas: nodes{2, 1}, Adding: nodes{1}, Target: nodes{1}})
	s.awaitEqual(2, "t")
}

// A node closes a replica that has moved away, advances its journal position, and crashes before
// it has finished the removal. If the replica is assigned to the node again, the node must not
// trust the old checkpoint.
func TestReplicaReturnsAfterCrashDuringRemoval(t *testing.T) {
	type nodes = []messages.NodeID
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2)
	leader := s.nodes[1]
	n := s.nodes[2]
	s.createTopic("t", 7, 1, 2)
	leader.append("t", "a")
	s.awaitEqual(1, "t")
	n.advanceAndCheckpoint()

	r := n.get("t")
	closed := make(chan struct{})
	crashed := make(chan struct{})
	resume := sync.OnceFunc(func() { close(crashed) })
	defer resume()
	var paused atomic.Bool
	r.Watch(func() { // pauses the removal when it has closed the replica
		if r.closed.Load() && paused.CompareAndSwap(false, true) {
			close(closed)
			<-crashed
		}
	})
	moved := metadata.PartitionRecord(r.key.TopicID, 0, metadata.Partition{Leader: 1, Replicas: nodes{1}})
	_, err := leader.store.Append(t.Context(), []metadata.Record{moved}, messages.Requester{Principal: "User:test"})
	require.NoError(t, err)
	<-closed
	leader.append("t", "b")
	require.NoError(t, n.journal.ShardOf(r.key).CatchUp(t.Context()))
	n.advanceAndCheckpoint()
	dir := n.copyDirectory()
	resume()
	n.stop()

	leader.writeMetadata(metadata.PartitionRecord(r.key.TopicID, 0, metadata.Partition{
		Leader: 1, Replicas: nodes{1, 2},
	}))
	n.dir = dir
	n.start()
	s.awaitEqual(1, "t")
}

// A repair that is still running must not write the checkpoint of a removed replica again.
func TestRepairDoesNotCheckpointRemovedReplica(t *testing.T) {
	for name, fallBehind := range map[string]func(*catchup.Machine){
		"buffered operations": func(m *catchup.Machine) { m.SyncFailed(0, errBrokenDisk) },
		"no state":            func(m *catchup.Machine) { m.Skip(0) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestCluster(t, 1)
			s.createTopic("t", 7, 1)
			n := s.nodes[1]
			n.awaitLeader("t")
			r := n.get("t")
			require.NoError(t, r.order.deleteCheckpoint())
			r.rejectChanges()
			o := r.order.(*replicatedOrderer)
			o.mu.Lock()
			o.local.state = journal.NewState()
			fallBehind(&o.catchUp)
			o.mu.Unlock()

			require.Error(t, o.repair(t.Context(), n))
			stored, err := checkpoint.Read(persistence.OSFS{}, n.dir)
			require.NoError(t, err)
			require.NotContains(t, stored, r.key)
		})
	}
}

// A replica that failed to open must stop blocking journal trimming when it moves to another node,
// even if the checkpoint file is not writable at that time.
func TestMovedUnopenedReplicaAllowsJournalTrim(t *testing.T) {
	unsynced := new(atomic.Pointer[string])
	s := (&testCluster{t: t, awaitMetadata: true, checkpointFS: failingFS{unsynced: unsynced}}).startNodes(1, 2)
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	n.stop()
	n.broken.unopened.Store(new("t"))
	n.start()
	shard := shardApplier{n.journal, n.journal.ShardOf(n.store.Image().Topic("t").Key(0)).ID()}
	testkit.Eventually(t, func() bool { return len(shard.unopenedKeys(shard.has)) == 1 })
	before := n.firstNeededSequence(7)

	unsynced.Store(&n.dir)
	s.nodes[2].writeMetadata(metadata.PartitionRecord(messages.TopicID{7}, 0, metadata.Partition{
		Leader: 2, LeaderEpoch: 1, Replicas: []messages.NodeID{2},
	}))
	unsynced.Store(nil)
	require.NoError(t, n.checkpoints.Renew())
	n.advanceAndCheckpoint()
	require.Greater(t, n.firstNeededSequence(7), before)
}

// Each case sets one throttle config to 1 MiB/s and checks how long node 2 takes to copy 10 MiB for
// a reassignment. The leader throttle doubles the time, because nodes 2 and 3 both copy from node 1
// and share its rate.
func TestThrottleConfigsLimitCopyRate(t *testing.T) {
	for _, row := range []struct {
		rate, node, list, replicas string
		seconds                    float64
	}{
		{config.ReassignmentThrottledRate, "", config.FollowerThrottledReplicas, "", 10},
		{config.FollowerThrottledRate, "2", config.FollowerThrottledReplicas, "0:2", 10},
		{config.FollowerThrottledRate, "2", config.FollowerThrottledReplicas, "0:3,1:2", 0},
		{config.LeaderThrottledRate, "1", config.LeaderThrottledReplicas, "*", 20},
	} {
		topic := wire.NewPtrTopicRecord()
		topic.Name = "t"
		topic.TopicID = messages.TopicID{7}
		all := []messages.NodeID{1, 2, 3}
		d, err := metadata.EmptyImage().Apply(0, []metadata.Record{
			topic, metadata.PartitionRecord(topic.TopicID, 0, metadata.Partition{
				Leader: 1, Replicas: all, Target: all, Adding: all[1:],
			}),
			metadata.ConfigRecord(messages.ResourceTopic, "t", row.list, &row.replicas),
			metadata.ConfigRecord(messages.ResourceBroker, row.node, row.rate, new("1048576")),
		})
		require.NoError(t, err)
		var throttle copyThrottle
		rates := copyRates(d.New, d.New.Topic("t"), 0, 2)
		now := time.Unix(0, 0)
		for range 10 {
			for delay := throttle.charge(now, rates, 1<<20); delay > 0; delay = throttle.charge(now, rates, 0) {
				now = now.Add(delay)
			}
		}
		require.InDelta(t, row.seconds, now.Sub(time.Unix(0, 0)).Seconds(), 0.2, row)
	}
}
