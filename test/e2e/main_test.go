//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/kafka"
)

// testTimeout bounds one test. Most take seconds.
const testTimeout = 5 * time.Minute

// convergeTimeout bounds one wait for a state or for equal logs.
const convergeTimeout = 2 * time.Minute

// sharedSource starts the Kafka cluster that most tests use. It has two brokers so that
// leaders can move, and a long session timeout so that CPU load does not fence them.
var sharedSource = sync.OnceValues(func() (*kafka.Cluster, error) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	c, err := kafka.New(ctx, kafka.Options{Brokers: 2, Properties: settings("broker.session.timeout.ms=60000")})
	started = c
	return c, err
})

var started *kafka.Cluster

func TestMain(m *testing.M) {
	code := m.Run()
	if started != nil {
		if err := started.Close(); err != nil {
			fmt.Fprintln(os.Stderr, "stop Kafka:", err)
			code = 1
		}
	}
	if err := RemovePrograms(); err != nil {
		fmt.Fprintln(os.Stderr, "remove programs:", err)
		code = 1
	}
	kafka.PrintSkipped(os.Stderr)
	os.Exit(code)
}

// fixture is a Kafka source (a), a Kagami destination (b) and clients for both.
type fixture struct {
	t      *testing.T
	ctx    context.Context
	source *kafka.Cluster
	node   *Node
	nodes  *Cluster       // set instead of node for a multi-node destination
	adm    *client.Client // connected to the destination
	a, b   *Side
}

func sharedKafka(t *testing.T) *kafka.Cluster {
	t.Helper()
	kafka.Require(t)
	c, err := sharedSource()
	require.NoError(t, err)
	return c
}

func newFixture(t *testing.T, opts NodeOptions) *fixture {
	t.Helper()
	return newFixtureFor(t, sharedKafka(t), opts)
}

// newFixtureFor returns a single-node fixture for the given source.
func newFixtureFor(t *testing.T, source *kafka.Cluster, opts NodeOptions) *fixture {
	t.Helper()
	w := &fixture{t: t, source: source, node: StartNode(t, opts)}
	w.connect(testTimeout)
	return w
}

// connect creates the clients and starts the test's deadline.
func (w *fixture) connect(timeout time.Duration) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	w.t.Cleanup(cancel)
	adm, err := client.New(kgo.SeedBrokers(strings.Split(w.bootstrap(), ",")...))
	require.NoError(w.t, err)
	w.t.Cleanup(adm.Close)
	w.ctx, w.adm, w.b = ctx, adm, connectSide(w.t, "B", w.bootstrap())
	if w.source != nil {
		w.a = connectSide(w.t, "A", w.source.Bootstrap())
	}
}

func connectSide(t *testing.T, name, bootstrap string) *Side {
	t.Helper()
	s, err := NewSide(name, bootstrap)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s
}

// bootstrap returns the destination's bootstrap servers.
func (w *fixture) bootstrap() string {
	if w.nodes != nil {
		return w.nodes.Bootstrap()
	}
	return w.node.Bootstrap()
}

// eventually polls check until it succeeds, and fails the test after timeout.
func (w *fixture) eventually(timeout time.Duration, check func(context.Context) error, msgAndArgs ...any) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, timeout)
	defer cancel()
	require.NoError(w.t, w.poll(ctx, func() error { return check(ctx) }), msgAndArgs...)
}

// waitFor polls check until it succeeds, and fails the test after convergeTimeout.
func (w *fixture) waitFor(what string, check func() error) {
	w.t.Helper()
	w.eventually(convergeTimeout, func(context.Context) error { return check() }, what)
}

// createTopic creates a source topic with key=value configs.
func (w *fixture) createTopic(name string, partitions int32, replicas int16, configs ...string) {
	w.t.Helper()
	m := map[string]*string{}
	for _, c := range configs {
		k, v, _ := strings.Cut(c, "=")
		m[k] = &v
	}
	_, err := w.a.Admin.CreateTopic(w.ctx, partitions, replicas, m, name)
	require.NoError(w.t, err)
	w.awaitSourceTopic(name, partitions)
}

// awaitSourceTopic waits until every source broker knows a topic and its leaders serve
// it. Kafka acknowledges the creation before that.
func (w *fixture) awaitSourceTopic(name string, partitions int32) {
	w.t.Helper()
	_, _, err := w.source.Leader(w.ctx, name, partitions-1)
	require.NoError(w.t, err)
	w.waitFor("leaders of "+name, func() error { _, err := w.a.TopicEnds(w.ctx, name); return err })
}

