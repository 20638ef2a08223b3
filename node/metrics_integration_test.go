//go:build integration

package node_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestMetricsCountPartitionsOfAStoppedNode(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "replicated", 1, 3)
	testkit.CreateTopic(t, cl, "unreplicated", 3, 1) // one partition on each node
	await := func(metric string, ok func(int) bool) {
		t.Helper()
		testkit.Await(t, metric, func() error {
			resp, err := http.Get(c.Nodes[1].AdminURL() + "/metrics")
			require.NoError(t, err)
			defer resp.Body.Close()
			text, err := io.ReadAll(resp.Body)
			require.NoError(t, err)
			_, rest, _ := strings.Cut(string(text), "\n"+metric+" ")
			var value int
			if _, err := fmt.Sscan(rest, &value); err != nil || ok(value) {
				return err
			}
			return fmt.Errorf("the value is %d", value)
		})
	}
	await("kagami_cluster_offline_partitions", func(n int) bool { return n == 0 })
	await("kagami_cluster_under_replicated_partitions", func(n int) bool { return n == 0 })
	c.Stop(3)
	await("kagami_cluster_offline_partitions", func(n int) bool { return n == 1 })
	await("kagami_cluster_under_replicated_partitions", func(n int) bool { return n >= 2 })
}
