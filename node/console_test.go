package node_test

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// awaitConsole waits until the JSON of a console view matches a regular expression.
func awaitConsole(t *testing.T, n *nodetest.Node, view, pattern string) {
	t.Helper()
	testkit.Await(t, fmt.Sprintf("%s in %s of node %d", pattern, view, n.Config.NodeID), func() error {
		resp, err := http.Get(n.AdminURL() + "/api/console/" + view)
		require.NoError(t, err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		if !regexp.MustCompile(pattern).Match(body) {
			return fmt.Errorf("%s", body)
		}
		return nil
	})
}

func TestConsoleReplaysFromMetadataSnapshot(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		// Encrypting a stored secret makes the node replace its metadata log with a snapshot.
		nodetest.SetSCRAM(t, p.DstClient, "alice", "alice-4711")
		nodetest.Stop(t, p.Dst)
		n := nodetest.Start(t, p.Dst.Config.DataDir, "kagami.secrets.key.file="+keyFile(t, newSecretsKey(t)))
		testkit.Eventually(t, func() bool { return n.MetadataReplica.Log().LogStart() > 0 })
		awaitConsole(t, n, "events?mirror=m", `start by User:ANONYMOUS`)
		mirrors, _, _ := nodetest.Connect(t, n.Kafka())
		nodetest.StopTopics(t, mirrors, "t")
		awaitConsole(t, n, "events?mirror=m&search=finish-stop", `"total":2,.*"incidents":`)
		awaitConsole(t, n, "replay?mirror=m&at="+time.Now().UTC().Format(time.RFC3339Nano),
			`"states":{"MIRRORING":1,"STOPPED":2}`)
	})
}