// produceToSource produces records to a source topic.
func (w *fixture) produceToSource(topic string, records Records) {
	w.t.Helper()
	require.NoError(w.t, Produce(w.ctx, w.source.Bootstrap(), topic, records))
}

// tryMirrorsTool runs kafka-cluster-mirrors against the destination.
func (w *fixture) tryMirrorsTool(args ...string) (kafka.Result, error) {
	return Run(w.ctx, "kafka-cluster-mirrors", append([]string{"--bootstrap-server", w.bootstrap()}, args...)...)
}

// runMirrorsTool runs kafka-cluster-mirrors, requires success and returns its output.
func (w *fixture) runMirrorsTool(args ...string) string {
	w.t.Helper()
	res, err := w.tryMirrorsTool(args...)
	require.NoError(w.t, err)
	require.Zero(w.t, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	return strings.TrimRight(res.Stdout, "\n")
}

// runExpectingError runs kafka-cluster-mirrors and requires exit code 1 with text on standard
// error.
func (w *fixture) runExpectingError(text string, args ...string) {
	w.t.Helper()
	res, err := w.tryMirrorsTool(args...)
	require.NoError(w.t, err)
	require.Equal(w.t, 1, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	require.Contains(w.t, res.Stderr, text, "%v", args)
}

// writeMirrorConfig writes a mirror's properties file and returns its path.
func (w *fixture) writeMirrorConfig(lines ...string) string {
	w.t.Helper()
	file := filepath.Join(w.t.TempDir(), "mirror.properties")
	require.NoError(w.t, os.WriteFile(file, []byte(strings.Join(lines, "\n")+"\n"), 0o644))
	return file
}

// createMirror creates a mirror of the source with additional key=value configs.
func (w *fixture) createMirror(mirror string, lines ...string) {
	w.t.Helper()
	file := w.writeMirrorConfig(append([]string{"bootstrap.servers=" + w.source.Bootstrap()}, lines...)...)
	require.Equal(w.t, "Created mirror "+mirror, w.runMirrorsTool("--create", "--mirror", mirror, "--mirror-config", file))
}

// start starts topics and waits until all their partitions are MIRRORING.
func (w *fixture) start(mirror string, topics ...string) {
	w.t.Helper()
	out := w.runMirrorsTool("--start", "--mirror", mirror, "--topics", strings.Join(topics, ","))
	require.Contains(w.t, out, fmt.Sprintf("Started %d mirror topic(s) in mirror %s: [", len(topics), mirror))
	w.awaitState(mirror, "MIRRORING", topics...)
}

// stop fails a topic over and waits until all its partitions are STOPPED.
func (w *fixture) stop(mirror, topic string) {
	w.t.Helper()
	w.runMirrorsTool("--stop", "--mirror", mirror, "--topics", topic)
	w.awaitState(mirror, "STOPPED", topic)
}

func (w *fixture) awaitState(mirror, state string, topics ...string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, convergeTimeout)
	defer cancel()
	require.NoError(w.t, AwaitStates(ctx, w.adm, mirror, topics, 0, state))
}

// awaitEqual waits until the topics are identical on both clusters. It retries if a leader
// moves during the comparison.
func (w *fixture) awaitEqual(topics ...string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, convergeTimeout)
	defer cancel()
	for {
		err := AwaitEqual(ctx, w.a, w.b, topics...)
		if moved := (*kerr.Error)(nil); errors.As(err, &moved) && moved.Retriable && ctx.Err() == nil {
			w.runFor(100 * time.Millisecond)
			continue
		}
		require.NoError(w.t, err)
		return
	}
}

// topicConfig returns a topic's effective config value and whether it has one.
func (w *fixture) topicConfig(side *Side, topic, key string) (string, bool) {
	w.t.Helper()
	rc, err := side.Admin.DescribeTopicConfigs(w.ctx, topic)
	require.NoError(w.t, err)
	r, err := rc.On(topic, nil)
	require.NoError(w.t, err)
	require.NoError(w.t, r.Err)
	for _, c := range r.Configs {
		if c.Key == key && c.Value != nil {
			return *c.Value, true
		}
	}
	return "", false
}

func (w *fixture) endOffset(side *Side, topic string, partition int32) int64 {
	w.t.Helper()
	ends, err := side.TopicEnds(w.ctx, topic)
	require.NoError(w.t, err)
	return ends[partition].End
}

// deleteRecords advances the log start offset of a source partition.
func (w *fixture) deleteRecords(topic string, partition int32, before int64) {
	w.t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(topic, partition, before, -1)
	res, err := w.a.Admin.DeleteRecords(w.ctx, offsets)
	require.NoError(w.t, err)
	require.NoError(w.t, res.Error())
}
