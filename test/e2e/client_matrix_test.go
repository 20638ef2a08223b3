//go:build integration

package e2e

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// The feature names in the compatibility table.
const (
	featProduce    = "produce"
	featIdempotent = "idempotent produce"
	featTransact   = "transactions"
	featGroup      = "group, classic protocol"
	featConsumer   = "group, consumer protocol (KIP-848)"
	featAdmin      = "admin"
	featThrottled  = "client quota"
)

// works is the text in the client compatibility table for a feature that passed its test.
const works = "works"

// matrixClient is a client library that is tested for the compatibility table. It can run the test
// jobs, such as "produce", that test/clients/golang/job.go describes.
type matrixClient struct {
	name, version string
	codecs        []string
	lacks         map[string]string // for each feature that the library lacks, the reason
	job           func(ctx context.Context, t *testing.T, job string, args ...string) []string
	members       func(t *testing.T, args ...string) *membership
	host          *kafka.Host // JVM that runs the Kafka tools of the client's release; nil for non-Java clients
	retriedKeys   []int16     // transactional API keys that the client retries after a lost response
	retryNote     string      // compatibility table's note on requests that the client does not retry
	throttled     bool        // whether the client reports its throttle time
}

// clientFeature is a row of the compatibility table. Its function tests the feature and
// returns the result text.
type clientFeature struct {
	name string
	do   func(*testing.T) string
}

// clientMatrix is the fixture of the client compatibility test: one Kagami node that all client
// libraries use, behind a proxy that can drop responses.
type clientMatrix struct {
	node   *Node
	proxy  *responseDropper
	side   *Side // the test's admin client, which bootstraps from the node instead of the proxy
	report *clientReport

	mu       sync.Mutex
	complete bool // false if any client was skipped
}

func newClientMatrix(t *testing.T) *clientMatrix {
	t.Helper()
	m := &clientMatrix{proxy: newResponseDropper(t), report: newClientReport(), complete: true}
	m.node = StartNode(t, NodeOptions{Properties: fastRebalanceProperties(map[string]string{
		"transaction.state.log.num.partitions": "5", "quota.window.num": "2",
		"advertised.listeners": "PLAINTEXT://" + m.proxy.Addr(),
	})})
	m.proxy.serve(m.node.Bootstrap())
	var err error
	m.side, err = m.node.Side()
	require.NoError(t, err)
	t.Cleanup(m.side.Close)
	return m
}

// address returns the bootstrap address for the clients under test: the proxy's if there is a
// proxy, and otherwise the node's.
func (m *clientMatrix) address() string {
	if m.proxy == nil {
		return m.node.Bootstrap()
	}
	return m.proxy.Addr()
}

func (m *clientMatrix) createTopic(ctx context.Context, t *testing.T, name string, partitions int32) {
	t.Helper()
	testkit.CreateTopic(t, m.side.cl, name, partitions, 1)
}

// fillTopic writes records v0, v1, ... to partition 0.
func (m *clientMatrix) fillTopic(ctx context.Context, t *testing.T, topic string, count int) {
	t.Helper()
	var records []*kgo.Record
	for i := range count {
		records = append(records, &kgo.Record{Topic: topic, Value: fmt.Appendf(nil, "v%d", i)})
	}
	cl := testkit.Client(t, m.node.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer cl.Close()
	require.NoError(t, cl.ProduceSync(ctx, records...).FirstErr())
}

// TestClientMatrix tests the features of each client library against one node and compares the
// results with the published compatibility table.
func TestClientMatrix(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "kcat") // kcat reads back what each client has produced.
	m := newClientMatrix(t)
	makers := []func(*testing.T, string) []matrixClient{javaClients, kcatClients, nodeClients, goClients}
	ok := t.Run("clients", func(t *testing.T) {
		for _, newClients := range makers {
			m.testClientFamily(t, newClients)
		}
	})
	if ok {
		m.report.checkPage(t, m.complete)
	}
}

