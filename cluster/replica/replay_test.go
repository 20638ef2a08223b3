package replica

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence"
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

func (b *brokenLogs) Open(ctx context.Context, tp messages.TopicPartition, cfg persistence.Config) (persistence.Log, error) {
	if name := b.unopened.Load(); name != nil && *name == tp.Topic {
		return nil, errBrokenDisk
	}
	l, err := b.LogStore.Open(ctx, tp, cfg)
	return &brokenLog{l, b, tp.Topic}, err
}

func (b *brokenLogs) Create(ctx context.Context, info persistence.Info, cfg persistence.Config) (persistence.Log, error) {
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

// crash stops the node and discards everything that its clean shutdown wrote.
func (n *clusterNode) crash() {
	n.s.t.Helper()
	was := n.s.t.TempDir()
	require.NoError(n.s.t, os.CopyFS(was, os.DirFS(n.dir)))
	n.stop()
	n.dir = was
}

// firstNeededSequence returns the first journal sequence that the node would need after a crash, in
// the shard of the topic with the given ID.
func (n *clusterNode) firstNeededSequence(id byte) uint64 {
	key := messages.PartitionKey{TopicID: messages.TopicID{id}}
	return n.journal.shardOf(key).firstNeededSequence()
}

// advanceAndCheckpoint waits until every journal shard has delivered a few more messages, such as
// heartbeats, and then checkpoints the node.
func (n *clusterNode) advanceAndCheckpoint() {
	n.s.t.Helper()
	for id, s := range n.journal.shards {
		at := s.Applied()
		require.Eventually(n.s.t, func() bool { return s.Applied() > at+2 }, 20*time.Second, time.Millisecond, "shard %d", id)
	}
	require.NoError(n.s.t, n.journal.Checkpoint())
}

func (n *clusterNode) awaitLeader(topic string) {
	n.s.t.Helper()
	require.Eventually(n.s.t, func() bool {
		r, err := n.replicas.Get(messages.TopicPartition{Topic: topic})
		return err == nil && r.Leads()
	}, 20*time.Second, time.Millisecond, topic)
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

	n.crash()
	name := "t"
	n.broken.unopened.Store(&name)
	n.start()
	require.NoError(t, n.replicas.WaitOpened(t.Context(), n.store.Image().Offset()))
	before := n.firstNeededSequence(7)
	n.advanceAndCheckpoint()
	require.True(t, n.replicas.retryUnopened(), "the replica must still be unopened")
	n.advanceAndCheckpoint()
	require.Equal(t, before, n.firstNeededSequence(7), "the stream must retain the only copy")
	require.True(t, NewBehindSet(n.journal.Behind(), testShards).Has(messages.PartitionKey{TopicID: messages.TopicID{7}, CreatedAt: n.store.Image().Topic("t").CreatedAt}),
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

	n.crash()
	name := "t"
	n.broken.unopened.Store(&name)
	n.start()
	require.NoError(t, n.replicas.WaitOpened(t.Context(), n.store.Image().Offset()))
	before := n.firstNeededSequence(7)
	n.replicas.retryUnopened()
	require.Eventually(t, func() bool {
		n.advanceAndCheckpoint()
		return n.firstNeededSequence(7) > before
	}, 20*time.Second, time.Millisecond)

	n.broken.unopened.Store(nil)
	n.replicas.retryUnopened()
	s.awaitEqual(2, "t")
}
