//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Compare succeeds when a topic is compared with itself, and detects differences in topic ids,
// offsets and batch contents.
func TestCompareDetectsDifferences(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	ctx := t.Context()
	first := sharedKafka(t)
	second := kafka.Start(t, kafka.Options{})
	a, err := NewSide("A", first.Bootstrap())
	require.NoError(t, err)
	defer a.Close()
	b, err := NewSide("B", second.Bootstrap())
	require.NoError(t, err)
	defer b.Close()
	const topic = "compared"
	for _, s := range []*Side{a, b} {
		testkit.CreateTopic(t, s.cl, topic, 2, 1)
	}
	for _, c := range []*kafka.Cluster{first, second} {
		_, _, err := c.Leader(ctx, topic, 1)
		require.NoError(t, err)
	}
	records := Records{Count: 50, Headers: 2, NullKeys: true, NullValues: true}
	toOne := kgo.RecordPartitioner(kgo.ManualPartitioner()) // All records go to partition 0.
	// With idempotence, the batches would carry different producer ids on the two clusters.
	plain := kgo.DisableIdempotentWrite()
	require.NoError(t, Produce(ctx, first.Bootstrap(), topic, records, toOne, plain))
	require.NoError(t, Compare(ctx, a, a, topic, true))
	require.ErrorContains(t, Compare(ctx, a, b, topic, true), "id of compared")
	require.ErrorContains(t, Compare(ctx, a, b, topic, false), "bounds of compared")

	detail, err := a.Topic(ctx, topic)
	require.NoError(t, err)
	batches, err := a.Batches(ctx, detail, 0, 0, 50)
	require.NoError(t, err)
	var count int32
	for _, batch := range batches {
		count += batch.Count
	}
	require.Equal(t, int32(50), count)

	records.Seed++
	require.NoError(t, Produce(ctx, second.Bootstrap(), topic, records, toOne, plain))
	require.ErrorContains(t, Compare(ctx, a, b, topic, false), "compared-0: batch 0")
}

func TestProduceTransactionsCanLeaveOneOpen(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	source := sharedKafka(t)
	a, err := NewSide("A", source.Bootstrap())
	require.NoError(t, err)
	defer a.Close()
	const topic = "compared-tx"
	testkit.CreateTopic(t, a.cl, topic, 1, 1)
	end, err := ProduceTransactions(ctx, source.Bootstrap(), topic, 4, true)
	require.NoError(t, err)
	committed, err := a.Admin.ListCommittedOffsets(ctx, topic)
	require.NoError(t, err)
	lso, _ := committed.Lookup(topic, 0)
	ends, err := a.TopicEnds(ctx, topic)
	require.NoError(t, err)
	require.Less(t, lso.Offset, ends[0].End, "a transaction must be open")
	end()
	require.NoError(t, testkit.Poll(ctx, func() error { return a.checkNoOpenTransaction(ctx, topic) }))
}
