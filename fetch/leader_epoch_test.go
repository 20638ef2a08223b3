package fetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

func TestBatchAboveLocalEpochRejectsResponse(t *testing.T) {
	c := startStubWithTopic(t, 2, func(_ *stub.State, topic *stub.Topic) {
		p := topic.Partitions[0]
		p.Fill(3)
		p.Epoch = 7
		p.Fill(3)
	})
	s := newMemSink()
	s.leaderEpoch = 6
	w, _ := startMirroring(t, c, s, func(a *fetch.Assignment) { a.LeaderEpoch = 7 })
	require.Equal(t, fetch.BatchEpochAboveLocal{BatchEpoch: 7, LeaderEpoch: 6},
		waitEvent[fetch.BatchEpochAboveLocal](t, s))
	require.Equal(t, int64(0), s.State().End)
	require.Zero(t, w.Len())
	// After the local leader epoch is bumped, the rejected batches are fetched again.
	s.mu.Lock()
	s.leaderEpoch = 17
	s.mu.Unlock()
	a := assignment(s, 0)
	a.LeaderEpoch = 7
	require.NoError(t, w.Add(t.Context(), a))
	s.waitEnd(t, 6)
}

func TestBatchAboveSourceEpochIsReported(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Put(stub.Build(stub.Spec{Base: 0, Epoch: 5, Records: recordOfSize(3)}))
	})
	s := newMemSink()
	startMirroring(t, c, s, nil)
	require.Equal(t, fetch.BatchEpochAboveSource{BatchEpoch: 5, SourceEpoch: 0},
		waitEvent[fetch.BatchEpochAboveSource](t, s))
	require.Zero(t, s.State().End)
}

func TestEpochBumpIsRequestedOncePerSourceEpoch(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Epoch = 8
		topic.Partitions[0].Fill(3)
	})
	s := newMemSink()
	s.leaderEpoch = 10
	startMirroring(t, c, s, func(a *fetch.Assignment) { a.LeaderEpoch = 8 })
	for i := range 5 {
		s.waitEnd(t, int64(3+i))
		c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(1) })
	}
	s.waitEnd(t, 8)
	require.Equal(t, 1, countEvents[fetch.NearEpoch](s))
}

// Re-electing the same source leader raises its epoch. When that epoch gets close to the local
// leader epoch, the worker must send NearEpoch, even if no record has been written in the new
// epoch.
func TestSourceLeaderReelectionRequestsEpochBump(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(5) })
	s := newMemSink()
	s.leaderEpoch = 100
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 5)
	c.Update(func(st *stub.State) { p := st.Topics["t"].Partitions[0]; p.Epoch = 97; p.Fill(1) })
	s.waitEnd(t, 6)
	require.Zero(t, countEvents[fetch.NearEpoch](s), "the source epoch is not near the local one yet")
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Epoch = 98 })
	require.Equal(t, fetch.NearEpoch{BatchEpoch: messages.NoEpoch, SourceEpoch: 98, LeaderEpoch: 100},
		waitEvent[fetch.NearEpoch](t, s))
}

func TestWorkerDetectsSourceLeaderChange(t *testing.T) {
	for name, want := range map[string]struct {
		change func(*stub.State)
		event  func(*testing.T, *memSink, *stub.Cluster)
	}{
		"with a hint": {
			func(st *stub.State) {
				p := st.Topics["t"].Partitions[0]
				p.Leader = 1
				p.Epoch = 4
			},
			func(t *testing.T, s *memSink, c *stub.Cluster) {
				t.Helper()
				l := waitEvent[fetch.SourceLeaderMoved](t, s).Leader
				require.Equal(t, messages.NodeID(1), l.ID)
				require.Equal(t, int32(4), l.Epoch)
				require.Equal(t, c.Broker(1).Address(), l.Address())
			},
		},
		"without a hint": {
			func(st *stub.State) {
				p := st.Topics["t"].Partitions[0]
				p.Leader = 1
				p.NoHint = true
			},
			func(t *testing.T, s *memSink, _ *stub.Cluster) {
				t.Helper()
				require.True(t, fetch.Retriable(waitEvent[fetch.LeaderUnknown](t, s).Err))
			},
		},
		"fenced, same leader": {
			func(st *stub.State) { p := st.Topics["t"].Partitions[0]; p.Epoch = 4; p.Fill(3) },
			func(t *testing.T, s *memSink, _ *stub.Cluster) {
				t.Helper()
				s.waitEnd(t, 8)
				require.Len(t, s.events, 1)
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStub(t, 2)
			c.Update(func(st *stub.State) { st.NewTopic("t", topicID, 1).Partitions[0].Fill(5) })
			s := newMemSink()
			startMirroring(t, c, s, nil)
			s.waitEnd(t, 5)
			c.Update(want.change)
			want.event(t, s, c)
		})
	}
}
