//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The source elects new leaders before, during and after the restart of a destination leader. All
// replicas must end up identical to the source, and the destination's leader epochs must never
// decrease or fall behind the source's. KAGAMI_CLUSTER_ELECTIONS sets the number of rounds.
func TestReplicasConvergeAfterLeaderChangesOnBothClusters(t *testing.T) {
	t.Parallel()
	times := EnvInt(t, "KAGAMI_CLUSTER_ELECTIONS", 1)
	w := newClusterFixture(t, ClusterOptions{})
	const topic, partitions = "elections", 3
	w.createTopic(topic, partitions, 2, "segment.bytes=1048576")
	w.createMirror("m")
	w.start("m", topic)
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{
		Topics: []string{topic}, Size: 300, Pause: 20 * time.Millisecond, Burst: 6,
	})
	require.NoError(t, err)
	epochs := w.watchClusterEpochs("m", topic)
	defer epochs.stop()
	elect := func() {
		t.Helper()
		for p := range int32(partitions) {
			leader, _, err := w.source.Leader(w.ctx, topic, p)
			require.NoError(t, err)
			require.NoError(t, w.source.ElectLeader(w.ctx, topic, p, 3-leader)) // Alternate between brokers 1 and 2.
		}
	}
	for range times {
		w.awaitFetching("m", topic)
		elect()
		w.awaitFetching("m", topic)
		id := w.nodeWithRole("leader", "m", topic)
		require.NoError(t, w.nodes.Node(id).Stop())
		elect()
		alive := w.nodes.Others(id)
		w.awaitLeadersAmong(alive, topic)
		w.awaitFetchingOn("m", alive, topic)
		elect()
		require.NoError(t, w.nodes.Start(w.ctx, id))
		w.awaitISR([]string{topic}, w.nodes.IDs()...)
		elect()
		w.awaitFetchingOn("m", w.nodes.IDs(), topic)
	}
	require.NoError(t, load.Stop())
	w.awaitStateAndLag("m", "MIRRORING", 0, topic)
	w.awaitEqual(topic)
	w.awaitReplicas(3, topic)
	epochs.check(t)
	w.checkLeadership()
	_, sourceEpoch, err := w.source.Leader(w.ctx, topic, 0)
	require.NoError(t, err)
	require.GreaterOrEqual(t, int(sourceEpoch), 4*times, "too few elections on the source")
}
