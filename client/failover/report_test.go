package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
)

func TestReportNamesTheTopicsWhoseGroupsWereNotMoved(t *testing.T) {
	moved := &messages.StopRecord{}
	unmoved := &messages.StopRecord{GroupsUnmoved: true}
	r := newReport(client.MirrorStatus{Details: []client.DescribedPartition{
		{Topic: "a", Stop: moved}, {Topic: "b", Stop: unmoved}, {Topic: "b", Partition: 1, Stop: moved},
		{Topic: "b", Partition: 2, Stop: unmoved},
	}}, nil)
	require.Equal(t, []string{"b"}, r.GroupsUnmoved)
}

func TestReportLeavesOutPromotedTopics(t *testing.T) {
	m := client.MirrorStatus{
		Topics:  []client.TopicStatus{{Name: "a"}, {Name: "b"}},
		Details: []client.DescribedPartition{{Topic: "a"}, {Topic: "b"}},
	}
	m.Target = &protection.Target{Promoted: []string{"b", "unselected"}}
	promoted := (&operation{}).findPromoted(m)
	require.Equal(t, []string{"b"}, promoted)
	require.Len(t, newReport(without(m, promoted), nil).Topics, 1)
	require.Empty(t, (&operation{Options: Options{ToKagami: true}}).findPromoted(m))
}

func TestLossIsBoundedByTheStopEvenIfTheWindowWasUnknown(t *testing.T) {
	at := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	recreated := []protection.Finding{{Kind: protection.KindRecreated, Risk: true, Topics: []string{"t"}}}
	for name, c := range map[string]struct {
		coveredAt int64
		findings  []protection.Finding
		rewind    *messages.RewindPlan
		missing   int64
		after     time.Time
	}{
		"its leader did not respond": {at.UnixMilli(), nil, nil, 0, at},
		"it was never complete":      {0, nil, nil, -1, time.Time{}},
		"it was not being copied":    {at.UnixMilli(), recreated, nil, -1, time.Time{}},
		"it was rewound to before that": {
			at.UnixMilli(), recreated, &messages.RewindPlan{Topics: []messages.RewindTopic{{Name: "t"}}}, 0, at,
		},
	} {
		t.Run(name, func(t *testing.T) {
			unknown := client.Exposure{Status: protection.AtRisk, RPOMillis: -1}
			before := client.MirrorStatus{
				Topics: []client.TopicStatus{{Name: "t", Exposure: unknown}}, Findings: c.findings,
			}
			progress := messages.Progress{SeenAt: at.UnixMilli(), CoveredAt: c.coveredAt, StoppedAt: at.UnixMilli() + 1}
			stop := messages.PartitionState{State: messages.StateStopped, Progress: progress}.StopRecord()
			stopped := client.MirrorStatus{Details: []client.DescribedPartition{{Topic: "t", Stop: stop}}}
			r := newReport(stopped, nil)
			r.addUnknowns(before, findUnbounded(before, stopped, c.rewind))
			require.Equal(t, c.missing, r.Topics[0].Missing)
			require.Equal(t, c.after, r.Topics[0].MissingAfter)
			require.Equal(t, c.after.IsZero(), r.CheckpointsSafeBefore.IsZero())
		})
	}
}

func TestReportKnowsOfTransactionsWithoutAConsistentPoint(t *testing.T) {
	before := client.MirrorStatus{Details: make([]client.DescribedPartition, 2)}
	var r Report
	r.addNotes(before, client.MirrorStatus{})
	require.False(t, r.Transactional)
	before.Details[1].Protection.Transactional = true
	r.addNotes(before, client.MirrorStatus{})
	require.True(t, r.Transactional)
}

func TestReportNamesTheTargetsEarlyGroupsOnce(t *testing.T) {
	running := protection.Finding{Kind: protection.KindTargetMembers, Groups: []string{"b"}}
	earlier := protection.Finding{Kind: protection.KindTargetSkipped, Groups: []string{"a"}}
	final := protection.Finding{Kind: protection.KindTargetSkipped, Groups: []string{"a", "b"}}
	warnings := func(r Report, findings ...protection.Finding) []protection.Finding {
		r.addWarnings(client.MirrorStatus{Findings: findings})
		return r.Warnings
	}
	require.Equal(t, []protection.Finding{running}, warnings(Report{DryRun: true, Target: "c"}, running))
	require.Empty(t, warnings(Report{DryRun: true}, running), "with --to kagami")
	require.Equal(t, []protection.Finding{final}, warnings(Report{Target: "c"}, earlier, running, final))
}

func TestLateWritesDoNotHideThatTheGroupsWereNotChecked(t *testing.T) {
	err := judgeLateUse([]string{"topic t lacks 1 record"}, messages.ErrTimedOut, "", "")
	require.ErrorIs(t, err, ErrSourceInUse)
	require.ErrorContains(t, err, "may lack topics and groups")
	require.ErrorIs(t, judgeLateUse(nil, messages.ErrTimedOut, "", ""), messages.ErrTimedOut)
	require.NoError(t, judgeLateUse(nil, nil, "", ""))
}

func TestTopicsThatMovedAwayShareTheirAdvice(t *testing.T) {
	lines := groupByReason(map[string]string{"c": "moved", "b": "fenced", "a": "moved"})
	require.Equal(t, []string{"topic b: fenced", "topics a, c: moved"}, lines)
}
