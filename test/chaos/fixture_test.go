//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka/proc"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

const (
	mirror  = "m"
	pattern = "t-.*" // include pattern for topic discovery
	// settleWithin bounds recovery after all faults are removed. It allows for retry delays and
	// the race detector's overhead.
	settleWithin = testkit.Timeout
	stopWithin   = 30 * time.Second // bounds the time from a stop request to STOPPED
	opWithin     = 30 * time.Second
)

func TestMain(m *testing.M) {
	if os.Getenv("KAGAMI_CHAOS_NORACE") == "" {
		os.Setenv("KAGAMI_E2E_RACE", "1")
		// By default, the race detector makes every node sleep for a second at exit.
		os.Setenv("GORACE", "atexit_sleep_ms=0")
	}
	code := m.Run()
	if err := e2e.RemovePrograms(); err != nil {
		fmt.Fprintln(os.Stderr, "remove programs:", err)
		code = 1
	}
	os.Exit(code)
}

// cluster is a single-node cluster and the proxy through which the other cluster reaches it.
type cluster struct {
	name   string
	node   *e2e.Node
	proxy  *proxy.Faulty
	side   *e2e.Side
	adm    *client.Client
	up     bool // whether the process is running
	frozen bool
}

// segmentBytes is small so that segments roll often.
const segmentBytes = 64 << 10

// batchFitsSegment keeps producer batches below the segment size, because a node rejects batches
// that are larger than a segment.
var batchFitsSegment = kgo.ProducerBatchMaxBytes(segmentBytes - 1024)

// startCluster starts a node with a direct listener for clients and a proxied listener for the
// other cluster.
func startCluster(t *testing.T, name string, props map[string]string) *cluster {
	t.Helper()
	return startClusterIn(t, name, t.TempDir(), props)
}

func startClusterIn(t *testing.T, name, dir string, props map[string]string) *cluster {
	t.Helper()
	ports, err := proc.Ports(2)
	require.NoError(t, err)
	peers := proc.Addr(ports[0])
	front := proc.Addr(ports[1])
	all := map[string]string{
		"kagami.pprof.enable":                "true",
		"mirror.failed.retry.max.backoff.ms": "2000",
		"replica.socket.timeout.ms":          "3000",
		"log.segment.bytes":                  strconv.Itoa(segmentBytes),
		"log.retention.check.interval.ms":    "1000",
	}
	maps.Copy(all, props)
	n, err := e2e.PrepareNode(e2e.NodeOptions{Listeners: []string{"PEERS://" + peers}, Dir: dir, Properties: all})
	require.NoError(t, err)
	c := &cluster{name: name, node: n, up: true}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("--- %s:\n%s", name, logTail(n.Process().Tail(400), 60))
			c.dumpGoroutines()
			saveLog(t, filepath.Join(dir, "kagami.log"), name)
		}
		_ = n.Close()
	})
	require.NoError(t, n.Configure(map[string]string{
		"advertised.listeners":           "PLAINTEXT://" + n.Bootstrap() + ",PEERS://" + front,
		"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,PEERS:PLAINTEXT",
	}))
	ctx, cancel := context.WithTimeout(t.Context(), settleWithin)
	defer cancel()
	require.NoError(t, n.Start(ctx))
	c.proxy, err = proxy.NewFaulty(front, peers)
	require.NoError(t, err)
	t.Cleanup(c.proxy.Close)
	c.side, err = e2e.NewSide(name, n.Bootstrap())
	require.NoError(t, err)
	t.Cleanup(c.side.Close)
	c.adm, err = n.Admin()
	require.NoError(t, err)
	t.Cleanup(c.adm.Close)
	return c
}

// dumpGoroutines terminates the node with a goroutine dump if KAGAMI_CHAOS_KEEP is set.
func (c *cluster) dumpGoroutines() {
	p := c.node.Process()
	if os.Getenv("KAGAMI_CHAOS_KEEP") == "" || !p.Running() {
		return
	}
	_ = p.Signal(syscall.SIGCONT)
	_ = p.Signal(syscall.SIGQUIT)
	select {
	case <-p.Done():
	case <-time.After(10 * time.Second):
	}
}

// logTail returns the last lines of a log without repetitive startup messages.
func logTail(text string, most int) string {
	lines := slices.DeleteFunc(strings.Split(text, "\n"), func(l string) bool {
		return strings.Contains(l, "coordinator state loaded")
	})
	return strings.Join(lines[max(0, len(lines)-most):], "\n")
}

