package membership

import (
	"context"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
	"kagami/test/testkit"
)

func TestClusterIDIsStoredConfiguredOrRandom(t *testing.T) {
	for _, tc := range []struct {
		name, stored, configured, want string
		wantErr                        error
	}{
		{"stored", "A", "", "A", nil},
		{"stored and configured match", "A", "A", "A", nil},
		{"configured", "", "B", "B", nil},
		{"directory of another cluster", "A", "B", "", persistence.ErrForeignDir},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := ChooseClusterID(tc.stored, tc.configured)
			require.ErrorIs(t, err, tc.wantErr)
			require.Equal(t, tc.want, got)
		})
	}
	form := regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_-]{21}$`)
	seen := map[string]bool{}
	for range 1000 {
		id, err := ChooseClusterID("", "")
		require.NoError(t, err)
		require.Regexp(t, form, id)
		require.False(t, seen[id])
		seen[id] = true
	}
}

func TestSingleNodeIsTheOnlyLiveMember(t *testing.T) {
	m := NewSingleNode(4)
	require.Equal(t, messages.NodeID(4), m.Self())
	require.Equal(t, []messages.NodeID{4}, m.Live())
	require.True(t, m.IsLive(4))
	require.False(t, m.IsLive(5))
	m.SetSource(func() Heartbeat { return Heartbeat{Leads: 3} })
	b, age, ok := m.LastHeartbeat(4)
	require.Equal(t, Heartbeat{Node: 4, Leads: 3}, b)
	require.True(t, ok)
	require.Zero(t, age)
	_, _, ok = m.LastHeartbeat(5)
	require.False(t, ok)
	require.NoError(t, m.Close())
	require.NoError(t, m.Close())
}

func openTestMembership(tb testing.TB, b *bus.Bus, change func(*Options)) *Membership {
	tb.Helper()
	o := Options{Bus: b, Interval: 20 * time.Millisecond, DeadAfter: 10 * time.Second, Logger: zap.NewNop()}
	if change != nil {
		change(&o)
	}
	m, err := Open(tb.Context(), o)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, m.Close()) })
	return m
}

// awaitLogged waits until m has logged the changes from the heartbeats that it has received so
// far. It logs them after Live shows a change, but before it handles the next heartbeat.
func awaitLogged(t *testing.T, m *Membership, peer messages.NodeID) {
	t.Helper()
	last, _, _ := m.LastHeartbeat(peer)
	testkit.Eventually(t, func() bool { b, _, _ := m.LastHeartbeat(peer); return b.Number > last.Number },
		"another heartbeat")
}

func TestMembershipTracksJoinsAndLeaves(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	members := map[messages.NodeID]*Membership{}
	for id := range c.Servers {
		members[id] = openTestMembership(t, c.Bus(id), nil)
	}
	members[2].SetSource(func() Heartbeat {
		return Heartbeat{
			Node: 77, Leads: 5, Shards: []journal.ShardProgress{{Shard: -1, Applied: 10, Checkpointed: 9}},
			Extension: []byte("x"),
		}
	})
	all := []messages.NodeID{1, 2, 3}
	for id, m := range members {
		require.Equal(t, id, m.Self())
		testkit.Eventually(t, func() bool { return slices.Equal(all, m.Live()) }, "all alive")
	}
	testkit.Eventually(t, func() bool { b, _, _ := members[1].LastHeartbeat(2); return b.Leads == 5 },
		"the heartbeat payload")
	b, _, ok := members[1].LastHeartbeat(2)
	require.True(t, ok)
	require.Equal(t, Heartbeat{
		Node: 2, Incarnation: members[2].Incarnation(), Number: b.Number, Leads: 5,
		Shards:    []journal.ShardProgress{{Shard: -1, Applied: 10, Checkpointed: 9}},
		Extension: []byte("x"), Hears: b.Hears,
	}, b)
	_, _, ok = members[1].LastHeartbeat(4)
	require.False(t, ok)
	own, _, ok := members[2].LastHeartbeat(2)
	require.True(t, ok)
	require.Equal(t, 5, own.Leads)

	// The final heartbeat that Close sends marks the node as dead at once, without the ten-second
	// timeout.
	require.NoError(t, members[3].Close())
	testkit.Eventually(t, func() bool { return !members[1].IsLive(3) }, "node 3 is dead")
	require.Equal(t, []messages.NodeID{1, 2}, members[1].Live())
	require.True(t, members[1].IsLive(2))
	again := openTestMembership(t, c.Bus(3), nil)
	testkit.Eventually(t, func() bool { return members[1].IsLive(3) }, "node 3 is alive again")
	require.NotEqual(t, members[3].Incarnation(), again.Incarnation())
}

// A heartbeat from a starting node can still be in the subscription's handler during Close. The
// closed node must not respond with a heartbeat of its own, which would make it appear alive.
func TestNoHeartbeatFollowsTheFinalOne(t *testing.T) {
	b := bustest.Open(t, nil)
	m := openTestMembership(t, b, nil)
	require.NoError(t, m.Close())
	sent, err := b.Conn().SubscribeSync(b.Heartbeat())
	require.NoError(t, err)

	starting := testHeartbeat(m.Self()+1, 1, 1)
	starting.Starting = true
	m.receive(&nats.Msg{Data: starting.encode()})
	require.True(t, m.IsLive(starting.Node))
	require.NoError(t, b.Conn().Publish(b.Heartbeat(), []byte("end")))
	first, err := sent.NextMsgWithContext(bustest.Context(t))
	require.NoError(t, err)
	require.Equal(t, "end", string(first.Data))
}

func TestMembershipExpiresSilentNode(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	m := openTestMembership(t, c.Bus(1), func(o *Options) { o.DeadAfter = 300 * time.Millisecond })
	dying := c.Bus(2)
	openTestMembership(t, dying, nil)
	testkit.Eventually(t, func() bool { return len(m.Live()) == 2 }, "both alive")
	require.NoError(t, dying.Close()) // simulates a crash: node 2 cannot announce its shutdown
	testkit.Eventually(t, func() bool { return !m.IsLive(2) }, "death")
	_, age, ok := m.LastHeartbeat(2)
	require.True(t, ok, "a dead node's last heartbeat stays available")
	require.GreaterOrEqual(t, age, 300*time.Millisecond)
}

// Both processes that share a node ID detect it, and so does a third node.
func TestMembershipDetectsDuplicateNodeID(t *testing.T) {
	c := bustest.StartCluster(t, 2, nil)
	var errs [3]chan error
	taken := func(i int) func(*Options) {
		errs[i] = make(chan error, 1)
		return func(o *Options) {
			o.OnNodeIDTaken = func(err error) {
				select {
				case errs[i] <- err:
				default:
				}
			}
		}
	}
	openTestMembership(t, c.Bus(1), taken(0))
	openTestMembership(t, c.Bus(1), taken(1))
	openTestMembership(t, c.Bus(2), taken(2))
	for _, ch := range errs {
		err := <-ch
		require.ErrorIs(t, err, cluster.ErrNodeIDTaken)
		require.ErrorContains(t, err, "node 1")
	}
}

// A suspended process reports the suspension and does not declare its peers dead.
func TestMembershipReportsSuspension(t *testing.T) {
	c := bustest.StartCluster(t, 2, nil)
	jump := &bustest.SkewedClock{}
	suspended := make(chan time.Duration, 1)
	core, logs := observer.New(zap.InfoLevel)
	m := openTestMembership(t, c.Bus(1), func(o *Options) {
		o.Clock, o.Logger, o.OnSuspended = jump, zap.New(core), func(d time.Duration) { suspended <- d }
	})
	openTestMembership(t, c.Bus(2), nil)
	testkit.Eventually(t, func() bool { return len(m.Live()) == 2 }, "both alive")
	awaitLogged(t, m, 2)
	changes := func() int { return logs.FilterMessage("live nodes changed").Len() }
	before := changes()
	require.Positive(t, before)
	jump.SetAhead(time.Hour)
	require.GreaterOrEqual(t, <-suspended, time.Hour)
	require.Equal(t, []messages.NodeID{1, 2}, m.Live())
	require.Equal(t, before, changes())
}

func TestMain(m *testing.M) { bustest.Main(m, joinFromChild) }

// joinFromChild makes a child process join the cluster. The child prints "away" when it resumes
// after a suspension.
func joinFromChild(s *bus.Server, o bus.ClusterOptions) (stop func(), err error) {
	b, err := bus.Open(context.Background(), bus.Config{
		ClusterID: bustest.ClusterID, Node: s.Node(), Server: s, Logger: zap.NewNop(),
	})
	if err != nil {
		return nil, err
	}
	m, err := Open(context.Background(), Options{
		Bus: b, Interval: 50 * time.Millisecond, DeadAfter: o.DeadAfter, Logger: zap.NewNop(),
		OnSuspended: func(time.Duration) { _, _ = os.Stdout.WriteString("away\n") },
	})
	return func() { _, _ = m.Close(), b.Close() }, err
}
