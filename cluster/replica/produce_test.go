package replica

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
	"kagami/test/testkit"
)

func clientAppend(batches []byte) *persistence.ClientAppend {
	return &persistence.ClientAppend{Batches: batches, LeaderEpoch: messages.NoEpoch}
}

// Two partitions get the same random batches, with duplicates, gaps, epoch changes and transactions. One
// appends them in groups, and the other one by one.
func TestGroupHasTheResultsOfSingleAppends(t *testing.T) {
	n := startNode(t, t.TempDir())
	defer n.stop()
	n.writeMetadata(topicRecords("t", 1, 2)...)
	replicas := []*Replica{n.get("t", 0), n.get("t", 1)}
	rng := rand.New(rand.NewPCG(1, 2))
	accepted := 0
	for range 1000 {
		var groups [2][]*persistence.ClientAppend
		id := rng.Int64N(4) - 1
		e, _ := replicas[0].log.Producer(id)
		p := txns.Producer{ID: id, Epoch: max(e.ProducerEpoch, 0)}
		sequence := int32(0)
		attributes := int16(rng.IntN(2)) * batch.AttrTransactional
		if len(e.Batches) > 0 {
			sequence = e.Batches[len(e.Batches)-1].LastSequence + 1
		}
		for range 1 + rng.IntN(7) {
			switch rng.IntN(16) {
			case 0:
				sequence = max(sequence-2, 0)
			case 1:
				sequence += 2
			case 2:
				p.Epoch = p.Epoch + 1
				sequence = 0
			case 3:
				p.Epoch = max(p.Epoch-1, 0)
			case 4:
				attributes ^= batch.AttrTransactional
			case 5:
				p.ID = rng.Int64N(4) - 1
			}
			for i, r := range replicas {
				a := clientAppend(idempotentBatch(p, sequence, attributes, 2))
				if p.ID >= 0 && attributes != 0 {
					a.Txn = r.GuardTxn(p, txns.V0, sequence)
				}
				groups[i] = append(groups[i], a)
			}
			sequence += 2
		}
		replicas[0].AppendClient(t.Context(), groups[0]...)
		for i, single := range groups[1] {
			replicas[1].AppendClient(t.Context(), single)
			grouped := groups[0][i]
			require.Equal(t, fmt.Sprint(single.Err),
				string(bytes.ReplaceAll(fmt.Append(nil, grouped.Err), []byte("t-0"), []byte("t-1"))))
			if single.Err == nil {
				require.Equal(t, single.FirstOffset, grouped.FirstOffset)
				accepted++
			}
		}
		if e, ok := replicas[0].log.Producer(id); ok && rng.IntN(2) == 0 {
			for _, r := range replicas {
				require.NoError(t, r.AppendMarker(t.Context(), txns.Marker{
					Producer: txns.Producer{ID: id, Epoch: e.ProducerEpoch}, Commit: true,
				}, 1))
			}
		}
	}
	require.Greater(t, accepted, 1000)
	require.Equal(t, logContent(t, replicas[1]), logContent(t, replicas[0]))
}

func logContent(t *testing.T, r *Replica) []byte {
	t.Helper()
	chunk, err := r.Log().Read(0, 1<<30, r.Log().End(), true)
	require.NoError(t, err)
	defer chunk.Release()
	b, err := chunk.ReadAll()
	require.NoError(t, err)
	return bytes.Clone(b)
}

// startAppend calls AppendClient in the background, and waits until the call is in the queue.
func startAppend(
	ctx context.Context, t *testing.T, r *Replica, calls *sync.WaitGroup, appends ...*persistence.ClientAppend,
) {
	t.Helper()
	queued := func() int {
		r.producing.mu.Lock()
		defer r.producing.mu.Unlock()
		return len(r.producing.calls)
	}
	before := queued()
	calls.Go(func() { r.AppendClient(ctx, appends...) })
	testkit.Eventually(t, func() bool { return queued() > before })
}

func awaitInFlight(t *testing.T, r *Replica) {
	t.Helper()
	testkit.Eventually(t, func() bool { return r.order.project(1).LogEnd > 0 })
}

func TestWaitingCallsShareAnOperationThatNoneCanCancel(t *testing.T) {
	r, stream := stalledLeader(t)
	var calls sync.WaitGroup
	var mu sync.Mutex
	ends := map[int64]bool{}
	defer r.Watch(func() {
		mu.Lock()
		defer mu.Unlock()
		ends[r.State().End] = true
	})()
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	var appends []*persistence.ClientAppend
	for i, ctx := range []context.Context{t.Context(), cancelled, t.Context(), t.Context()} {
		appends = append(appends, clientAppend(idempotentBatch(txns.Producer{ID: int64(i)}, 0, 0, 2)))
		startAppend(ctx, t, r, &calls, appends[i])
		awaitInFlight(t, r)
	}
	stream.Stall(false)
	calls.Wait()
	for i, a := range appends {
		require.NoError(t, a.Err)
		require.EqualValues(t, 2*i, a.FirstOffset)
	}
	mu.Lock()
	defer mu.Unlock()
	require.False(t, ends[4] || ends[6], "log ends: %v", ends)
}

// The producer repeats all batches of a group that has timed out, but the journal still delivers it.
func TestGroupThatTimedOutIsNotAppendedTwice(t *testing.T) {
	r, stream := stalledLeader(t)
	window := func(n int32) (appends []*persistence.ClientAppend) {
		for i := range n {
			appends = append(appends, clientAppend(idempotentBatch(txns.Producer{ID: 7}, 2*i, 0, 2)))
		}
		return appends
	}
	var calls sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	first := window(3)
	retry := window(5)
	startAppend(ctx, t, r, &calls, first...)
	awaitInFlight(t, r)
	testkit.Eventually(t, func() bool { return stream.Holds(first[2].Batches) })
	cancel()
	calls.Wait()
	for _, a := range first {
		require.ErrorIs(t, a.Err, messages.ErrTimedOut)
	}
	startAppend(t.Context(), t, r, &calls, retry...)
	awaitInFlight(t, r)
	stream.Stall(false)
	calls.Wait()
	for i, a := range retry {
		if i >= len(first) {
			require.NoError(t, a.Err)
			require.EqualValues(t, 2*i, a.FirstOffset)
			continue
		}
		var dup *persistence.DuplicateError
		require.ErrorAs(t, a.Err, &dup)
		require.EqualValues(t, 2*i, dup.FirstOffset)
	}
	require.EqualValues(t, 10, r.State().End)
}

// Each of the first call's batches starts a producer epoch, and so needs an operation of its own.
func TestCallWithManyOperationsDoesNotHoldUpOthers(t *testing.T) {
	r, stream := stalledLeader(t)
	var many []*persistence.ClientAppend
	for epoch := range int16(50) {
		many = append(many, clientAppend(idempotentBatch(txns.Producer{ID: 7, Epoch: epoch}, 0, 0, 1)))
	}
	var calls sync.WaitGroup
	other := clientAppend(records(0, 1, 0))
	startAppend(t.Context(), t, r, &calls, many...)
	awaitInFlight(t, r)
	startAppend(t.Context(), t, r, &calls, other)
	stream.Stall(false)
	calls.Wait()
	require.NoError(t, other.Err)
	require.EqualValues(t, 1, other.FirstOffset)
	require.NoError(t, many[49].Err)
	require.EqualValues(t, 50, many[49].FirstOffset)
}
