package partition

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// toggledReplica lets a test simulate leadership changes on a real replica.
type toggledReplica struct {
	*replica.Replica
	toggles  atomic.Uint64
	mu       sync.Mutex
	watchers map[int]func()
	last     int
}

func (r *toggledReplica) LeadershipVersion() uint64 {
	return r.Replica.LeadershipVersion() + r.toggles.Load()
}

func (r *toggledReplica) Watch(f func()) func() {
	cancel := r.Replica.Watch(f)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last++
	number := r.last
	r.watchers[number] = f
	return func() {
		cancel()
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.watchers, number)
	}
}

// toggleLeadership loses or regains leadership n times without a new metadata image.
func (r *toggledReplica) toggleLeadership(n uint64) {
	r.toggles.Add(n)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.watchers {
		f()
	}
}

func (n *node) toggledReplicaOf(tp messages.TopicPartition) *toggledReplica {
	n.t.Helper()
	r, err := n.replicas.Get(tp)
	require.NoError(n.t, err)
	held, ok := n.wrapped.Load(r)
	require.True(n.t, ok)
	return held.(*toggledReplica)
}

// If the replica loses and regains leadership without any change in the cluster metadata, a new
// partition actor must start and reload the state.
func TestBriefLeadershipLossRestartsActor(t *testing.T) {
	n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
	n.awaitState(messages.StateMirroring)
	before := n.partitions.Get(tp0)
	first := n.awaitFetching()
	n.toggledReplicaOf(tp0).toggleLeadership(2)
	testkit.Eventually(t, func() bool {
		a, ok := n.fetchers.get(tp0)
		return ok && a.Sink != first.Sink
	}, "a fetcher of the new leadership")
	n.awaitState(messages.StateMirroring)
	if after := n.partitions.Get(tp0); after == before || after.term == before.term {
		t.Fatal("the old actor is still running")
	}
	// A leader epoch bump without a leader change does not restart the actor.
	before = n.partitions.Get(tp0)
	require.NoError(t, n.toggledReplicaOf(tp0).Claim(t.Context(), 9))
	n.awaitState(messages.StateMirroring)
	require.Same(t, before, n.partitions.Get(tp0))
}

// If a partition is deleted while its actor clears the truncation history, the actor must end. Otherwise
// a new partition with the same name never gets one.
func TestClearingTruncationsEndsWhenReplicaIsClosed(t *testing.T) {
	n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
	n.awaitState(messages.StateMirroring)
	w := worker{
		manager: n.partitions, replica: n.toggledReplicaOf(tp0), tp: tp0, mirror: "m",
		transactions: &transactionWatch{},
	}
	n.applyRecords(&wire.RemoveTopicRecord{TopicID: n.image.Topic("t").ID})
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	testkit.Eventually(t, func() bool { return !w.clearTruncations(ctx) }, "the replica is closed")
	require.NoError(t, ctx.Err())
}

// A node that is cut off from the cluster stops fetching, even though its metadata still names it
// as the partition's leader. It resumes when it reconnects.
func TestIsolatedLeaderDoesNotFetch(t *testing.T) {
	n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
	n.awaitState(messages.StateMirroring)
	for range 3 {
		n.toggledReplicaOf(tp0).toggleLeadership(1)
		testkit.Eventually(t, func() bool {
			_, ok := n.fetchers.get(tp0)
			return !ok && n.partitions.Get(tp0) == nil
		}, "no fetcher")
		// An unrelated metadata change must not restart the actor.
		n.applyRecords(metadata.ConfigRecord(messages.ResourceTopic, "t", "retention.ms", new(string)))
		require.NoError(t, n.replicas.WaitApplied(t.Context(), n.image.Offset()))
		require.Nil(t, n.partitions.Get(tp0))
		n.toggledReplicaOf(tp0).toggleLeadership(1)
		testkit.Eventually(t, func() bool {
			_, ok := n.fetchers.get(tp0)
			return ok && n.partitions.Get(tp0) != nil
		}, "a fetcher again")
		n.awaitState(messages.StateMirroring)
	}
}

// Being named the leader in the metadata is not enough: the partition actor starts only after the
// local replica has actually taken over.
func TestActorStartsOnlyOnceReplicaLeads(t *testing.T) {
	image := actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1)
	c := &memoryNode{log: &actortest.StateLog{}, image: image}
	waiting := &unclaimedReplica{idleReplica: &idleReplica{}}
	waiting.epoch.Store(5)
	fetchers := c.start(t, func(messages.TopicPartition) (Replica, error) { return waiting, nil })
	ps := c.partitions
	ps.Apply(image, nil)
	ps.Apply(image, map[string]struct{}{"t": {}})
	testkit.Eventually(t, func() bool {
		waiting.mu.Lock()
		defer waiting.mu.Unlock()
		return waiting.watch != nil
	}, "watched")
	require.Nil(t, ps.Get(tp0))
	require.Zero(t, c.requests.Load())
	waiting.term.Store(1)
	waiting.raiseEpoch(5)
	testkit.Eventually(t, func() bool { _, ok := fetchers.get(tp0); return ok }, "started by the claim")
}

type unclaimedReplica struct {
	*idleReplica
	term atomic.Uint64
}

func (r *unclaimedReplica) LeadershipVersion() uint64 { return r.term.Load() }
