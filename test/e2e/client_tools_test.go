//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// toolsRun tests the command-line tools of one Kafka release.
type toolsRun struct {
	clientRun
	host         *kafka.Host
	topic, group string
}

// toolFeatures returns a test for each Kafka command-line tool, or nil if the client is not a Java
// client. The tests must run in order, because they share topics and groups.
func (c clientRun) toolFeatures() []clientFeature {
	if c.c.host == nil {
		return nil
	}
	x := toolsRun{c, c.c.host, c.prefix + "-tools", c.prefix + "-tools-group"}
	return []clientFeature{
		{"kafka-topics", x.testTopics}, {"kafka-configs", x.testConfigs},
		{"kafka-console-producer", x.testConsoleProducer}, {"kafka-console-consumer", x.testConsoleConsumer},
		{"kafka-consumer-groups", x.testConsumerGroups}, {"kafka-verifiable-producer", x.testVerifiableProducer},
		{"kafka-verifiable-consumer", x.testVerifiableConsumer},
		{"kafka-producer-perf-test", x.testProducerPerf}, {"kafka-transactions", x.testTransactionsTool},
	}
}

// warningLines matches warnings and errors in a tool's log.
var warningLines = regexp.MustCompile(`(?m)^(\[[^\]]*\] )?(WARN|ERROR)\b.*$`)

// run runs a tool and requires that it succeeds without warnings.
func (tr toolsRun) run(t *testing.T, in, class string, args ...string) string {
	t.Helper()
	res, err := tr.host.Run(tr.ctx, in, class, args...)
	require.NoError(t, err)
	require.Zero(t, res.Code, "%s %v: %s%s", class, args, res.Stdout, res.Stderr)
	require.Empty(t, warningLines.FindAllString(res.Stderr, -1), "%s %v complains", class, args)
	return res.Stdout
}

// runAgainstNode is like run but adds --bootstrap-server.
func (tr toolsRun) runAgainstNode(t *testing.T, in, class string, args ...string) string {
	t.Helper()
	return tr.run(t, in, class, append([]string{"--bootstrap-server", tr.address()}, args...)...)
}

func (tr toolsRun) testTopics(t *testing.T) string {
	t.Helper()
	other := tr.topic + "-gone"
	for _, topic := range []string{tr.topic, other} {
		require.Contains(t, tr.runAgainstNode(t, "", kafka.Topics, "--create", "--topic", topic, "--partitions", "2",
			"--config", "retention.ms=3600000"), "Created topic "+topic)
	}
	tr.runAgainstNode(t, "", kafka.Topics, "--alter", "--topic", tr.topic, "--partitions", "3")
	require.Regexp(t, `PartitionCount: 3\s+ReplicationFactor: 1\s+Configs: retention.ms=3600000`,
		tr.runAgainstNode(t, "", kafka.Topics, "--describe", "--topic", tr.topic))
	tr.runAgainstNode(t, "", kafka.Topics, "--delete", "--topic", other)
	list := lines(tr.runAgainstNode(t, "", kafka.Topics, "--list"))
	require.Contains(t, list, tr.topic)
	require.NotContains(t, list, other)
	detail, err := tr.side.Topic(tr.ctx, tr.topic)
	require.NoError(t, err)
	require.Len(t, detail.Partitions, 3)
	return works
}

func (tr toolsRun) testConfigs(t *testing.T) string {
	t.Helper()
	entity := []string{"--entity-type", "topics", "--entity-name", tr.topic}
	tr.runAgainstNode(t, "", kafka.Configs,
		append(entity, "--alter", "--add-config", "retention.ms=7200000,segment.bytes=2097152")...)
	tr.runAgainstNode(t, "", kafka.Configs, append(entity, "--alter", "--delete-config", "segment.bytes")...)
	require.Contains(t, tr.runAgainstNode(t, "", kafka.Configs, append(entity, "--describe")...),
		"retention.ms=7200000")
	w := &fixture{t: t, ctx: tr.ctx}
	retention, _ := w.topicConfig(tr.side, tr.topic, "retention.ms")
	require.Equal(t, "7200000", retention)
	segment, _ := w.topicConfig(tr.side, tr.topic, "segment.bytes")
	require.Equal(t, "1073741824", segment)
	client := []string{"--entity-type", "clients", "--entity-name", tr.prefix + "-nobody"}
	tr.runAgainstNode(t, "", kafka.Configs, append(client, "--alter", "--add-config", "consumer_byte_rate=100000")...)
	require.Contains(t, tr.runAgainstNode(t, "", kafka.Configs, append(client, "--describe")...),
		"consumer_byte_rate=100000")
	return works
}

