package replica

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/testkit"
)

// LeadershipVersion changes when another node takes over the partition, even without a metadata
// update, and when the leader loses contact with the journal. An epoch bump by the leader leaves it
// unchanged.
func TestLeadershipVersionTracksChanges(t *testing.T) {
	t.Parallel()
	s := newTestCluster(t, 1, 2)
	s.createTopic("t", 7, 1, 2)
	one := s.nodes[1].get("t")
	two := s.nodes[2].get("t")
	testkit.Eventually(t, one.Leads)
	testkit.Eventually(t, func() bool { return !two.order.(*replicatedOrderer).isBehind() })
	require.Equal(t, uint64(1), one.LeadershipVersion())
	require.Equal(t, uint64(0), two.LeadershipVersion())
	require.NoError(t, one.Claim(t.Context(), one.State().LeaderEpoch+3)) // the current leader raises its epoch
	require.Equal(t, uint64(1), one.LeadershipVersion())

	reported := make(chan uint64, 100)
	defer one.Watch(func() { reported <- one.LeadershipVersion() })()
	// Node 2 takes over, although the metadata still names node 1.
	require.NoError(t, two.Claim(t.Context(), one.State().LeaderEpoch+1))
	testkit.Eventually(t, func() bool { return !one.Leads() })
	require.NoError(t, one.Claim(t.Context(), two.State().LeaderEpoch+1))
	require.True(t, one.Leads())
	require.Equal(t, uint64(3), one.LeadershipVersion())
	testkit.Eventually(t, func() bool { return !two.Leads() })
	for seen := uint64(0); seen != 3; seen = <-reported {
		require.LessOrEqual(t, seen, uint64(3))
	}
	for _, st := range s.streams {
		st.Stall(true)
	}
	s.nodes[1].clock.SetAhead(2 * isolatedAfter)
	testkit.Eventually(t, func() bool { return !one.Leads() && one.LeadershipVersion() == 4 })
	for _, st := range s.streams {
		st.Stall(false)
	}
	testkit.Eventually(t, func() bool { return one.Leads() && one.LeadershipVersion() == 5 })
}

// A replica stops leading if it sees that the journal heartbeats are overdue, even if they recover
// before the next periodic check. That check must still restore its leadership.
func TestLeadershipResumesAfterBriefIsolation(t *testing.T) {
	s := (&testCluster{t: t, noTimers: true}).startNodes(1, 2)
	s.createTopic("t", 7, 1, 2)
	one := s.nodes[1].get("t")
	testkit.Eventually(t, one.Leads)
	s.nodes[1].clock.SetAhead(2 * isolatedAfter)
	one.publishState()
	s.nodes[1].clock.SetAhead(0)
	require.Equal(t, uint64(2), one.LeadershipVersion())
	s.nodes[1].journal.Heartbeat()
	testkit.Eventually(t, func() bool { return one.Leads() && one.LeadershipVersion()%2 == 1 })
}

// slowOrder wraps a replica's orderer to run a callback in the middle of each leadership claim,
// which provokes races.
type slowOrder struct {
	orderer
	meanwhile func()
}

func (o *slowOrder) submit(ctx context.Context, op journal.Operation) submitted {
	if op.Kind == journal.OpClaim && o.meanwhile != nil {
		o.meanwhile()
	}
	return o.orderer.submit(ctx, op)
}

// When a node resigns, its attempt to take over leadership that is still in flight must fail.
// resign must not wait for that attempt, because waiting would block the processing of metadata
// changes. A later attempt succeeds.
func TestResignInvalidatesClaimInFlight(t *testing.T) {
	g := newReplicaFixture(t)
	ctx := t.Context()
	require.NoError(t, g.r.Claim(ctx, 11))
	require.True(t, g.r.Leads())
	resigned := make(chan struct{})
	slow := &slowOrder{orderer: g.r.order, meanwhile: func() {
		go func() { g.r.resign(); close(resigned) }()
		select {
		case <-resigned:
		case <-time.After(testkit.Timeout):
			t.Error("resign is blocked by the claim")
		}
	}}
	g.r.order = slow
	require.ErrorIs(t, g.r.Claim(ctx, 12), messages.ErrNotLeader)
	<-resigned
	require.False(t, g.r.Leads())
	_, err := g.r.produce(ctx, records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	slow.meanwhile = nil
	require.NoError(t, g.r.Claim(ctx, 13))
	require.True(t, g.r.Leads())
	_, err = g.r.produce(ctx, records(0, 1, 0), anyEpoch)
	require.NoError(t, err)
}

// If a node resigns after a call of Claim has started, for example while that call waits for the
// replica's lock, the call must not make the node the leader.
func TestResignInvalidatesWaitingClaim(t *testing.T) {
	g := newReplicaFixture(t)
	require.NoError(t, g.r.Claim(t.Context(), 11))
	before := g.r.resigned.Load()
	g.r.resign()
	require.False(t, g.r.completeClaim(before))
	require.False(t, g.r.Leads())
	require.True(t, g.r.completeClaim(g.r.resigned.Load()))
	require.True(t, g.r.Leads())
}

// A leadership claim that failed while the journal was unreachable is retried as soon as a
// heartbeat gets through, without waiting for a timer.
func TestClaimIsRetriedWhenIsolationEnds(t *testing.T) {
	s := (&testCluster{t: t, noTimers: true}).startNodes(1, 2)
	s.createTopic("t", 7, 1, 2)
	two := s.nodes[2].get("t")
	sh := s.nodes[2].journal.ShardOf(two.Key())
	st := s.streams[sh.ID()]
	st.Stall(true)
	s.nodes[2].clock.SetAhead(2 * isolatedAfter)
	s.nodes[2].journal.Heartbeat()
	require.True(t, sh.Isolated())

	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = messages.TopicID{7}
	r.PartitionID = 0
	r.Leader = 2
	s.nodes[1].writeMetadata(r) // returns after node 2 has tried to take over as leader
	require.False(t, two.Leads())

	s.nodes[2].journal.Heartbeat()
	require.False(t, two.Leads())
	st.Stall(false)
	testkit.Eventually(t, two.Leads)
	s.nodes[2].append("t", "a")
	s.awaitEqual(2, "t")
}

// A leadership claim that failed because the replica was out of sync is retried as soon as the
// repair completes.
func TestClaimIsRetriedAfterRepair(t *testing.T) {
	s := (&testCluster{t: t, noTimers: true}).startNodes(1, 2)
	s.createTopic("t", 7, 1, 2)
	s.nodes[1].awaitLeader("t")
	s.nodes[2].stop()
	s.nodes[1].append("t", "missed")
	st := s.streams[s.nodes[1].journal.ShardOf(s.nodes[1].get("t").Key()).ID()]
	_, last, err := st.Bounds(t.Context())
	require.NoError(t, err)
	st.Drop(last)
	s.noCopies.Store(true)
	s.nodes[2].start()
	require.NoError(t, s.nodes[2].replicas.WaitApplied(t.Context(), s.nodes[1].store.Image().Offset()))
	two := s.nodes[2].get("t")
	testkit.Eventually(t, two.order.(*replicatedOrderer).isBehind)

	s.moveLeader(1, 7, 2) // returns after node 2 has tried to take over as leader
	require.False(t, two.Leads())
	s.noCopies.Store(false)
	testkit.Eventually(t, two.Leads)
	s.nodes[2].append("t", "a")
	s.awaitEqual(2, "t")
}
