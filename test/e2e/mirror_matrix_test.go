//go:build integration

package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	uncommitted = "read_uncommitted"
	committed   = "read_committed"
)

// topicKind describes one kind of topic to mirror.
type topicKind struct {
	name       string // topic name without the "mx-" prefix
	partitions int32
	configs    []string
	fill       func(w *fixture, topic string)
	java       bool // if true, the test also reads the topic with the Java console consumer
	txn        bool // if true, the test reads the topic with both read_committed and read_uncommitted
}

func fillWith(records Records, opts ...kgo.Opt) func(*fixture, string) {
	return func(w *fixture, topic string) {
		require.NoError(w.t, Produce(w.ctx, w.source.Bootstrap(), topic, records, opts...))
	}
}

func fillWithCodec(c kgo.CompressionCodec) func(*fixture, string) {
	return fillWith(Records{Count: 400, Headers: 2}, kgo.ProducerBatchCompression(c))
}

func topicKinds() []topicKind {
	return []topicKind{
		{name: "none", partitions: 1, fill: fillWithCodec(kgo.NoCompression()), java: true},
		{name: "gzip", partitions: 1, fill: fillWithCodec(kgo.GzipCompression()), java: true},
		{name: "snappy", partitions: 1, fill: fillWithCodec(kgo.SnappyCompression()), java: true},
		{name: "lz4", partitions: 1, fill: fillWithCodec(kgo.Lz4Compression()), java: true},
		{name: "zstd", partitions: 1, fill: fillWithCodec(kgo.ZstdCompression()), java: true},
		{
			name: "nulls", partitions: 1,
			fill: fillWith(Records{Count: 300, Headers: 3, NullKeys: true, NullValues: true}), java: true,
		},
		{
			name: "big", partitions: 1, configs: []string{"segment.bytes=2097152"},
			fill: fillWith(Records{Count: 8, Size: 900_000}),
		},
		{name: "txn", partitions: 1, fill: fillTransactions, java: true, txn: true},
		{
			name: "compacted", partitions: 1,
			configs: []string{
				"cleanup.policy=compact", "segment.ms=50", "min.cleanable.dirty.ratio=0.01", "min.compaction.lag.ms=0",
				"max.compaction.lag.ms=1000", "delete.retention.ms=0",
			}, fill: fillCompacted, java: true,
		},
		{
			name: "prefix-deleted", partitions: 1, configs: []string{"segment.ms=100"},
			fill: fillAndDeletePrefix, java: true,
		},
		{name: "all-deleted", partitions: 1, fill: func(w *fixture, topic string) {
			w.produceToSource(topic, Records{Count: 50})
			w.deleteRecords(topic, 0, -1)
		}},
		{
			name: "appendtime", partitions: 1, configs: []string{"message.timestamp.type=LogAppendTime"},
			fill: fillWith(Records{Count: 200}), java: true,
		},
		{
			name: "twelve", partitions: 12,
			fill: fillWith(Records{Count: 1200, Headers: 1}, kgo.ProducerBatchCompression(kgo.Lz4Compression())),
		},
		{name: "empty", partitions: 2, fill: func(*fixture, string) {}},
		{name: "grows", partitions: 3, fill: fillWith(Records{Count: 100})},
	}
}

func fillTransactions(w *fixture, topic string) {
	end, err := ProduceTransactions(w.ctx, w.source.Bootstrap(), topic, 6, true)
	require.NoError(w.t, err)
	w.t.Cleanup(end) // end aborts the last transaction, which stays open until the test is over.
}

// fillCompacted writes repeated keys and waits until compaction has left offset gaps. It then
// disables compaction, so that neither the source's nor the destination's log changes afterwards.
func fillCompacted(w *fixture, topic string) {
	for iteration := range 3 {
		w.produceToSource(topic, Records{Count: 400, From: 400 * iteration, Keys: 30, NullValues: true})
	}
	detail, err := w.a.Topic(w.ctx, topic)
	require.NoError(w.t, err)
	require.NoError(w.t, testkit.Poll(w.ctx, func() error {
		batches, err := w.a.Batches(w.ctx, detail, 0, 0, 1200)
		if err != nil {
			return err
		}
		var records int32
		for _, b := range batches {
			records += b.Count
		}
		if records > 700 {
			return fmt.Errorf("%d of 1200 records left: not cleaned yet", records)
		}
		return nil
	}))
	policy := "delete"
	_, err = w.a.Admin.AlterTopicConfigs(w.ctx, []kadm.AlterConfig{{Name: "cleanup.policy", Value: &policy}}, topic)
	require.NoError(w.t, err)
	require.NoError(w.t, testkit.Poll(w.ctx, func() error {
		if got, _ := w.topicConfig(w.a, topic, "cleanup.policy"); got != policy {
			return fmt.Errorf("cleanup.policy is %s", got)
		}
		return nil
	}))
}

