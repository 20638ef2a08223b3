package fetch_test

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestMirrorsFromKafka21Protocol(t *testing.T) {
	c := startStub(t, 1)
	c.Update(func(st *stub.State) {
		st.Versions = stub.Versions21()
		st.NewTopic("t", messages.TopicID{}, 1).Partitions[0].Fill(100)
	})
	s := newMemSink()
	startMirroring(t, c, s, func(a *fetch.Assignment) { a.TopicID = messages.TopicID{} })
	s.waitEnd(t, 100)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
	src := newSource(t, c.Address())
	topics, err := src.Topics(t.Context(), nil)
	require.NoError(t, err)
	require.True(t, topics.Topics["t"].ID.IsZero())
	m, err := src.AllMirrors(t.Context())
	require.NoError(t, err)
	require.False(t, m.Supported)
	requireLastMirrorEpoch(t, messages.NoEpoch, m, tp("t", 0))
	_, err = src.TopicConfigs(t.Context(), []string{"t"})
	require.NoError(t, err)
	require.Zero(t, c.Dropped(), "sent a request or version that the source does not support")
	require.Empty(t, c.Seen(keyEpochEnd))
	for _, r := range fetchRequests(c.Seen(keyFetch)) {
		require.Equal(t, int16(10), r.Version)
	}
}

// One broker advertises a host name that does not resolve. The error must include that name, and
// partitions on the other broker must keep mirroring.
func TestUnreachableBrokerAffectsOnlyItsPartitions(t *testing.T) {
	c := startStub(t, 2)
	c.Update(func(st *stub.State) {
		topic := st.NewTopic("t", topicID, 2)
		topic.Partitions[1].Leader = 1
		topic.Partitions[0].Fill(5)
		topic.Partitions[1].Fill(5)
	})
	c.Broker(1).Advertise("internal.invalid:9092")
	src := newSource(t, c.Address())
	topics, err := src.Topics(t.Context(), []string{"t"})
	require.NoError(t, err)
	leader := topics.Topics["t"].Partitions[1].Leader
	require.Equal(t, "internal.invalid:9092", leader.Address())
	good := newMemSink()
	bad := newMemSink()
	startMirroring(t, c, good, nil)
	w := newWorker(t, leader.Address(), func(cfg *fetch.WorkerConfig) { cfg.SourceBroker = 1 })
	a := assignment(bad, 1)
	require.NoError(t, w.Add(t.Context(), a))
	good.waitEnd(t, 5)
	testkit.Eventually(t, func() bool { return a.Lag.Snapshot().LastError != nil })
	err = a.Lag.Snapshot().LastError.Err
	require.ErrorContains(t, err, "internal.invalid:9092")
	require.True(t, fetch.IsConnection(err))
	require.True(t, fetch.Retriable(err))
	require.Empty(t, bad.events)
	require.NoError(t, w.Close())
	c.Broker(1).Advertise("")
	topics, err = src.Topics(t.Context(), []string{"t"})
	require.NoError(t, err)
	again := newWorker(t, topics.Topics["t"].Partitions[1].Leader.Address(), func(cfg *fetch.WorkerConfig) {
		cfg.SourceBroker = 1
	})
	require.NoError(t, again.Add(t.Context(), a))
	bad.waitEnd(t, 5)
	waitEvent[fetch.FirstSuccess](t, bad)
	require.Nil(t, a.Lag.Snapshot().LastError)
}

func TestPartitionCatchesUpAfterSourceOutage(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(5) })
	s := newMemSink()
	w, lag := startMirroring(t, c, s, nil)
	s.waitEnd(t, 5)
	c.Broker(0).Down()
	testkit.Eventually(t, func() bool { return lag.Snapshot().LastError != nil })
	require.Equal(t, 1, w.Len())
	require.NoError(t, c.Broker(0).Up())
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(5) })
	s.waitEnd(t, 10)
	require.Equal(t, 1, len(s.events))
	require.Equal(t, sourceBytes(c, 0), s.bytes())
}

func TestUnresponsiveSourceDoesNotBlockRemoveOrClose(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startStubWithTopic(t, 1, nil)
		c.Broker(0).BlackHole(true)
		s := newMemSink()
		w, _ := startMirroring(t, c, s, nil)
		require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, _ []stub.Seen) bool {
			return true
		}))
		require.NoError(t, w.Remove(timeoutContext(t, time.Second), tp("t", 0)))
		require.NoError(t, w.Close())
		require.NoError(t, w.Close())
		require.ErrorIs(t, w.Add(t.Context(), assignment(s, 0)), fetch.ErrClosed)
	})
}

// Batches are fetched again if their append is rejected because the leader changed or the log
// stopped accepting mirrored batches. Any other append error fails the partition.
func TestAppendIsRetriedOnlyAfterLeaderOrModeChange(t *testing.T) {
	for name, want := range map[string]struct {
		err   error
		fails bool
	}{
		"not leader":   {messages.ErrNotLeader, false},
		"fenced":       {messages.ErrFencedLeaderEpoch, false},
		"sealed":       {messages.ErrReadOnlyTopic, false},
		"disk failure": {messages.ErrStorage, true},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(5) })
			s := newMemSink()
			refusals := 3
			s.appendErr = func() error {
				if refusals == 0 {
					return nil
				}
				refusals--
				return fmt.Errorf("append: %w", want.err)
			}
			startMirroring(t, c, s, nil)
			if want.fails {
				require.ErrorIs(t, waitEvent[fetch.Failed](t, s).Err, want.err)
				return
			}
			s.waitEnd(t, 5)
			require.Zero(t, countEvents[fetch.Failed](s))
		})
	}
}

