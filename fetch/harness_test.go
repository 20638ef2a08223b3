package fetch_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	keyFetch       = 1
	keyListOffsets = 2
	keyMetadata    = 3
	keyEpochEnd    = 23
)

const requestTimeout = 30 * time.Second

var topicID = messages.TopicID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}

func startStub(tb testing.TB, brokers int) *stub.Cluster {
	tb.Helper()
	c, err := stub.Start(stub.Options{Brokers: brokers})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, c.Close()) })
	return c
}

// startStubWithTopic starts a single stub broker with topic "t".
func startStubWithTopic(tb testing.TB, partitions int, change func(*stub.State, *stub.Topic)) *stub.Cluster {
	tb.Helper()
	c := startStub(tb, 1)
	c.Update(func(s *stub.State) {
		topic := s.NewTopic("t", topicID, partitions)
		if change != nil {
			change(s, topic)
		}
	})
	return c
}

func assignment(s *memSink, partition int32) fetch.Assignment {
	return fetch.Assignment{
		TopicPartition: tp("t", partition), TopicID: topicID, Sink: s, Lag: fetch.NewLag(), Notify: s.notify,
	}
}

// startMirroring starts a worker that mirrors partition 0 of topic "t" into s.
func startMirroring(
	tb testing.TB, c *stub.Cluster, s *memSink, change func(*fetch.Assignment),
) (*fetch.Worker, *fetch.Lag) {
	tb.Helper()
	w := newWorker(tb, c.Address(), nil)
	a := assignment(s, 0)
	if change != nil {
		change(&a)
	}
	require.NoError(tb, w.Add(tb.Context(), a))
	return w, a.Lag
}

func sourceBytes(c *stub.Cluster, partition int) []byte {
	var b []byte
	c.Read(func(s *stub.State) { b = s.Topics["t"].Partitions[partition].Bytes() })
	return b
}

func timeoutContext(tb testing.TB, d time.Duration) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), d)
	tb.Cleanup(cancel)
	return ctx
}

func fetchRequests(seen []stub.Seen) []*kmsg.FetchRequest {
	var out []*kmsg.FetchRequest
	for _, s := range seen {
		if r, ok := s.Body.(*kmsg.FetchRequest); ok {
			out = append(out, r)
		}
	}
	return out
}

func recordOfSize(n int) []stub.Record {
	v := make([]byte, n)
	for i := range v {
		v[i] = byte(i * 7)
	}
	return []stub.Record{{Value: v}}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeCluster starts a single kfake broker with topic "t" and returns its address.
func fakeCluster(tb testing.TB, partitions int32, opts ...kfake.Opt) (*kfake.Cluster, string) {
	tb.Helper()
	c, err := kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(1), kfake.SeedTopics(partitions, "t")}, opts...)...)
	require.NoError(tb, err)
	tb.Cleanup(c.Close)
	return c, c.ListenAddrs()[0]
}

func plainConfig(tb testing.TB, address string) fetch.Config {
	tb.Helper()
	c, err := fetch.ParseConfig(map[string]string{"bootstrap.servers": address})
	require.NoError(tb, err)
	return c
}

func newWorker(tb testing.TB, address string, change func(*fetch.WorkerConfig)) *fetch.Worker {
	tb.Helper()
	cfg := fetch.WorkerConfig{
		Source: plainConfig(tb, address), Mirror: "m", Node: 7, SourceBroker: 0, Address: address,
		MaxWait: 100 * time.Millisecond, Backoff: 20 * time.Millisecond, RequestTimeout: requestTimeout,
		Clock: clock.Wall{}, Log: testkit.Logger(tb, zap.DebugLevel),
	}
	if change != nil {
		change(&cfg)
	}
	w, err := fetch.NewWorker(tb.Context(), cfg)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, w.Close()) })
	return w
}

func tp(topic string, partition int32) messages.TopicPartition {
	return messages.TopicPartition{Topic: topic, Partition: partition}
}
