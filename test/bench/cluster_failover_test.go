//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/test/e2e"
	"kagami/test/kafka"
)

// clusterTimeout bounds one measurement with three nodes.
const clusterTimeout = 10 * time.Minute

// TestClusterNodeLossRecoveryTime kills one of three nodes and measures how long it takes until every
// partition is mirroring again. It kills either a node that leads no journal stream or the node
// that leads the metadata stream.
//
//	KAGAMI_BENCH_CLUSTER_FAILOVER  partition counts (1000)
//	KAGAMI_BENCH_CLUSTER_RUNS      runs per case (3)
//	KAGAMI_BENCH_CLUSTER_VICTIM    "leads no" or "leads journal" (both)
func TestClusterNodeLossRecoveryTime(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	var all NodeLosses
	defer func() { all.Write(os.Stdout) }()
	for _, n := range envInts(t, "KAGAMI_BENCH_CLUSTER_FAILOVER", "1000") {
		t.Run(fmt.Sprintf("partitions=%d", n), func(t *testing.T) {
			w := newMirrorCluster(ctx, t, newFailoverSource(ctx, t, n), nil)
			for run := range envInt(t, "KAGAMI_BENCH_CLUSTER_RUNS", 3) {
				for _, victim := range []string{victimFollower, victimLeader} {
					if strings.Contains(victim, os.Getenv("KAGAMI_BENCH_CLUSTER_VICTIM")) {
						t.Run(fmt.Sprintf("%s/%d", strings.ReplaceAll(victim, " ", "-"), run), func(t *testing.T) {
							l := w.killAndMeasure(ctx, t, victim)
							all = append(all, l)
							t.Logf("%+v", l)
						})
					}
				}
			}
		})
	}
}

// These constants describe the node that is killed.
const (
	victimFollower = "leads no journal stream"
	victimLeader   = "leads journal streams"
)

// mirrorCluster is a cluster of three nodes that mirrors a source.
type mirrorCluster struct {
	source *failoverSource
	nodes  *e2e.Cluster
	adm    *client.Client
	topics []string
	n      int
}

// clusterProperties returns the node settings, including those in KAGAMI_BENCH_CLUSTER_SETTINGS.
func clusterProperties(more map[string]string) map[string]string {
	props := map[string]string{"kagami.pprof.enable": strconv.FormatBool(os.Getenv("KAGAMI_BENCH_PROFILE") != "")}
	maps.Copy(props, more)
	for pair := range strings.SplitSeq(os.Getenv("KAGAMI_BENCH_CLUSTER_SETTINGS"), ",") {
		if k, v, ok := strings.Cut(pair, "="); ok {
			props[k] = v
		}
	}
	return props
}

func newMirrorCluster(ctx context.Context, t *testing.T, source *failoverSource, props map[string]string) *mirrorCluster {
	t.Helper()
	return startMirroringOn(ctx, t, source, e2e.StartCluster(t, e2e.ClusterOptions{Properties: clusterProperties(props)}))
}

// startMirroringOn starts mirroring all source topics and waits until the nodes have caught up.
func startMirroringOn(ctx context.Context, t *testing.T, source *failoverSource, nodes *e2e.Cluster) *mirrorCluster {
	t.Helper()
	w := &mirrorCluster{source: source, topics: source.topics, n: source.n, nodes: nodes}
	var err error
	w.adm, err = w.nodes.Admin()
	require.NoError(t, err)
	t.Cleanup(w.adm.Close)
	bootstrap := source.node.Bootstrap()
	require.NoError(t, w.adm.CreateClusterMirror(ctx, failoverMirror, map[string]*string{"bootstrap.servers": &bootstrap}))
	from := map[string]client.TopicMetadata{}
	for _, d := range topicDetails(ctx, t, source.side, w.topics) {
		from[d.Topic] = client.TopicMetadata{ID: [16]byte(d.ID), Partitions: int32(len(d.Partitions))}
	}
	start := time.Now()
	for chunk := range slices.Chunk(w.topics, 100) {
		res, err := w.adm.StartMirrorTopics(ctx, failoverMirror, chunk, client.StartOptions{TopicMetadata: from})
		require.NoError(t, err)
		require.NoError(t, res.Err())
	}
	t.Logf("start request completed after %s", formatSeconds(time.Since(start)))
	w.awaitCaughtUp(ctx, t)
	t.Logf("caught up after %s", formatSeconds(time.Since(start)))
	return w
}

// awaitCaughtUp waits until the nodes have reached the source's log end offsets.
func (c *mirrorCluster) awaitCaughtUp(ctx context.Context, t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(ctx, clusterTimeout, errors.New("timed out waiting for the mirror to catch up"))
	defer cancel()
	want, err := sourceEndOffsets(ctx, c.source.node, topicDetails(ctx, t, c.source.side, c.topics))
	require.NoError(t, err)
	watch, err := newRecoveryWatcher(c.runningNodes(), -2, c.topics, want, &NodeLoss{})
	require.NoError(t, err)
	defer watch.close()
	require.NoError(t, watch.run(ctx, time.Now()))
}

