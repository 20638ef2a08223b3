package upkeep

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestInSyncMinorityMayLackCommittedRecords(t *testing.T) {
	type nodes = []messages.NodeID
	inSync := func(id messages.NodeID) bool { return id <= 2 }
	for _, tc := range []struct {
		name, topic      string
		replicas, target nodes
		want             bool
	}{
		{"none of one", "t", nodes{3}, nil, false},
		{"one of two", "t", nodes{1, 3}, nil, true},
		{"one of three", "t", nodes{1, 3, 4}, nil, false},
		{"two of three", "t", nodes{1, 2, 3}, nil, true},
		{"two of five", "t", nodes{1, 2, 3, 4, 5}, nil, false},
		{"reassignment", "t", nodes{1, 2, 3}, nodes{1, 2}, false},
		{"internal topic", messages.ConsumerOffsetsTopic, nodes{1, 3, 4}, nil, true},
	} {
		require.Equal(t, tc.want,
			holdAllRecords(tc.topic, metadata.Partition{Replicas: tc.replicas, Target: tc.target}, inSync), tc.name)
	}
}
