package partition

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// heldReplica is a replica whose tenure a test changes.
type heldReplica struct {
	*replica.Replica
	more     atomic.Uint64
	mu       sync.Mutex
	watchers map[int]func()
	last     int
}

func (h *heldReplica) Tenure() uint64 { return h.Replica.Tenure() + h.more.Load() }

func (h *heldReplica) Watch(f func()) func() {
	cancel := h.Replica.Watch(f)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last++
	number := h.last
	h.watchers[number] = f
	return func() {
		cancel()
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.watchers, number)
	}
}

// change is n changes of the leadership that no image tells of.
func (h *heldReplica) change(n uint64) {
	h.more.Add(n)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.watchers {
		f()
	}
}

func (n *node) held(tp messages.TopicPartition) *heldReplica {
	n.t.Helper()
	r, err := n.replicas.Get(tp)
	require.NoError(n.t, err)
	held, ok := n.tenures.Load(r)
	require.True(n.t, ok)
	return held.(*heldReplica)
}

// TestLeadershipLostBetweenImages: another node claimed in between, and no image
// that named it was seen: the partition begins anew by reading its state.
func TestLeadershipLostBetweenImages(t *testing.T) {
	n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
	n.untilState(messages.StateMirroring)
	before := n.partitions.Get(tp0)
	first := n.untilFetching()
	n.held(tp0).change(2)
	n.until("a fetcher of the new leadership", func() bool {
		a, ok := n.fetchers.get(tp0)
		return ok && a.Sink != first.Sink
	})
	n.untilState(messages.StateMirroring)
	if after := n.partitions.Get(tp0); after == before || after.tenure == before.tenure {
		t.Fatal("the old actor went on")
	}
	// A bump of its own is no such change.
	before = n.partitions.Get(tp0)
	require.NoError(t, n.held(tp0).Claim(t.Context(), 9))
	n.untilState(messages.StateMirroring)
	require.Same(t, before, n.partitions.Get(tp0))
}

// TestPartitionOfAnIsolatedLeader: while the order doesn't reach the node it fetches
// nothing, though the image says that it leads, and goes on afterwards.
func TestPartitionOfAnIsolatedLeader(t *testing.T) {
	n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
	n.untilState(messages.StateMirroring)
	for range 3 {
		n.held(tp0).change(1)
		n.until("no fetcher", func() bool {
			_, ok := n.fetchers.get(tp0)
			return !ok && n.partitions.Get(tp0) == nil
		})
		// An image says nothing new about who leads.
		n.change(metadata.ConfigRecord(messages.ResourceTopic, "t", "retention.ms", new(string)))
		require.NoError(t, n.replicas.WaitApplied(t.Context(), n.image.Offset()))
		require.Nil(t, n.partitions.Get(tp0))
		n.held(tp0).change(1)
		n.until("a fetcher again", func() bool {
			_, ok := n.fetchers.get(tp0)
			return ok && n.partitions.Get(tp0) != nil
		})
		n.untilState(messages.StateMirroring)
	}
}

// TestPartitionWaitsForItsClaim: what the image says isn't enough to start.
func TestPartitionWaitsForItsClaim(t *testing.T) {
	image := actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1)
	c := &crowd{log: &actortest.StateLog{}, image: image}
	waiting := &lateReplica{idleReplica: &idleReplica{}}
	waiting.epoch.Store(5)
	fetchers := c.start(t, func(messages.TopicPartition) (Replica, error) { return waiting, nil })
	ps := c.partitions
	ps.Apply(image, nil)
	ps.Apply(image, map[string]struct{}{"t": {}})
	wait := &node{t: t, partitions: ps}
	wait.until("watched", func() bool {
		waiting.mu.Lock()
		defer waiting.mu.Unlock()
		return waiting.watch != nil
	})
	require.Nil(t, ps.Get(tp0))
	require.Zero(t, c.requests.Load())
	waiting.tenure.Store(1)
	waiting.raise(5)
	wait.until("started by the claim", func() bool { _, ok := fetchers.get(tp0); return ok })
}

// lateReplica begins without its claim.
type lateReplica struct {
	*idleReplica
	tenure atomic.Uint64
}

func (r *lateReplica) Tenure() uint64 { return r.tenure.Load() }
