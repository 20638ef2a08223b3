//go:build integration

package membership

import (
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
	"kagami/test/testkit"
)

// Nodes without data create the cluster only when all of them are running. They keep its cluster ID
// when they are restarted in any order.
func TestBootstrapWaitsForAllEmptyNodes(t *testing.T) {
	c := bustest.NewCluster(t, 3, nil)
	first := startBootstrap(t, c.Start(1), "", "")
	first.waitsFor(t, "nodes 2, 3")
	second := startBootstrap(t, c.Start(2), "", "")
	first.waitsFor(t, "no status received from node 3")
	second.waitsFor(t, "no status received from node 3")
	third := startBootstrap(t, c.Start(3), "", "")
	id, creators := requireSameCluster(t, first, second, third)
	require.Equal(t, 1, creators)
	require.True(t, first.out.Created)
	require.Equal(t, messages.NodeID(1), third.out.Creator)
	require.Equal(t, OriginEmpty, first.out.Origin)
	require.Equal(t, OriginEmpty, third.out.Origin)

	for _, order := range [][]messages.NodeID{{3, 2, 1}, {2, 3, 1}} {
		for _, id := range order {
			c.Stop(id)
		}
		one := startBootstrap(t, c.Start(order[0]), id, "")
		one.waitsFor(t, "quorum")
		two := startBootstrap(t, c.Start(order[1]), id, "")
		same, creators := requireSameCluster(t, one, two)
		require.Equal(t, id, same)
		require.Zero(t, creators)
		// The last node joins with an empty data directory.
		same, creators = requireSameCluster(t, startBootstrap(t, c.Start(order[2]), "", ""))
		require.Equal(t, id, same)
		require.Zero(t, creators)
	}
}

// Two nodes race to create the metadata stream with different cluster IDs. Exactly one wins, and a
// node with the loser's ID is rejected afterwards.
func TestBootstrapRaceHasOneWinner(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	var creators [2]*bootstrapper
	for i := range creators {
		s := openStreams(t, c.Servers[messages.NodeID(i+1)])
		creators[i] = newBootstrapper(BootstrapOptions{Streams: s, Logger: zap.NewNop()})
	}
	testkit.Eventually(t, func() bool {
		v, _, err := creators[0].collectView(bustest.Context(t))
		return err == nil && v.streamKnown && len(c.Servers[1].Connected()) == 2
	}, "three servers")
	ids := []string{"one", "two"}
	var got [2]string
	var creating sync.WaitGroup
	for i, f := range creators {
		creating.Go(func() {
			for range 100 { // retry until either node has created the stream
				id, _, err := f.tryCreate(bustest.Context(t), ids[i])
				if err != nil {
					t.Error(err)
					return
				}
				got[i] = id
				if v, _, err := f.collectView(bustest.Context(t)); id != "" || (err == nil && v.streamID != "") {
					return
				}
			}
		})
	}
	creating.Wait()
	v, existing, err := creators[0].collectView(bustest.Context(t))
	require.NoError(t, err)
	winner := int(existing.Creator) - 1
	require.Equal(t, ids[winner], v.streamID)
	require.Empty(t, got[1-winner], "only one node may create the cluster")

	_, err = startBootstrap(t, c.Servers[3], ids[1-winner], "").result(t)
	require.ErrorIs(t, err, ErrForeignCluster)
	id, _ := requireSameCluster(t, startBootstrap(t, c.Servers[3], "", ""))
	require.Equal(t, ids[winner], id)
}

// The node that should create the cluster dies. If it has not yet created the metadata stream, the
// bootstrap starts over. If it has, the other nodes join without it and it rejoins later.
func TestBootstrapSurvivesLossOfCreator(t *testing.T) {
	t.Run("before", func(t *testing.T) {
		c := bustest.StartCluster(t, 3, nil)
		second := startBootstrap(t, c.Servers[2], "", "")
		third := startBootstrap(t, c.Servers[3], "", "")
		second.waitsFor(t, "no status received from node 1")
		c.Stop(1) // node 1 has not published a status yet
		first := startBootstrap(t, c.Start(1), "", "")
		_, creators := requireSameCluster(t, first, second, third)
		require.Equal(t, 1, creators)
	})
	t.Run("after", func(t *testing.T) {
		c := bustest.StartCluster(t, 3, nil)
		creator := newBootstrapper(BootstrapOptions{Streams: openStreams(t, c.Servers[1]), Logger: zap.NewNop()})
		testkit.Eventually(t, func() bool {
			id, _, err := creator.tryCreate(bustest.Context(t), "new")
			return err == nil && id != ""
		}, "creation of the metadata stream")
		c.Stop(1) // node 1 has not stored the cluster ID yet
		id, creators := requireSameCluster(t, startBootstrap(t, c.Servers[2], "", ""),
			startBootstrap(t, c.Servers[3], "", ""))
		require.Equal(t, "new", id)
		require.Zero(t, creators)
		back, _ := requireSameCluster(t, startBootstrap(t, c.Start(1), "", ""))
		require.Equal(t, "new", back)
	})
}

// A process stopped by SIGSTOP is declared dead and notices the suspension when it resumes. A
// clean exit sends a final heartbeat.
func TestMembershipDetectsStoppedProcess(t *testing.T) {
	c := bustest.NewCluster(t, 2, func(o *bus.ServerOptions) { o.Cluster.DeadAfter = 3 * time.Second })
	c.Start(1)
	second := c.StartChild(2)
	m := openTestMembership(t, c.Bus(1), func(o *Options) { o.DeadAfter = 3 * time.Second })
	testkit.Eventually(t, func() bool { return m.IsLive(2) }, "node 2 to be alive")
	second.Signal(syscall.SIGSTOP)
	// The timeout runs from the last heartbeat that has arrived, which may be long before the stop. Node 2 notices only
	// a suspension that lasts for a whole timeout.
	stoppedAt := time.Now()
	testkit.Eventually(t, func() bool {
		return !m.IsLive(2) && time.Since(stoppedAt) > 4*time.Second
	}, "node 2 to time out")
	second.Signal(syscall.SIGCONT)
	second.ExpectLine("away")
	testkit.Eventually(t, func() bool { return m.IsLive(2) }, "node 2 to return")
	require.NoError(t, second.Stdin.Close())
	testkit.Eventually(t, func() bool { return !m.IsLive(2) }, "the final heartbeat of node 2")
	b, _, _ := m.LastHeartbeat(2)
	require.True(t, b.final)
}
