//go:build integration

package e2e

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Idempotent producers, transactional producers and consumer groups continue on the destination
// after a failover. Only their bootstrap address changes.
func TestClientLibrariesContinueAfterFailover(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "kcat")
	clients := append(javaClients(t, ""), goClients(t, t.TempDir())...)
	w := newFixture(t, NodeOptions{
		Properties: fastRebalanceProperties(map[string]string{"transaction.state.log.num.partitions": "5"}),
	})
	m := &clientMatrix{node: w.node, side: w.b}
	uses := []*clientFailover{}
	for _, c := range clients {
		if c.version == string(kafka.V44) || c.name == "franz-go" {
			uses = append(uses, &clientFailover{
				clientRun: clientRun{clientMatrix: m, ctx: w.ctx, c: c, prefix: "over-" + sanitizedName(c)}, w: w,
			})
		}
	}
	require.Len(t, uses, 2)
	var topics []string
	for _, u := range uses {
		topics = append(topics, u.runOnSource(t)...)
	}
	w.createMirror("m")
	w.start("m", topics...)
	w.awaitEqual(topics...)
	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", strings.Join(topics, ","))
	w.awaitState("m", "STOPPED", topics...)
	for _, u := range uses {
		t.Run(u.c.name, u.runOnDestination)
	}
}

// clientFailover tracks one client library across the failover.
type clientFailover struct {
	clientRun
	w     *fixture
	acked map[string]seenRecord // records acknowledged by the source
}

const groupParts = 4

func (f *clientFailover) topicNames() (produce, transact, input, group string) {
	return f.prefix + "-produce", f.prefix + "-transact", f.prefix + "-input", f.prefix + "-group"
}

// runOnSource runs the client against the source and returns the topics it used.
func (f *clientFailover) runOnSource(t *testing.T) []string {
	t.Helper()
	produce, transact, input, group := f.topicNames()
	a := f.w.source.Bootstrap()
	for topic, partitions := range map[string]int32{produce: 2, transact: 1, input: 1, group: groupParts} {
		f.w.createTopic(topic, partitions, 1)
	}
	cl, err := f.w.source.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer cl.Close()
	for i := range 100 {
		topic := input
		partition := 0
		if i >= 20 {
			topic = group
			partition = i % groupParts
		}
		require.NoError(t, cl.ProduceSync(f.ctx, &kgo.Record{
			Topic: topic, Partition: int32(partition), Value: fmt.Appendf(nil, "v%d", i),
		}).FirstErr())
	}
	f.acked = parseAcks(t, f.c.job(f.ctx, t, "produce",
		f.jobArgs("bootstrap="+a, "topic="+produce, "mode=idempotent", "codec=none", "count=40")...))
	f.runTransactions(t, a, "a")
	return []string{produce, transact, input, group}
}

// runTransactions runs the client's transaction test against one cluster. It uses a different
// consumer group on each cluster, so that it reads its input from the beginning both times.
func (f *clientFailover) runTransactions(t *testing.T, bootstrap, side string) {
	t.Helper()
	_, transact, input, _ := f.topicNames()
	out := f.c.job(f.ctx, t, "transact", f.jobArgs("bootstrap="+bootstrap, "topic="+transact, "input="+input,
		"group="+f.prefix+"-copy-"+side, "id="+f.prefix)...)
	require.Contains(t, strings.Join(out, "\n"), "\nfenced ")
}

// runOnDestination runs the client against the destination after the failover.
func (f *clientFailover) runOnDestination(t *testing.T) {
	produce, transact, _, group := f.topicNames()
	acks := parseAcks(t, f.c.job(f.ctx, t, "produce",
		f.jobArgs("topic="+produce, "mode=idempotent", "codec=none", "from=40", "count=40")...))
	maps.Copy(acks, f.acked)
	f.checkProduced(t, produce, 80, acks)

	f.runTransactions(t, f.address(), "b")
	require.NoError(t, testkit.Poll(f.ctx, func() error { return f.side.checkNoOpenTransaction(f.ctx, transact) }))
	var seen []string
	for _, r := range f.readBack(t, transact, committed) {
		seen = append(seen, r.value)
	}
	once := []string{"c0", "c1", "c2", "c3", "c4", "pv0", "pv1", "pv2", "pv3", "pv4", "c5"}
	require.Equal(t, append(append([]string{}, once...), once...), seen)

	m, _ := f.joinAndLeave(t, group, f.prefix+"-members", "classic", groupParts)
	records, _, err := m.recordsAfter(0)
	require.NoError(t, err)
	read := map[seenRecord]bool{}
	for _, r := range records {
		read[seenRecord{partition: r.partition, offset: r.offset, value: r.value}] = true
	}
	stored := f.readBack(t, group, uncommitted)
	for _, r := range stored {
		require.True(t, read[seenRecord{partition: r.partition, offset: r.offset, value: r.value}],
			"skipped record: %v", r)
	}
	require.Len(t, read, len(stored))
}
