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
	"kagami/test/testkit"
)

// testTimeout bounds one test. Most take seconds.
const testTimeout = 10 * time.Minute

// sharedSource starts the Kafka cluster that most tests use. It has two brokers so that leaders can
// move. Its long session timeout keeps the controller from fencing a broker on a busy machine.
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
	t       *testing.T
	ctx     context.Context
	source  *kafka.Cluster
	node    *Node
	nodes   *Cluster       // set instead of node for a multi-node destination
	movedTo *kafka.Cluster // the target, once it has replaced Kagami as the destination
	adm     *client.Client // client for the destination's mirror admin APIs
	a, b    *Side
	// committed has the records that startDamageFixture has committed, by topic. Their offsets vary, because
	// a coordinator that times out writes a marker twice.
	committed map[string][]*kgo.Record
}

func sharedKafka(t *testing.T) *kafka.Cluster {
	t.Helper()
	kafka.Require(t)
	c, err := sharedSource()
	require.NoError(t, err)
	return c
}

// newFixture returns a single-node fixture for the shared source. A standby with an authorizer needs a source of its
// own instead, because it would refuse the transactional IDs of other tests.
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

// connect creates the fixture's clients and its context, which expires after timeout.
func (fix *fixture) connect(timeout time.Duration) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	fix.t.Cleanup(cancel)
	adm, err := client.New(kgo.SeedBrokers(strings.Split(fix.bootstrap(), ",")...))
	require.NoError(fix.t, err)
	fix.t.Cleanup(adm.Close)
	fix.ctx, fix.adm, fix.b = ctx, adm, connectSide(fix.t, "B", fix.bootstrap())
	if fix.source != nil {
		fix.a = connectSide(fix.t, "A", fix.source.Bootstrap(), fix.sourceOptions()...)
	}
}

// sourceOptions returns opts and the options with which a client connects to the source.
func (fix *fixture) sourceOptions(opts ...kgo.Opt) []kgo.Opt {
	if s := fix.source.Security(); s != nil {
		return append(s.ClientOptions(s.Broker), opts...)
	}
	return opts
}

func connectSide(t *testing.T, name, bootstrap string, opts ...kgo.Opt) *Side {
	t.Helper()
	s, err := NewSide(name, bootstrap, opts...)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s
}

// bootstrap returns the destination's bootstrap servers.
func (fix *fixture) bootstrap() string {
	if fix.movedTo != nil {
		return fix.movedTo.Bootstrap()
	}
	if fix.nodes != nil {
		return fix.nodes.Bootstrap()
	}
	return fix.node.Bootstrap()
}

// createTopic creates a source topic with key=value configs.
func (fix *fixture) createTopic(name string, partitions int32, replicas int16, configs ...string) {
	fix.t.Helper()
	testkit.CreateTopic(fix.t, fix.a.cl, name, partitions, replicas, configs...)
}

// produceToSource produces records to a source topic.
func (fix *fixture) produceToSource(topic string, records Records) {
	fix.t.Helper()
	require.NoError(fix.t, Produce(fix.ctx, fix.source.Bootstrap(), topic, records, fix.sourceOptions()...))
}

// tryMirrorsTool runs kafka-cluster-mirrors against the destination.
func (fix *fixture) tryMirrorsTool(args ...string) (kafka.Result, error) {
	return Run(fix.ctx, "kafka-cluster-mirrors", append([]string{"--bootstrap-server", fix.bootstrap()}, args...)...)
}