// Remove waits for the running append, and no append starts after it returns.
func TestRemoveWaitsForTheAppend(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(5) })
	s := newMemSink()
	gate := make(chan struct{})
	s.gate = gate
	w, lag := startMirroring(t, c, s, nil)
	testkit.Eventually(t, func() bool { s.mu.Lock(); defer s.mu.Unlock(); return s.inAppend })
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(5) })
	removed := make(chan error, 1)
	go func() { removed <- w.Remove(t.Context(), tp("t", 0)) }()
	select {
	case <-removed:
		t.Fatal("Remove returned during an append")
	case <-time.After(50 * time.Millisecond):
	}
	close(gate)
	require.NoError(t, <-removed)
	end := s.State().End
	require.Equal(t, int64(-1), lag.Snapshot().Lag)
	other := newMemSink()
	require.NoError(t, w.Add(t.Context(), assignment(other, 0)))
	other.waitEnd(t, 10)
	require.Equal(t, end, s.State().End)
}

// A partition whose append hangs is no longer fetched once WorkerConfig.Credit bytes are queued
// for it.
func TestSlowPartitionDoesNotBlockOthers(t *testing.T) {
	c := startStubWithTopic(t, 2, func(_ *stub.State, topic *stub.Topic) {
		for range 200 {
			topic.Partitions[0].Put(stub.Build(stub.Spec{
				Base: topic.Partitions[0].End(), Records: recordOfSize(10000),
			}))
		}
	})
	slow := newMemSink()
	fast := newMemSink()
	gate := make(chan struct{})
	slow.gate = gate
	budget := fetch.NewBudget(1 << 20)
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
		cfg.PartitionMaxBytes = 50000
		cfg.Credit = 100000
		cfg.Budget = budget
	})
	require.NoError(t, w.Add(t.Context(), assignment(slow, 0)))
	require.NoError(t, w.Add(t.Context(), assignment(fast, 1)))
	for i := range 20 {
		c.Update(func(st *stub.State) { st.Topics["t"].Partitions[1].Fill(1) })
		fast.waitEnd(t, int64(i+1))
	}
	require.LessOrEqual(t, budget.Used(), int64(100000+50000+(64<<10)))
	close(gate)
	slow.waitEnd(t, 200)
	require.Equal(t, sourceBytes(c, 0), slow.bytes())
	require.NoError(t, w.Close())
	require.Zero(t, budget.Used())
}

func TestWorkerClientIDNamesNodeFetcherAndMirror(t *testing.T) {
	c := startStubWithTopic(t, 1, nil)
	s := newMemSink()
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.Number = 3 })
	require.NoError(t, w.Add(t.Context(), assignment(s, 0)))
	waitEvent[fetch.FirstSuccess](t, s)
	for _, r := range c.Seen(keyFetch) {
		require.Equal(t, "broker-7-fetcher-3-mirror-m", r.ClientID)
		require.Equal(t, int16(18), r.Version)
	}
	require.Equal(t, "MirrorFetcherThread-3-0-m", w.Config().Name())
}

func TestAddressPutsIPv6HostInBrackets(t *testing.T) {
	require.Equal(t, "[::1]:9", fetch.Leader{Host: "::1", Port: 9}.Address())
	require.Empty(t, fetch.Leader{}.Address())
	_, _, err := net.SplitHostPort(fetch.Broker{Host: "fe80::1%lo", Port: 9092}.Address())
	require.NoError(t, err)
}

func TestWorkerMirrorsOverIPv6(t *testing.T) {
	c, err := stub.Start(stub.Options{Host: "::1"})
	if err != nil {
		t.Skip("this machine has no IPv6: ", err)
	}
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	c.Update(func(st *stub.State) { st.NewTopic("t", topicID, 1).Partitions[0].Fill(3) })
	topics, err := newSource(t, c.Address()).Topics(t.Context(), nil)
	require.NoError(t, err)
	leader := topics.Topics["t"].Partitions[0].Leader
	require.Equal(t, "::1", leader.Host)
	require.Equal(t, c.Address(), leader.Address())
	s := newMemSink()
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 3)
}

func produce(tb testing.TB, address string, topic string, partition int32, from, n int) {
	tb.Helper()
	cl := testkit.Client(tb, address, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	for i := range n {
		r := &kgo.Record{Topic: topic, Partition: partition, Value: fmt.Appendf(nil, "v%d", from+i)}
		require.NoError(tb, cl.ProduceSync(tb.Context(), r).FirstErr())
	}
}

func TestWorkerMirrorsFromKfakeBroker(t *testing.T) {
	c, address := fakeCluster(t, 3)
	_, _, err := net.SplitHostPort(address)
	require.NoError(t, err)
	id := messages.TopicID(c.TopicInfo("t").TopicID)
	w := newWorker(t, address, nil)
	sinks := make([]*memSink, 3)
	for i := range sinks {
		sinks[i] = newMemSink()
		require.NoError(t, w.Add(t.Context(), fetch.Assignment{
			TopicPartition: tp("t", int32(i)), TopicID: id, LeaderEpoch: c.PartitionInfo("t", int32(i)).Epoch,
			Sink: sinks[i], Lag: fetch.NewLag(), Notify: sinks[i].notify,
		}))
		produce(t, address, "t", int32(i), 0, 10*(i+1))
	}
	for i, s := range sinks {
		s.waitEnd(t, int64(10*(i+1)))
		waitEvent[fetch.FirstSuccess](t, s)
	}
	require.Equal(t, 3, w.Len())
	produce(t, address, "t", 1, 20, 5)
	sinks[1].waitEnd(t, 25)
}
