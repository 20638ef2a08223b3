package replica

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/disk"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/test/testkit"
)

func largeValue(s string) string { return strings.Repeat(s, stageBytesMin) }

func largeBatch(s string) []byte {
	return batch.Append(nil, batch.Plain(), batch.Record{Value: []byte(largeValue(s))})
}

// kill simulates a crash. It copies the node's directory while the node runs, stops the node, and
// makes the copy its directory.
func (n *clusterNode) kill() {
	n.s.t.Helper()
	dir := n.copyDirectory()
	n.stop()
	n.dir = dir
}

// copyDirectory returns a copy of the running node's directory, as a crash would leave it.
func (n *clusterNode) copyDirectory() (dir string) {
	t := n.s.t
	t.Helper()
	testkit.Eventually(t, func() bool { // retry, because the copy fails if a background flush renames a file meanwhile
		dir = t.TempDir()
		return os.CopyFS(dir, os.DirFS(n.dir)) == nil
	})
	return dir
}

func (n *clusterNode) awaitEnd(topic string, end int64) {
	n.s.t.Helper()
	testkit.Eventually(n.s.t, func() bool {
		r, err := n.replicas.Get(messages.TopicPartition{Topic: topic})
		return err == nil && r.State().End == end && r.order.ready()
	})
}

func TestLargeAppendIsStagedIfAMajorityStoresIt(t *testing.T) {
	s := newTestCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	size := int64(len(largeBatch("a")))
	for _, step := range []struct {
		unreachable      messages.NodeID
		staged, fallback int64
	}{{1, size, 0}, {2, 2 * size, 0}, {3, 2 * size, size}} {
		s.nodes[step.unreachable].noStaging.Store(true)
		s.nodes[1].append("t", largeValue("a"))
		s.nodes[1].append("t", "small")
		s.awaitEqual(1, "t")
		staged, fallback := s.nodes[1].journal.LargeAppendBytes()
		require.Equal(t, []int64{step.staged, step.fallback}, []int64{staged, fallback})
	}
}

func TestInlineFallbackDoesNotBypassMinInsyncReplicas(t *testing.T) {
	s := newTestCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	opts := persistence.ClientAppend{LeaderEpoch: messages.NoEpoch, MinReplicas: 3}
	s.nodes[3].noStaging.Store(true)
	for range 2 {
		_, err := s.nodes[1].get("t").produce(t.Context(), largeBatch("a"), opts)
		require.ErrorIs(t, err, messages.ErrNotEnoughReplicas)
	}
	s.nodes[3].noStaging.Store(false)
	info, err := s.nodes[1].get("t").produce(t.Context(), largeBatch("b"), opts)
	require.NoError(t, err)
	require.Zero(t, info.FirstOffset)
	s.awaitEqual(1, "t")
}

func TestCommittedBatchesSurviveACrashOfAllReplicas(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	for _, value := range []string{largeValue("a"), "small", largeValue("b")} {
		s.nodes[1].append("t", value)
	}
	want := s.nodes[1].logBytes("t")
	s.noCopies.Store(true)
	for _, n := range s.nodes {
		n.kill()
	}
	for _, n := range s.nodes {
		n.start()
		n.awaitEnd("t", 3)
		require.Equal(t, want, n.logBytes("t"))
		require.NoError(t, n.journal.Checkpoint())
		tails, _ := filepath.Glob(filepath.Join(n.dir, "t-0", "*"+persistence.TailSuffix))
		require.Empty(t, tails)
	}
}

func TestSmallAppendsBypassTheJournalWhileADiskIsFullAndSurviveACrash(t *testing.T) {
	s := &testCluster{t: t, awaitMetadata: true, disks: new(disk.Guard)}
	full := disk.Usage{Node: 4, Size: 1 << 30}.WithReserves(-1, -1)
	s.disks.Update(disk.Sample{Usage: disk.Usage{Node: 1}}, disk.Sample{Usage: full})
	s.startNodes(1, 2, 3).createTopic("t", 7, 1, 2, 3)
	s.nodes[1].append("t", "small")
	staged, _ := s.nodes[1].journal.LargeAppendBytes()
	require.Positive(t, staged)
	want := s.nodes[1].logBytes("t")
	s.noCopies.Store(true)
	for _, n := range s.nodes {
		n.kill()
	}
	for _, n := range s.nodes {
		n.start()
		n.awaitEnd("t", 1)
		require.Equal(t, want, n.logBytes("t"))
	}
}

