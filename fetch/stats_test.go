package fetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages/batch"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

func TestStatsCountRequestsAndBytesPerWorker(t *testing.T) {
	one := stub.Build(stub.Spec{Records: recordOfSize(100)})
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		for i := range 3 {
			b := append([]byte{}, one...)
			batch.SetOffsetAndEpoch(b, int64(i), 0)
			topic.Partitions[0].Put(b)
		}
	})
	stats := fetch.NewStats(clock.Wall{})
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.Stats = stats })
	sink := &discardSink{goal: 3, done: make(chan struct{})}
	require.NoError(t, w.Add(t.Context(), fetch.Assignment{
		TopicPartition: tp("t", 0), TopicID: topicID, Sink: sink, Lag: fetch.NewLag(),
	}))
	select {
	case <-sink.done:
	case <-timeoutContext(t, testkit.Timeout).Done():
		t.Fatal("nothing was copied")
	}
	testkit.Eventually(t, func() bool { // The metrics may be updated after the batches are appended.
		of := stats.Workers()
		return len(of) == 1 && of[0].ClientID == "broker-7-fetcher-0-mirror-m" && of[0].Mirror == "m" &&
			of[0].Host == "127.0.0.1" &&
			of[0].Requests > 0 && of[0].Rate > 0 && of[0].Bytes == int64(3*len(one)) &&
			stats.Bytes() == int64(3*len(one))
	})
	require.NoError(t, w.Close())
	require.Empty(t, stats.Workers())
	require.EqualValues(t, 3*len(one), stats.Bytes(), "the total outlives the worker")
}
