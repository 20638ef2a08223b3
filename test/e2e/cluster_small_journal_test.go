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

	"kagami/test/kafka/stub"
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
			require.NoError(t, w.setLargeConfig("small",
				strings.TrimSuffix(strings.Repeat(fmt.Sprintf("%d:1,", 10+n), 6_000), ",")), "change %d", n)
			t.Logf("metadata change %d took %v", n, time.Since(began).Round(time.Millisecond))
		}
		for n := range 12 {
			require.NoError(t, Produce(w.ctx, nodes.BootstrapOf(alive...), "small", Records{
				Count: 100, Size: 10_000, From: 100 * n, Seed: uint64(n),
			}))
		}
	})
	require.NoError(t, nodes.Continue(stopped))
	w.awaitISR([]string{"small"}, nodes.IDs()...)
	w.awaitReplicas(3, "small")
	w.checkLeadership()
}

// The last records of a one-replica topic are only in the journal when its node dies. They must
// neither keep the journal from being trimmed nor be lost.
func TestDeadOnlyReplicaDoesNotFillJournal(t *testing.T) {
	t.Parallel()
	s := withStubSource(t, StartCluster(t, ClusterOptions{Properties: map[string]string{
		"kagami.journal.max.bytes": "16777216", "kagami.journal.checkpoint.interval.ms": "2000",
	}}), "")
	s.createStubTopics(20, map[string]int{"mirrored": 3})
	s.createStubMirror("m")
	s.start("m", "mirrored")
	s.awaitReplicas(3, "mirrored")
	s.createLocalTopic("alone", 1, 1)
	s.createLocalTopic("busy", 3, 3)
	dead := int(s.awaitLeaders([]string{"alone"}, s.nodes.IDs()...)["alone"][0])
	alive := s.nodes.Others(dead)
	// Batches of 30 kB travel inside the journal.
	require.NoError(t, Produce(s.ctx, s.nodes.Bootstrap(), "alone", Records{Count: 6_000, Size: 1_000, PerFlush: 30}))
	require.NoError(t, s.nodes.Node(dead).Kill9())
	s.awaitLeadersAmong(alive, "busy", "mirrored")

	ctx, cancel := context.WithTimeout(s.ctx, 2*testkit.Timeout)
	defer cancel()
	require.NoError(t, Produce(ctx, s.nodes.BootstrapOf(alive...), "busy", Records{
		Count: 30_000, Size: 1_000, PerFlush: 30,
	}))
	s.script.Update(func(st *stub.State) { st.Topics["mirrored"].Partitions[0].Fill(20) })
	s.viaNodes(alive, func(w *fixture) {
		testkit.Await(w.t, "the mirror continues", func() error {
			if end := w.allEnds([]string{"mirrored"})["mirrored"][0].End; end != 40 {
				return fmt.Errorf("the log ends at %d", end)
			}
			return nil
		})
		w.stop("m", "mirrored")
	})
	require.NoError(t, Produce(ctx, s.nodes.BootstrapOf(alive...), "mirrored", Records{Count: 10}))

	require.NoError(t, s.nodes.Start(s.ctx, dead))
	require.NoError(t, Produce(ctx, s.nodes.Bootstrap(), "alone", Records{Count: 1, From: 6_000}))
	require.Len(t, s.readValues(s.nodes.BootstrapOf(dead), "alone", 0, s.allEnds([]string{"alone"})["alone"][0]), 6_001)
	s.awaitReplicas(3, "busy", "mirrored")
}

// setLargeConfig writes a large metadata record by setting a topic config that has no length
// limit.
func (fix *fixture) setLargeConfig(topic, value string) error {
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	return testkit.Poll(ctx, func() error {
		attempt, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		res, err := fix.b.Admin.AlterTopicConfigs(attempt, []kadm.AlterConfig{{
			Op: kadm.SetConfig, Name: "follower.replication.throttled.replicas", Value: &value,
		}}, topic)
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
