package consistency

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
)

func TestRollbackIsInexactWhileAConnectedTopicHasNoPoint(t *testing.T) {
	alone := cut.Point{"out": {}}
	connected := map[string]string{"in": "in", "out": "in"}
	undoing := set{topics: []string{"out"}, rollsBack: map[string]int64{"out": 4}}
	require.NotEmpty(t, describeOutgrown(undoing, alone, connected))
	require.Empty(t, describeOutgrown(set{topics: undoing.topics}, alone, connected), "nothing is undone")
	require.Empty(t, describeOutgrown(undoing, cut.Point{"in": {}, "out": {}}, connected), "both have a point")
	require.Empty(t, describeOutgrown(undoing, alone, map[string]string{"in": "in", "out": "out"}),
		"they share nothing")
}
