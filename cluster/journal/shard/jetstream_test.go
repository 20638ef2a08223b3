package shard

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
)

func TestRebalancingChoosesNextStep(t *testing.T) {
	type (
		nodes   = []messages.NodeID
		streams = map[int32]journal.StreamState
	)
	on := func(leader messages.NodeID, on ...messages.NodeID) journal.StreamState {
		return journal.StreamState{Leader: leader, Replicas: 3, Following: on}
	}
	even := streams{0: on(1, 1, 2, 3), 1: on(2, 1, 2, 3)}
	moving := on(3, 1, 2, 3)
	moving.Moving = true
	three := nodes{1, 2, 3}
	four := nodes{1, 2, 3, 4}
	rackOf := map[messages.NodeID]string{1: "a", 2: "a", 3: "b", 4: "c"}
	for name, row := range map[string]struct {
		v       PeersView
		streams streams
		want    []streamMove
		placed  bool
	}{
		"even":                      {PeersView{Live: three}, even, nil, true},
		"fourth node":               {PeersView{Live: four}, even, []streamMove{{0, 3, 4}}, true},
		"fourth node during a move": {PeersView{Live: four}, streams{0: even[0], 1: even[1], 2: moving}, nil, false},
		"stream replica is lagging": {
			PeersView{Live: four}, streams{0: even[0], 1: even[1], 2: on(1, 1, 2)}, nil, false,
		},
		"uneven leaders": {
			PeersView{Live: three}, streams{0: even[0], 1: even[0]}, []streamMove{{0, messages.NoNode, 2}}, true,
		},
		"metadata does not count": {
			PeersView{Live: nodes{1, 2, 3, 4, 5, 6}},
			streams{journal.MetadataShard: on(4, 4, 5, 6), 0: on(1, 1, 2, 3), 1: on(5, 3, 5, 6)},
			[]streamMove{{0, 3, 4}}, true,
		},
		"third rack": {
			PeersView{Live: four, Racks: rackOf}, even, []streamMove{{0, 2, 4}, {1, 1, 4}}, false,
		},
		"cordoned node": {
			PeersView{Live: four, Cordoned: nodes{1}}, even, []streamMove{{0, 1, 4}, {1, 1, 4}}, false,
		},
		"drained node stays empty": {PeersView{Live: four, Racks: rackOf, Cordoned: nodes{4}}, even, nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			got, placed := planStreams(row.v, row.streams)
			require.Equal(t, row.want, got)
			require.Equal(t, row.placed, placed)
		})
	}
	require.True(t, PeersView{Racks: rackOf, Live: three, Cordoned: nodes{4}}.Complete())
	require.False(t, PeersView{Racks: rackOf, Live: three}.Complete(), "a node is down")
	require.False(t, PeersView{Racks: rackOf, Live: nodes{1, 2, 3, 4, 5}}.Complete(), "a rack is unknown")
}