// fillAndDeletePrefix produces 400 records to a source topic and then moves its log start offset
// into the middle of a batch.
func fillAndDeletePrefix(w *fixture, topic string) {
	w.produceToSource(topic, Records{Count: 400})
	detail, err := w.a.Topic(w.ctx, topic)
	require.NoError(w.t, err)
	batches, err := w.a.Batches(w.ctx, detail, 0, 0, 400)
	require.NoError(w.t, err)
	for _, b := range batches {
		if b.Base > 150 && b.Count > 2 {
			w.deleteRecords(topic, 0, b.Base+1)
			return
		}
	}
	w.t.Fatal("no batch of several records")
}

// Many kinds of topics are mirrored from Apache Kafka by pattern. The test compares both clusters'
// raw batches, and what three consumers, kafka-get-offsets and kafka-dump-log print for each.
func TestMirrorMatchesKafkaForAllTopicKinds(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "kcat")
	w := newFixture(t, NodeOptions{})
	rows := topicKinds()
	var topics []string
	for _, row := range rows {
		topic := "mx-" + row.name
		topics = append(topics, topic)
		w.createTopic(topic, row.partitions, 1, row.configs...)
		row.fill(w, topic)
	}
	w.createMirror("m")
	w.runMirrorsTool("--start", "--mirror", "m", "--topics", "mx-.*")
	w.awaitState("m", "MIRRORING", topics...)

	// While mirroring, one topic grows and a new matching topic appears.
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{Topics: []string{"mx-grows"}})
	require.NoError(t, err)
	w.createTopic("mx-late", 2, 1)
	w.produceToSource("mx-late", Records{Count: 100})
	rows = append(rows, topicKind{name: "late"})
	topics = append(topics, "mx-late")
	w.awaitState("m", "MIRRORING", "mx-late")
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		if n := load.Acked(); n < 2000 {
			return fmt.Errorf("%d records written", n)
		}
		return nil
	}))
	require.NoError(t, load.Stop())

	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			sub := *w
			sub.t = t
			sub.awaitEqual("mx-" + row.name)
			isolations := []string{committed}
			if row.txn {
				isolations = append(isolations, uncommitted)
			}
			sub.checkConsumersAgree("mx-"+row.name, row.java, isolations...)
		})
	}
	t.Run("get offsets", func(t *testing.T) {
		sub := *w
		sub.t = t
		sub.checkOffsetsAgree("mx-.*")
	})
	require.NoError(t, w.node.Stop())
	for _, row := range rows {
		t.Run("dump "+row.name, func(t *testing.T) {
			if row.name == "all-deleted" || row.name == "empty" {
				t.Skip("no batches")
			}
			sub := *w
			sub.t = t
			sub.checkDumpMatchesSource("mx-"+row.name, 0)
		})
	}
	t.Run("after restart", func(t *testing.T) {
		sub := *w
		sub.t = t
		require.NoError(t, sub.node.Start(sub.ctx))
		sub.awaitState("m", "MIRRORING", topics...)
		sub.produceToSource("mx-none", Records{Count: 10})
		sub.awaitEqual(topics...)
	})
}

// A mirror topic rejects Produce, DeleteRecords and CreatePartitions.
func TestMirrorOfKafkaIsReadOnly(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("readonly", 2, 1)
	w.produceToSource("readonly", Records{Count: 100})
	boot := w.source.Bootstrap()
	require.NoError(t, w.adm.CreateClusterMirror(w.ctx, "m", map[string]*string{"bootstrap.servers": &boot}))
	startByAPI(w, "m", "readonly")
	w.awaitState("m", "MIRRORING", "readonly")
	w.awaitEqual("readonly")

	for name, opt := range map[string]kgo.Opt{
		"idempotent": kgo.ProducerLinger(0), "plain": kgo.DisableIdempotentWrite(),
	} {
		err := Produce(w.ctx, w.node.Bootstrap(), "readonly", Records{Count: 1}, opt, kgo.RecordRetries(2))
		require.ErrorContains(t, err, "POLICY_VIOLATION", name)
	}
	var offsets kadm.Offsets
	offsets.AddOffset("readonly", 0, 1, -1)
	deleted, err := w.b.Admin.DeleteRecords(w.ctx, offsets)
	require.NoError(t, err)
	require.ErrorContains(t, deleted.Error(), "POLICY_VIOLATION")
	grown, err := w.b.Admin.CreatePartitions(w.ctx, 1, "readonly")
	require.NoError(t, err)
	require.ErrorContains(t, grown.Error(), "POLICY_VIOLATION")
	w.awaitEqual("readonly")
}
