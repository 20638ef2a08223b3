package controller

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// Unregistering a dead node moves its replicas to other nodes and preserves the order of the
// remaining ones. Live and unknown nodes cannot be unregistered.
func TestUnregisteringDeadNodeMovesItsReplicas(t *testing.T) {
	w := newFixture(t, 1, 2, 3, 4)
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{
		{Name: "t", Partitions: 8, ReplicationFactor: 3}, {Name: "one", Partitions: 4, ReplicationFactor: 1},
	}})
	require.ErrorIs(t, w.run(messages.UnregisterNode{ID: 3}).Err, messages.ErrInvalidRequest)
	require.ErrorIs(t, w.run(messages.UnregisterNode{ID: 9}).Err, messages.ErrBrokerNotRegistered)
	w.env.live = []messages.NodeID{1, 2, 4}
	before := slices.Clone(w.img.Topic("t").Partitions)
	w.mustRun(messages.PlaceLeaders{Live: w.env.live, Max: 1000})
	for p, part := range w.img.Topic("t").Partitions {
		require.Equal(t, before[p].Replicas, part.Replicas, "a node that is only down must keep its replicas")
	}

	w.mustRun(messages.UnregisterNode{ID: 3})
	require.Nil(t, w.img.Node(3))
	require.Len(t, w.img.Nodes(), 3)
	w.mustRun(messages.PlaceLeaders{Live: w.env.live, Max: 1000})
	for p, part := range w.img.Topic("t").Partitions {
		require.NotContains(t, part.Replicas, messages.NodeID(3))
		require.Len(t, part.Replicas, 3)
		require.NotEqual(t, messages.NodeID(3), part.Leader)
		kept := slices.DeleteFunc(slices.Clone(before[p].Replicas), func(n messages.NodeID) bool { return n == 3 })
		require.Equal(t, kept, part.Replicas[:len(kept)])
	}
	for p, part := range w.img.Topic("one").Partitions {
		require.Len(t, part.Replicas, 1, "partition %d must keep its only replica", p)
	}
	require.False(t, PlacementDue(w.img, messages.PlaceLeaders{Live: w.env.live}, 1, nil))

	// Without a replacement node, the partition keeps its remaining replicas.
	w.env.live = []messages.NodeID{1, 2}
	w.mustRun(messages.PlaceLeaders{Live: w.env.live, Max: 1000})
	w.mustRun(messages.UnregisterNode{ID: 4})
	w.mustRun(messages.PlaceLeaders{Live: w.env.live, Max: 1000})
	for _, part := range w.img.Topic("t").Partitions {
		require.ElementsMatch(t, []messages.NodeID{1, 2}, part.Replicas)
	}
}

func TestRegisterNodeIsValidatedAndIdempotent(t *testing.T) {
	w := newFixture(t)
	n := *w.img.Node(1)
	before := w.img.Offset()
	w.mustRun(messages.RegisterNode{Node: n})
	if w.img.Offset() != before {
		t.Fatal("the same registration wrote something")
	}
	n.Rack = "r"
	w.mustRun(messages.RegisterNode{Node: n})
	if w.img.Node(1).Rack != "r" {
		t.Fatal("not replaced")
	}
	for _, bad := range []messages.Node{
		{ID: -1, Endpoints: n.Endpoints}, {ID: 2}, {ID: 2, Endpoints: []messages.Endpoint{{Listener: "L", Host: "h"}}},
	} {
		if out := w.run(messages.RegisterNode{Node: bad}); !errors.Is(out.Err, messages.ErrInvalidRequest) {
			t.Errorf("%+v: %v", bad, out.Err)
		}
	}
}