const consoleRecords = 30

func (tr toolsRun) testConsoleProducer(t *testing.T) string {
	t.Helper()
	property := "--reader-property"
	if tr.c.version < "4" {
		property = "--property"
	}
	var in strings.Builder
	want := map[string][]string{}
	for i := range consoleRecords {
		key := fmt.Sprint("k", i%7)
		value := fmt.Sprint("line ", i)
		fmt.Fprintf(&in, "%s:%s\n", key, value)
		want[key] = append(want[key], value)
	}
	tr.runAgainstNode(t, in.String(), kafka.ConsoleProducer, "--topic", tr.topic, property, "parse.key=true", property,
		"key.separator=:")
	got := map[string][]string{}
	partitions := map[string]int32{}
	for _, r := range tr.readBack(t, tr.topic, uncommitted) {
		got[r.key] = append(got[r.key], r.value)
		if p, ok := partitions[r.key]; ok {
			require.Equal(t, p, r.partition)
		}
		partitions[r.key] = r.partition
	}
	require.Equal(t, want, got, "each line must be stored once, in order per key")
	return works
}

func (tr toolsRun) testConsoleConsumer(t *testing.T) string {
	t.Helper()
	out := tr.runAgainstNode(t, "", kafka.ConsoleConsumer, "--topic", tr.topic, "--group", tr.group,
		"--from-beginning", "--max-messages", fmt.Sprint(consoleRecords), "--timeout-ms", "60000")
	var want []string
	for i := range consoleRecords {
		want = append(want, fmt.Sprint("line ", i))
	}
	require.ElementsMatch(t, want, lines(out))
	tr.awaitEmptyGroup(t, tr.group)
	require.Equal(t, int64(consoleRecords), sumOffsets(tr.committedOffsets(tr.ctx, t, tr.group, tr.topic)),
		"it has committed what it read")
	return works
}

func sumOffsets(offsets map[int32]int64) int64 {
	var all int64
	for _, o := range offsets {
		all += o
	}
	return all
}

func (tr toolsRun) testConsumerGroups(t *testing.T) string {
	t.Helper()
	groups := func(args ...string) string {
		t.Helper()
		return tr.runAgainstNode(t, "", kafka.ConsumerGroups, args...)
	}
	require.Contains(t, groups("--list"), tr.group)
	lag := func() int64 {
		t.Helper()
		var all int64
		for _, line := range lines(groups("--describe", "--group", tr.group)) {
			if f := strings.Fields(line); len(f) > 5 && f[0] == tr.group {
				var n int64
				_, err := fmt.Sscan(f[5], &n)
				require.NoError(t, err, line)
				all += n
			}
		}
		return all
	}
	require.Zero(t, lag())
	groups("--reset-offsets", "--group", tr.group, "--topic", tr.topic, "--to-earliest", "--execute")
	require.Equal(t, int64(consoleRecords), lag())
	require.Zero(t, sumOffsets(tr.committedOffsets(tr.ctx, t, tr.group, tr.topic)))
	require.Regexp(t, `Empty\s+0`, groups("--describe", "--group", tr.group, "--state"))
	require.Contains(t, groups("--delete", "--group", tr.group), "successful")
	require.NotContains(t, groups("--list"), tr.group)
	return works
}