// saveLog copies a log to the directory named by KAGAMI_CHAOS_KEEP, if it is set.
func saveLog(t *testing.T, file, name string) {
	t.Helper()
	dir := os.Getenv("KAGAMI_CHAOS_KEEP")
	if dir == "" {
		return
	}
	if b, err := os.ReadFile(file); err == nil {
		_ = os.MkdirAll(dir, 0o755)
		_ = os.WriteFile(filepath.Join(dir, strings.ReplaceAll(t.Name(), "/", "_")+"-"+name+".log"), b, 0o644)
	}
}

func (c *cluster) usable() bool { return c.up && !c.frozen }

// fixture holds two clusters. nodes[src] is the current source.
type fixture struct {
	// force makes start requests use --force. It is set if the mirror was deleted after a failover,
	// because the failback then cannot tell where the logs diverge.
	force bool
	// writtenHere lists the topics that the destination has accepted writes to since they were last mirrored. Starting
	// them needs --force too.
	writtenHere []string

	t       *testing.T
	ctx     context.Context
	rng     *rand.Rand
	nodes   [2]*cluster
	src     int
	topics  map[string]*topic
	created int // number of topics created, used for unique names
	begun   time.Time
	trace   []string
	usage   map[int]usage // baseline for checkUsage: the first measurement of each node process, by pid
}

func newFixture(t *testing.T, seed uint64) *fixture {
	t.Helper()
	w := newEmptyFixture(t, seed)
	for i, name := range []string{"A", "B"} {
		w.nodes[i] = startCluster(t, name, nil)
	}
	return w
}

// newEmptyFixture returns a fixture without nodes.
func newEmptyFixture(t *testing.T, seed uint64) *fixture {
	t.Helper()
	w := &fixture{
		t: t, ctx: t.Context(), rng: rand.New(rand.NewPCG(seed, 1)), topics: map[string]*topic{},
		begun: time.Now(), usage: map[int]usage{},
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("operations:\n%s", strings.Join(w.trace, "\n"))
		}
	})
	t.Cleanup(func() {
		for _, tp := range w.topics {
			tp.cancelProducer()
		}
	})
	return w
}

func (fix *fixture) source() *cluster { return fix.nodes[fix.src] }
func (fix *fixture) dest() *cluster   { return fix.nodes[1-fix.src] }

func (fix *fixture) tracef(format string, args ...any) {
	fix.trace = append(fix.trace,
		fmt.Sprintf("%7.2fs %s", time.Since(fix.begun).Seconds(), fmt.Sprintf(format, args...)))
}

// requestContext returns a context for one request.
func (fix *fixture) requestContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(fix.ctx, opWithin)
}

// runFor lets the workload run for a random number of milliseconds. Do not use it to wait for
// a condition.
func (fix *fixture) runFor(least, most int) {
	time.Sleep(time.Duration(least+fix.rng.IntN(most-least+1)) * time.Millisecond)
}

// poll waits until f succeeds. Each attempt has its own deadline, because a request to a faulty
// node can hang. A failure is also written to the trace.
func (fix *fixture) poll(within time.Duration, what string, f func(ctx context.Context) error) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, within)
	defer cancel()
	attempt := func() error {
		one, cancel := context.WithTimeout(ctx, opWithin)
		defer cancel()
		return f(one)
	}
	if err := testkit.Poll(ctx, attempt); err != nil {
		fix.tracef("FAILED: %s: %v", what, err)
		fix.t.Fatalf("%s: %v", what, err)
	}
}

