//go:build integration

package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestConsoleShowsTheWholeClusterFromAnyNode(t *testing.T) {
	t.Parallel()
	// __mirror_state has a single replica, so two of the three nodes must read the mirror's history
	// from another node.
	c, src := startMirroringCluster(t, 6, "mirror.state.topic.replication.factor=1")
	mirroring := time.Now().UTC().Format(time.RFC3339Nano)
	_, _, source := nodetest.Connect(t, src.Kafka())
	var offsets kadm.Offsets
	offsets.AddOffset("t", 0, 20, -1)
	testkit.Await(t, "an offset commit", func() error {
		return source.CommitAllOffsets(t.Context(), "billing", offsets)
	})
	awaitConsole(t, c.Nodes[1], "partitions", `"endOffset":20`)
	// A purge of more than half of the topic would put the mirror at risk.
	_, err := source.DeleteRecords(t.Context(), kadm.OffsetsList{{Topic: "t", At: 5}}.Offsets())
	require.NoError(t, err)
	for _, n := range c.Nodes {
		awaitConsole(t, n, "overview", `"level":"protected".*"states":{"MIRRORING":6},"offsetsAgeMs":\d`)
		awaitConsole(t, n, "topics", `"level":"protected".*"partitions":6,.*"offsetsAgeMs":\d`)
		awaitConsole(t, n, "partitions?level=protected", `"total":6`)
		awaitConsole(t, n, "groups", `"group":"billing".*"lag":0,"resumed":false`)
		awaitConsole(t, n, "quarantine", `"reason":"source-deleted".*"nodes":\[1,2,3\]`)
	}

	mirrors, _, _ := c.Connect(1)
	nodetest.StopTopics(t, mirrors, "t")
	for _, n := range c.Nodes {
		awaitConsole(t, n, "events?mirror=m&search=finish-stop", `"total":6,.*"incidents":`)
		awaitConsole(t, n, "overview?range=1h",
			`"failover":{"topics":1,"pattern":"t","timeMs":[1-9].*"lost":\["0 records known to be missing.*"chart":\[{`)
		awaitConsole(t, n, "stop-requests?mirror=m", `"principal":"User:ANONYMOUS"`)
		awaitConsole(t, n, "replay?mirror=m&at="+mirroring, `"states":{"MIRRORING":6}`)
		awaitConsole(t, n, "events?mirror=x", `no history found for x \(known mirrors: m\)`)
	}

	coordinator, _ := c.Nodes[1].Store.Image().Coordinator(messages.MirrorStateTopic, "m")
	c.Stop(coordinator)
	survivor := c.Nodes[coordinator%3+1]
	awaitConsole(t, survivor, "overview", fmt.Sprintf(`"unreachable":\[%d\]`, coordinator))
	awaitConsole(t, survivor, "events?mirror=m", `^read __mirror_state-\d from its leader`)
}
