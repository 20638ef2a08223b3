//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// ClusterIdle is the cost of idle mirror partitions on three nodes. Arrays are indexed by node.
type ClusterIdle struct {
	Partitions, Replicas int
	Before, After        [3]int64      // resident bytes before and after mirroring starts
	Heap                 [3]int64      // heap bytes while mirroring, including garbage
	CPUBefore            [3]float64    // cores used before mirroring starts
	CPU                  [3]float64    // cores used while mirroring
	StartLatency         time.Duration // duration of the start requests
	Mirroring            time.Duration // time from the start request until all partitions have caught up
	Refresh              time.Duration // longest metadata refresh
	Describe, Query      time.Duration // time to list all partitions through the Kafka API and through HTTP
	Stopped              time.Duration // time from the stop request until all partitions are STOPPED
}

func writeClusterIdle(w io.Writer, all []ClusterIdle) {
	if len(all) == 0 {
		return
	}
	fmt.Fprintln(w, "\n| mirrored partitions | replication factor | start request | all MIRRORING | KiB per replica "+
		"| RSS MiB per node before | after | heap MiB after | CPU % per node before | after | metadata refresh | "+
		"describe | HTTP query | all STOPPED |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |")
	for _, i := range all {
		var before, after, heap int64
		cpuBefore := make([]string, 3)
		cpu := make([]string, 3)
		for n := range 3 {
			before = before + i.Before[n]
			after = after + i.After[n]
			heap = heap + i.Heap[n]
			cpuBefore[n] = fmt.Sprintf("%.1f", 100*i.CPUBefore[n])
			cpu[n] = fmt.Sprintf("%.1f", 100*i.CPU[n])
		}
		fmt.Fprintf(w, "| %d | %d | %s | %s | %.1f | %d | %d | %d | %s | %s | %s | %s | %s | %s |\n",
			i.Partitions, i.Replicas,
			formatSeconds(i.StartLatency), formatSeconds(i.Mirroring),
			float64(after-before)/1024/float64(i.Replicas*i.Partitions),
			before/3>>20, after/3>>20, heap/3>>20, strings.Join(cpuBefore, ", "), strings.Join(cpu, ", "),
			formatSeconds(i.Refresh), formatSeconds(i.Describe), formatSeconds(i.Query), formatSeconds(i.Stopped))
	}
	fmt.Fprintln(w)
}

// TestClusterIdleMemoryAndCPU measures the memory and CPU usage of three nodes with idle mirror
// partitions of one record each. The source consists of three stub brokers in the test process.
//
//	KAGAMI_BENCH_CLUSTER_IDLE       partition counts (10000)
//	KAGAMI_BENCH_CLUSTER_RF         replication factors (3)
//	KAGAMI_BENCH_CLUSTER_PER_TOPIC  partitions per topic (100)
//	KAGAMI_BENCH_CLUSTER_SECONDS    sampling time; should cover a metadata refresh (35)
//	KAGAMI_BENCH_CLUSTER_STOP       "none" skips the failover at the end
func TestClusterIdleMemoryAndCPU(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	var all []ClusterIdle
	defer func() { writeClusterIdle(os.Stdout, all) }()
	for _, n := range envInts(t, "KAGAMI_BENCH_CLUSTER_IDLE", "10000") {
		for _, rf := range envInts(t, "KAGAMI_BENCH_CLUSTER_RF", "3") {
			t.Run(fmt.Sprintf("%d/rf=%d", n, rf), func(t *testing.T) {
				i := ClusterIdle{Partitions: n, Replicas: rf}
				measureIdle(ctx, t, &i)
				all = append(all, i)
				t.Logf("%+v", i)
			})
		}
	}
}

