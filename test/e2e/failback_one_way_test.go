//go:build integration

package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/test/testkit"
)

// A topic that was failed over can be mirrored from Apache Kafka again, although Kafka cannot
// report where the two logs diverge (the last mirror epoch). The restart keeps the records that
// both logs share, and needs --force only if clients wrote to the destination. A start is rejected
// if the destination has an unrelated topic of the same name.
func TestRestartedMirrorOfKafkaKeepsCommonPrefix(t *testing.T) {
	t.Parallel()
	const line = "the source does not support KIP-1279; to fail back into it, use kagami reverse"
	w := newFixture(t, NodeOptions{})
	const topic, foreign = "oneway", "oneway-foreign"
	w.createTopic(topic, 2, 1)
	w.createTopic(foreign, 1, 1)
	w.produceToSource(topic, Records{Count: 60})
	testkit.CreateTopic(t, w.b.cl, foreign, 1, 1)
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), foreign, Records{Count: 7}))
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", topic, "--wait")
	w.produceToSource(topic, Records{Count: 10, From: 500})
	w.start("m", topic)
	w.awaitEqual(topic)
	shared, err := w.b.TopicEnds(w.ctx, topic)
	require.NoError(t, err)
	w.stop("m", topic)
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 20, From: 1000}))
	w.produceToSource(topic, Records{Count: 30, From: 60})
	had, err := w.b.TopicEnds(w.ctx, topic)
	require.NoError(t, err)

	refused, err := w.node.Mirrors(w.ctx, "--start", "--mirror", "m", "--topics", topic)
	require.NoError(t, err)
	require.Equal(t, 1, refused.Code)
	require.Contains(t, refused.Stderr, "would remove 20 records")
	w.runMirrorsTool("--start", "--mirror", "m", "--topics", topic, "--force", "--wait")
	w.awaitEqual(topic)
	ps, err := Partitions(w.ctx, w.adm, "m")
	require.NoError(t, err)
	require.Len(t, ps, 2)
	for _, p := range ps {
		from := shared[p.Partition].End
		to := had[p.Partition].End
		const drillMarker = 1
		require.Equal(t, []int64{drillMarker + to - from, from, to},
			[]int64{p.TruncatedRecords, p.TruncatedFrom, p.TruncatedTo}, "partition %d", p.Partition)
	}
	require.Equal(t, 1, strings.Count(w.node.Process().Log(), line), "once for the mirror")

	detail, err := w.a.Topic(w.ctx, foreign)
	require.NoError(t, err)
	res, err := w.adm.StartMirrorTopics(w.ctx, "m", []string{foreign},
		client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{
			foreign: {ID: messages.TopicID(detail.ID), Partitions: 1},
		}})
	require.NoError(t, err)
	require.ErrorContains(t, res.Err(), foreign)
	require.ErrorContains(t, res.Err(), "delete the topic here and start again")
	require.Equal(t, int64(7), w.endOffset(w.b, foreign, 0))
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), foreign, Records{Count: 1}), "it stays an ordinary topic")
}
