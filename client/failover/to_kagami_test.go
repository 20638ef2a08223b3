package failover

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/messages"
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

func TestReclaimedTopicIsNotReportedWithTheJumpAndLossOfItsEarlierStop(t *testing.T) {
	for state, isReclaimed := range map[cycle.State]bool{
		cycle.OnTarget: true, cycle.Returned: true, cycle.Releasing: true, cycle.Moving: false,
		cycle.OnKagami: true, // the command is repeated
	} {
		m := client.MirrorStatus{
			Topics: []client.TopicStatus{{Name: "t"}},
			Cycle:  cycle.Positions{"t": {State: state}},
			Details: []client.DescribedPartition{{
				Topic: "t", Stop: &messages.StopRecord{Lag: 7}, Jump: messages.OffsetJump{To: 10_000},
			}},
		}
		m.Topics[0].Status = protection.FailedOver
		op := &operation{Options: Options{ToKagami: true, AcceptDataLoss: true}, selected: m}
		own := op.withoutEarlierStops(m)
		report := newReport(own, nil)
		report.addJumps(own)
		require.Equal(t, isReclaimed, len(report.WithoutJump) > 0, state)
		require.Equal(t, isReclaimed, report.Topics[0].Missing < 0, state)
	}
}
