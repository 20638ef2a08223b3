package shard

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
)

func TestRebalancingChoosesNextStep(t *testing.T) {
	nodes := func(ids ...messages.NodeID) []messages.NodeID { return ids }
	current := func(leader messages.NodeID, on ...messages.NodeID) journal.StreamState {
		return journal.StreamState{Leader: leader, Replicas: 3, Current: on}
	}
	none := rebalanceStep{remove: messages.NoNode, evacuate: messages.NoNode, lead: messages.NoNode}
	act := func(f func(*rebalanceStep)) *rebalanceStep { a := none; f(&a); return &a }
	even := map[int32]journal.StreamState{0: current(1, 1, 2, 3), 1: current(2, 1, 2, 3), 2: current(3, 1, 2, 3)}
	moving := current(3, 1, 2, 3)
	moving.Moving = true
	for name, row := range map[string]struct {
		v       PeersView
		servers []messages.NodeID
		streams map[int32]journal.StreamState
		want    *rebalanceStep
	}{
		"even":                               {PeersView{Live: nodes(1, 2, 3)}, nodes(1, 2, 3), even, nil},
		"removed node":                       {PeersView{Live: nodes(1, 2), Removed: nodes(3)}, nodes(1, 2, 3), even, act(func(a *rebalanceStep) { a.remove = 3 })},
		"removed node while another is down": {PeersView{Live: nodes(1), Removed: nodes(3)}, nodes(1, 2, 3), even, act(func(a *rebalanceStep) { a.remove = 3 })},
		"removed node is still alive":        {PeersView{Live: nodes(1, 2, 3), Removed: nodes(3)}, nodes(1, 2, 3), even, nil},
		"server is already removed":          {PeersView{Live: nodes(1, 2, 3), Removed: nodes(9)}, nodes(1, 2, 3), even, nil},
		"a fourth":                           {PeersView{Live: nodes(1, 2, 3, 4)}, nodes(1, 2, 3, 4), even, act(func(a *rebalanceStep) { a.shard, a.evacuate = 0, 2 })},
		"fourth node while another is down":  {PeersView{Live: nodes(1, 2, 4)}, nodes(1, 2, 3, 4), even, nil},
		"fourth node during a move":          {PeersView{Live: nodes(1, 2, 3, 4)}, nodes(1, 2, 3, 4), map[int32]journal.StreamState{0: even[0], 1: even[1], 2: moving}, nil},
		"stream replica is lagging":          {PeersView{Live: nodes(1, 2, 3, 4)}, nodes(1, 2, 3, 4), map[int32]journal.StreamState{0: even[0], 1: even[1], 2: current(1, 1, 2)}, nil},
		"leads":                              {PeersView{Live: nodes(1, 2, 3)}, nodes(1, 2, 3), map[int32]journal.StreamState{0: current(1, 1, 2, 3), 1: current(1, 1, 2, 3)}, act(func(a *rebalanceStep) { a.shard, a.lead = 0, 2 })},
	} {
		t.Run(name, func(t *testing.T) {
			got, ok := nextRebalanceStep(row.v, row.servers, row.streams)
			require.Equal(t, row.want != nil, ok)
			if ok {
				require.Equal(t, *row.want, got)
			}
		})
	}
}
