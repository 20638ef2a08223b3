package node_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestOnlyABusyMirrorDelaysRecords(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		producer := testkit.Client(t, p.Src.Kafka(), kgo.DefaultProduceTopic("t"), kgo.ProducerLinger(0),
			kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		consumer := testkit.Client(t, p.Dst.Kafka(), kgo.ConsumeTopics("t"),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
		time.Sleep(time.Second)
		// longestDelay produces groups of records at the given interval. It returns their longest delay until they are
		// read from the copy.
		longestDelay := func(groups, size int, interval time.Duration) time.Duration {
			go func() {
				for range groups {
					for range size {
						producer.Produce(t.Context(), &kgo.Record{}, nil)
					}
					time.Sleep(interval)
				}
			}()
			var delays []time.Duration
			for len(delays) < groups*size {
				fetches := consumer.PollFetches(t.Context())
				require.NoError(t, fetches.Err())
				fetches.EachRecord(func(r *kgo.Record) { delays = append(delays, time.Since(r.Timestamp)) })
			}
			time.Sleep(time.Second)
			return slices.Max(delays)
		}
		longestDelay(10, 1, time.Second) // the clients connect
		require.Less(t, longestDelay(50, 1, 20*time.Millisecond), 10*time.Millisecond)
		require.InDelta(t, 110, longestDelay(1000, 4, time.Millisecond).Milliseconds(), 15)
		require.Less(t, longestDelay(50, 1, 20*time.Millisecond), 10*time.Millisecond)
	})
}