func measureIdle(ctx context.Context, t *testing.T, i *ClusterIdle) {
	t.Helper()
	source := newIdleSource(t, i.Partitions, e2e.EnvInt(t, "KAGAMI_BENCH_CLUSTER_PER_TOPIC", 100))
	// The duration of a metadata refresh is logged only at debug level.
	c := e2e.StartCluster(t, e2e.ClusterOptions{Properties: clusterProperties(map[string]string{
		"mirror.metadata.refresh.interval.ms": "30000", "kagami.log.level": "debug",
		"default.replication.factor": fmt.Sprint(i.Replicas),
	})})
	defer func() {
		for at, id := range c.IDs() {
			saveLog(t, c.Node(id), fmt.Sprintf("idle-%d-%d", i.Partitions, at+1))
		}
	}()
	period := time.Duration(e2e.EnvInt(t, "KAGAMI_BENCH_CLUSTER_SECONDS", 35)) * time.Second
	i.Before, i.CPUBefore = sampleUsage(ctx, t, c, min(period, 20*time.Second))
	adm, err := c.Admin()
	require.NoError(t, err)
	defer adm.Close()
	profiled := startProfiles(ctx, t, fmt.Sprintf("start-%d", i.Partitions), "profile?seconds=30", allNodes(c)...)
	source.measureStart(ctx, t, adm, i)
	profiled()
	awaitSteadyCPU(ctx, t, c)
	profiled = startProfiles(ctx, t, fmt.Sprintf("idle-%d", i.Partitions),
		fmt.Sprintf("profile?seconds=%d", int(period.Seconds())), allNodes(c)...)
	i.After, i.CPU = sampleUsage(ctx, t, c, period)
	profiled()
	startProfiles(ctx, t, fmt.Sprintf("heap-%d", i.Partitions), "heap?gc=1", allNodes(c)...)()
	start := time.Now()
	_, err = e2e.Partitions(ctx, adm, failoverMirror)
	require.NoError(t, err)
	i.Describe = time.Since(start)
	start = time.Now()
	_, err = c.Node(c.IDs()[0]).Query(ctx, "partitions")
	require.NoError(t, err)
	i.Query = time.Since(start)
	for at, id := range c.IDs() {
		i.Heap[at] = heapBytes(ctx, t, c.Node(id))
		for line := range strings.Lines(c.Node(id).Process().Log()) {
			if _, rest, ok := strings.Cut(line, "source metadata refresh finished"); ok {
				i.Refresh = max(i.Refresh, loggedDuration(rest))
			}
		}
	}
	if os.Getenv("KAGAMI_BENCH_CLUSTER_STOP") == "none" {
		return
	}
	profiled = startProfiles(ctx, t, fmt.Sprintf("stop-%d", i.Partitions), "profile?seconds=10", allNodes(c)...)
	source.measureStop(ctx, t, adm, i)
	profiled()
}

// awaitSteadyCPU waits, for at most 30 seconds, until the nodes' CPU usage stops falling after the
// initial checkpoints and flushes.
func awaitSteadyCPU(ctx context.Context, t *testing.T, c *e2e.Cluster) {
	t.Helper()
	const samples, tolerance = 10, 0.15 // The tolerance is in CPU cores, summed over all nodes.
	last := [3]float64{100}
	for range samples {
		_, cores := sampleUsage(ctx, t, c, 3*time.Second)
		if was, now := last[0]+last[1]+last[2], cores[0]+cores[1]+cores[2]; was-now < tolerance && now < 1 {
			return
		}
		last = cores
	}
}

// loggedDuration parses the "took" field of a log line, or returns 0.
func loggedDuration(fields string) time.Duration {
	_, rest, _ := strings.Cut(fields, `"took": "`)
	text, _, _ := strings.Cut(rest, `"`)
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0
	}
	return d
}

// sampleUsage returns each node's lowest resident memory and average CPU usage over a period.
func sampleUsage(
	ctx context.Context, t *testing.T, c *e2e.Cluster, period time.Duration,
) (memory [3]int64, cores [3]float64) {
	t.Helper()
	var before [3]time.Duration
	for at, id := range c.IDs() {
		cpu, err := c.Node(id).Process().CPU()
		require.NoError(t, err)
		before[at] = cpu
		memory[at] = 1 << 62
	}
	start := time.Now()
	for time.Since(start) < period {
		for at, id := range c.IDs() {
			m, err := c.Node(id).Process().Memory()
			require.NoError(t, err)
			memory[at] = min(memory[at], m)
		}
		require.NoError(t, pause(ctx, time.Second))
	}
	for at, id := range c.IDs() {
		cpu, err := c.Node(id).Process().CPU()
		require.NoError(t, err)
		cores[at] = (cpu - before[at]).Seconds() / time.Since(start).Seconds()
	}
	return memory, cores
}

// idleSource is a stub cluster whose three brokers each lead a third of the partitions.
type idleSource struct {
	brokers *stub.Cluster
	topics  []string
	from    map[string]client.TopicMetadata
	n       int
}

