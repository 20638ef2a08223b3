package failover

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
)

func TestFailoverToKagamiRefusesTopicsThatTheTargetMayHave(t *testing.T) {
	op := &operation{Options: Options{ToKagami: true}}
	check := func(a, b cycle.State) error {
		return op.checkToKagami(client.MirrorStatus{Cycle: cycle.Positions{"a": {State: a}, "b": {State: b}}})
	}
	require.ErrorContains(t, check(cycle.OnTarget, cycle.OnTarget), "the target accepts writes")
	require.ErrorContains(t, check(cycle.Releasing, cycle.OnTarget), "may already have unlocked")
	require.ErrorIs(t, check(cycle.Promoted, cycle.Fed), ErrMovedAway)
	require.NoError(t, check(cycle.OnTarget, cycle.Fed), "a moved topic must not delay the other")
	require.NoError(t, op.checkToKagami(client.MirrorStatus{}), "a failover needs no report")
}
