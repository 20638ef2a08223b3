package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestDecideRemoval(t *testing.T) {
	for _, tc := range []struct {
		reason   messages.RemovalReason
		facts    RemovalFacts
		want     RemovalAction
		wantHold messages.Hold
	}{
		{messages.RemovalFailback, RemovalFacts{}, RemoveRecords, ""},
		{messages.RemovalFailback, RemovalFacts{Compacted: true}, RemoveLog, ""},
		{messages.RemovalStopMarkers, RemovalFacts{}, RemoveRecords, ""},
		{messages.RemovalStopMarkers, RemovalFacts{Compacted: true}, RemoveLog, ""},
		{messages.RemovalLocalRecords, RemovalFacts{FollowUnclean: true, Compacted: true}, KeepRecords, messages.HoldLocalRecords},
		{messages.RemovalLocalRecords, RemovalFacts{Force: true}, RemoveRecords, ""},
		{messages.RemovalSourceDiverged, RemovalFacts{FollowLogStart: true}, KeepRecords, messages.HoldSourceDiverged},
		{messages.RemovalSourceDiverged, RemovalFacts{FollowUnclean: true}, RemoveRecords, ""},
		{messages.RemovalSourceDiverged, RemovalFacts{Force: true, Compacted: true}, RemoveLog, ""},
		{messages.RemovalSourceGap, RemovalFacts{}, RemoveRecords, ""},
		{messages.RemovalSourceDeleted, RemovalFacts{FollowLogStart: true}, RemoveRecords, ""},
		{messages.RemovalSourceDeleted, RemovalFacts{Force: true}, KeepRecords, ""},
		{messages.RemovalMissedCompaction, RemovalFacts{FollowUnclean: true}, KeepRecords, messages.HoldMissedCompaction},
		{messages.RemovalMissedCompaction, RemovalFacts{Force: true}, RemoveRecords, ""},
		{"not a reason", RemovalFacts{Force: true}, KeepRecords, messages.HoldLocalRecords},
	} {
		got, hold := DecideRemoval(tc.reason, tc.facts)
		require.Equal(t, []any{tc.want, tc.wantHold}, []any{got, hold}, "%s %+v", tc.reason, tc.facts)
	}
}

func TestIsFailback(t *testing.T) {
	for name, tc := range map[string]struct {
		source, own string
		want        []bool
	}{
		"never mirrored":             {"", "", []bool{false, false}},
		"first failback":             {"0 3", "", []bool{true, true}},
		"second round trip":          {"12 12", "0 3", []bool{true, true}},
		"wrong direction":            {"0 3", "12 12", []bool{false, false, false}},
		"equal epochs":               {"3", "3", []bool{false, false}},
		"empty and added partitions": {"-1 3", "", []bool{true, true, true}},
		"partitions disagree":        {"5 3", "3 5", []bool{true, false, false}},
	} {
		l := Lineage{Source: messages.ParseEpochs(tc.source), Own: messages.ParseEpochs(tc.own)}
		for p, want := range tc.want {
			require.Equal(t, want, l.IsFailback(int32(p)), "%s, partition %d", name, p)
		}
	}
}

func TestHoldSurvivesRestartAndOnlyAnOperatorEndsIt(t *testing.T) {
	r := mirroring(t)
	r.feed(Failed{Work: r.work(), Hold: messages.HoldSourceDiverged, Text: "shorter"})
	r.restart()
	for _, in := range []Input{Refreshed{}, Fault{Hold: messages.HoldTopicMissing}, FaultOver{}, Refreshed{OK: true}, PolicyChanged{}} {
		r.feed(in)
		require.Equal(t, messages.HoldSourceDiverged, r.part.View().Hold, "after %T", in)
		require.Zero(t, r.timer.Delay)
	}
	r.want(messages.DesiredStopped)
	r.stop(3)
	require.Equal(t, messages.StateStopped, r.part.State())
	require.Empty(t, r.shard.Get("m", tp(0), messages.NoOffset).Hold)
}

func TestHoldOnAFailedPartitionIsStoredAndEndsWithItsCause(t *testing.T) {
	r := mirroring(t)
	r.fail(CauseConnection)
	r.feed(Fault{Hold: messages.HoldTopicMissing, Text: "missing"})
	r.restart()
	require.Equal(t, messages.HoldTopicMissing, r.part.View().Hold)
	require.Zero(t, r.timer.Delay)
	r.feed(FaultOver{})
	require.Equal(t, messages.StateMirroring, r.part.State())
}
