package journal

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// An oversized stream is trimmed past a dead node even if another node, such as a misconfigured
// peer, has never reported its position.
func TestTrimAbandonsDeadNodeDespiteUnreportedPeer(t *testing.T) {
	nodes := []Progress{{Node: 1, Needs: 90, Live: true}, {Node: 2, Needs: 20}, {Node: 3, Needs: 50}, {Node: 9}}
	keep, abandoned := Trim(10, 200, 100, nodes)
	if keep != 50 || !slices.Equal(abandoned, []messages.NodeID{9, 2}) {
		t.Errorf("keeps from %d, gives up %v", keep, abandoned)
	}
	if keep, abandoned = Trim(50, 200, 100, nodes); keep != 90 || !slices.Equal(abandoned, []messages.NodeID{9, 3}) {
		t.Errorf("then keeps from %d, gives up %v", keep, abandoned)
	}
	if keep, abandoned = Trim(10, 50, 100, nodes); keep != 10 || len(abandoned) > 0 {
		t.Errorf("below the limit it keeps from %d, gives up %v", keep, abandoned)
	}
}

// Node 3 has missed trimmed messages without noticing, so its replicas only appear to be in sync.
// Dead node 1 may then have the only copy of some records, so Trim must keep the messages that node
// 1 has not checkpointed until node 3 notices.
func TestTrimWaitsForUnnoticedGap(t *testing.T) {
	nodes := []Progress{{Node: 1, Needs: 40}, {Node: 2, Needs: 90, Live: true}, {Node: 3, Needs: 20, Live: true}}
	keep, abandoned := Trim(30, 100, 10, nodes)
	if keep != 40 || len(abandoned) > 0 {
		t.Fatal(keep, abandoned)
	}
	nodes[2].Needs = 80 // node 3 has noticed the missing messages and reports a position after them
	keep, abandoned = Trim(30, 100, 10, nodes)
	if keep != 80 || len(abandoned) != 1 {
		t.Fatal(keep, abandoned)
	}
}

func TestTrimKeepsMessagesThatNodesNeed(t *testing.T) {
	live := func(node messages.NodeID, at uint64) Progress {
		return Progress{Node: node, Needs: at, Live: true}
	}
	dead := func(node messages.NodeID, at uint64) Progress { return Progress{Node: node, Needs: at} }
	for _, tc := range []struct {
		name    string
		first   uint64
		size    int64
		nodes   []Progress
		keep    uint64
		givenUp []messages.NodeID
	}{
		{"keeps the message at the lowest record", 1, 10, []Progress{live(1, 50), live(2, 40), live(3, 60)}, 40, nil},
		{"unreported node blocks trimming", 1, 10, []Progress{live(1, 50), live(2, 0)}, 1, nil},
		{"unreported node blocks further trimming", 30, 10, []Progress{live(1, 50), live(2, 0)}, 30, nil},
		{"never backwards", 30, 10, []Progress{live(1, 30), live(2, 40)}, 30, nil},
		{
			"sole replica with a gap blocks trimming", 30, 10,
			[]Progress{live(1, 50), {Node: 2, Needs: 20, Live: true, Sole: true}}, 30, nil,
		},
		{"node with a gap is ignored", 30, 10, []Progress{live(1, 20), live(2, 40)}, 40, nil},
		{"waits for a dead node up to the limit", 1, 100, []Progress{live(1, 50), dead(2, 20)}, 20, nil},
		{
			"abandons a dead node above the limit", 1, 101, []Progress{live(1, 50), dead(2, 20)}, 50,
			[]messages.NodeID{2},
		},
		{"never abandons a sole replica", 1, 101, []Progress{live(1, 50), {Node: 2, Needs: 20, Sole: true}}, 20, nil},
		{
			"abandons one node at a time", 1, 101, []Progress{live(1, 50), dead(2, 20), dead(3, 10)}, 20,
			[]messages.NodeID{3},
		},
		{
			"abandons nodes at the same position together", 20, 101, []Progress{live(1, 50), dead(2, 20), dead(3, 20)},
			50, []messages.NodeID{2, 3},
		},
		{"keeps a dead node that is ahead", 1, 101, []Progress{live(1, 50), dead(2, 60)}, 50, nil},
		{"never abandons a live node", 1, 1000, []Progress{live(1, 50), live(2, 20)}, 20, nil},
		{"never abandons the last node", 1, 1000, []Progress{dead(1, 50)}, 1, nil},
		{"no nodes", 7, 1000, nil, 7, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			keep, abandoned := Trim(tc.first, tc.size, 100, tc.nodes)
			require.Equal(t, tc.keep, keep)
			require.Equal(t, tc.givenUp, abandoned)
		})
	}
}
