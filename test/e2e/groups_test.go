//go:build integration

package e2e

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// startGroupNode starts a node with a two-partition topic "g" that holds 100 records.
func startGroupNode(t *testing.T) (context.Context, *Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	n := StartNode(t, NodeOptions{Properties: map[string]string{
		"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "5",
	}})
	cl := testkit.Client(t, n.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	testkit.CreateTopic(t, cl, "g", 2, 1)
	for i := range 100 {
		require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{
			Topic: "g", Partition: int32(i % 2), Value: fmt.Appendf(nil, "v%03d", i),
		}).FirstErr())
	}
	return ctx, n
}

// fastRebalanceProperties returns node properties that make consumer groups rebalance quickly,
// with the given overrides applied.
func fastRebalanceProperties(more map[string]string) map[string]string {
	out := map[string]string{
		"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "5",
		"group.consumer.heartbeat.interval.ms": "200", "group.consumer.session.timeout.ms": "6000",
	}
	maps.Copy(out, more)
	return out
}

// Kafka's console consumer, kafka-consumer-groups and kafka-dump-log work with a classic group.
func TestKafkaToolsManageClassicGroup(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	ctx, n := startGroupNode(t)
	read := func(count int) []string {
		res, err := n.JavaTool(ctx, kafka.ConsoleConsumer, "--topic", "g", "--group", "java", "--from-beginning",
			"--max-messages", fmt.Sprint(count), "--timeout-ms", "60000")
		require.NoError(t, err)
		require.Len(t, res.Lines(), count, "%s", res.Stderr)
		return res.Lines()
	}
	groups := func(args ...string) string {
		res, err := n.JavaTool(ctx, kafka.ConsumerGroups, args...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		return res.Stdout
	}
	lines := read(40)
	require.NoError(t, n.Restart(ctx))
	lines = append(lines, read(60)...)
	slices.Sort(lines)
	require.Len(t, slices.Compact(lines), 100, "each record once, across the restart")

	require.Contains(t, groups("--list"), "java")
	require.Contains(t, groups("--list", "--state", "empty"), "Empty")
	require.Equal(t, []string{"50 50 0", "50 50 0"}, parseGroupOffsets(groups("--describe", "--group", "java")))
	require.Contains(t, groups("--describe", "--group", "java", "--state"), "Empty")
	groups("--reset-offsets", "--to-offset", "10", "--topic", "g", "--group", "java", "--execute")
	require.Equal(t, []string{"10 50 40", "10 50 40"}, parseGroupOffsets(groups("--describe", "--group", "java")))
	groups("--delete-offsets", "--topic", "g:1", "--group", "java")
	require.Equal(t, []string{"10 50 40"}, parseGroupOffsets(groups("--describe", "--group", "java")))

	shard := messages.CoordinatorShard("java", 5)
	files := partitionFiles(t, n.DataDir(), fmt.Sprintf("%s-%d", messages.ConsumerOffsetsTopic, shard), ".log")
	require.NotEmpty(t, files)
	res, err := JavaTool(ctx, kafka.DumpLog, "--offsets-decoder", "--files", strings.Join(files, ","))
	require.NoError(t, err)
	require.Contains(t, res.Stdout, `"group":"java"`, filepath.Base(files[0]))
	require.Contains(t, res.Stdout, `"protocolType":"consumer"`)
	require.NotContains(t, strings.ToLower(res.Stdout+res.Stderr), "could not be decoded")

	require.Contains(t, groups("--delete", "--group", "java"), "successful")
	require.NotContains(t, groups("--list"), "java")
}

// kafka-consumer-groups manages a KIP-848 group, and kafka-dump-log decodes its records.
func TestKafkaToolsManageConsumerProtocolGroup(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	ctx, n := startGroupNode(t)
	member := func(opts ...kgo.Opt) *kgo.Client {
		return testkit.Client(t, n.Bootstrap(), append([]kgo.Opt{
			kgo.ConsumerGroup("java"), kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer()),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.DisableAutoCommit(),
		}, opts...)...)
	}
	a := member(kgo.ConsumeRegex(), kgo.ConsumeTopics("^g$"))
	for got := 0; got < 100; {
		fetches := a.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		require.NoError(t, a.CommitRecords(ctx, fetches.Records()...))
		got += fetches.NumRecords()
	}
	groups := func(args ...string) string {
		res, err := n.JavaTool(ctx, kafka.ConsumerGroups, args...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		return res.Stdout
	}
	members := groups("--describe", "--group", "java", "--members", "--verbose")
	require.Contains(t, members, "g:0,1")
	require.Contains(t, members, "CURRENT-EPOCH")
	a.CloseAllowingRebalance()
	require.Contains(t, groups("--list", "--state", "empty", "--type", "consumer"), "Empty")
	groups("--reset-offsets", "--to-offset", "10", "--topic", "g", "--group", "java", "--execute")
	require.Equal(t, []string{"10 50 40", "10 50 40"}, parseGroupOffsets(groups("--describe", "--group", "java")))
	groups("--delete-offsets", "--topic", "g:1", "--group", "java")
	require.Equal(t, []string{"10 50 40"}, parseGroupOffsets(groups("--describe", "--group", "java")))

	shard := messages.CoordinatorShard("java", 5)
	files := partitionFiles(t, n.DataDir(), fmt.Sprintf("%s-%d", messages.ConsumerOffsetsTopic, shard), ".log")
	res, err := JavaTool(ctx, kafka.DumpLog, "--offsets-decoder", "--files", strings.Join(files, ","))
	require.NoError(t, err)
	for _, field := range []string{
		"metadataHash", "subscribedTopicRegex", "assignmentEpoch", "partitionsPendingRevocation", "topicPartitions",
		"regularExpression", "assignmentEpochs",
	} {
		require.Contains(t, res.Stdout, `"`+field+`"`)
	}
	require.NotContains(t, strings.ToLower(res.Stdout+res.Stderr), "could not be decoded")

	require.Contains(t, groups("--delete", "--group", "java"), "successful")
	require.NotContains(t, groups("--list"), "java")
}

// parseGroupOffsets extracts the current offset, log end offset and lag from each row of
// kafka-consumer-groups --describe.
func parseGroupOffsets(out string) []string {
	var rows []string
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) > 5 && f[0] == "java" {
			rows = append(rows, strings.Join(f[3:6], " "))
		}
	}
	slices.Sort(rows)
	return rows
}

func TestKcatResumesFromCommittedOffsets(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "kcat")
	ctx, n := startGroupNode(t)
	read := func(count int) []string {
		res, err := kafka.Kcat(ctx, nil, "-b", n.Bootstrap(), "-q", "-c", fmt.Sprint(count),
			"-X", "auto.offset.reset=earliest", "-G", "kcat", "g")
		require.NoError(t, err)
		require.Len(t, res.Lines(), count, "%s", res.Stderr)
		return res.Lines()
	}
	lines := append(read(30), read(70)...)
	slices.Sort(lines)
	require.Len(t, slices.Compact(lines), 100)
}