// runMirrorsTool runs kafka-cluster-mirrors, requires success and returns its output.
func (fix *fixture) runMirrorsTool(args ...string) string {
	fix.t.Helper()
	res, err := fix.tryMirrorsTool(args...)
	require.NoError(fix.t, err)
	require.Zero(fix.t, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	return strings.TrimRight(res.Stdout, "\n")
}

// runExpectingError runs kafka-cluster-mirrors and requires exit code 1 with text on standard
// error.
func (fix *fixture) runExpectingError(text string, args ...string) {
	fix.t.Helper()
	res, err := fix.tryMirrorsTool(args...)
	require.NoError(fix.t, err)
	require.Equal(fix.t, 1, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	require.Contains(fix.t, res.Stderr, text, "%v", args)
}

// writeMirrorConfig writes a mirror's properties file and returns its path.
func (fix *fixture) writeMirrorConfig(lines ...string) string {
	fix.t.Helper()
	file := filepath.Join(fix.t.TempDir(), "mirror.properties")
	require.NoError(fix.t, os.WriteFile(file, []byte(strings.Join(lines, "\n")+"\n"), 0o644))
	return file
}

func propertyLines(properties map[string]string) (lines []string) {
	for key, value := range properties {
		lines = append(lines, key+"="+value)
	}
	return lines
}

// sourceProperties returns the key=value configs with which a mirror connects to the source.
func (fix *fixture) sourceProperties() []string {
	lines := []string{"bootstrap.servers=" + fix.source.Bootstrap()}
	if s := fix.source.Security(); s != nil {
		lines = append(lines, propertyLines(s.ClientProperties(s.Broker))...)
	}
	return lines
}

// createMirror creates a mirror of the source with additional key=value configs.
func (fix *fixture) createMirror(mirror string, lines ...string) {
	fix.t.Helper()
	file := fix.writeMirrorConfig(append(fix.sourceProperties(), lines...)...)
	require.Equal(fix.t, "Created mirror "+mirror,
		fix.runMirrorsTool("--create", "--mirror", mirror, "--mirror-config", file))
}

// start starts mirroring topics and waits until all their partitions are MIRRORING.
func (fix *fixture) start(mirror string, topics ...string) {
	fix.t.Helper()
	args := []string{"--start", "--mirror", mirror, "--topics", strings.Join(topics, ",")}
	if fix.source != nil && fix.source.Security() != nil { // The tool needs the source's secrets.
		args = append(args, "--mirror-config", fix.writeMirrorConfig(fix.sourceProperties()...))
	}
	out := fix.runMirrorsTool(args...)
	require.Contains(fix.t, out, fmt.Sprintf("Started %d mirror topic(s) in mirror %s: [", len(topics), mirror))
	fix.awaitState(mirror, "MIRRORING", topics...)
}

// stop fails a topic over and waits until all its partitions are STOPPED.
func (fix *fixture) stop(mirror, topic string) {
	fix.t.Helper()
	fix.runMirrorsTool("--stop", "--mirror", mirror, "--topics", topic)
	fix.awaitState(mirror, "STOPPED", topic)
}

func (fix *fixture) awaitState(mirror, state string, topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(fix.t, AwaitStates(ctx, fix.adm, mirror, topics, 0, state))
}

// awaitEqual waits until the topics are identical on both clusters. It retries if a leader
// moves during the comparison.
func (fix *fixture) awaitEqual(topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	for {
		err := AwaitEqual(ctx, fix.a, fix.b, topics...)
		if moved := (*kerr.Error)(nil); errors.As(err, &moved) && moved.Retriable && ctx.Err() == nil {
			fix.runFor(100 * time.Millisecond)
			continue
		}
		require.NoError(fix.t, err)
		return
	}
}

// topicConfig returns a topic's effective config value and whether it has one.
func (fix *fixture) topicConfig(side *Side, topic, key string) (string, bool) {
	fix.t.Helper()
	rc, err := side.Admin.DescribeTopicConfigs(fix.ctx, topic)
	require.NoError(fix.t, err)
	r, err := rc.On(topic, nil)
	require.NoError(fix.t, err)
	require.NoError(fix.t, r.Err)
	for _, c := range r.Configs {
		if c.Key == key && c.Value != nil {
			return *c.Value, true
		}
	}
	return "", false
}

func (fix *fixture) endOffset(side *Side, topic string, partition int32) int64 {
	fix.t.Helper()
	ends, err := side.TopicEnds(fix.ctx, topic)
	require.NoError(fix.t, err)
	return ends[partition].End
}

// deleteRecords advances the log start offset of a source partition.
func (fix *fixture) deleteRecords(topic string, partition int32, before int64) {
	fix.t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(topic, partition, before, -1)
	res, err := fix.a.Admin.DeleteRecords(fix.ctx, offsets)
	require.NoError(fix.t, err)
	require.NoError(fix.t, res.Error())
}
