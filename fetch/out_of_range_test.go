package fetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/test/kafka/stub"
)

// The local log start follows DeleteRecords on the source, even if the worker has no new records
// to fetch.
func TestLogStartFollowsSource(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(3382) })
	s := newMemSink()
	w, _ := startMirroring(t, c, s, nil)
	s.waitEnd(t, 3382)
	require.NoError(t, w.Close())
	startMirroring(t, c, s, nil)
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Trim(1000) })
	s.waitFor(t, "log start 1000", func() bool { return s.start == 1000 })
	require.Equal(t, int64(3382), s.State().End)
	require.Len(t, s.batches, 2382)
}

func TestGapIsSkippedWhenRetentionOvertakesMirror(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(50) })
	s := newMemSink()
	w, _ := startMirroring(t, c, s, nil)
	s.waitEnd(t, 50)
	require.NoError(t, w.Remove(t.Context(), tp("t", 0)))
	c.Update(func(st *stub.State) {
		p := st.Topics["t"].Partitions[0]
		p.Fill(100)
		p.Trim(100)
	})
	require.NoError(t, w.Add(t.Context(), assignment(s, 0)))
	s.waitEnd(t, 150)
	gap := waitEvent[fetch.GapSkipped](t, s)
	require.Equal(t, int64(50), gap.From)
	require.Equal(t, int64(100), gap.To)
	require.False(t, gap.Fresh)
	require.Equal(t, int64(100), s.State().LogStart)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
}

// After a failover to a target, retention can empty both logs. The local one then still has the leader epoch of its
// stop.
func TestEmptyLogForgetsAnEpochThatTheSourceDoesNotKnow(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Fill(30)
		topic.Partitions[0].Trim(20)
	})
	s := newMemSink()
	s.start = 20
	s.end = 20
	s.expiredEpoch = 1000
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 30)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
}

func TestNewMirrorStartsAtSourceLogStart(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Fill(30)
		topic.Partitions[0].Trim(20)
	})
	s := newMemSink()
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 30)
	require.True(t, waitEvent[fetch.GapSkipped](t, s).Fresh)
	require.Equal(t, int64(20), s.State().LogStart)
}

// DeleteRecords can move the source's log start into the middle of a batch. The complete batch is
// mirrored, and both logs have the same start offset.
func TestBatchContainingLogStartIsMirroredInFull(t *testing.T) {
	ten := make([]stub.Record, 10)
	for i := range ten {
		ten[i].Value = []byte("x")
	}
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		p := topic.Partitions[0]
		p.Put(stub.Build(stub.Spec{Base: 0, Records: ten}), stub.Build(stub.Spec{Base: 10, Records: ten}),
			stub.Build(stub.Spec{Base: 20, Records: ten}))
		p.Trim(15)
	})
	s := newMemSink()
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 30)
	s.waitFor(t, "log start 15", func() bool { return s.start == 15 })
	require.Equal(t, sourceBytes(c, 0), s.bytes())
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(2) })
	s.waitEnd(t, 32)
	require.Equal(t, 1, countEvents[fetch.GapSkipped](s))
}