// verifiableEvent is a JSON event printed by the verifiable producer or consumer.
type verifiableEvent struct {
	Name      string `json:"name"`
	Value     string `json:"value"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	Count     int64  `json:"count"`
	Success   bool   `json:"success"`
}

func parseVerifiableEvents(t *testing.T, out, name string) []verifiableEvent {
	t.Helper()
	var all []verifiableEvent
	for _, line := range lines(out) {
		var v verifiableEvent
		require.NoError(t, json.Unmarshal([]byte(line), &v), line)
		if v.Name == name {
			all = append(all, v)
		}
	}
	return all
}

const verifiableRecords = 100

func (tr toolsRun) testVerifiableProducer(t *testing.T) string {
	t.Helper()
	topic := tr.topic + "-verifiable"
	tr.clientMatrix.createTopic(tr.ctx, t, topic, 2)
	out := tr.runAgainstNode(t, "", kafka.VerifiableProducer, "--topic", topic,
		"--max-messages", fmt.Sprint(verifiableRecords), "--acks", "-1")
	var acks, stored []verifiableEvent
	for _, v := range parseVerifiableEvents(t, out, "producer_send_success") {
		acks = append(acks, verifiableEvent{Value: v.Value, Partition: v.Partition, Offset: v.Offset})
	}
	require.Len(t, acks, verifiableRecords)
	for _, r := range tr.readBack(t, topic, uncommitted) {
		stored = append(stored, verifiableEvent{Value: r.value, Partition: r.partition, Offset: r.offset})
	}
	require.ElementsMatch(t, acks, stored)
	return works
}

func (tr toolsRun) testVerifiableConsumer(t *testing.T) string {
	t.Helper()
	topic := tr.topic + "-verifiable"
	out := tr.runAgainstNode(t, "", kafka.VerifiableConsumer, "--topic", topic, "--group-id", tr.group+"-v",
		"--max-messages", fmt.Sprint(verifiableRecords), "--reset-policy", "earliest")
	var read int64
	for _, v := range parseVerifiableEvents(t, out, "records_consumed") {
		read += v.Count
	}
	require.Equal(t, int64(verifiableRecords), read)
	require.False(t, slices.ContainsFunc(parseVerifiableEvents(t, out, "offsets_committed"),
		func(v verifiableEvent) bool { return !v.Success }), out)
	require.Equal(t, int64(verifiableRecords), sumOffsets(tr.committedOffsets(tr.ctx, t, tr.group+"-v", topic)))
	return works
}

func (tr toolsRun) testProducerPerf(t *testing.T) string {
	t.Helper()
	topic := tr.topic + "-perf"
	tr.clientMatrix.createTopic(tr.ctx, t, topic, 2)
	server := []string{"--bootstrap-server", tr.address()}
	if tr.c.version < "4" {
		server = []string{"--producer-props", "bootstrap.servers=" + tr.address()}
	}
	perf := func(more ...string) string {
		t.Helper()
		return tr.run(t, "", kafka.ProducerPerf,
			append(append([]string{
				"--topic", topic, "--num-records", "1000", "--record-size", "100", "--throughput", "-1",
			}, more...), server...)...)
	}
	require.Contains(t, perf(), "1000 records sent")
	require.Len(t, tr.readBack(t, topic, uncommitted), 1000)
	require.Contains(t, perf("--transactional-id", tr.topic, "--transaction-duration-ms", "100"), "1000 records sent")
	testkit.Await(t, "the last transaction markers", func() error {
		return tr.side.checkNoOpenTransaction(tr.ctx, topic)
	})
	require.Len(t, tr.readBack(t, topic, committed), 2000, "its transactions are committed")
	return works
}

func (tr toolsRun) testTransactionsTool(t *testing.T) string {
	t.Helper()
	require.Regexp(t, regexp.QuoteMeta(tr.topic)+`\s+\d+\s+\d+\s+CompleteCommit`,
		tr.runAgainstNode(t, "", kafka.TransactionsCommand, "list"))
	require.Regexp(t, regexp.QuoteMeta(tr.topic)+`\s+\d+\s+\d+\s+CompleteCommit\s+\d+`,
		tr.runAgainstNode(t, "", kafka.TransactionsCommand, "describe", "--transactional-id", tr.topic))
	require.NotContains(t, tr.runAgainstNode(t, "", kafka.TransactionsCommand, "find-hanging", "--broker-id", "1"),
		tr.topic)
	return works
}
