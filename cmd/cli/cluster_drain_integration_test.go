//go:build integration

package cli

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestDrainRefusesToLoseTheLastCopyOfAQuarantineEntry(t *testing.T) {
	t.Parallel()
	ids := []messages.NodeID{1, 2, 3, 4, 5}
	c := nodetest.NewCluster(t, ids, "default.replication.factor=2")
	source := newSite(t)
	c.Start(ids...)
	mirrors, cl, _ := c.Connect(1)
	b := &site{t: t, node: c.Nodes[1], address: c.Nodes[1].Kafka()}
	nodetest.CreateTopic(t, source.cl, "t", 1, 0, nil)
	nodetest.CreateMirror(t, mirrors, "m", map[string]*string{"bootstrap.servers": &source.address})
	nodetest.StartTopics(t, mirrors, source.node, "m", "t")
	b.mustRunTool("--stop --topics t --wait")
	nodetest.Produce(t, cl, "t", 3)
	b.mustRunTool("--start --topics t --force")
	var entry client.QuarantineEntry
	testkit.Eventually(t, func() bool {
		if q, err := mirrors.ListQuarantine(t.Context(), "t"); err == nil && len(q.Entries) == 1 {
			entry = q.Entries[0]
		}
		return len(entry.Nodes) == 2
	}, "an entry on both replicas")
	drain := func(code int, node int32) string {
		return runClusterCommand(t, code, "drain", fmt.Sprint(node), "--bootstrap-server", b.address)
	}

	require.Contains(t, drain(exitOK, entry.Nodes[0]), "is drained")
	out := drain(exitFailed, entry.Nodes[1])
	require.Regexp(t, entry.ID+` has offsets \d to \d of t-0 \(local-records\)`, out)
	require.Contains(t, out, "kagami quarantine drop")
	require.False(t, c.Nodes[1].Store.Image().Cordoned(messages.NodeID(entry.Nodes[1])))

	_, err := b.runKagami("quarantine", "drop", "--yes", "--topic", "t", "--id", entry.ID)
	require.NoError(t, err)
	require.Contains(t, drain(exitOK, entry.Nodes[1]), "is drained")
}
