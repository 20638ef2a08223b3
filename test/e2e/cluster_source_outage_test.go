//go:build integration

package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// All three nodes restart while the source is down, so every partition exhausts its retries. When
// the source returns, mirroring resumes automatically and without truncation.
func TestClusterRestartsDuringSourceOutage(t *testing.T) {
	t.Parallel()
	const limit = 10
	source := kafka.Start(t, kafka.Options{Version: kafka.V44})
	nodes := StartCluster(t, ClusterOptions{Properties: map[string]string{
		"mirror.failed.retry.max.attempts": fmt.Sprint(limit), "mirror.failed.retry.initial.backoff.ms": "10",
		"mirror.metadata.refresh.interval.ms": "1000",
	}})
	w := newClusterFixtureFor(t, source, nodes)
	w.createTopic("outage", 6, 1)
	w.produceToSource("outage", Records{Count: 600, Size: 100, Seed: 1})
	w.createMirror("m")
	w.start("m", "outage")
	w.awaitEqual("outage")

	require.NoError(t, source.Stop(1))
	for _, id := range nodes.IDs() {
		if id == 2 {
			require.NoError(t, nodes.Node(id).Kill9())
		} else {
			require.NoError(t, nodes.Node(id).Stop())
		}
		require.NoError(t, nodes.Start(w.ctx, id))
		w.awaitISR([]string{"outage"}, nodes.IDs()...)
	}
	every := func(what string, is func(p client.DescribedPartition) bool) {
		t.Helper()
		testkit.Await(t, what, func() error {
			ps, err := w.partitionsOf(w.ctx, "m")
			if err != nil {
				return err
			}
			for _, p := range ps {
				if !is(p) {
					return fmt.Errorf("%s-%d is not %s: %s, attempt %d, %d records truncated (%s)",
						p.Topic, p.Partition, what, p.State, p.RetryAttempt, p.TruncatedRecords, p.ErrorText)
				}
			}
			if len(ps) != 6 {
				return fmt.Errorf("%d partitions are shown", len(ps))
			}
			return nil
		})
	}
	every("out of retries", func(p client.DescribedPartition) bool {
		return p.State == "FAILED" && p.RetryAttempt == limit
	})

	require.NoError(t, source.Restart(w.ctx, 1))
	w.produceToSource("outage", Records{Count: 600, Size: 100, From: 600, Seed: 2})
	every("mirrored again", func(p client.DescribedPartition) bool {
		return p.State == "MIRRORING" && p.RetryAttempt == 0 && p.TruncatedRecords == 0
	})
	w.awaitEqual("outage")
	w.awaitReplicas(3, "outage")
	w.checkLeadership()
}
