//go:build integration

package shard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/testkit"
)

// Stream replicas and leaders spread to added nodes and move off removed ones.
func TestStreamsRebalanceWhenNodesChange(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := connectStreams(t, c.Servers[1])
	set := &Set{opts: Options{Streams: s, Shards: 7}, log: zap.NewNop(), clock: clock.Wall{}}
	for id := journal.MetadataShard; id < set.opts.Shards; id++ {
		st, err := s.Open(bustest.Context(t), journal.ShardName(id), 3)
		require.NoError(t, err)
		set.add(&Shard{id: id, stream: offsetStream{inner: st}})
	}
	v := PeersView{IsController: true}
	settle := func(nodes ...messages.NodeID) (copies, leads map[messages.NodeID]int) {
		t.Helper()
		v.Racks = map[messages.NodeID]string{}
		v.Live = nodes
		for _, id := range nodes {
			v.Racks[id] = ""
		}
		testkit.Eventually(t, func() bool {
			if _, err := set.balanceOnce(bustest.Context(t), v, true); err != nil {
				t.Log(err) // errors are expected while a new server is still joining
			}
			copies = map[messages.NodeID]int{}
			leads = map[messages.NodeID]int{}
			for sh := range set.All() {
				state, err := sh.stream.State(bustest.Context(t))
				if err != nil || state.Moving || len(state.Current) != 3 {
					return false
				}
				leads[state.Leader]++
				for _, id := range state.Current {
					copies[id]++
				}
			}
			low := 99
			high := 0
			fewest := 99
			most := 0
			for _, id := range nodes {
				low = min(low, copies[id])
				high = max(high, copies[id])
				fewest = min(fewest, leads[id])
				most = max(most, leads[id])
			}
			return len(copies) == len(nodes) && high-low <= 2 && most-fewest <= 2
		}, fmt.Sprint("balanced replicas on ", nodes))
		return copies, leads
	}
	settle(1, 2, 3)
	c.Peers[4] = bustest.FreeAddress(t)
	c.Start(4)
	copies, leads := settle(1, 2, 3, 4)
	t.Log(copies, leads)
	c.Peers[5] = bustest.FreeAddress(t)
	c.Start(5)
	copies, leads = settle(1, 2, 3, 4, 5)
	t.Log(copies, leads)
	c.Stop(4)
	v.Removed = []messages.NodeID{4}
	copies, leads = settle(1, 2, 3, 5)
	t.Log(copies, leads)
}

// JetStream would let the last holder of a stream continue alone once the other two are removed.
func TestRemovedNodesStayInAStreamWithoutQuorum(t *testing.T) {
	c := bustest.StartCluster(t, 5, nil)
	var holders []messages.NodeID
	testkit.Await(t, "five servers", func() (err error) {
		for _, s := range c.Servers {
			if members, _ := s.JournalServers([]messages.NodeID{1, 2, 3, 4, 5}); len(members) != 5 {
				err = fmt.Errorf("node %d knows %v", s.Node(), members)
			}
		}
		return err
	})
	st, err := connectStreams(t, c.Servers[1]).Open(bustest.Context(t), journal.ShardName(journal.MetadataShard), 3)
	require.NoError(t, err)
	testkit.Eventually(t, func() bool {
		state, _ := st.State(bustest.Context(t))
		holders = state.Current
		return len(holders) == 3
	})
	s := connectStreams(t, c.Servers[holders[0]])
	st, err = s.Lookup(bustest.Context(t), st.Name())
	require.NoError(t, err)
	set := &Set{opts: Options{Streams: s}, log: zap.NewNop(), clock: clock.Wall{}}
	set.add(&Shard{id: journal.MetadataShard, stream: offsetStream{inner: st}})
	v := PeersView{IsController: true, Removed: holders[1:]}
	for _, id := range v.Removed {
		c.Stop(id)
	}
	testkit.Await(t, "the refusal", func() error {
		if _, err := set.balanceOnce(bustest.Context(t), v, false); !strings.Contains(fmt.Sprint(err), "has a quorum") {
			return fmt.Errorf("the result is %v", err) //nolint:errorlint // err can be nil
		}
		return nil
	})
	members, err := s.Server().JournalServers(v.Removed)
	require.NoError(t, err)
	require.Equal(t, v.Removed, members)
}

func connectStreams(tb testing.TB, srv *bus.Server) *stream.Client {
	tb.Helper()
	s, err := stream.Connect(tb.Context(), srv, stream.ClientOptions{Logger: zap.NewNop()})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, s.Close()) })
	return s
}
