//go:build integration

package node_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func awaitAllReady(c *nodetest.Cluster) {
	c.T.Helper()
	for id, n := range c.Nodes {
		testkit.Await(c.T, fmt.Sprintf("node %d is ready", id), func() error {
			return n.Queries().Ready(c.T.Context())
		})
	}
}

// An upgrade of a node pool with local disks wipes the next node as soon as all are ready.
func TestWipingEachNodeOnceAllAreReadyLosesNothing(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3})
	c.Start(1, 2, 3)
	cl := testkit.Client(t, c.Nodes[1].Kafka(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	testkit.CreateTopic(t, cl, "t", 1, -1)
	records := make([]*kgo.Record, 3000)
	for i := range records {
		records[i] = &kgo.Record{Topic: "t", Value: make([]byte, 10_000)}
	}
	require.NoError(t, cl.ProduceSync(t.Context(), records...).FirstErr())
	awaitJournalTrimmed(c, 1)
	for _, id := range []messages.NodeID{1, 2, 3} {
		c.Stop(id)
		require.NoError(t, os.RemoveAll(c.DataDir(id)))
		c.Start(id)
		awaitAllReady(c)
		r, err := c.Nodes[id].Replicas.Get(messages.TopicPartition{Topic: "t"})
		require.NoError(t, err)
		require.EqualValues(t, len(records), r.Log().End(), "node %d", id)
	}
	_, cl, adm := c.Connect(1)
	require.EqualValues(t, len(records), nodetest.EndOffset(t, adm, "t"))

	// Every node has now missed a part of the topic's history, but none of a new partition's.
	added, err := adm.CreatePartitions(t.Context(), 1, "t")
	require.NoError(t, err)
	require.NoError(t, added.Error())
	require.NoError(t, testkit.AwaitTopic(t.Context(), cl, "t", 2))
}

// awaitJournalTrimmed waits until the first journal shard has dropped all messages that it has now.
func awaitJournalTrimmed(c *nodetest.Cluster, by messages.NodeID) {
	c.T.Helper()
	st, err := c.Nodes[by].Streams.Lookup(c.T.Context(), "0")
	require.NoError(c.T, err)
	_, last, err := st.Bounds(c.T.Context())
	require.NoError(c.T, err)
	testkit.Eventually(c.T, func() bool {
		first, _, err := st.Bounds(c.T.Context())
		return err == nil && first > last
	})
}

func TestNodeWithIncompleteReplicaServesClientsButIsNotReady(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "intact", 1, -1)
	testkit.CreateTopic(t, cl, "pair", 1, 2)
	nodetest.Produce(t, cl, "pair", 10)
	testkit.Eventually(t, func() bool { return c.Nodes[1].Store.Image().Topic("pair") != nil })
	holders := c.Nodes[1].Store.Image().Topic("pair").Partitions[0].Replicas
	damaged := holders[0]
	complete := holders[1]
	bystander := messages.NodesExcept([]messages.NodeID{1, 2, 3}, holders)[0]
	c.AwaitEqualReplicas("pair", 1, damaged, complete)
	c.Stop(damaged)
	c.Stop(complete)
	require.NoError(t, os.RemoveAll(filepath.Join(c.DataDir(damaged), "pair-0")))

	c.Start(damaged)
	testkit.Await(t, "the node names its incomplete replica", func() error {
		if err := c.Nodes[damaged].Queries().Ready(t.Context()); err == nil ||
			!strings.Contains(err.Error(), "copy 1 replica") {
			return fmt.Errorf("readiness is %v", err) //nolint:errorlint // err can be nil
		}
		return nil
	})
	_, cl, _ = c.Connect(damaged)
	nodetest.Produce(t, cl, "intact", 1)
	testkit.Await(t, "the other node is ready", func() error { return c.Nodes[bystander].Queries().Ready(t.Context()) })

	c.Start(complete)
	awaitAllReady(c)
	c.AwaitEqualReplicas("pair", 1, damaged, complete)
}
