package journal

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// A node that has never come (a wrong peer in the configuration, one that was taken
// out) doesn't keep a dead one from being given up.
func TestTrimGivesUpBesideTheUnknown(t *testing.T) {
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

// TestTrimBesideAnUnknownHole: a live node whose report is below the stream's first
// message has replicas that miss something, and doesn't say so yet. Nobody may be given
// up because of them.
func TestTrimBesideAnUnknownHole(t *testing.T) {
	nodes := []Progress{{Node: 1, Needs: 40}, {Node: 2, Needs: 90, Live: true}, {Node: 3, Needs: 20, Live: true}}
	keep, abandoned := Trim(30, 100, 10, nodes)
	if keep != 40 || len(abandoned) > 0 {
		t.Fatal(keep, abandoned)
	}
	nodes[2].Needs = 80 // it has met its hole, and its replicas are known to be behind or copied
	keep, abandoned = Trim(30, 100, 10, nodes)
	if keep != 80 || len(abandoned) != 1 {
		t.Fatal(keep, abandoned)
	}
}

func TestTrim(t *testing.T) {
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
		{"the message at the least record stays", 1, 10, []Progress{live(1, 50), live(2, 40), live(3, 60)}, 40, nil},
		{"who hasn't reported holds all", 1, 10, []Progress{live(1, 50), live(2, 0)}, 1, nil},
		{"who hasn't reported holds what is left", 30, 10, []Progress{live(1, 50), live(2, 0)}, 30, nil},
		{"never backwards", 30, 10, []Progress{live(1, 30), live(2, 40)}, 30, nil},
		{"a hole holds all with the only replica", 30, 10, []Progress{live(1, 50), {Node: 2, Needs: 20, Live: true, Sole: true}}, 30, nil},
		{"a hole holds nothing", 30, 10, []Progress{live(1, 20), live(2, 40)}, 40, nil},
		{"the dead hold up to the limit", 1, 100, []Progress{live(1, 50), dead(2, 20)}, 20, nil},
		{"beyond the limit they are given up", 1, 101, []Progress{live(1, 50), dead(2, 20)}, 50, []messages.NodeID{2}},
		{"not with the only replica", 1, 101, []Progress{live(1, 50), {Node: 2, Needs: 20, Sole: true}}, 20, nil},
		{"one at a time", 1, 101, []Progress{live(1, 50), dead(2, 20), dead(3, 10)}, 20, []messages.NodeID{3}},
		{"the dead in front are in nobody's way", 1, 101, []Progress{live(1, 50), dead(2, 60)}, 50, nil},
		{"the living are never given up", 1, 1000, []Progress{live(1, 50), live(2, 20)}, 20, nil},
		{"nothing is purged for nobody", 1, 1000, []Progress{dead(1, 50)}, 1, nil},
		{"no nodes", 7, 1000, nil, 7, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			keep, abandoned := Trim(tc.first, tc.size, 100, tc.nodes)
			require.Equal(t, tc.keep, keep)
			require.Equal(t, tc.givenUp, abandoned)
		})
	}
}
