//go:build integration

package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestQuarantineEntrySurvivesTheReplacementOfEveryDisk(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "default.replication.factor=3")
	source := newSite(t)
	at := func(id messages.NodeID) *site { return &site{t: t, node: c.Nodes[id], address: c.Nodes[id].Kafka()} }
	await := func(id messages.NodeID, line, want string) {
		testkit.Eventually(t, func() bool {
			_, out := at(id).tryKagami("", line)
			return strings.Contains(out, want)
		}, want)
	}
	mirrors, cl, _ := c.Connect(1)
	nodetest.CreateTopic(t, source.cl, "t", 1, 0, nil)
	nodetest.CreateMirror(t, mirrors, "m", map[string]*string{"bootstrap.servers": &source.address})
	nodetest.StartTopics(t, mirrors, source.node, "m", "t")
	at(1).mustRunTool("--stop --topics t --wait")
	nodetest.Produce(t, cl, "t", 3)
	at(1).mustRunTool("--start --topics t --force")
	await(1, "quarantine list", "1,2,3")
	want := at(1).kagami(exitOK, "", "quarantine export --topic t")
	require.Equal(t, 3, strings.Count(want, "\n"))

	// A damaged copy is not replaced until it has been deleted, so the warnings last.
	c.Stop(1)
	manifests, _ := filepath.Glob(filepath.Join(c.DataDir(1), "quarantine", "*", "manifest.json"))
	require.NoError(t, os.Remove(manifests[0]))
	c.Start(1)
	const lacks = "node 1 lacks its replica of 1 quarantine entry"
	await(2, "status", lacks)
	testkit.Eventually(t, func() bool {
		return strings.Contains(runClusterCommand(t, exitFailed, "wait", "--admin", c.Nodes[2].AdminURL(),
			"--timeout", "1s"), lacks)
	}, lacks)

	for id := messages.NodeID(1); id <= 3; id++ {
		c.Stop(id)
		require.NoError(t, os.RemoveAll(c.DataDir(id)))
		c.Start(id)
		runClusterCommand(t, exitOK, "wait", "--admin", c.Nodes[id].AdminURL(), "--timeout", testkit.Timeout.String())
		at(id).kagami(exitOK, "", "quarantine list", "1,2,3")
	}
	require.Equal(t, want, at(1).kagami(exitOK, "", "quarantine export --topic t"))
}
