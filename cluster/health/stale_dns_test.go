package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/membership"
	"kagami/messages"
)

func TestNodesWithStaleDNSAreAvoidedUnlessTheyAreTheMajority(t *testing.T) {
	type nodes = map[messages.NodeID]membership.Heartbeat
	stale := membership.Heartbeat{StaleDNS: true}
	require.Empty(t, StaleDNS(nodes{1: {}, 2: {}, 3: {}}))
	require.Equal(t, []messages.NodeID{2}, StaleDNS(nodes{1: {}, 2: stale, 3: {}}))
	require.Equal(t, []messages.NodeID{2}, StaleDNS(nodes{1: {}, 2: stale}))
	require.Empty(t, StaleDNS(nodes{1: {}, 2: stale, 3: stale}))
}
