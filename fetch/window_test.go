package fetch_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages/batch"
	"kagami/test/kafka/stub"
	"kagami/test/kafka/wan"
	"kagami/test/testkit"
)

// The fetch size grows on a high-latency link, unless the partition is throttled or WindowMaxBytes
// is zero.
func TestFetchSizeGrowsOnHighLatencyLink(t *testing.T) {
	t.Parallel()
	const roundTrip = 40 * time.Millisecond
	for _, row := range []struct {
		name      string
		window    int32
		throttled bool
		least     int32
		most      int32
	}{
		{"far", 8 << 20, false, 4 << 20, 8 << 20},
		{"disabled", 0, false, 1 << 20, 1 << 20},
		{"throttled", 8 << 20, true, 1 << 20, 1 << 20},
	} {
		t.Run(row.name, func(t *testing.T) {
			const batches, batchBytes = 192, 128 << 10
			one := stub.Build(stub.Spec{Records: recordOfSize(batchBytes - 80)})
			c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
				for i := range batches {
					b := append([]byte{}, one...)
					batch.SetOffsetAndEpoch(b, int64(i), 0)
					topic.Partitions[0].Put(b)
				}
			})
			link, err := wan.NewLink(c.Address(), roundTrip, 0)
			require.NoError(t, err)
			t.Cleanup(link.Close)
			w := newWorker(t, link.Addr(), func(cfg *fetch.WorkerConfig) { cfg.WindowMaxBytes = row.window })
			sink := &discardSink{goal: batches, done: make(chan struct{})}
			require.NoError(t, w.Add(t.Context(), fetch.Assignment{
				TopicPartition: tp("t", 0), TopicID: topicID, Sink: sink, Lag: fetch.NewLag(), Throttled: row.throttled,
			}))
			select {
			case <-sink.done:
			case <-timeoutContext(t, testkit.Timeout).Done():
				t.Fatalf("timed out at offset %d of %d", sink.end.Load(), batches)
			}
			var largest int32
			for _, r := range fetchRequests(c.Seen(keyFetch)) {
				for _, topic := range r.Topics {
					for _, p := range topic.Partitions {
						largest = max(largest, p.PartitionMaxBytes)
					}
				}
			}
			require.GreaterOrEqual(t, largest, row.least)
			require.LessOrEqual(t, largest, row.most)
		})
	}
}

func TestLaggingPartitionsArePipelinedOnHighLatencyLink(t *testing.T) {
	t.Parallel()
	const partitions, batches = 4, 200
	for _, row := range []struct {
		name                        string
		window                      int32
		throttled, disconnect, want bool
	}{
		{name: "far", window: 8 << 10, want: true},
		{name: "connection lost", window: 8 << 10, disconnect: true, want: true},
		{name: "throttled", window: 8 << 10, throttled: true},
		{name: "disabled"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			c := startStubWithTopic(t, partitions, func(_ *stub.State, topic *stub.Topic) {
				for _, p := range topic.Partitions {
					p.Fill(batches)
				}
			})
			var pipelined atomic.Int32
			c.Edit(keyFetch, func(r *stub.Request, _ kmsg.Response) {
				if r.Body.(*kmsg.FetchRequest).SessionEpoch == -1 && pipelined.Add(1) == 2 && row.disconnect {
					c.Broker(0).Disconnect()
				}
			})
			link, err := wan.NewLink(c.Address(), 20*time.Millisecond, 0)
			require.NoError(t, err)
			t.Cleanup(link.Close)
			budget := fetch.NewBudget(1 << 30)
			w := newWorker(t, link.Addr(), func(cfg *fetch.WorkerConfig) {
				cfg.PartitionMaxBytes = 1 << 10
				cfg.WindowMaxBytes = row.window
				cfg.Budget = budget
			})
			var sinks []*memSink
			for p := range int32(partitions) {
				sinks = append(sinks, newMemSink())
				a := assignment(sinks[p], p)
				a.Throttled = row.throttled
				require.NoError(t, w.Add(t.Context(), a))
			}
			for p, s := range sinks {
				s.waitEnd(t, batches)
				require.Equal(t, sourceBytes(c, p), s.bytes())
			}
			require.Equal(t, row.want, pipelined.Load() >= 2)
			testkit.Eventually(t, func() bool { return len(c.Broker(0).Sessions()) == 1 },
				"a worker that has caught up uses a fetch session")
			require.NoError(t, w.Close())
			require.Zero(t, budget.Used())
		})
	}
}
