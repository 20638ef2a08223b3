//go:build integration

package broker

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
)

func kcat(t *testing.T, w *fakeNode, stdin string, args ...string) string {
	t.Helper()
	kafka.RequireProgram(t, "kcat")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	res, err := kafka.Kcat(ctx, strings.NewReader(stdin), append([]string{"-b", w.addr, "-m", "10"}, args...)...)
	require.NoError(t, err)
	return res.Stdout
}

func TestKcatProducesAndConsumesWithEveryCodec(t *testing.T) {
	w := newFakeNode(t, onDisk)
	for _, codec := range []string{"none", "gzip", "snappy", "lz4", "zstd"} {
		t.Run(codec, func(t *testing.T) {
			topic := "words-" + codec
			w.createTopic(topic, 1, nil)
			lines := strings.Repeat("key:the same words again and again\n", 500)
			kcat(t, w, lines, "-P", "-t", topic, "-p", "0", "-K", ":", "-z", codec, "-X", "enable.idempotence=true")
			require.Equal(t, int64(500), w.partition(topic, 0).log.End())
			require.Equal(t, lines, kcat(t, w, "", "-C", "-t", topic, "-p", "0", "-o", "beginning",
				"-e", "-K", ":", "-q"))
			if codec != "none" {
				require.Less(t, w.partition(topic, 0).log.SizeBytes(), int64(len(lines)/2), "the log is compressed")
			}
			require.Contains(t, kcat(t, w, "", "-Q", "-t", topic+":0:0"), "[0] offset 0")
		})
	}
	for _, codec := range []string{"uncompressed", "gzip", "snappy", "lz4", "zstd"} {
		topic := "to-" + codec
		w.createTopic(topic, 1, map[string]string{"compression.type": codec})
		lines := strings.Repeat("our own compression\n", 500)
		kcat(t, w, lines, "-P", "-t", topic, "-p", "0", "-z", "gzip")
		require.Equal(t, lines, kcat(t, w, "", "-C", "-t", topic, "-p", "0", "-o", "beginning", "-e", "-q"))
	}
	require.Contains(t, kcat(t, w, "", "-L"), `topic "words-gzip" with 1 partitions`)
}

func TestJavaToolsManageProduceAndConsumeTopics(t *testing.T) {
	kafka.Require(t)
	w := newFakeNode(t, onDisk)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	tool := func(class, stdin string, args ...string) string {
		t.Helper()
		res, err := kafka.ToolInput(ctx, strings.NewReader(stdin), class,
			append([]string{"--bootstrap-server", w.addr}, args...)...)
		require.NoError(t, err)
		return res.Stdout
	}
	tool(kafka.Topics, "", "--create", "--topic", "orders", "--partitions", "2", "--config", "retention.ms=3600000")
	described := tool(kafka.Topics, "", "--describe", "--topic", "orders")
	require.Contains(t, described, "PartitionCount: 2")
	require.Contains(t, described, "retention.ms=3600000")
	tool(kafka.ConsoleProducer, "a\nb\nc\n", "--topic", "orders", "--compression-codec", "zstd")
	require.Equal(t, int64(3), w.partition("orders", 0).log.End()+w.partition("orders", 1).log.End())
	partition := "0"
	if w.partition("orders", 0).log.End() == 0 {
		partition = "1"
	}
	require.Equal(t, "a\nb\nc\n", tool(kafka.ConsoleConsumer, "", "--topic", "orders", "--partition", partition,
		"--offset", "0", "--max-messages", "3", "--timeout-ms", "60000"))
	require.Contains(t, tool(kafka.GetOffsets, "", "--topic", "orders"), "orders:"+partition+":3")
	tool(kafka.Configs, "", "--entity-type", "topics", "--entity-name", "orders",
		"--alter", "--add-config", "max.message.bytes=2000000")
	require.Contains(t, tool(kafka.Configs, "", "--entity-type", "topics", "--entity-name", "orders", "--describe"),
		"max.message.bytes=2000000")
	require.Contains(t, tool(kafka.Configs, "", "--entity-type", "brokers", "--entity-name", "1",
		"--describe", "--all"), "node.id=")
	require.Contains(t, tool(kafka.BrokerAPIVersions, ""), "Fetch(1): 4 to 18")
	for _, codec := range []string{"snappy", "lz4", "zstd", "gzip"} {
		w.createTopic("to-"+codec, 1, map[string]string{"compression.type": codec})
		tool(kafka.ConsoleProducer, "a\nb\n", "--topic", "to-"+codec)
		require.Equal(t, "a\nb\n", tool(kafka.ConsoleConsumer, "", "--topic", "to-"+codec, "--partition", "0",
			"--offset", "0", "--max-messages", "2", "--timeout-ms", "60000"))
	}
	tool(kafka.Topics, "", "--alter", "--topic", "orders", "--partitions", "3")
	require.Len(t, w.Image().Topic("orders").Partitions, 3)
	tool(kafka.Topics, "", "--delete", "--topic", "orders")
	require.Nil(t, w.Image().Topic("orders"))
}

func TestKcatAndJavaHonorIsolationLevelAfterFailover(t *testing.T) {
	w := failedOverNode(t)
	for isolation, want := range map[string]string{"read_committed": "1 2 8 ", "read_uncommitted": "0 1 2 5 8 "} {
		t.Run("kcat "+isolation, func(t *testing.T) {
			require.Equal(t, want, kcat(t, w, "", "-C", "-t", "t", "-p", "0", "-o", "beginning",
				"-e", "-q", "-f", "%o ", "-X", "isolation.level="+isolation))
		})
		t.Run("java "+isolation, func(t *testing.T) {
			kafka.Require(t)
			n := len(strings.Fields(want))
			res, err := kafka.Tool(t.Context(), kafka.ConsoleConsumer, "--bootstrap-server", w.addr, "--topic", "t",
				"--partition", "0", "--offset", "earliest",
				"--isolation-level", isolation, "--max-messages", fmt.Sprint(n), "--timeout-ms", "30000",
				"--formatter-property", "print.offset=true", "--formatter-property", "print.value=false")
			require.NoError(t, err)
			require.Equal(t, strings.Fields(want), strings.Fields(strings.ReplaceAll(res.Stdout, "Offset:", "")))
		})
	}
}

func TestKcatReadsAcrossSourceEpochs(t *testing.T) {
	w := consumeAcrossSourceEpochs(t)
	require.True(t,
		strings.HasPrefix(kcat(t, w, "", "-C", "-t", "t", "-p", "0", "-o", "40", "-e", "-q", "-f", "%o "), "40 41 "))
}
