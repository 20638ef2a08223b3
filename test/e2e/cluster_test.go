//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// newClusterFixture returns a fixture that mirrors from the shared Apache Kafka cluster to a new
// multi-node Kagami cluster.
func newClusterFixture(t *testing.T, opts ClusterOptions) *fixture {
	t.Helper()
	return newClusterFixtureFor(t, sharedKafka(t), StartCluster(t, opts))
}

func newClusterFixtureFor(t *testing.T, source *kafka.Cluster, nodes *Cluster) *fixture {
	t.Helper()
	w := &fixture{t: t, source: source, nodes: nodes}
	w.connect(clusterTestTimeout)
	return w
}

const clusterTestTimeout = 20 * time.Minute

// awaitReplicas waits until every partition of the topics has the given number of replicas and
// their logs are identical.
func (fix *fixture) awaitReplicas(want int, topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(fix.t, fix.nodes.AwaitReplicas(ctx, fix.b, want, topics...))
}

// awaitLeaders waits until every partition of the topics is led by one of the nodes in by, and
// returns the leaders by topic and partition.
func (fix *fixture) awaitLeaders(topics []string, by ...int) map[string][]int32 {
	fix.t.Helper()
	out := map[string][]int32{}
	testkit.Await(fix.t, "the leaders", func() error {
		for _, topic := range topics {
			d, err := fix.b.Topic(fix.ctx, topic)
			if err != nil {
				return err
			}
			leaders := make([]int32, len(d.Partitions))
			for p, detail := range d.Partitions {
				if !slices.Contains(by, int(detail.Leader)) {
					return fmt.Errorf("%s-%d is led by node %d, want one of %v", topic, p, detail.Leader, by)
				}
				leaders[p] = detail.Leader
			}
			out[topic] = leaders
		}
		return nil
	})
	return out
}

// awaitStateAndLag waits until all partitions of the topics are in state and lag by at most
// lagMax records.
func (fix *fixture) awaitStateAndLag(mirror, state string, lagMax int64, topics ...string) {
	fix.t.Helper()
	testkit.Await(fix.t, fmt.Sprint(state, " with a lag of at most ", lagMax), func() error {
		ps, err := fix.partitionsOf(fix.ctx, mirror)
		if err != nil {
			return err
		}
		seen := map[string]bool{}
		for _, p := range ps {
			if !slices.Contains(topics, p.Topic) {
				continue
			}
			seen[p.Topic] = true
			if p.State != state || p.Lag > lagMax {
				return fmt.Errorf("%s-%d is %s with lag %d (%s)", p.Topic, p.Partition, p.State, p.Lag, p.ErrorText)
			}
		}
		if len(seen) != len(topics) {
			return fmt.Errorf("the mirror shows %v of %v", slices.Collect(maps.Keys(seen)), topics)
		}
		return nil
	})
}

// partitionsOf returns the status of a mirror's partitions. It uses a short timeout, because the
// request may go to a suspended node.
func (fix *fixture) partitionsOf(ctx context.Context, mirror string) ([]client.DescribedPartition, error) {
	ctx, cancel := context.WithTimeout(ctx, 8*time.Second)
	defer cancel()
	return Partitions(ctx, fix.adm, mirror)
}

// checkLeadership verifies that the nodes' metadata logs agree and assign only one leader per
// partition and epoch.
func (fix *fixture) checkLeadership() {
	fix.t.Helper()
	for _, id := range fix.nodes.IDs() {
		seen, err := fix.nodes.Node(id).CheckLeadership()
		require.NoError(fix.t, err, "node %d", id)
		require.Positive(fix.t, seen)
	}
	require.NoError(fix.t, fix.nodes.CompareMetadata(fix.nodes.IDs()...))
}

// killAndAwaitRecovery kills a node, waits until the other nodes mirror all partitions of the
// topics, and returns the elapsed time.
func (fix *fixture) killAndAwaitRecovery(mirror string, id int, topics ...string) time.Duration {
	fix.t.Helper()
	began := time.Now()
	require.NoError(fix.t, fix.nodes.Node(id).Kill9())
	fix.awaitLeaders(topics, fix.nodes.Others(id)...)
	fix.awaitFetching(mirror, topics...)
	return time.Since(began)
}

