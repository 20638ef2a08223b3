//go:build integration

package cli

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/testkit"
)

func TestAuditOutlastsSnapshotsAndAReplacedDisk(t *testing.T) {
	t.Parallel()
	c, _ := startMirroringCluster(t)
	before := time.Now().UnixMilli()
	(&site{t: t, address: c.Nodes[1].Kafka()}).kagami(exitOK, "", "failover --yes")
	failedOver := c.Nodes[1].Store.Image().Offset()
	for round := range 24 {
		var cmd messages.AlterConfigs
		change := messages.ConfigChange{Name: "consumer.session.timeout.ms", Value: new(fmt.Sprint(50_000 + round))}
		for i := range 1000 {
			cmd.Resources = append(cmd.Resources, messages.ResourceChange{
				Type: messages.ResourceGroup, Name: fmt.Sprint("g", i), Changes: []messages.ConfigChange{change},
			})
		}
		testkit.Await(t, "1,000 metadata records", func() error {
			return c.Nodes[1].Controller.Submit(t.Context(), messages.Requester{}, cmd).Failure()
		})
	}
	replaced, _ := c.Nodes[1].Store.Image().Coordinator(messages.MirrorStateTopic, "m")
	c.Stop(replaced)
	require.NoError(t, os.RemoveAll(c.DataDir(replaced)))
	c.Start(replaced)
	runClusterCommand(t, exitOK, "wait", "--admin", c.Nodes[replaced].AdminURL(), "--timeout", testkit.Timeout.String())
	require.Greater(t, metadataLogStart(t, c.Nodes[replaced]), failedOver)

	for id, n := range c.Nodes {
		for _, place := range []string{"--bootstrap-server=" + n.Kafka(), "--data=" + c.DataDir(id)} {
			require.Equal(t, doneCommands("mirror create", "start", "failover"), auditedCommands(t, place), place)
			code, out, errs := runKagami(t, "audit", "--mirror", "m", "--json", "--at", fmt.Sprint(before-1), place)
			require.Equal(t, exitOK, code, errs)
			require.Regexp(t, `"state":"MIRRORING".*"desired":"active"`, out, place)
		}
		require.Contains(t, adminPage(t, n, "/api/console/stop-requests?mirror=m"), "User:ANONYMOUS")
	}
}
