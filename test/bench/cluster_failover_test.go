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
	"kagami/test/testkit"
)

// clusterTimeout bounds one measurement with three nodes.
const clusterTimeout = 10 * time.Minute

// measureKills kills each of three nodes in turn and measures how long it takes until every
// partition is mirroring again. The source is a Kagami node, which creates partitions quickly.
func (b *targets) measureKills(t *testing.T) {
	n := e2e.EnvInt(t, "KAGAMI_BENCH_KILL_PARTITIONS", 1000)
	c := startMirroringOn(b.ctx, t, newFailoverSource(b.ctx, t, n), startNodes(t, "", 3, nil))
	for _, id := range c.nodes.IDs() {
		l := c.killAndMeasure(b.ctx, t, id)
		b.add(fmt.Sprintf("kill -9 of node %d until %d partitions fetch again, s", id, n), l.Fetching.Seconds(),
			atMost(4), l.String())
	}
}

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

// startMirroringOn starts mirroring all source topics and waits until the nodes have caught up.
func startMirroringOn(ctx context.Context, t *testing.T, source *failoverSource, nodes *e2e.Cluster) *mirrorCluster {
	t.Helper()
	w := &mirrorCluster{source: source, topics: source.topics, n: source.n, nodes: nodes}
	var err error
	w.adm, err = w.nodes.Admin()
	require.NoError(t, err)
	t.Cleanup(w.adm.Close)
	bootstrap := source.node.Bootstrap()
	require.NoError(t,
		w.adm.CreateClusterMirror(ctx, failoverMirror, map[string]*string{"bootstrap.servers": &bootstrap}))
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
	ctx, cancel := context.WithTimeoutCause(ctx, clusterTimeout,
		errors.New("timed out waiting for the mirror to catch up"))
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

// awaitBalanced waits until node id leads at least a quarter of the partitions. It returns the
// number of partitions that the node leads.
func (c *mirrorCluster) awaitBalanced(ctx context.Context, t *testing.T, id int) int {
	t.Helper()
	led := 0
	require.NoError(t, testkit.Poll(ctx, func() error {
		if led = c.leaderCounts(ctx, t)[id]; led < c.n/4 {
			return fmt.Errorf("node %d leads %d of %d partitions", id, led, c.n)
		}
		return nil
	}))
	return led
}

// killAndMeasure kills a node, measures the recovery and then restarts the node.
func (c *mirrorCluster) killAndMeasure(ctx context.Context, t *testing.T, dead int) NodeLoss {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(ctx, clusterTimeout, errors.New("the run timed out"))
	defer cancel()
	l := NodeLoss{Led: c.awaitBalanced(ctx, t, dead)}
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
	profiled := profileNodes(t, fmt.Sprintf("kill-%d-survivor", dead), survivors)
	start := time.Now()
	require.NoError(t, c.nodes.Node(dead).Kill9())
	_, err = ProbeWritable(ctx, ProbeOptions{Bootstrap: c.source.node.Bootstrap(), Topics: topics, Start: start})
	require.NoError(t, err)
	require.NoError(t, watch.run(ctx, start))
	l.CPU = cpuOf(t, survivors) - before
	for _, n := range survivors {
		if at := firstLogged(n.Process().Log(), start, "live nodes changed"); !at.IsZero() &&
			(l.Detected == 0 || at.Sub(start) < l.Detected) {
			l.Detected = at.Sub(start)
		}
	}
	profiled()
	require.NoError(t, c.nodes.Start(ctx, dead))
	c.awaitCaughtUp(ctx, t)
	return l
}