// testClientFamily tests the clients that share a toolchain, such as all Go libraries. If the
// toolchain is missing, they are skipped and their rows in the compatibility table are not
// checked.
func (m *clientMatrix) testClientFamily(t *testing.T, newClients func(*testing.T, string) []matrixClient) {
	t.Helper()
	var made []matrixClient
	// Create the directory here, because the clients still use it after the setup subtest ends.
	dir := t.TempDir()
	t.Run("setup", func(t *testing.T) {
		m.mu.Lock()
		was := m.complete
		m.complete = false
		m.mu.Unlock()
		// If the clients' toolchain is not installed, newClients skips this subtest and does not
		// return. m.complete then stays false, which records that some clients were not tested.
		made = newClients(t, dir)
		m.mu.Lock()
		m.complete = was
		m.mu.Unlock()
	})
	for _, c := range made {
		m.report.reserveRows(c.name, c.version)
		t.Run(sanitizedName(c), func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			m.testClient(ctx, t, c)
		})
	}
}

// sanitizedName returns the client's name in a form that is valid in topic, group and test names.
func sanitizedName(c matrixClient) string {
	return regexp.MustCompile(`[^a-zA-Z0-9.]+`).ReplaceAllString(strings.TrimRight(c.name+"-"+c.version, ")"), "-")
}

// testClient tests all features of one client. The order matters, because later features reuse
// topics and groups.
func (m *clientMatrix) testClient(ctx context.Context, t *testing.T, c matrixClient) {
	t.Helper()
	prefix := sanitizedName(c)
	use := clientRun{clientMatrix: m, ctx: ctx, c: c, prefix: prefix}
	var rows []clientRow
	features := []clientFeature{
		{featProduce, use.testProduce}, {featIdempotent, use.testIdempotentProduce},
		{featTransact, use.testTransactions},
		{featGroup, use.testClassicGroup}, {featConsumer, use.testConsumerProtocolGroup},
		{featAdmin, use.testAdmin},
	}
	if c.throttled {
		features = append(features, clientFeature{featThrottled, use.testQuota})
	}
	for _, f := range append(features, use.toolFeatures()...) {
		result, lacks := c.lacks[f.name]
		if lacks {
			result = "not offered: " + result
		} else if !t.Run(f.name, func(t *testing.T) { result = f.do(t) }) {
			return
		}
		// An empty result means that the -run flag excluded this feature's subtest. Stop here,
		// because the client's results are incomplete.
		if result == "" {
			return
		}
		rows = append(rows, clientRow{c.name, c.version, f.name, result})
	}
	m.report.add(rows)
}

// lines splits output into nonempty lines.
func lines(out string) []string {
	return kafka.Result{Stdout: out}.Lines()
}

// jobTimeout bounds one client job, which normally takes about a second.
const jobTimeout = 90 * time.Second

// jobRunner returns a function that runs command with a job name and the job's arguments appended,
// and returns the lines that the command printed.
func jobRunner(command ...string) func(context.Context, *testing.T, string, ...string) []string {
	return func(ctx context.Context, t *testing.T, job string, args ...string) []string {
		t.Helper()
		ctx, cancel := context.WithTimeout(ctx, jobTimeout)
		defer cancel()
		return lines(runIn(ctx, t, ".", command[0],
			append(append(command[1:len(command):len(command)], job), args...)...))
	}
}

// runIn runs a program in dir and returns its standard output.
func runIn(ctx context.Context, t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	var out, errs strings.Builder
	cmd.Stdout = &out
	cmd.Stderr = &errs
	require.NoError(t, cmd.Run(), "%s %v: %s%s", name, args, out.String(), errs.String())
	return out.String()
}

// committedOffsets returns a group's committed offsets for a topic.
func (m *clientMatrix) committedOffsets(ctx context.Context, t *testing.T, group, topic string) map[int32]int64 {
	t.Helper()
	offsets, err := m.side.Admin.FetchOffsets(ctx, group)
	require.NoError(t, err)
	out := map[int32]int64{}
	offsets.Each(func(o kadm.OffsetResponse) {
		require.NoError(t, o.Err)
		if o.Topic == topic {
			out[o.Partition] = o.At
		}
	})
	return out
}

const produceKey = int16(0)
