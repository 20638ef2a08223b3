//go:build integration

package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/testkit"
)

// A single node with a mirroring topic and a STOPPED topic grows into a three-node cluster without
// losing data, and all topics gain three replicas. A node with a wiped data directory recovers
// from its peers. A node with another cluster's data is rejected.
func TestSingleNodeGrowsIntoCluster(t *testing.T) {
	t.Parallel()
	nodes := StartCluster(t, ClusterOptions{Alone: true, Properties: map[string]string{"segment.bytes": "1048576"}})
	require.NoError(t, nodes.Start(t.Context(), 1))
	w := newClusterFixtureFor(t, sharedKafka(t), nodes)
	topics := []string{"grow-active", "grow-stopped"}
	for _, topic := range topics {
		w.createTopic(topic, 3, 1)
		w.produceToSource(topic, Records{Count: 200})
	}
	w.createMirror("m")
	w.start("m", topics...)
	w.awaitEqual(topics...)
	w.stop("m", topics[1])
	require.NoError(t, Produce(w.ctx, nodes.Node(1).Bootstrap(), topics[1], Records{Count: 100, Seed: 1}))
	before := w.allEnds(topics)

	require.NoError(t, nodes.Node(1).Stop())
	for _, id := range nodes.IDs() {
		require.NoError(t, nodes.Join(id))
	}
	require.NoError(t, nodes.Start(w.ctx, nodes.IDs()...))
	w.awaitState("m", "MIRRORING", topics[0])
	w.awaitState("m", "STOPPED", topics[1])
	require.Equal(t, before, w.allEnds(topics), "growing the cluster must not change the logs")
	w.produceToSource(topics[0], Records{Count: 100, From: 200, Seed: 2})
	w.awaitEqual(topics[0])
	require.NoError(t, Produce(w.ctx, nodes.Bootstrap(), topics[1], Records{Count: 100, Seed: 3}))
	all := append([]string{messages.MirrorStateTopic}, topics...)
	w.awaitReplicas(3, all...)
	w.checkLeadership()

	t.Run("wiped", func(t *testing.T) {
		const id = 3
		require.NoError(t, nodes.Node(id).Kill9())
		require.NoError(t, os.RemoveAll(nodes.Node(id).DataDir()))
		require.NoError(t, Produce(w.ctx, nodes.BootstrapOf(nodes.Others(id)...), topics[1],
			Records{Count: 50, Seed: 4}))
		require.NoError(t, nodes.Start(w.ctx, id))
		w.awaitReplicas(3, all...)
	})
	t.Run("data of another cluster", func(t *testing.T) {
		const id = 2
		other := StartNode(t, NodeOptions{Properties: map[string]string{"node.id": "2"}})
		require.NoError(t, other.Stop())
		w.awaitJournalCaughtUp()
		require.NoError(t, nodes.Node(id).Stop())
		data := nodes.Node(id).DataDir()
		kept := filepath.Join(t.TempDir(), "kept")
		require.NoError(t, os.Rename(data, kept))
		require.NoError(t, os.Rename(other.DataDir(), data))
		began := time.Now()
		err := nodes.Start(w.ctx, id)
		require.ErrorContains(t, err, "cluster")
		t.Logf("refused after %v: %v", time.Since(began), err)
		require.NoError(t, os.RemoveAll(data))
		require.NoError(t, os.Rename(kept, data))
		require.NoError(t, nodes.Start(w.ctx, id))
		w.awaitReplicas(3, all...)
	})
	w.checkLeadership()
}

// Three nodes join a running cluster. Its journal spreads over all six while a producer writes and a
// mirror copies, and the cluster then survives the loss of a node's disk and a restart of all nodes.
func TestJournalSpreadsAsClusterGrows(t *testing.T) {
	t.Parallel()
	nodes := StartCluster(t, ClusterOptions{Nodes: 6, Alone: true, Direct: true, Properties: map[string]string{
		"offsets.topic.num.partitions": "6", "mirror.state.topic.num.partitions": "6",
	}})
	for id := 1; id <= 3; id++ {
		require.NoError(t, errors.Join(nodes.Join(id, 1, 2, 3), nodes.Join(id+3)))
	}
	require.NoError(t, nodes.Start(t.Context(), 1, 2, 3))
	s := withStubSource(t, nodes, "")
	s.createStubTopics(10, map[string]int{mirroredTopic: 12})
	s.createStubMirror(scriptMirror)
	s.start(scriptMirror, mirroredTopic)
	s.createMovedTopic(slices.Repeat([][]int32{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}}, 4)...)
	check := s.loadMovedTopic()

	require.NoError(t, nodes.Start(s.ctx, 4, 5, 6))
	testkit.AwaitWithin(t, 2*testTimeout, "the journal to spread", func() error {
		return nodes.Node(1).CheckJournalSpread(s.ctx, 6)
	})
	check(3)

	check = s.loadMovedTopic()
	require.NoError(t, nodes.Node(3).Kill9())
	require.NoError(t, os.RemoveAll(nodes.Node(3).DataDir()))
	require.NoError(t, nodes.Start(s.ctx, 3))
	check(3)
	for _, id := range nodes.IDs() {
		require.NoError(t, errors.Join(nodes.Node(id).Kill9(), nodes.Join(id)))
	}
	require.NoError(t, nodes.Start(s.ctx, nodes.IDs()...))
	s.awaitReplicas(3, movedTopic, mirroredTopic)
	s.checkServes(12)
}
