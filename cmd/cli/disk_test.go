package cli

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
)

func incompressible(topic string, bytes int) *kgo.Record {
	r := &kgo.Record{Topic: topic, Value: make([]byte, bytes)}
	_, _ = rand.Read(r.Value)
	return r
}

func adminPage(t *testing.T, n *nodetest.Node, path string) string {
	t.Helper()
	resp, err := http.Get(n.AdminURL() + path)
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return string(body)
}

// produceOnce writes one record without retries, and returns the broker's error.
func produceOnce(t *testing.T, address, topic string, bytes int) error {
	t.Helper()
	cl := testkit.Client(t, address, kgo.RecordRetries(0), kgo.DisableIdempotentWrite())
	defer cl.Close()
	return cl.ProduceSync(t.Context(), incompressible(topic, bytes)).FirstErr()
}

func TestFailoverWorksAfterTheMirrorHasFilledTheDisk(t *testing.T) {
	t.Parallel()
	a, b := mirroredSites(t)
	b.node.Disk.Resize(8 << 20)
	testkit.CreateTopic(t, a.cl, "logs", 1, 1)
	for range 24 {
		require.NoError(t, a.cl.ProduceSync(t.Context(), incompressible("logs", 500<<10)).FirstErr())
	}
	b.mustRunTool("--start --topics logs")
	disk := fmt.Sprintf("the disk of node %d (%s)", b.node.Config.NodeID, b.dir)
	b.awaitStatus(exitFailed, "is at risk: logs-0: low disk space: "+disk)
	b.awaitStatus(exitFailed, "Warning: "+disk)
	require.Contains(t, adminPage(t, b.node, "/healthz/mirrors"), disk)
	require.Contains(t, adminPage(t, b.node, "/api/console/overview"), `"disks":["`+disk)
	require.NotContains(t, b.mustRunTool("--describe"), "FAILED")

	b.kagami(exitOK, "", "failover --yes --topics t")
	require.NoError(t, produceOnce(t, b.address, "t", 100<<10), "applications have room")

	b.node.Disk.Fill()
	b.awaitStatus(exitFailed, "producing to it stops")
	require.ErrorIs(t, produceOnce(t, b.address, "t", 1), kerr.KafkaStorageError)
	testkit.Await(t, "produce names the disk", func() error { // the lookup is brief, so a busy machine can miss it
		if _, out := b.tryKagami("x\n", "topic produce t --timeout 500ms"); !strings.Contains(out, disk) {
			return errors.New(out)
		}
		return nil
	})
	b.kagami(exitOK, "", "topic consume t --group g", "v19")

	b.node.Disk.Free()
	b.node.Disk.Resize(1 << 30)
	testkit.Eventually(t, func() bool { return nodetest.EndOffset(t, b.adm, "logs") == 24 }, "mirroring resumes")
	require.NoError(t, produceOnce(t, b.address, "t", 1))

	b.node.Disk.Fill()
	b.awaitStatus(exitFailed, "producing to it stops")
	b.kagami(exitOK, "", "failover --yes --topics logs")
	b.kagami(exitOK, "", "topic delete logs --yes")
}

func TestOneFullDiskOfThreeStopsOnlyItsReplicas(t *testing.T) {
	sample.Skip(t, "TestFailoverWorksAfterTheMirrorHasFilledTheDisk")
	t.Parallel()
	c := nodetest.StartCluster(t)
	_, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 1, 3)
	require.NoError(t, cl.ProduceSync(t.Context(), incompressible("t", 500<<10)).FirstErr())
	c.AwaitEqualReplicas("t", 1, 1, 2)
	c.AwaitEqualReplicas("t", 1, 1, 3)
	leader := func() messages.NodeID { return c.Nodes[1].Store.Image().Topic("t").Partitions[0].Leader }
	awaitWarnings := func(count int) {
		for _, n := range c.Nodes {
			testkit.Eventually(t, func() bool {
				return strings.Count(adminPage(t, n, "/healthz/mirrors"), "the disk of node") == count
			})
		}
	}
	full := leader()
	stored, err := c.Nodes[full].Replicas.Get(messages.TopicPartition{Topic: "t"})
	require.NoError(t, err)
	c.Disk(full).Fill()
	awaitWarnings(1)

	nodetest.Produce(t, cl, "t", 5) // small appends, which normally travel through the journal
	testkit.Eventually(t, func() bool { return leader() != full }, "node 1 learns of the new leader")
	require.EqualValues(t, 1, stored.Log().End(), "the full disk stores no more records")

	// With two full disks there is no majority.
	second := leader()%3 + 1
	if second == full {
		second = full%3 + 1
	}
	c.Disk(second).Fill()
	awaitWarnings(2)
	require.ErrorIs(t, produceOnce(t, c.Nodes[1].Kafka(), "t", 1), kerr.KafkaStorageError)

	// Deleting records frees the active segment on every node, also on the one that is out of sync.
	var end kadm.Offsets
	end.AddOffset("t", 0, 6, -1)
	deleted, err := adm.DeleteRecords(t.Context(), end)
	require.NoError(t, errors.Join(err, deleted.Error()))
	for id, n := range c.Nodes {
		r, err := n.Replicas.Get(messages.TopicPartition{Topic: "t"})
		require.NoError(t, err)
		testkit.Eventually(t, func() bool { return r.Log().SizeBytes() == 0 }, "node %d frees the space", id)
	}

	c.Disk(second).Free()
	awaitWarnings(1)
	nodetest.Produce(t, cl, "t", 5)
	c.Disk(full).Free()
	c.AwaitEqualReplicas("t", 1, full, second)
}
