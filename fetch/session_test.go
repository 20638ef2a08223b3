package fetch_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// A removed partition is dropped from the fetch session. Adding it again starts a new session, so
// that it cannot receive data for its old offset.
func TestSessionForgetsRemovedPartition(t *testing.T) {
	c := startStubWithTopic(t, 3, func(_ *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			p.Fill(20)
		}
	})
	w := newWorker(t, c.Address(), nil)
	sinks := make([]*memSink, 3)
	for i := range sinks {
		sinks[i] = newMemSink()
		require.NoError(t, w.Add(t.Context(), assignment(sinks[i], int32(i))))
	}
	for _, s := range sinks {
		s.waitEnd(t, 20)
	}
	require.NoError(t, w.Remove(t.Context(), tp("t", 1)))
	require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
		return anyFetchForgets(seen, 1)
	}))
	_, err := sinks[1].Truncate(t.Context(), 10, messages.Removal{})
	require.NoError(t, err)
	c.Update(func(st *stub.State) { st.StickySessions = true })
	require.NoError(t, w.Add(t.Context(), assignment(sinks[1], 1)))
	sinks[1].waitEnd(t, 20)
	require.Equal(t, sourceBytes(c, 1), sinks[1].bytes())
	require.Len(t, c.Broker(0).Sessions(), 1, "the old session is closed by the request that opens the new one")
}

func anyFetchForgets(seen []stub.Seen, partition int32) bool {
	for _, r := range fetchRequests(seen) {
		for _, f := range r.ForgottenTopics {
			if slices.Contains(f.Partitions, partition) {
				return true
			}
		}
	}
	return false
}

// When the source evicts the fetch session, the worker opens a new one without sending an Event.
func TestEvictedSessionIsReopened(t *testing.T) {
	for _, sessions := range []bool{true, false} {
		t.Run(fmt.Sprint("sessions ", sessions), func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(st *stub.State, topic *stub.Topic) {
				topic.Partitions[0].Fill(5)
				st.NoSessions = !sessions
			})
			s := newMemSink()
			startMirroring(t, c, s, nil)
			s.waitEnd(t, 5)
			for i := range 3 {
				c.Broker(0).DropSessions()
				c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(1) })
				s.waitEnd(t, int64(6+i))
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			require.Equal(t, []fetch.Event{fetch.FirstSuccess{}}, s.events)
		})
	}
}
