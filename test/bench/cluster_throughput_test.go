//go:build bench

package bench

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/e2e"
)

// TestClusterThroughput compares the mirroring throughput of three nodes, at replication factors 3
// and 1, with that of one node and of JetStream alone. It also measures producers. The source is
// another Kagami node.
//
//	KAGAMI_BENCH_CLUSTER_MB          MiB per topic (512)
//	KAGAMI_BENCH_CLUSTER_PARTITIONS  partition counts for mirroring (1,16,64)
//	KAGAMI_BENCH_CLUSTER_PRODUCE     partition counts for producing (1,64)
//	KAGAMI_BENCH_CLUSTER_WHO         setups (one node,three nodes,one replica,raw journal)
func TestClusterThroughput(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	b := &clusterBench{ctx: ctx}
	defer func() { b.runs.Write(os.Stdout); b.produced.Write(os.Stdout) }()
	if sizes := envInts(t, "KAGAMI_BENCH_CLUSTER_PARTITIONS", "1,16,64"); len(sizes) > 0 {
		t.Run("mirror", func(t *testing.T) { b.measureMirroring(t, sizes, int64(envInt(t, "KAGAMI_BENCH_CLUSTER_MB", 512))<<20) })
	}
	if sizes := envInts(t, "KAGAMI_BENCH_CLUSTER_PRODUCE", "1,64"); len(sizes) > 0 {
		t.Run("produce", func(t *testing.T) { b.measureProduce(t, sizes) })
	}
}

type clusterBench struct {
	ctx      context.Context
	runs     ClusterRuns
	produced ProduceResults
}

func setupSelected(setup string) bool {
	only := os.Getenv("KAGAMI_BENCH_CLUSTER_WHO")
	return only == "" || strings.Contains(only, setup)
}

func (b *clusterBench) measureMirroring(t *testing.T, sizes []int, bytes int64) {
	t.Helper()
	source := e2e.StartNode(t, e2e.NodeOptions{})
	a, err := source.Side()
	require.NoError(t, err)
	t.Cleanup(a.Close)
	for _, n := range sizes {
		topic := fmt.Sprintf("cluster-%d", n)
		_, err := a.Admin.CreateTopic(b.ctx, int32(n), 1, nil, topic)
		require.NoError(t, err)
		records := e2e.Records{Count: int(bytes / recordBytes), Size: recordBytes, PerFlush: 20_000}
		require.NoError(t, e2e.Produce(b.ctx, source.Bootstrap(), topic, records, kgo.MaxBufferedRecords(100_000), kgo.ProducerLinger(5*time.Millisecond)))
		for _, setup := range []string{oneNode, threeNodes, oneReplica, rawJournal} {
			if setupSelected(setup) {
				t.Run(fmt.Sprintf("%s/%d", strings.ReplaceAll(setup, " ", "-"), n), func(t *testing.T) {
					run := Run{Setup: setup, Partitions: n, Bytes: bytes}
					if setup == rawJournal {
						b.measureRawJournal(t, &run)
					} else {
						b.measureTopicCopy(t, &run, a, source, topic)
					}
					b.runs = append(b.runs, run)
					t.Logf("%d partitions, %s: %.0f MB/s, %.1f CPU s/GB %s", n, setup, run.MBps(), run.CPUPerGB(), run.Note)
				})
			}
		}
	}
}

func (b *clusterBench) measureRawJournal(t *testing.T, run *Run) {
	t.Helper()
	const message, inFlight = 256 << 10, 8 // A node publishes to the journal with the same message size and in-flight limit.
	var err error
	run.Time, run.CPU, err = MeasureRawJournal(b.ctx, RawOptions{Dir: t.TempDir(), Streams: min(run.Partitions, 4), Bytes: run.Bytes, Message: message, InFlight: inFlight})
	require.NoError(t, err)
}

func startNodes(t *testing.T, setup string) []*e2e.Node {
	t.Helper()
	if setup == oneNode {
		return []*e2e.Node{e2e.StartNode(t, e2e.NodeOptions{Properties: clusterProperties(nil)})}
	}
	more := map[string]string{}
	if setup == oneReplica {
		more["default.replication.factor"] = "1"
	}
	c := e2e.StartCluster(t, e2e.ClusterOptions{Properties: clusterProperties(more)})
	return allNodes(c)
}

func bootstrapOf(nodes []*e2e.Node) string {
	var all []string
	for _, n := range nodes {
		all = append(all, n.Bootstrap())
	}
	return strings.Join(all, ",")
}

func (b *clusterBench) measureTopicCopy(t *testing.T, run *Run, a *e2e.Side, source *e2e.Node, topic string) {
	t.Helper()
	nodes := startNodes(t, run.Setup)
	adm, err := client.New(kgo.SeedBrokers(strings.Split(bootstrapOf(nodes), ",")...))
	require.NoError(t, err)
	defer adm.Close()
	side, err := e2e.NewSide("B", bootstrapOf(nodes))
	require.NoError(t, err)
	defer side.Close()
	bootstrap := source.Bootstrap()
	require.NoError(t, adm.CreateClusterMirror(b.ctx, "m", map[string]*string{"bootstrap.servers": &bootstrap}))
	detail, err := a.Topic(b.ctx, topic)
	require.NoError(t, err)
	before := cpuOf(t, nodes)
	for i, n := range nodes {
		defer startProfiles(b.ctx, t, fmt.Sprintf("copy-%d-%d-of-%d", run.Partitions, i+1, len(nodes)), "profile?seconds=8", n)()
	}
	start := time.Now()
	res, err := adm.StartMirrorTopics(b.ctx, "m", []string{topic}, client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{
		topic: {ID: [16]byte(detail.ID), Partitions: int32(len(detail.Partitions))},
	}})
	require.NoError(t, err)
	require.NoError(t, res.Err())
	require.NoError(t, e2e.AwaitEnds(b.ctx, a, side, topic))
	run.Time, run.CPU = time.Since(start), cpuOf(t, nodes)-before
	var peak int64
	for _, n := range nodes {
		p, err := n.Process().MemoryPeak()
		require.NoError(t, err)
		peak = max(peak, p)
	}
	for i, n := range nodes {
		saveLog(t, n, fmt.Sprintf("copy-%d-%d-of-%d", run.Partitions, i+1, len(nodes)))
	}
	run.Note = fmt.Sprintf("peak %d MiB", peak>>20)
}

func (b *clusterBench) measureProduce(t *testing.T, sizes []int) {
	t.Helper()
	for _, setup := range []string{oneNode, threeNodes} {
		if !setupSelected(setup) {
			continue
		}
		t.Run(strings.ReplaceAll(setup, " ", "-"), func(t *testing.T) {
			nodes := startNodes(t, setup)
			side, err := e2e.NewSide("B", bootstrapOf(nodes))
			require.NoError(t, err)
			defer side.Close()
			for _, n := range sizes {
				topic := fmt.Sprintf("produce-%d", n)
				_, err := side.Admin.CreateTopic(b.ctx, int32(n), int16(len(nodes)), nil, topic)
				require.NoError(t, err)
				profiled := startProfiles(b.ctx, t, fmt.Sprintf("produce-%d-of-%d", n, len(nodes)), "profile?seconds=8", nodes[0])
				p, err := ProduceSmall(b.ctx, bootstrapOf(nodes), topic, func() time.Duration { return cpuOf(t, nodes) })
				require.NoError(t, err)
				profiled()
				p.Setup, p.Partitions = setup, n
				b.produced = append(b.produced, p)
				t.Logf("%+v", p)
			}
		})
	}
}
