package replica

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence"
	"kagami/test/testkit"
)

// brokenLogs is a LogStore that can fail to open or flush a topic's logs.
type brokenLogs struct {
	LogStore

	unopened, unsynced atomic.Pointer[string] // names of the failing topics
}

var errBrokenDisk = errors.New("the disk is broken")

func (b *brokenLogs) wrap(l LogStore) *brokenLogs {
	b.LogStore = l
	return b
}

func (b *brokenLogs) Open(
	ctx context.Context, tp messages.TopicPartition, cfg persistence.Config,
) (persistence.Log, error) {
	if name := b.unopened.Load(); name != nil && *name == tp.Topic {
		return nil, errBrokenDisk
	}
	l, err := b.LogStore.Open(ctx, tp, cfg)
	return &brokenLog{l, b, tp.Topic}, err
}

func (b *brokenLogs) Create(
	ctx context.Context, info persistence.Info, cfg persistence.Config,
) (persistence.Log, error) {
	l, err := b.LogStore.Create(ctx, info, cfg)
	return &brokenLog{l, b, info.TopicPartition.Topic}, err
}

type brokenLog struct {
	persistence.Log
	of    *brokenLogs
	topic string
}

func (l *brokenLog) Flush() error {
	if name := l.of.unsynced.Load(); name != nil && *name == l.topic {
		return errBrokenDisk
	}
	return l.Log.Flush()
}

// RecoveryPoint hides the log manager's background flush, which does not pass through Flush.
func (l *brokenLog) RecoveryPoint() int64 {
	if name := l.of.unsynced.Load(); name != nil && *name == l.topic {
		return l.LogStart()
	}
	return l.Log.RecoveryPoint()
}

// firstNeededSequence returns the first journal sequence that the node would need after a crash, in
// the shard of the topic with the given ID.
func (n *clusterNode) firstNeededSequence(id byte) uint64 {
	key := messages.PartitionKey{TopicID: messages.TopicID{id}}
	return n.journal.firstNeededSequence(key)
}

// advanceAndCheckpoint waits until every journal shard has delivered a few messages beyond the
// current end of its stream, such as heartbeats, and then checkpoints the node.
func (n *clusterNode) advanceAndCheckpoint() {
	n.s.t.Helper()
	for s := range n.journal.All() {
		require.NoError(n.s.t, s.CatchUp(n.s.t.Context()))
		at := s.Applied()
		testkit.Eventually(n.s.t, func() bool { return s.Applied() > at+2 }, "shard %d", s.ID())
	}
	require.NoError(n.s.t, n.journal.Checkpoint())
}

// pauseCheckpoint starts a periodic checkpoint and pauses it after it has collected the changed
// replicas of a partition's journal shard. finish resumes the checkpoint and waits for it.
func (n *clusterNode) pauseCheckpoint(key messages.PartitionKey) (finish func()) {
	t := n.s.t
	s := n.journal.ShardOf(key)
	t.Helper()
	_, checkpointed := s.Records()
	require.NoError(t, s.WaitApplied(t.Context(), max(s.Applied(), checkpointed.Sequence)+2))
	blocker := &replicatedOrderer{closed: true, local: applier{key: key, log: n.meta.Log()}}
	blocker.mu.Lock()
	n.journal.markDirty(blocker)
	result := make(chan error)
	go func() { result <- n.journal.Checkpoint() }()
	finish = sync.OnceFunc(func() {
		blocker.mu.Unlock()
		require.NoError(t, <-result)
	})
	t.Cleanup(finish)
	testkit.Eventually(t, func() bool {
		n.journal.dirtyMu.Lock()
		defer n.journal.dirtyMu.Unlock()
		_, waiting := n.journal.dirty[blocker]
		return !waiting
	})
	return finish
}

func (n *clusterNode) awaitLeader(topic string) {
	n.s.t.Helper()
	testkit.Eventually(n.s.t, func() bool {
		r, err := n.replicas.Get(messages.TopicPartition{Topic: topic})
		return err == nil && r.Leads()
	}, topic)
}