// awaitFetching waits until the log end offset of every partition advances. The source must be
// under load.
func (fix *fixture) awaitFetching(mirror string, topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	type at struct {
		topic     string
		partition int32
	}
	first := map[at]int64{}
	require.NoError(fix.t, testkit.Poll(ctx, func() error {
		ps, err := fix.partitionsOf(ctx, mirror)
		if err != nil {
			return err
		}
		var behind error
		count := 0
		for _, p := range ps {
			if !slices.Contains(topics, p.Topic) {
				continue
			}
			count++
			k := at{p.Topic, p.Partition}
			if p.DestinationOffset < 0 {
				behind = fmt.Errorf("%s-%d: %s", p.Topic, p.Partition, p.ErrorText)
				continue
			}
			if _, ok := first[k]; !ok {
				first[k] = p.DestinationOffset
			}
			if p.State != "MIRRORING" || p.DestinationOffset <= first[k] {
				behind = fmt.Errorf("%s-%d is %s at %d, was at %d",
					p.Topic, p.Partition, p.State, p.DestinationOffset, first[k])
			}
		}
		if behind == nil && count == 0 {
			return errors.New("no partition is described")
		}
		return behind
	}))
}

// Three nodes mirror Apache Kafka under load, and one of them is killed. The survivors serve three
// kinds of consumers and complete a failover. After the node returns, all replicas are identical.
func TestClusterMirrorsAndFailsOverAfterNodeLoss(t *testing.T) {
	t.Parallel()
	w := newClusterFixture(t, ClusterOptions{})
	topics := []string{"cm-a", "cm-b"}
	for _, topic := range topics {
		w.createTopic(topic, 3, 1, "segment.bytes=1048576")
	}
	w.createMirror("m")
	w.start("m", topics...)
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{
		Topics: topics, Size: 300, Pause: 10 * time.Millisecond, Burst: 9,
	})
	require.NoError(t, err)
	w.awaitFetching("m", topics...)
	leaders := w.awaitLeaders(topics, w.nodes.IDs()...)
	dead := int(leaders[topics[0]][0])
	t.Logf("partition leaders are %v; killing node %d", leaders, dead)
	t.Logf("mirroring resumed after %v", w.killAndAwaitRecovery("m", dead, topics...))
	require.NoError(t, load.Stop())
	w.awaitStateAndLag("m", "MIRRORING", 0, topics...)
	w.awaitEqual(topics...)
	alive := w.nodes.BootstrapOf(w.nodes.Others(dead)...)
	t.Run("kcat", func(t *testing.T) {
		kafka.RequireProgram(t, "kcat")
		for _, topic := range topics {
			w.checkSame("kcat "+topic, w.readWithKcat(w.source.Bootstrap(), topic, "read_committed"),
				w.readWithKcat(alive, topic, "read_committed"))
		}
	})
	for _, topic := range topics {
		w.checkSame("kgo "+topic, w.readWithKgo(w.source.Bootstrap(), topic, kgo.ReadCommitted()),
			w.readWithKgo(alive, topic, kgo.ReadCommitted()))
	}
	count := len(w.readWithKgo(alive, topics[0], kgo.ReadCommitted())[0])
	w.checkSame("console", w.readWithConsoleConsumer(w.source.Bootstrap(), topics[0], 0, "read_committed", count),
		w.readWithConsoleConsumer(alive, topics[0], 0, "read_committed", count))

	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", strings.Join(topics, ","))
	w.awaitState("m", "STOPPED", topics...)
	require.NoError(t, Produce(w.ctx, alive, topics[0], Records{Count: 100, Seed: 3}))
	require.NoError(t, w.nodes.Start(w.ctx, dead))
	w.awaitReplicas(3, topics...)
	require.NoError(t, Produce(w.ctx, w.nodes.Bootstrap(), topics[1], Records{Count: 100, Seed: 4}))
	w.awaitReplicas(3, append([]string{"__mirror_state"}, topics...)...)
	w.checkLeadership()
	d, err := w.adm.DescribeClusterMirrors(w.ctx, []string{"m"}, client.DescribeOptions{})
	require.NoError(t, err)
	require.Len(t, d.Mirrors["m"].Partitions, 6)
}
