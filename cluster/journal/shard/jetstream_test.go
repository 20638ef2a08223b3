package shard

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/messages"
)

// Stream replicas and leaders spread to added nodes and move off removed ones.
func TestJournalCopiesFollowServers(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := connectStreams(t, c.Servers[1])
	set := &Set{opts: Options{Streams: s}, log: zap.NewNop(), clock: clock.Wall{}, shards: map[int32]*Shard{}}
	for id := range int32(8) {
		st, err := s.Open(bustest.Context(t), journal.ShardName(id), 3)
		require.NoError(t, err)
		set.shards[id] = &Shard{id: id, stream: st}
	}
	v := PeersView{Turn: true}
	settle := func(nodes ...messages.NodeID) (copies, leads map[messages.NodeID]int) {
		t.Helper()
		v.Nodes, v.Live = nodes, nodes
		bustest.Eventually(t, fmt.Sprint("balanced replicas on ", nodes), func() bool {
			err := set.balanceOnce(bustest.Context(t), v)
			require.True(t, err == nil || stream.Retriable(err), "%v", err)
			copies, leads = map[messages.NodeID]int{}, map[messages.NodeID]int{}
			for _, sh := range set.shards {
				state, err := sh.stream.State(bustest.Context(t))
				if err != nil || state.Moving || len(state.Current) != 3 {
					return false
				}
				leads[state.Leader]++
				for _, id := range state.Current {
					copies[id]++
				}
			}
			low, high, fewest, most := 99, 0, 99, 0
			for _, id := range nodes {
				low, high, fewest, most = min(low, copies[id]), max(high, copies[id]), min(fewest, leads[id]), max(most, leads[id])
			}
			return len(copies) == len(nodes) && high-low <= 2 && most-fewest <= 2
		})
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
	v.Gone = []messages.NodeID{4}
	copies, leads = settle(1, 2, 3, 5)
	t.Log(copies, leads)
}

func TestDecidePeers(t *testing.T) {
	nodes := func(ids ...messages.NodeID) []messages.NodeID { return ids }
	current := func(leader messages.NodeID, on ...messages.NodeID) journal.StreamState {
		return journal.StreamState{Leader: leader, Replicas: 3, Current: on}
	}
	none := peersAction{remove: messages.NoNode, evacuate: messages.NoNode, lead: messages.NoNode}
	act := func(f func(*peersAction)) *peersAction { a := none; f(&a); return &a }
	even := map[int32]journal.StreamState{0: current(1, 1, 2, 3), 1: current(2, 1, 2, 3), 2: current(3, 1, 2, 3)}
	moving := current(3, 1, 2, 3)
	moving.Moving = true
	for name, row := range map[string]struct {
		v       PeersView
		servers []messages.NodeID
		streams map[int32]journal.StreamState
		want    *peersAction
	}{
		"even":                               {PeersView{Live: nodes(1, 2, 3)}, nodes(1, 2, 3), even, nil},
		"removed node":                       {PeersView{Live: nodes(1, 2), Gone: nodes(3)}, nodes(1, 2, 3), even, act(func(a *peersAction) { a.remove = 3 })},
		"removed node while another is down": {PeersView{Live: nodes(1), Gone: nodes(3)}, nodes(1, 2, 3), even, act(func(a *peersAction) { a.remove = 3 })},
		"removed node is still alive":        {PeersView{Live: nodes(1, 2, 3), Gone: nodes(3)}, nodes(1, 2, 3), even, nil},
		"server is already removed":          {PeersView{Live: nodes(1, 2, 3), Gone: nodes(9)}, nodes(1, 2, 3), even, nil},
		"a fourth":                           {PeersView{Live: nodes(1, 2, 3, 4)}, nodes(1, 2, 3, 4), even, act(func(a *peersAction) { a.shard, a.evacuate = 0, 2 })},
		"fourth node while another is down":  {PeersView{Live: nodes(1, 2, 4)}, nodes(1, 2, 3, 4), even, nil},
		"fourth node during a move":          {PeersView{Live: nodes(1, 2, 3, 4)}, nodes(1, 2, 3, 4), map[int32]journal.StreamState{0: even[0], 1: even[1], 2: moving}, nil},
		"stream replica is lagging":          {PeersView{Live: nodes(1, 2, 3, 4)}, nodes(1, 2, 3, 4), map[int32]journal.StreamState{0: even[0], 1: even[1], 2: current(1, 1, 2)}, nil},
		"leads":                              {PeersView{Live: nodes(1, 2, 3)}, nodes(1, 2, 3), map[int32]journal.StreamState{0: current(1, 1, 2, 3), 1: current(1, 1, 2, 3)}, act(func(a *peersAction) { a.shard, a.lead = 0, 2 })},
	} {
		t.Run(name, func(t *testing.T) {
			got, ok := decidePeers(row.v, row.servers, row.streams)
			require.Equal(t, row.want != nil, ok)
			if ok {
				require.Equal(t, *row.want, got)
			}
		})
	}
}

func connectStreams(tb testing.TB, srv *bus.Server) *stream.Streams {
	tb.Helper()
	s, err := stream.OpenStreams(tb.Context(), srv, stream.StreamsOptions{Logger: zap.NewNop()})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, s.Close()) })
	return s
}
