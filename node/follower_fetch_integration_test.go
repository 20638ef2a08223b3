//go:build integration

package node_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// lastBatchSource records the node from which a consumer read its latest batch.
type lastBatchSource struct{ node atomic.Int32 }

func (s *lastBatchSource) OnFetchBatchRead(b kgo.BrokerMetadata, _ string, _ int32, _ kgo.FetchBatchMetrics) {
	s.node.Store(b.NodeID)
}

func TestConsumerReadsFromFollowerInItsRack(t *testing.T) {
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3})
	c.PerNode = func(id messages.NodeID) []string { return []string{fmt.Sprint("broker.rack=r", id)} }
	c.Start(1, 2, 3)
	_, producer, adm := c.Connect(1)
	testkit.CreateTopic(t, producer, "t", 1, 3)
	nodetest.Produce(t, producer, "t", 1)
	leader := c.Nodes[1].Store.Image().Topic("t").Partitions[0].Leader
	follower := leader%3 + 1
	rack := fmt.Sprint("r", follower)

	var source lastBatchSource
	consumer := testkit.Client(t, strings.Join(c.Addrs(), ","), kgo.Rack(rack), kgo.WithHooks(&source),
		kgo.ConsumeTopics("t"),
		kgo.FetchMaxWait(200*time.Millisecond))
	var next int64
	consumeFrom := func(want messages.NodeID) {
		t.Helper()
		testkit.Await(t, fmt.Sprint("a batch from node ", want), func() error {
			nodetest.Produce(t, producer, "t", 1)
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			defer cancel()
			for end := nodetest.EndOffset(t, adm, "t"); next < end; {
				fetches := consumer.PollFetches(ctx)
				require.NoError(t, fetches.Err())
				for _, r := range fetches.Records() {
					require.Equal(t, next, r.Offset)
					next++
				}
			}
			if got := source.node.Load(); got != int32(want) {
				return fmt.Errorf("node %d served the batch", got)
			}
			return nil
		})
	}
	consumeFrom(follower)

	// The leader continues to regard the closed replica as in sync.
	r, err := c.Nodes[follower].Replicas.Get(messages.TopicPartition{Topic: "t"})
	require.NoError(t, err)
	require.NoError(t, r.Close())
	consumeFrom(leader)

	// The third node is in sync, but loses the journal when the others stop.
	third := follower%3 + 1
	_, cl, _ := c.Connect(third)
	direct := cl.SeedBrokers()[0]
	req := kmsg.NewPtrFetchRequest()
	p := kmsg.NewFetchRequestTopicPartition()
	p.PartitionMaxBytes = 1 << 20
	req.Rack, req.Topics = fmt.Sprint("r", third), []kmsg.FetchRequestTopic{{
		TopicID: r.Key().TopicID, Partitions: []kmsg.FetchRequestTopicPartition{p},
	}}
	awaitResponse := func(want error, highWatermark int64) {
		t.Helper()
		testkit.Await(t, fmt.Sprint("fetch error ", want), func() error {
			resp, err := req.RequestWith(t.Context(), direct)
			if err != nil {
				return err
			}
			got := resp.Topics[0].Partitions[0]
			if err := kerr.ErrorForCode(got.ErrorCode); !errors.Is(err, want) || got.HighWatermark != highWatermark {
				return fmt.Errorf("error code %d, high watermark %d", got.ErrorCode, got.HighWatermark)
			}
			require.Equal(t, want == nil, len(got.RecordBatches) > 0)
			return nil
		})
	}
	awaitResponse(nil, next)
	c.Stop(follower)
	c.Stop(leader)
	awaitResponse(kerr.NotLeaderForPartition, -1)
}