func (c *mirrorCluster) runningNodes() []*e2e.Node {
	var out []*e2e.Node
	for _, id := range c.nodes.Running() {
		out = append(out, c.nodes.Node(id))
	}
	return out
}

// leaderCounts returns the number of partitions that each node leads.
func (c *mirrorCluster) leaderCounts(ctx context.Context, t *testing.T) map[int]int {
	t.Helper()
	side, err := c.nodes.Side()
	require.NoError(t, err)
	defer side.Close()
	led := map[int]int{}
	for _, d := range topicDetails(ctx, t, side, c.topics) {
		for _, p := range d.Partitions {
			led[int(p.Leader)]++
		}
	}
	return led
}

// awaitBalanced waits until the node leads at least a quarter of the partitions, and returns their
// number.
func (c *mirrorCluster) awaitBalanced(ctx context.Context, t *testing.T, id int) int {
	t.Helper()
	led := 0
	require.NoError(t, kafka.Poll(ctx, func() error {
		if led = c.leaderCounts(ctx, t)[id]; led < c.n/4 {
			return fmt.Errorf("node %d leads %d of %d partitions", id, led, c.n)
		}
		return nil
	}))
	return led
}

// busiestStreamLeader returns the node that leads the most journal streams. The metadata stream
// counts for more than all other streams together.
func (c *mirrorCluster) busiestStreamLeader(ctx context.Context, t *testing.T) int {
	t.Helper()
	rows, err := c.runningNodes()[0].Query(ctx, "journal")
	require.NoError(t, err)
	leads, most := map[int]int{}, 0
	for _, row := range rows {
		node, ok := row["streamLeader"].(float64)
		require.True(t, ok, "%v", row)
		if leads[int(node)]++; row["shard"] == "meta" {
			leads[int(node)] += len(rows)
		}
	}
	for node, n := range leads {
		if most == 0 || n > leads[most] {
			most = node
		}
	}
	t.Logf("streams led per node, counting the metadata stream as %d: %v", len(rows), leads)
	return most
}

// killAndMeasure kills a node, measures the recovery and then restarts the node.
func (c *mirrorCluster) killAndMeasure(ctx context.Context, t *testing.T, victim string) NodeLoss {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(ctx, clusterTimeout, errors.New("the run timed out"))
	defer cancel()
	const restarted = 3
	// Restart one node to get a node that leads no journal stream. A clean shutdown hands its
	// streams to other leaders, and they do not move back.
	require.NoError(t, c.nodes.Node(restarted).Stop())
	require.NoError(t, c.nodes.Start(ctx, restarted))
	c.awaitCaughtUp(ctx, t)
	dead := restarted
	if victim == victimLeader {
		dead = c.busiestStreamLeader(ctx, t)
	}
	l := NodeLoss{Partitions: c.n, Victim: victim, Led: c.awaitBalanced(ctx, t, dead)}
	awaitSteadyCPU(ctx, t, c.nodes)
	survivors := slices.DeleteFunc(c.runningNodes(), func(n *e2e.Node) bool { return n == c.nodes.Node(dead) })
	topics := topicDetails(ctx, t, c.source.side, c.topics)
	want, err := sourceEndOffsets(ctx, c.source.node, topics)
	require.NoError(t, err)
	for _, ps := range want {
		for n := range ps {
			ps[n]++
		}
	}
	watch, err := newRecoveryWatcher(survivors, dead, c.topics, want, &l)
	require.NoError(t, err)
	defer watch.close()
	before := cpuOf(t, survivors)
	profiled := startProfiles(ctx, t, fmt.Sprintf("loss-%d", c.n), "profile?seconds=8", survivors[0])
	start := time.Now()
	require.NoError(t, c.nodes.Node(dead).Kill9())
	_, err = ProbeWritable(ctx, ProbeOptions{Bootstrap: c.source.node.Bootstrap(), Topics: topics, Start: start})
	require.NoError(t, err)
	require.NoError(t, watch.run(ctx, start))
	l.CPU = cpuOf(t, survivors) - before
	for _, n := range survivors {
		if at := firstLogged(n.Process().Log(), start, "live nodes changed"); !at.IsZero() && (l.Detected == 0 || at.Sub(start) < l.Detected) {
			l.Detected = at.Sub(start)
		}
	}
	profiled()
	for i, n := range survivors {
		saveLog(t, n, fmt.Sprintf("loss-%d", i))
	}
	require.NoError(t, c.nodes.Start(ctx, dead))
	c.awaitCaughtUp(ctx, t)
	return l
}
