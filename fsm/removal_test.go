package fsm_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/messages"
)

func TestRecordsAreRemovedOnlyWhenPolicyAllows(t *testing.T) {
	for _, tc := range []struct {
		reason   messages.RemovalReason
		facts    fsm.RemovalFacts
		want     fsm.RemovalAction
		wantHold messages.Hold
	}{
		{messages.RemovalFailback, fsm.RemovalFacts{}, fsm.RemoveRecords, ""},
		{messages.RemovalFailback, fsm.RemovalFacts{Compacted: true}, fsm.RemoveLog, ""},
		{messages.RemovalStopMarkers, fsm.RemovalFacts{}, fsm.RemoveRecords, ""},
		{messages.RemovalStopMarkers, fsm.RemovalFacts{Compacted: true}, fsm.RemoveLog, ""},
		{
			messages.RemovalLocalRecords, fsm.RemovalFacts{FollowUnclean: true, Compacted: true}, fsm.KeepRecords,
			messages.HoldLocalRecords,
		},
		{messages.RemovalLocalRecords, fsm.RemovalFacts{Force: true}, fsm.RemoveRecords, ""},
		{
			messages.RemovalSourceDiverged, fsm.RemovalFacts{FollowLogStart: true}, fsm.KeepRecords,
			messages.HoldSourceDiverged,
		},
		{messages.RemovalSourceDiverged, fsm.RemovalFacts{FollowUnclean: true}, fsm.RemoveRecords, ""},
		{messages.RemovalSourceDiverged, fsm.RemovalFacts{Force: true, Compacted: true}, fsm.RemoveLog, ""},
		{messages.RemovalSourceGap, fsm.RemovalFacts{}, fsm.RemoveRecords, ""},
		{messages.RemovalSourceDeleted, fsm.RemovalFacts{FollowLogStart: true}, fsm.RemoveRecords, ""},
		{messages.RemovalSourceDeleted, fsm.RemovalFacts{Force: true}, fsm.KeepRecords, ""},
		{
			messages.RemovalMissedCompaction, fsm.RemovalFacts{FollowUnclean: true}, fsm.KeepRecords,
			messages.HoldMissedCompaction,
		},
		{messages.RemovalMissedCompaction, fsm.RemovalFacts{Force: true}, fsm.RemoveRecords, ""},
		{"not a reason", fsm.RemovalFacts{Force: true}, fsm.KeepRecords, messages.HoldLocalRecords},
	} {
		got, hold := fsm.DecideRemoval(tc.reason, tc.facts)
		require.Equal(t, []any{tc.want, tc.wantHold}, []any{got, hold}, "%s %+v", tc.reason, tc.facts)
	}
}

func TestFailbackRequiresNewerEpochOnSource(t *testing.T) {
	for name, tc := range map[string]struct {
		source, own messages.Epochs
		want        []bool
	}{
		"never mirrored":             {nil, nil, []bool{false, false}},
		"first failback":             {messages.Epochs{0, 3}, nil, []bool{true, true}},
		"second round trip":          {messages.Epochs{12, 12}, messages.Epochs{0, 3}, []bool{true, true}},
		"wrong direction":            {messages.Epochs{0, 3}, messages.Epochs{12, 12}, []bool{false, false, false}},
		"equal epochs":               {messages.Epochs{3}, messages.Epochs{3}, []bool{false, false}},
		"empty and added partitions": {messages.Epochs{-1, 3}, nil, []bool{true, true, true}},
		"partitions disagree":        {messages.Epochs{5, 3}, messages.Epochs{3, 5}, []bool{true, false, false}},
	} {
		l := fsm.Lineage{Source: tc.source, Own: tc.own}
		for p, want := range tc.want {
			require.Equal(t, want, l.IsFailback(int32(p)), "%s, partition %d", name, p)
		}
	}
}

func TestFailbackOfIdlePartitionIsRecognized(t *testing.T) {
	l := fsm.Lineage{Source: messages.Epochs{3, 3}, Reached: messages.Epochs{15, 14}, Own: messages.Epochs{14, 14}}
	require.True(t, l.IsFailback(0), "the source caught up after this cluster's stop")
	require.False(t, l.IsFailback(1), "the source last caught up before this cluster's stop")
}

func TestDivergedPartitionStaysFailedUntilOperatorActs(t *testing.T) {
	r := newMirroringFixture(t)
	r.sendInput(fsm.Failed{Work: r.currentWork(), Hold: messages.HoldSourceDiverged, Text: "shorter"})
	r.restart()
	for _, in := range []fsm.Input{
		fsm.Refreshed{}, fsm.Fault{Hold: messages.HoldTopicMissing}, fsm.FaultCleared{}, fsm.Refreshed{OK: true},
		fsm.PolicyChanged{},
	} {
		r.sendInput(in)
		require.Equal(t, messages.HoldSourceDiverged, r.part.View().Hold, "after %T", in)
		require.Zero(t, r.timer.Delay)
	}
	r.setDesired(messages.DesiredStopped)
	r.completeStop(3)
	require.Equal(t, messages.StateStopped, r.part.State())
	require.Empty(t, r.shard.Get("m", testPartition, messages.NoOffset).Hold)
}

func TestMissingSourceTopicBlocksRetriesUntilTopicReturns(t *testing.T) {
	r := newMirroringFixture(t)
	r.failCurrentWork(fsm.CauseConnection)
	r.sendInput(fsm.Fault{Hold: messages.HoldTopicMissing, Text: "missing"})
	r.restart()
	require.Equal(t, messages.HoldTopicMissing, r.part.View().Hold)
	require.Zero(t, r.timer.Delay)
	r.sendInput(fsm.FaultCleared{})
	require.Equal(t, messages.StateMirroring, r.part.State())
}
