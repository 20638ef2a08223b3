//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
)

// kafka-cluster prints the cluster id, and fails to unregister a node that is unknown or still
// running.
func TestKafkaClusterToolWorksAgainstNode(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	ctx, n := startGroupNode(t)
	res, err := JavaTool(ctx, kafka.ClusterTool, "cluster-id", "--bootstrap-server", n.Bootstrap())
	require.NoError(t, err)
	require.Contains(t, res.Stdout, "Cluster ID: ")
	for id, why := range map[string]string{"99": "node 99 is not in this cluster", "1": "node 1 is alive"} {
		_, err := JavaTool(ctx, kafka.ClusterTool, "unregister", "--id", id, "--bootstrap-server", n.Bootstrap())
		require.ErrorContains(t, err, why)
	}
}
