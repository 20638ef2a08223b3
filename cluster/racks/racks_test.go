package racks

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// Two topics with 12 partitions each start with all their replicas on nodes 1 to 3. Each map key
// has one letter per node, which is that node's rack. The values are the expected replicas per
// node.
func TestPlanMovesFewestReplicas(t *testing.T) {
	for racks, want := range map[string][]int{
		"aaa":    {24, 24, 24},
		"aaaa":   {18, 18, 18, 18},
		"aaaaaa": {12, 12, 12, 12, 12, 12},
		"abca":   {12, 24, 24, 12},
		"aabc":   {12, 12, 24, 24},
		"aabb":   {18, 18, 18, 18},
		"aaabc":  {8, 8, 8, 24, 24},
		"aabbcc": {12, 12, 12, 12, 12, 12},
	} {
		t.Run(racks, func(t *testing.T) {
			layout := Layout{Racks: map[messages.NodeID]string{}}
			for i, rack := range racks {
				id := messages.NodeID(i + 1)
				layout.Racks[id] = string(rack)
				layout.Eligible = append(layout.Eligible, id)
			}
			var sets []Set
			for i := range 24 {
				sets = append(sets, Set{Topic: fmt.Sprint(i / 12), Replicas: []messages.NodeID{1, 2, 3}})
			}
			p := NewPlan(layout, sets...)
			p.Spread()
			p.Balance()
			again := NewPlan(layout, p.Sets...)
			for i, id := range layout.Eligible {
				require.Equal(t, want[i], again.load[id], "node %d", id)
				require.InDelta(t, want[i]/2, again.topicLoad["0"][id], 1, "node %d", id)
			}
			again.Spread()
			again.Balance()
			require.Equal(t, p.Sets, again.Sets, "a second run must move nothing")
		})
	}
}

func TestEvacuationPrefersUnusedRackToEmptyNode(t *testing.T) {
	layout := Layout{
		Racks: map[messages.NodeID]string{1: "a", 2: "b", 3: "b", 4: "a"}, Eligible: []messages.NodeID{2, 3, 4},
	}
	p := NewPlan(layout, Set{Replicas: []messages.NodeID{1, 2}}, Set{Replicas: []messages.NodeID{4}})
	p.Evacuate(1)
	require.Equal(t, []Set{{Replicas: []messages.NodeID{4, 2}}, {Replicas: []messages.NodeID{4}}}, p.Sets)
}
