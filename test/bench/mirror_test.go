//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

const (
	// Setting these variables turns the test binary into a child process that only fetches, so
	// that its CPU time can be measured separately.
	childTopic, childBootstrap = "KAGAMI_BENCH_FETCH_TOPIC", "KAGAMI_BENCH_FETCH_BOOTSTRAP"
	childDir                   = "KAGAMI_BENCH_FETCH_DIR"
)

// bench holds the state that the subtests of TestMirrorThroughputAndIdleMemory share.
type bench struct {
	t          *testing.T
	ctx        context.Context
	source     *kafka.Cluster
	sourceSide *e2e.Side
	report     Report
}

// TestMirrorThroughputAndIdleMemory measures one node that mirrors from Apache Kafka. It compares
// throughput with a bare fetch loop, and measures memory per idle partition.
//
//	KAGAMI_BENCH_MB          MiB per topic (1024)
//	KAGAMI_BENCH_PARTITIONS  partition counts for throughput (1,16,64)
//	KAGAMI_BENCH_IDLE        partition counts for idle memory (1000,10000)
func TestMirrorThroughputAndIdleMemory(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	t.Setenv(javaOptions, productionJVM)
	b := &bench{t: t, ctx: ctx}
	defer func() { b.report.Write(os.Stdout) }()
	sizes := envInts(t, "KAGAMI_BENCH_PARTITIONS", "1,16,64")
	idle := envInts(t, "KAGAMI_BENCH_IDLE", "1000,10000")
	if len(sizes) > 0 {
		t.Run("throughput", func(t *testing.T) {
			b.forSubtest(t).measureThroughput(sizes, e2e.EnvInt(t, "KAGAMI_BENCH_MB", 1024))
		})
	}
	for _, n := range idle {
		t.Run(fmt.Sprintf("idle %d", n), func(t *testing.T) { b.forSubtest(t).measureIdleMemory(n) })
	}
}

// forSubtest directs failures and cleanups to t.
func (b *bench) forSubtest(t *testing.T) *bench {
	t.Helper()
	b.t = t
	return b
}

func (b *bench) startSource(opts kafka.Options) {
	b.source = kafka.Start(b.t, opts)
	a, err := e2e.NewSide("A", b.source.Bootstrap())
	require.NoError(b.t, err)
	b.t.Cleanup(a.Close)
	b.sourceSide = a
}

func (b *bench) measureThroughput(sizes []int, megabytes int) {
	b.startSource(kafka.Options{HeapMB: 1024, Properties: map[string]string{"log.retention.ms": "-1"}})
	for _, n := range sizes {
		topic := fmt.Sprintf("bench-%d", n)
		testkit.CreateTopic(b.t, b.sourceSide.Client(), topic, int32(n), 1)
		require.NoError(b.t, ProduceBulk(b.ctx, b.source.Bootstrap(), topic, int64(megabytes)<<20))
		bytes := b.measureFetchOnly(topic, n)
		b.measureFetchAndWrite(topic, n, bytes)
		b.measureKagami(topic, n, bytes)
		_, err := b.sourceSide.Admin.DeleteTopic(b.ctx, topic)
		require.NoError(b.t, err)
	}
}

// measureFetchOnly measures a loop that fetches the topic and discards the data. It returns the
// number of bytes fetched. A first, unreported run warms the page cache.
func (b *bench) measureFetchOnly(topic string, partitions int) int64 {
	b.t.Helper()
	b.runFetchProcess(topic, partitions, fetchOnly, "")
	run := b.runFetchProcess(topic, partitions, fetchOnly, "")
	b.addResult(run)
	return run.Bytes
}

// measureFetchAndWrite measures fetching into files without validation, indexes or fsync, which is
// an upper bound for any mirror's throughput. Fetching alone would be an unrealistic bound, because
// on some machines allocating page cache costs far more than fetching.
func (b *bench) measureFetchAndWrite(topic string, partitions int, bytes int64) {
	b.t.Helper()
	dir, err := os.MkdirTemp("", "kagami-bench-")
	require.NoError(b.t, err)
	defer func() { require.NoError(b.t, os.RemoveAll(dir)) }()
	warmMemoryPages(b.t, bytes)
	b.addResult(b.runFetchProcess(topic, partitions, fetchAndWrite, dir))
}

func (b *bench) runFetchProcess(topic string, partitions int, setup, dir string) Run {
	b.t.Helper()
	start := time.Now()
	p, err := proc.Start(proc.Spec{Name: "fetch", Path: os.Args[0], Log: b.t.TempDir() + "/fetch.log",
		Env: []string{childTopic + "=" + topic, childBootstrap + "=" + b.source.Bootstrap(), childDir + "=" + dir}})
	require.NoError(b.t, err)
	<-p.Done()
	require.NoError(b.t, p.Err(), p.Log())
	run := Run{Setup: setup, Partitions: partitions, Time: time.Since(start)}
	run.Bytes, err = strconv.ParseInt(strings.TrimSpace(p.Log()), 10, 64)
	require.NoError(b.t, err)
	run.CPU, err = p.CPU()
	require.NoError(b.t, err)
	return run
}

func (b *bench) addResult(run Run) {
	b.report.Runs = append(b.report.Runs, run)
	b.t.Logf("%d partitions, %s: %.0f MB/s, %.1f CPU s/GB %s",
		run.Partitions, run.Setup, run.MBps(), run.CPUPerGB(), run.Note)
}