func (fix *fixture) topicNames(prefix string) []string {
	var out []string
	for name := range fix.topics {
		if strings.HasPrefix(name, prefix) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

func (fix *fixture) randomTopic(prefix string) string {
	names := fix.topicNames(prefix)
	if len(names) == 0 {
		return ""
	}
	return names[fix.rng.IntN(len(names))]
}

// newTopic creates a source topic and adds it to fix.topics.
func (fix *fixture) newTopic(prefix string, partitions int32) error {
	name := fmt.Sprintf("%s-%d", prefix, fix.created)
	fix.created++
	ctx, cancel := fix.requestContext()
	defer cancel()
	if _, err := fix.source().side.Admin.CreateTopic(ctx, partitions, 1, nil, name); err != nil {
		fix.tracef("create %s: %v", name, err)
		if errors.Is(err, context.DeadlineExceeded) {
			_, _ = fix.source().side.Admin.DeleteTopic(fix.ctx, name)
		}
		return err
	}
	fix.topics[name] = newTopic(name)
	fix.tracef("created %s with %d partitions on %s", name, partitions, fix.source().name)
	return nil
}

// start starts mirroring the given topics, and sets the include pattern for topic discovery.
func (fix *fixture) start(ctx context.Context, topics []string) error {
	isWrittenHere := func(name string) bool { return slices.Contains(fix.writtenHere, name) }
	return fix.startWith(ctx, topics, fix.force || slices.ContainsFunc(topics, isWrittenHere))
}

func (fix *fixture) startWith(ctx context.Context, topics []string, force bool) error {
	list, err := fix.source().side.Admin.ListTopics(ctx, topics...)
	if err != nil {
		return err
	}
	opts := client.StartOptions{
		Force: force, IncludePatterns: []string{pattern}, TopicMetadata: map[string]client.TopicMetadata{},
	}
	for _, name := range topics {
		d := list[name]
		if d.Err != nil {
			return fmt.Errorf("look up %s: %w", name, d.Err)
		}
		opts.TopicMetadata[name] = client.TopicMetadata{
			ID: messages.TopicID(d.ID), Partitions: int32(len(d.Partitions)),
		}
	}
	res, err := fix.dest().adm.StartMirrorTopics(ctx, mirror, topics, opts)
	if err != nil {
		return err
	}
	return res.Err()
}

func (fix *fixture) bootstrap(direct bool) string {
	if direct {
		return fix.source().node.Bootstrap()
	}
	return fix.source().proxy.Addr()
}

// createMirror creates the mirror on the destination unless it exists.
func (fix *fixture) createMirror(ctx context.Context) error {
	have, err := fix.dest().adm.ListClusterMirrors(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(have, func(m client.ListedMirror) bool { return m.Name == mirror }) {
		return nil
	}
	b := fix.bootstrap(false)
	return fix.dest().adm.CreateClusterMirror(ctx, mirror, map[string]*string{"bootstrap.servers": &b})
}

func (fix *fixture) kill(c *cluster) {
	fix.t.Helper()
	fix.tracef("kill -9 %s", c.name)
	require.NoError(fix.t, c.node.Kill9())
	c.up = false
	c.frozen = false
	fix.checkLog(c)
}

func (fix *fixture) terminate(c *cluster) {
	fix.t.Helper()
	fix.tracef("stop %s", c.name)
	require.NoError(fix.t, c.node.Stop())
	c.up = false
	fix.checkLog(c)
}

func (fix *fixture) ensureRunning(c *cluster) {
	fix.t.Helper()
	if c.frozen {
		fix.tracef("thaw %s", c.name)
		require.NoError(fix.t, c.node.Process().Signal(syscall.SIGCONT))
		c.frozen = false
	}
	if !c.up {
		fix.tracef("start %s", c.name)
		ctx, cancel := context.WithTimeout(fix.ctx, time.Minute)
		defer cancel()
		require.NoError(fix.t, c.node.Start(ctx), c.name)
		c.up = true
	}
}

func (fix *fixture) freeze(c *cluster) {
	fix.t.Helper()
	fix.tracef("freeze %s", c.name)
	require.NoError(fix.t, c.node.Process().Signal(syscall.SIGSTOP))
	c.frozen = true
}

func (fix *fixture) removeFaults() {
	fix.t.Helper()
	for _, c := range fix.nodes {
		fix.ensureRunning(c)
		c.proxy.Set(proxy.Open)
	}
	fix.tracef("healed")
}

// partitions returns the mirror's partitions by topic and partition number.
func (fix *fixture) partitions(ctx context.Context) (map[string]map[int32]client.DescribedPartition, error) {
	ps, err := e2e.Partitions(ctx, fix.dest().adm, mirror)
	if err != nil {
		return nil, err
	}
	out := map[string]map[int32]client.DescribedPartition{}
	for _, p := range ps {
		if out[p.Topic] == nil {
			out[p.Topic] = map[int32]client.DescribedPartition{}
		}
		out[p.Topic][p.Partition] = p
	}
	return out, nil
}

// retryingProducer returns options for a producer that keeps retrying across node crashes.
func retryingProducer() []kgo.Opt {
	return []kgo.Opt{
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.RecordRetries(1 << 20), kgo.UnknownTopicRetries(-1), kgo.RetryTimeout(2 * time.Minute),
		kgo.AlwaysRetryEOF(),
		kgo.MetadataMaxAge(500 * time.Millisecond), batchFitsSegment,
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }),
	}
}
