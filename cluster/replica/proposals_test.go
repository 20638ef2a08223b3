package replica

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/cluster/journal/journaltest"
	"kagami/messages"
	"kagami/test/testkit"
)

// stalledLeader returns a leader with an empty log, whose stream delivers nothing until it is resumed.
func stalledLeader(t *testing.T) (*Replica, *journaltest.Stream) {
	t.Helper()
	s := newTestCluster(t, 1)
	s.createTopic("t", 7, 1)
	s.nodes[1].awaitLeader("t")
	r := s.nodes[1].get("t")
	stream := s.streams[s.nodes[1].journal.ShardOf(r.Key()).ID()]
	stream.Stall(true)
	return r, stream
}

// submitAppends submits n appends of two records each without waiting for any of them.
func submitAppends(t *testing.T, r *Replica, n int) (inFlight []submitted) {
	t.Helper()
	for i := range n {
		s := r.order.project(n - 1)
		require.EqualValues(t, 2*i, s.LogEnd)
		inFlight = append(inFlight, r.order.submit(t.Context(), journal.Operation{
			Kind: journal.OpAppend, Generation: s.Generation, Class: messages.ClassClient, Base: s.LogEnd,
			End: s.LogEnd + 2, Batches: records(s.LogEnd, 2, s.Epoch),
		}))
	}
	require.Zero(t, r.State().End)
	return inFlight
}

func TestAppendsInFlightCommitAtTheirProjectedOffsets(t *testing.T) {
	r, stream := stalledLeader(t)
	inFlight := submitAppends(t, r, 3)
	stream.Stall(false)
	for i, a := range inFlight {
		done, err := a.wait(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 2*i, done.Append.FirstOffset)
	}
	require.EqualValues(t, 6, r.order.project(0).LogEnd)
}

func TestFailedAppendFailsOnlyThoseBehindIt(t *testing.T) {
	r, stream := stalledLeader(t)
	inFlight := submitAppends(t, r, 3)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := inFlight[1].wait(ctx)
	require.ErrorIs(t, err, context.Canceled)
	_, err = inFlight[2].wait(ctx)
	require.ErrorIs(t, err, errEarlierFailed)
	require.EqualValues(t, 2, r.order.project(2).LogEnd, "the next append follows the first")
	stream.Stall(false)
	_, err = inFlight[0].wait(t.Context())
	require.NoError(t, err)
}

// An append does not hold the replica's lock while it is in flight, but other changes must still see
// its result. A truncation would otherwise be planned for an outdated log end.
func TestOtherChangesWaitForAppendsInFlight(t *testing.T) {
	r, stream := stalledLeader(t)
	inFlight := submitAppends(t, r, 1)
	seen := make(chan int64, 1)
	go func() {
		r.lock()
		defer r.mu.Unlock()
		seen <- r.State().End
	}()
	testkit.Eventually(t, func() bool {
		if !r.mu.TryLock() {
			return true
		}
		r.mu.Unlock()
		return len(seen) > 0
	})
	stream.Stall(false)
	_, err := inFlight[0].wait(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 2, <-seen)
}