func (b *bench) measureKagami(topic string, partitions int, bytes int64) {
	b.t.Helper()
	node := e2e.StartNode(b.t, e2e.NodeOptions{
		Properties: map[string]string{
			"kagami.pprof.enable": strconv.FormatBool(os.Getenv("KAGAMI_BENCH_PROFILE") != ""),
		},
	})
	defer func() { require.NoError(b.t, node.Kill9()) }()
	defer startProfiles(b.ctx, b.t, fmt.Sprintf("kagami-%d", partitions), "profile?seconds=4", node)()
	side, err := node.Side()
	require.NoError(b.t, err)
	defer side.Close()
	b.createMirror(node)
	cpu, err := node.Process().CPU()
	require.NoError(b.t, err)
	warmMemoryPages(b.t, bytes)
	start := time.Now()
	res, err := node.Mirrors(b.ctx, "--start", "--mirror", "m", "--topics", topic)
	require.NoError(b.t, err)
	require.Zero(b.t, res.Code, res.Stderr)
	require.NoError(b.t, e2e.AwaitEnds(b.ctx, b.sourceSide, side, topic))
	run := Run{
		Setup: kagami, Partitions: partitions, Bytes: bytes, Time: time.Since(start),
		Note: "timed from the start command",
	}
	after, err := node.Process().CPU()
	require.NoError(b.t, err)
	run.CPU = after - cpu
	if peak, err := node.Process().MemoryPeak(); err == nil {
		run.Note += fmt.Sprintf("; peak %d MiB", peak>>20)
	}
	b.addResult(run)
}

func (b *bench) createMirror(node *e2e.Node) {
	b.t.Helper()
	file := b.t.TempDir() + "/mirror.properties"
	require.NoError(b.t, os.WriteFile(file, []byte("bootstrap.servers="+b.source.Bootstrap()+"\n"), 0o644))
	res, err := node.Mirrors(b.ctx, "--create", "--mirror", "m", "--mirror-config", file)
	require.NoError(b.t, err)
	require.Zero(b.t, res.Code, res.Stderr)
}

// measureIdleMemory measures the memory of n mirrored partitions that hold one record each.
func (b *bench) measureIdleMemory(n int) {
	const perTopic = 500
	b.startSource(kafka.Options{HeapMB: 3072, Dir: b.memoryDir(), Properties: map[string]string{
		"log.index.size.max.bytes": "4096", "log.cleaner.enable": "false",
	}})
	node := e2e.StartNode(b.t,
		e2e.NodeOptions{Properties: map[string]string{"mirror.metadata.refresh.interval.ms": "30000"}})
	adm, err := node.Admin()
	require.NoError(b.t, err)
	defer adm.Close()
	b.createMirror(node)
	before := b.minResidentMemory(node)
	var topics []string
	for created := 0; created < n; created += perTopic {
		topic := fmt.Sprintf("idle-%03d", created/perTopic)
		topics = append(topics, topic)
		partitions := min(perTopic, n-created)
		_, err := b.sourceSide.Admin.CreateTopic(b.ctx, int32(partitions), 1, nil, topic)
		require.NoError(b.t, err)
		require.NoError(b.t, e2e.Produce(b.ctx, b.source.Bootstrap(), topic, e2e.Records{
			Count: partitions, PerFlush: partitions,
		},
			kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.UnknownTopicRetries(1000)))
	}
	start := time.Now()
	res, err := node.Mirrors(b.ctx, "--start", "--mirror", "m", "--topics", "idle-.*")
	require.NoError(b.t, err)
	require.Zero(b.t, res.Code, res.Stderr)
	require.NoError(b.t, e2e.AwaitStates(b.ctx, adm, "m", topics, n, "MIRRORING"))
	idle := Idle{Partitions: n, Before: before, Ready: time.Since(start)}
	side, err := node.Side()
	require.NoError(b.t, err)
	defer side.Close()
	require.NoError(b.t, e2e.AwaitEnds(b.ctx, b.sourceSide, side, topics...))
	idle.After = b.minResidentMemory(node)
	b.report.Idle = append(b.report.Idle, idle)
	b.t.Logf("%d partitions: %.1f KiB each", n, float64(idle.After-idle.Before)/1024/float64(n))
}

// memoryDir returns a directory on tmpfs if possible. Kafka calls fsync several times per new
// partition, so creating thousands of partitions on a disk would be slow.
func (b *bench) memoryDir() string {
	b.t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "kagami-bench-")
	if err != nil {
		return b.t.TempDir()
	}
	b.t.Cleanup(func() { require.NoError(b.t, os.RemoveAll(dir)) })
	return dir
}

// minResidentMemory returns the node's lowest resident memory over 45 seconds. Taking the minimum
// excludes garbage from startup that has not been collected yet.
func (b *bench) minResidentMemory(node *e2e.Node) int64 {
	b.t.Helper()
	const period = 45 * time.Second
	least := int64(1) << 62
	ctx, cancel := context.WithTimeout(b.ctx, period)
	defer cancel()
	_ = testkit.Poll(ctx, func() error { // Poll samples until the period ends, so its timeout error is expected.
		if m, err := node.Process().Memory(); err == nil {
			least = min(least, m)
		}
		return errors.New("keep sampling")
	})
	require.NoError(b.t, b.ctx.Err())
	return least
}
