//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/test/e2e"
)

const (
	failoverPerTopic = 500
	failoverMirror   = "m"
	failoverTimeout  = 3 * time.Minute // time limit for measuring one failover
)

// TestFailoverTime measures the time from a stop request until every partition accepts writes, with
// the source running, killed or frozen. The source is a second Kagami node with one record per
// partition. Each run uses a new destination node.
//
//	KAGAMI_BENCH_FAILOVER         partition counts (1,1000,10000)
//	KAGAMI_BENCH_FAILOVER_RUNS    runs per case (5, or 3 for 5000 partitions and more)
//	KAGAMI_BENCH_FAILOVER_SOURCE  "live", "killed" or "black hole" (all)
func TestFailoverTime(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	var all Failovers
	defer func() { all.Write(os.Stdout) }()
	for _, n := range envInts(t, "KAGAMI_BENCH_FAILOVER", "1,1000,10000") {
		t.Run(fmt.Sprintf("partitions=%d", n), func(t *testing.T) {
			s := newFailoverSource(ctx, t, n)
			runs := 5
			if n >= 5000 {
				runs = 3
			}
			runs = e2e.EnvInt(t, "KAGAMI_BENCH_FAILOVER_RUNS", runs)
			for _, kind := range []SourceState{SourceLive, SourceKilled, SourceBlackHole} {
				if !strings.Contains(string(kind), os.Getenv("KAGAMI_BENCH_FAILOVER_SOURCE")) {
					continue
				}
				for run := range runs {
					t.Run(fmt.Sprintf("%s/%d", strings.Fields(string(kind))[0], run), func(t *testing.T) {
						f := s.measureFailover(ctx, t, kind)
						all = append(all, f)
						t.Logf("%+v", f)
					})
				}
			}
		})
	}
}

// failoverSource is a Kagami node that acts as the source cluster.
type failoverSource struct {
	node   *e2e.Node
	side   *e2e.Side
	n      int
	topics []string
}

func newFailoverSource(ctx context.Context, t *testing.T, n int) *failoverSource {
	t.Helper()
	s := &failoverSource{node: e2e.StartNode(t, e2e.NodeOptions{}), n: n}
	var err error
	s.side, err = e2e.NewSide("A", s.node.Bootstrap())
	require.NoError(t, err)
	t.Cleanup(s.side.Close)
	for created := 0; created < n; created += failoverPerTopic {
		topic := fmt.Sprintf("failover-%03d", created/failoverPerTopic)
		s.topics = append(s.topics, topic)
		_, err := s.side.Admin.CreateTopic(ctx, int32(min(failoverPerTopic, n-created)), 1, nil, topic)
		require.NoError(t, err)
	}
	_, err = ProbeWritable(ctx, ProbeOptions{
		Bootstrap: s.node.Bootstrap(), Topics: topicDetails(ctx, t, s.side, s.topics), Start: time.Now(),
	})
	require.NoError(t, err)
	return s
}

func topicDetails(ctx context.Context, t *testing.T, side *e2e.Side, topics []string) []kadm.TopicDetail {
	t.Helper()
	listed, err := side.Admin.ListTopics(ctx, topics...)
	require.NoError(t, err)
	require.NoError(t, listed.Error())
	var out []kadm.TopicDetail
	for _, topic := range topics {
		out = append(out, listed[topic])
	}
	return out
}

// disrupt puts the source into the given state and returns a function that restores it.
func (s *failoverSource) disrupt(ctx context.Context, t *testing.T, kind SourceState) (revive func()) {
	t.Helper()
	switch kind {
	case SourceKilled:
		require.NoError(t, s.node.Kill9())
		return func() { require.NoError(t, s.node.Start(ctx)) }
	case SourceBlackHole:
		require.NoError(t, s.node.Process().Signal(syscall.SIGSTOP))
		return func() { require.NoError(t, s.node.Process().Signal(syscall.SIGCONT)) }
	case SourceLive:
	}
	return func() {}
}

func (s *failoverSource) measureFailover(ctx context.Context, t *testing.T, kind SourceState) Failover {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(ctx, failoverTimeout, errors.New("the run timed out"))
	defer cancel()
	f := Failover{Partitions: s.n, Source: kind}
	node := e2e.StartNode(t, e2e.NodeOptions{
		Properties: map[string]string{
			"kagami.pprof.enable": strconv.FormatBool(os.Getenv("KAGAMI_BENCH_PROFILE") != ""),
		},
	})
	adm, err := node.Admin()
	require.NoError(t, err)
	defer adm.Close()
	side, err := node.Side()
	require.NoError(t, err)
	defer side.Close()
	s.measureStart(ctx, t, node, adm, side, &f)
	topics := topicDetails(ctx, t, side, s.topics)
	defer s.disrupt(ctx, t, kind)()
	s.awaitIdle(ctx, t, node)
	s.measureStop(ctx, t, node, adm, topics, &f)
	began := time.Now()
	require.NoError(t, node.Stop())
	f.Closed = time.Since(began)
	return f
}

