//go:build integration

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/test/testkit"
)

// A node is suspended while more metadata and records are written than the journal retains. The
// other nodes continue without it, and it copies the missing data when it resumes.
func TestSuspendedNodeCatchesUpBeyondJournalRetention(t *testing.T) {
	t.Parallel()
	nodes := StartCluster(t, ClusterOptions{Properties: map[string]string{
		"kagami.journal.max.bytes": "1048576", "kagami.journal.checkpoint.interval.ms": "1000",
	}})
	checkNoExtraListeners(t, nodes)
	w := newClusterFixtureFor(t, nil, nodes)
	testkit.CreateTopic(t, w.b.cl, "small", 6, 3)
	w.awaitLeaders([]string{"small"}, nodes.IDs()...)
	stopped := w.nodeWithRole("controller", "", "small")
	require.NoError(t, nodes.Pause(stopped))
	alive := nodes.Others(stopped)
	w.awaitLeadersAmong(alive, "small")
	// Wait for a new controller, because requests to a suspended controller would hang.
	require.NoError(t, testkit.Poll(w.ctx, func() (err error) {
		w.viaNodes(alive, func(w *fixture) {
			m, requested := w.b.Admin.BrokerMetadata(w.ctx)
			if err = requested; err == nil && int(m.Controller) == stopped {
				err = fmt.Errorf("node %d is still the controller", stopped)
			}
		})
		return err
	}))
	w.viaNodes(alive, func(w *fixture) {
		for n := range 50 {
			began := time.Now()
			require.NoError(t, w.setLargeConfig("small", strings.TrimSuffix(strings.Repeat(fmt.Sprintf("%d:1,", 10+n), 6_000), ",")), "change %d", n)
			t.Logf("metadata change %d took %v", n, time.Since(began).Round(time.Millisecond))
		}
		for n := range 30 {
			require.NoError(t, Produce(w.ctx, nodes.BootstrapOf(alive...), "small", Records{Count: 100, Size: 10_000, From: 100 * n, Seed: uint64(n)}))
		}
	})
	require.NoError(t, nodes.Continue(stopped))
	w.awaitISR([]string{"small"}, nodes.IDs()...)
	w.awaitReplicas(3, "small")
	w.checkLeadership()
}

// setLargeConfig writes a large metadata record by setting a topic config that has no length
// limit.
func (fix *fixture) setLargeConfig(topic, value string) error {
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	return testkit.Poll(ctx, func() error {
		attempt, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		res, err := fix.b.Admin.AlterTopicConfigs(attempt, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: "follower.replication.throttled.replicas", Value: &value}}, topic)
		if err != nil {
			return err
		}
		_, err = res.On(topic, nil)
		if err == nil {
			err = res[0].Err
		}
		return err
	})
}
