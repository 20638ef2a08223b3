//go:build bench

package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/plural"
	"kagami/test/e2e"
	"kagami/test/testkit"
)

const shareConsumers = 4

// compareShareConsumers measures share groups on one server and on three.
func (b *targets) compareShareConsumers(t *testing.T) {
	for _, servers := range []int{1, 3} {
		var reference, got float64
		t.Run("kafka", func(t *testing.T) { reference = b.measureShareGroups(t, startKafka(t, servers), "Kafka") })
		t.Run("kagami", func(t *testing.T) { got = b.measureShareGroups(t, startKagami(t, servers, nil), "Kagami") })
		b.add("Share consumers on "+plural.Count(servers, "node")+" relative to Kafka", got/reference, atLeast(0.8), "")
	}
}

// measureShareGroups has several groups in turn consume one topic, and returns the median MB/s.
func (b *targets) measureShareGroups(t *testing.T, s *system, name string) float64 {
	t.Helper()
	const topic = "shared"
	s.createTopic(b.ctx, t, topic, nil)
	require.NoError(t, ProduceBulk(b.ctx, s.bootstrap, topic, b.bytes))
	var rates []float64
	for run := range 1 + e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 3) {
		rate := b.measureShareGroup(t, s, topic, fmt.Sprint("group-", run))
		if run > 0 { // the first run warms up the JVMs
			rates = append(rates, rate)
		}
	}
	slices.Sort(rates)
	b.add(fmt.Sprintf("Share consumers on %s, MB/s", plural.Count(s.replicas, name+" server")), rates[len(rates)/2],
		noTarget, fmt.Sprintf("range %.0f to %.0f", rates[0], rates[len(rates)-1]))
	return rates[len(rates)/2]
}

// measureShareGroup returns the MB/s of a new group. The time begins when all members have joined, so that
// Kafka's wait for the next heartbeat does not count.
func (b *targets) measureShareGroup(t *testing.T, s *system, topic, group string) float64 {
	t.Helper()
	start := kmsg.AlterShareGroupOffsetsRequestTopic{Topic: topic}
	for p := range int32(targetPartitions) {
		start.Partitions = append(start.Partitions, kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: p})
	}
	admin, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(s.bootstrap, ",")...))
	require.NoError(t, err)
	defer admin.Close()
	require.NoError(t, testkit.Poll(b.ctx, func() error {
		resp, err := (&kmsg.AlterShareGroupOffsetsRequest{
			GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{start},
		}).RequestWith(b.ctx, admin)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.ErrorCode)
	}))
	ctx, done := context.WithCancel(b.ctx)
	defer done()
	var joined, running sync.WaitGroup
	var consumed atomic.Int64
	joined.Add(shareConsumers)
	for range shareConsumers {
		cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(s.bootstrap, ",")...), kgo.ShareGroup(group),
			kgo.ConsumeTopics(topic), kgo.FetchMaxWait(500*time.Millisecond))
		require.NoError(t, err)
		defer cl.Close()
		running.Go(func() {
			awaitOthers := sync.OnceFunc(func() { joined.Done(); joined.Wait() })
			defer awaitOthers()
			for ctx.Err() == nil { // each poll accepts the records of the previous one
				n := cl.PollFetches(ctx).NumRecords()
				if consumed.Add(int64(n)) >= b.bytes/recordBytes {
					done()
				}
				if n > 0 {
					awaitOthers()
				}
			}
		})
	}
	joined.Wait()
	began := time.Now()
	running.Wait()
	require.NoError(t, b.ctx.Err())
	return float64(b.bytes) / 1e6 / time.Since(began).Seconds()
}
