//go:build integration

package replica

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/testkit"
)

// All writes fail while fsync fails. Afterwards the metadata, checkpoints and logs recover without
// a restart.
func TestSingleNodeStorageRecoversWithoutRestart(t *testing.T) {
	t.Parallel()
	n := &singleNode{tb: t, dir: t.TempDir(), unsynced: new(atomic.Pointer[string])}
	n.start()
	n.writeMetadata(topicRecords("t", 1, 1)...)
	put := func() error {
		_, err := n.get("t", 0).produce(t.Context(), batch.Single(1, nil, []byte("a")), anyEpoch)
		return err
	}
	require.NoError(t, put())
	all := ""
	n.unsynced.Store(&all)
	_, err := n.store.Append(t.Context(), topicRecords("u", 2, 1), messages.Requester{Principal: "User:test"})
	require.Error(t, err)
	require.Error(t, n.get("t", 0).Flush(t.Context()))
	require.Error(t, put())
	require.ErrorIs(t, n.checkpoints.Put(true, checkpoint.Record{Key: testKey, State: journal.NewState()}),
		messages.ErrStorage)
	n.unsynced.Store(nil)
	testkit.Eventually(t, func() bool {
		return put() == nil && n.checkpoints.Put(true, checkpoint.Record{
			Key: testKey, State: journal.NewState(),
		}) == nil
	})
	testkit.Eventually(t, func() bool {
		_, err := n.store.Append(t.Context(), topicRecords("u", 2, 1), messages.Requester{Principal: "User:test"})
		return err == nil
	})
	require.NoError(t, n.get("t", 0).Flush(t.Context()))
	end := n.get("t", 0).State().End
	n.stop()
	n.start()
	require.Equal(t, end, n.get("t", 0).State().End)
	require.NotNil(t, n.store.Image().Topic("u"))
	n.stop()
}

// A replica that cannot flush keeps the journal from being trimmed. If a peer has the data,
// trimming resumes after a while. Otherwise it resumes only when the disk recovers.
func TestFailedFlushBlocksJournalTrimUntilPeerHasData(t *testing.T) {
	t.Parallel()
	s := newTestCluster(t, 1, 2)
	n := s.nodes[1]
	s.createTopic("t", 7, 1, 2)
	s.createTopic("only", 8, 1)
	n.awaitLeader("t")
	n.awaitLeader("only")
	n.append("t", "a")
	n.append("only", "a")
	s.awaitEqual(1, "t")
	n.advanceAndCheckpoint()

	for id, name := range map[byte]string{7: "t", 8: "only"} {
		before := n.firstNeededSequence(id)
		n.broken.unsynced.Store(&name)
		n.append(name, "b")
		n.advanceAndCheckpoint()
		require.False(t, n.get(name).order.ready(), name)
		if name == "t" {
			require.Equal(t, before, n.firstNeededSequence(id), "the record stays pinned at first")
			testkit.Eventually(t, func() bool {
				n.advanceAndCheckpoint()
				return n.firstNeededSequence(id) > before
			}, "the pin is released because a peer has the data")
		} else {
			for range catchup.PinnedCheckpointsMin + 3 {
				n.advanceAndCheckpoint()
			}
			require.Equal(t, before, n.firstNeededSequence(id), "the only replica keeps its pin")
		}
		n.broken.unsynced.Store(nil)
		testkit.Eventually(t, n.get(name).order.ready, name)
		n.advanceAndCheckpoint()
		require.Greater(t, n.firstNeededSequence(id), before)
	}
	s.awaitEqual(1, "t")
}

// After a gap in the journal, replicas of topics from beyond MetadataEnd start empty. A node whose
// metadata replica is out of sync must therefore not report the end of its own log.
func TestMetadataEndIsUnknownWhileTheReplicaIsOutOfSync(t *testing.T) {
	t.Parallel()
	s := newTestCluster(t, 1, 2)
	n := s.nodes[1]
	n.broken.unsynced.Store(new(messages.ClusterMetadataTopic))
	s.createTopic("first", 7, 2)
	testkit.Eventually(t, func() bool {
		_ = n.journal.Checkpoint() // it finds the disk failure
		return !n.meta.order.ready()
	})
	_, err := s.nodes[2].store.Append(t.Context(), topicRecords("second", 8, 2), messages.Requester{})
	require.NoError(t, err)
	require.NoError(t, n.journal.Shard(journal.MetadataShard).CatchUp(t.Context()))
	want := s.nodes[2].meta.State().End
	if end, ok := (shardHost{n.journal}).MetadataEnd(); ok {
		require.Equal(t, want, end)
	}

	n.broken.unsynced.Store(nil)
	testkit.Eventually(t, func() bool {
		end, ok := shardHost{n.journal}.MetadataEnd()
		return ok && end == want
	})
}