func TestReplicaWithoutCommittedBatchesDoesNotLead(t *testing.T) {
	s := newTestCluster(t, 1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	s.noCopies.Store(true)
	s.nodes[3].noStaging.Store(true)
	s.nodes[1].append("t", largeValue("a"))
	require.ErrorIs(t, s.nodes[3].get("t").Claim(t.Context(), 1), messages.ErrNotLeader)
	s.noCopies.Store(false)
	s.nodes[3].awaitEnd("t", 1)
}

// Replicas must keep the batches of a large append until the journal delivers its Commit operation,
// even if the producer has given up and a follower has restarted meanwhile.
func TestStagedBatchesAreKeptForALateCommit(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true, noTimers: true}).startNodes(1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	s.awaitEqual(1, "t")
	s.noCopies.Store(true)
	leader := s.nodes[1].get("t")
	b := largeBatch("a")
	id := s.nodes[1].journal.ShardOf(leader.key).ID()
	s.streams[id].Stall(true)
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error)
	go func() {
		_, err := leader.produce(ctx, b, anyEpoch)
		failed <- err
	}()
	testkit.Eventually(t, func() bool { return s.nodes[1].journal.Shard(id).Stats().InFlightMessages > 0 })
	cancel()
	require.ErrorIs(t, <-failed, messages.ErrTimedOut)
	clear(b)
	s.nodes[2].stop()
	s.nodes[2].start()
	for _, n := range s.nodes {
		n.awaitEnd("t", 0)
		require.Empty(t, n.logBytes("t"), "staged batches are not readable")
	}
	s.streams[id].Stall(false)
	for _, n := range s.nodes {
		n.awaitEnd("t", 1)
		require.Contains(t, string(n.logBytes("t")), largeValue("a"))
	}
}

// A replica whose fsync fails while it stores a large append must schedule its own repair. With
// min.insync.replicas=3 the leader does not resend the batches through the journal, so no later
// write would reveal the failure.
func TestLogIsRepairedAfterStagingFailedToSync(t *testing.T) {
	s := (&testCluster{t: t, unsynced: new(atomic.Pointer[string])}).startNodes(1, 2, 3)
	s.createTopic("t", 7, 1, 2, 3)
	produce := func() bool {
		_, err := s.nodes[1].get("t").produce(t.Context(), largeBatch("a"), persistence.ClientAppend{
			LeaderEpoch: messages.NoEpoch, MinReplicas: 3,
		})
		return err == nil
	}
	for _, n := range s.nodes {
		s.unsynced.Store(new(filepath.Join(n.dir, "t-0")))
		require.False(t, produce())
		s.unsynced.Store(nil)
		testkit.Eventually(t, produce)
		s.awaitEqual(1, "t")
	}
	require.EqualValues(t, 3, s.nodes[1].get("t").State().End)
}

// A partition's only replica removes records and then crashes. Recovery must not replay the Commit
// operations that appended those records. A Commit only refers to its batches, which are now gone,
// and there is no peer to copy from.
func TestSoleReplicaRecoversAfterRemovingCommittedBatches(t *testing.T) {
	for name, remove := range map[string]func(n *clusterNode){
		"compaction": func(n *clusterNode) { require.Positive(n.s.t, n.compact("t", 1<<40).Segments) },
		"log start":  func(n *clusterNode) { require.NoError(n.s.t, n.get("t").RaiseLogStart(t.Context(), 20)) },
		"retention": func(n *clusterNode) {
			deleted, err := n.get("t").ApplyRetention(t.Context(), persistence.RetentionPolicy{Millis: -1, Bytes: 100})
			require.NoError(n.s.t, err)
			require.Positive(n.s.t, deleted)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := (&testCluster{t: t, awaitMetadata: true, stageBytesMin: 1}).startNodes(1)
			s.createCompactedTopic("t", 7, 1)
			n := s.nodes[1]
			for range 30 {
				n.put("t", "key", "old")
			}
			remove(n)
			n.put("t", "key", "new")
			want := n.logBytes("t")
			n.kill()
			n.start()
			n.awaitEnd("t", 31)
			require.Equal(t, want, n.logBytes("t"))
		})
	}
}