// measureStart starts the mirror and waits until everything is copied.
func (s *failoverSource) measureStart(
	ctx context.Context, t *testing.T, node *e2e.Node, adm *client.Client, side *e2e.Side, f *Failover,
) {
	t.Helper()
	bootstrap := s.node.Bootstrap()
	require.NoError(t,
		adm.CreateClusterMirror(ctx, failoverMirror, map[string]*string{"bootstrap.servers": &bootstrap}))
	from := map[string]client.TopicMetadata{}
	for _, d := range topicDetails(ctx, t, s.side, s.topics) {
		from[d.Topic] = client.TopicMetadata{ID: [16]byte(d.ID), Partitions: int32(len(d.Partitions))}
	}
	start := time.Now()
	res, err := adm.StartMirrorTopics(ctx, failoverMirror, s.topics, client.StartOptions{TopicMetadata: from})
	require.NoError(t, err)
	require.NoError(t, res.Err())
	f.StartLatency = time.Since(start)
	require.NoError(t, e2e.AwaitStates(ctx, adm, failoverMirror, s.topics, s.n, "MIRRORING"))
	require.NoError(t, e2e.AwaitEnds(ctx, s.side, side, s.topics...))
	f.Mirroring = time.Since(start)
	start = time.Now()
	rows, err := node.Query(ctx, "partitions")
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(rows), s.n)
	f.Query = time.Since(start)
}

// awaitIdle waits until the node uses almost no CPU. The node flushes each log a second after its
// last append, and that work must not be measured as part of the failover.
func (s *failoverSource) awaitIdle(ctx context.Context, t *testing.T, node *e2e.Node) {
	t.Helper()
	// The node counts as idle when it uses less than 20 ms of CPU time per second. Stop waiting
	// after 15 seconds.
	const quiet, atMost = 20 * time.Millisecond, 15
	last, err := node.Process().CPU()
	require.NoError(t, err)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for range atMost {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		now, err := node.Process().CPU()
		require.NoError(t, err)
		if now-last <= quiet {
			return
		}
		last = now
	}
}

// measureStop performs the failover and records its measurements in f.
func (s *failoverSource) measureStop(
	ctx context.Context, t *testing.T, node *e2e.Node, adm *client.Client, topics []kadm.TopicDetail, f *Failover,
) {
	t.Helper()
	p := node.Process()
	f.HeapBefore = heapBytes(ctx, t, node)
	var err error
	f.RSSBefore, err = p.Memory()
	require.NoError(t, err)
	// Writing 5 to clear_refs resets the kernel's peak RSS counter, so that the peak covers only
	// the failover.
	require.NoError(t, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.Pid()), []byte("5"), 0o600))
	cpu, err := p.CPU()
	require.NoError(t, err)
	profiled := startProfiles(ctx, t, fmt.Sprintf("failover-%d", s.n), "profile?seconds=8", node)
	start := time.Now()
	stopped := make(chan error, 1)
	go func() {
		res, err := adm.StopMirrorTopics(ctx, failoverMirror, s.topics)
		f.StopLatency = time.Since(start)
		stopped <- errors.Join(err, res.Err())
	}()
	f.Accepted, err = ProbeWritable(ctx, ProbeOptions{Bootstrap: node.Bootstrap(), Topics: topics, Start: start})
	require.NoError(t, err)
	require.NoError(t, <-stopped)
	after, err := p.CPU()
	require.NoError(t, err)
	f.CPU = after - cpu
	f.RSSPeak, err = p.MemoryPeak()
	require.NoError(t, err)
	f.HeapAfter = heapBytes(ctx, t, node)
	profiled()
	require.NoError(t, e2e.AwaitStates(ctx, adm, failoverMirror, s.topics, s.n, "STOPPED"))
}

// heapBytes returns the node's allocated heap, including uncollected garbage.
func heapBytes(ctx context.Context, t *testing.T, node *e2e.Node) int64 {
	t.Helper()
	const name = "go_memstats_heap_alloc_bytes "
	body, err := node.Get(ctx, "/metrics")
	require.NoError(t, err)
	for line := range strings.Lines(string(body)) {
		if value, ok := strings.CutPrefix(line, name); ok {
			bytes, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			require.NoError(t, err)
			return int64(bytes)
		}
	}
	t.Fatalf("no %sin the metrics", name)
	return 0
}
