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
		return op.askTable(
			client.MirrorStatus{Cycle: cycle.Positions{"a": {State: a}, "b": {State: b}}},
			cycle.Failover,
		)
	}
	require.ErrorContains(t, check(cycle.OnTarget, cycle.OnTarget), "the target accepts writes")
	require.ErrorContains(t, check(cycle.Releasing, cycle.OnTarget), "may already have unlocked")
	require.ErrorIs(t, check(cycle.Promoted, cycle.Fed), ErrMovedAway)
	require.NoError(t, check(cycle.OnTarget, cycle.Fed), "a moved topic must not delay the other")
	require.NoError(t, op.askTable(client.MirrorStatus{}, cycle.Failover), "a failover needs no report")
}

func TestReclaimedTopicIsNotReportedWithTheJumpAndLossOfItsEarlierStop(t *testing.T) {
	reclaim := Options{ToKagami: true, AcceptDataLoss: true}
	for name, row := range map[string]struct {
		options      Options
		state        cycle.State
		wasReclaimed bool
		wantUnknown  bool
	}{
		"on the target":        {options: reclaim, state: cycle.OnTarget, wantUnknown: true},
		"returned":             {options: reclaim, state: cycle.Returned, wantUnknown: true},
		"perhaps unlocked":     {options: reclaim, state: cycle.Releasing, wantUnknown: true},
		"no coordinator":       {options: reclaim, wantUnknown: true},
		"still locked":         {options: reclaim, state: cycle.Moving},
		"never moved":          {options: reclaim, state: cycle.OnKagami},
		"repeated":             {options: reclaim, state: cycle.OnKagami, wasReclaimed: true, wantUnknown: true},
		"later plain failover": {state: cycle.OnKagami, wasReclaimed: true, wantUnknown: true},
	} {
		m := client.MirrorStatus{
			Topics: []client.TopicStatus{{Name: "t"}},
			Cycle:  cycle.Positions{"t": {State: row.state}},
			Details: []client.DescribedPartition{{
				Topic:     "t",
				Stop:      &messages.StopRecord{Lag: 7},
				Jump:      messages.OffsetJump{To: 10_000},
				Reclaimed: row.wasReclaimed,
			}},
		}
		m.Topics[0].Status = protection.FailedOver
		op := &operation{Options: row.options, selected: m}
		own := op.withoutEarlierStops(m)
		report := newReport(own, nil)
		report.addJumps(own)
		require.Equal(t, row.wantUnknown, len(report.WithoutJump) > 0, name)
		require.Equal(t, row.wantUnknown, report.Topics[0].Missing < 0, name)
	}
}

func TestReclaimLeavesARetiredTopicOnTheTarget(t *testing.T) {
	op := &operation{
		selected:  client.MirrorStatus{Cycle: cycle.Positions{"t": {State: cycle.OnTarget, Facts: cycle.Retired}}},
		leftAlone: map[string]bool{"t": true},
	}
	require.Empty(t, op.findReclaimable(t.Context()))

	op.leftAlone = nil // the operator has selected nothing else
	require.Equal(t, []string{"t"}, op.findReclaimable(t.Context()))
}