// After a crash, the latest acknowledged records of a partition's only replica exist only in the
// journal. If the replica's log fails to open, the journal must retain those records until the log
// opens.
func TestUnopenedSoleReplicaBlocksJournalTrim(t *testing.T) {
	s := newTestCluster(t, 1, 2)
	s.awaitMetadata = true
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	n.awaitLeader("t")
	n.append("t", "checkpointed")
	n.advanceAndCheckpoint()
	n.append("t", "acknowledged")
	n.append("t", "and that")
	want := n.logBytes("t")

	n.kill()
	name := "t"
	n.broken.unopened.Store(&name)
	n.start()
	require.NoError(t, n.replicas.WaitOpened(t.Context(), n.store.Image().Offset()))
	before := n.firstNeededSequence(7)
	n.advanceAndCheckpoint()
	require.True(t, n.replicas.retryUnopened(), "the replica must still be unopened")
	n.advanceAndCheckpoint()
	require.Equal(t, before, n.firstNeededSequence(7), "the stream must retain the only copy")
	require.True(t, NewBehindSet(n.journal.Behind()).Has(messages.PartitionKey{
		TopicID: messages.TopicID{7}, CreatedAt: n.store.Image().Topic("t").CreatedAt,
	}),
		"the replica must be reported as behind")

	n.broken.unopened.Store(nil)
	n.replicas.retryUnopened()
	n.awaitLeader("t")
	require.Equal(t, want, n.logBytes("t"))
	n.append("t", "more")
	n.advanceAndCheckpoint()
	require.Greater(t, n.firstNeededSequence(7), before)
	n.stop()
	n.start()
	n.awaitLeader("t")
	require.EqualValues(t, 4, n.get("t").State().End)
}

// A replica that failed to open can open while a periodic checkpoint is running. That checkpoint
// does not include the replica, so it must not advance the node's journal position.
func TestReplicaThatOpensDuringCheckpointKeepsJournalPosition(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1)
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	n.awaitLeader("t")
	n.append("t", "checkpointed")
	n.advanceAndCheckpoint()
	n.append("t", "acknowledged")
	want := n.logBytes("t")
	key := n.get("t").Key()
	acknowledged := n.journal.ShardOf(key).Applied() + 1

	n.kill()
	n.broken.unopened.Store(new("t"))
	n.start()
	require.NoError(t, n.journal.WaitApplied(t.Context(), key, acknowledged))
	finish := n.pauseCheckpoint(key)
	n.broken.unsynced.Store(new("t")) // keeps the repair from writing a checkpoint
	n.broken.unopened.Store(nil)
	n.replicas.retryUnopened()
	testkit.Eventually(t, func() bool { _, pinned := n.journal.replayStartFor(key); return !pinned })
	finish()

	n.kill()
	n.broken.unsynced.Store(nil)
	n.start()
	n.awaitLeader("t")
	require.Equal(t, want, n.logBytes("t"))
}

// A replica can lose records and roll back after a running periodic checkpoint has flushed it. The
// journal must retain the messages from which the replica's replay starts.
func TestRollbackDuringCheckpointBlocksJournalTrim(t *testing.T) {
	s := (&testCluster{t: t, awaitMetadata: true}).startNodes(1)
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	n.awaitLeader("t")
	n.append("t", "checkpointed")
	o := n.get("t").order.(*replicatedOrderer)
	finish := n.pauseCheckpoint(o.local.key)
	testkit.Eventually(t, func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.local.durable.LogEnd == 1
	})
	n.append("t", "lost by the disk")
	want := n.logBytes("t")

	n.journal.mu.Lock()
	n.journal.repairs[o] = &repairJob{replica: o} // keeps the repair workers away from the replica
	n.journal.mu.Unlock()
	o.mu.Lock()
	o.syncFailedLocked(errBrokenDisk)
	o.mu.Unlock()
	_, err := o.local.log.Truncate(1)
	require.NoError(t, err)
	require.NoError(t, o.recoverLog())
	finish()

	s.streams[n.journal.ShardOf(o.local.key).ID()].Drop(n.journal.firstNeededSequence(o.local.key) - 1)
	require.NoError(t, o.repair(t.Context(), n))
	require.Equal(t, want, n.logBytes("t"))
}

// A replica that fails to open stops blocking journal trimming if a peer has its data, and later
// copies that peer's log.
func TestUnopenedReplicaWithPeerAllowsJournalTrim(t *testing.T) {
	s := newTestCluster(t, 1, 2)
	s.awaitMetadata = true
	n := s.nodes[1]
	s.createTopic("t", 7, 2, 1)
	s.nodes[2].awaitLeader("t")
	s.nodes[2].append("t", "checkpointed")
	s.awaitEqual(2, "t")
	n.advanceAndCheckpoint()
	s.nodes[2].append("t", "not checkpointed")
	s.awaitEqual(2, "t")

	n.kill()
	name := "t"
	n.broken.unopened.Store(&name)
	n.start()
	require.NoError(t, n.replicas.WaitOpened(t.Context(), n.store.Image().Offset()))
	before := n.firstNeededSequence(7)
	n.replicas.retryUnopened()
	testkit.Eventually(t, func() bool {
		n.advanceAndCheckpoint()
		return n.firstNeededSequence(7) > before
	})

	n.broken.unopened.Store(nil)
	n.replicas.retryUnopened()
	s.awaitEqual(2, "t")
}