func newIdleSource(t *testing.T, n, perTopic int) *idleSource {
	t.Helper()
	const brokers = 3
	s := &idleSource{n: n, from: map[string]client.TopicMetadata{}}
	var err error
	s.brokers, err = stub.Start(stub.Options{Brokers: brokers})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.brokers.Close()) })
	s.brokers.Update(func(state *stub.State) {
		for created := 0; created < n; created += perTopic {
			name := fmt.Sprintf("idle-%05d", created/perTopic)
			size := min(perTopic, n-created)
			topic := state.NewTopic(name, messages.NewTopicID(), size)
			for p, partition := range topic.Partitions {
				partition.Leader = int32((created + p) % brokers)
				partition.Fill(1)
			}
			s.topics = append(s.topics, name)
			s.from[name] = client.TopicMetadata{ID: topic.ID, Partitions: int32(size)}
		}
	})
	return s
}

// measureStart starts mirroring and waits until every partition has caught up.
func (s *idleSource) measureStart(ctx context.Context, t *testing.T, adm *client.Client, i *ClusterIdle) {
	t.Helper()
	bootstrap := s.brokers.Address()
	require.NoError(t,
		adm.CreateClusterMirror(ctx, failoverMirror, map[string]*string{"bootstrap.servers": &bootstrap}))
	start := time.Now()
	for chunk := range slices.Chunk(s.topics, 100) {
		// Retry, as an operator would, after a controller change or a timeout.
		require.NoError(t, testkit.Poll(ctx, func() error {
			if time.Since(start) > clusterTimeout {
				return nil // Give up; awaitPartitions reports the missing partitions.
			}
			res, err := adm.StartMirrorTopics(ctx, failoverMirror, chunk, client.StartOptions{TopicMetadata: s.from})
			// An earlier attempt already started these topics.
			res = slices.DeleteFunc(res, func(r client.TopicResult) bool {
				return errors.Is(r.Err, messages.ErrTopicInMirror)
			})
			if err = errors.Join(err, res.Err()); err != nil {
				t.Logf("retrying the start request: %v", err)
			}
			return err
		}))
	}
	i.StartLatency = time.Since(start)
	t.Logf("start request completed after %s", formatSeconds(i.StartLatency))
	i.Mirroring = s.awaitPartitions(ctx, t, adm, start, func(p client.DescribedPartition) bool {
		return p.State == "MIRRORING" && p.LogEnd == 1
	})
}

func (s *idleSource) measureStop(ctx context.Context, t *testing.T, adm *client.Client, i *ClusterIdle) {
	t.Helper()
	start := time.Now()
	for chunk := range slices.Chunk(s.topics, 100) {
		res, err := adm.StopMirrorTopics(ctx, failoverMirror, chunk)
		require.NoError(t, err)
		require.NoError(t, res.Err())
	}
	t.Logf("stop request completed after %s", formatSeconds(time.Since(start)))
	i.Stopped = s.awaitPartitions(ctx, t, adm, start, func(p client.DescribedPartition) bool {
		return p.State == "STOPPED"
	})
}

// awaitPartitions polls until ok returns true for every partition, and returns the time since
// start. To limit the load of polling, it pauses three times as long as each request took.
func (s *idleSource) awaitPartitions(
	ctx context.Context, t *testing.T, adm *client.Client, start time.Time, ok func(client.DescribedPartition) bool,
) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(ctx, clusterTimeout, errors.New("timed out waiting for the partitions"))
	defer cancel()
	const stuck = 90 * time.Second
	lastLogged := start
	best := 0
	bestAt := start
	for {
		requested := time.Now()
		partitions, err := e2e.Partitions(ctx, adm, failoverMirror)
		since := time.Since(start)
		require.NoError(t, context.Cause(ctx))
		good := 0
		states := map[string]int{}
		for _, p := range partitions {
			states[p.State]++
			if ok(p) {
				good++
			}
		}
		if good > best {
			best = good
			bestAt = time.Now()
		}
		require.Less(t, time.Since(bestAt), stuck, "no progress: %d of %d, %v, %v", good, s.n, states, err)
		if err == nil && good == s.n {
			t.Logf("all %d partitions done after %s", good, formatSeconds(since))
			return since
		}
		if time.Since(lastLogged) > 5*time.Second {
			lastLogged = time.Now()
			t.Logf("%d of %d after %s: %v (error %v, request took %s)",
				good, s.n, formatSeconds(since), states, err, formatSeconds(time.Since(requested)))
		}
		require.NoError(t, pause(ctx, max(50*time.Millisecond, 3*time.Since(requested))))
	}
}
