package protection

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestSummaryReportsTheWorstPartition(t *testing.T) {
	const s = time.Second
	good := Partition{Level: Protected, Lag: 2, RPO: s}
	slow := Partition{Level: CatchingUp, Reason: "lags", Lag: 50, RPO: 40 * s}
	stopped := Partition{Level: FailedOver, Lag: -1, RPO: -1}
	drill := Finding{
		Kind: KindStopped, Risk: true, Topics: []string{"x"}, Since: time.Unix(60, 0), Text: "stopped; start it",
	}
	for name, tc := range map[string]struct {
		partitions []Partition
		findings   []Finding
		offsetsAge time.Duration

		want       Level
		wantReason string
		wantLag    int64
		wantRPO    time.Duration
	}{
		"protected":     {[]Partition{good, good}, nil, s, Protected, "", 4, s},
		"one is behind": {[]Partition{good, slow}, nil, s, CatchingUp, "t-1: lags", 52, 40 * s},
		"one is unreported": {
			[]Partition{slow, Unreported()}, nil, s, AtRisk, "t-1: its leader did not respond", -1, -1,
		},
		"unknown level":  {[]Partition{{Reason: "old node"}}, nil, s, AtRisk, "t-0: old node", 0, 0},
		"no topics":      {nil, nil, -1, AtRisk, "no topic is mirrored", -1, -1},
		"failed over":    {[]Partition{stopped}, nil, time.Hour, FailedOver, "", -1, -1},
		"one is retired": {[]Partition{stopped, good}, nil, s, Protected, "", 2, s},
		"one is stopped": {
			[]Partition{stopped, good}, []Finding{drill}, s, AtRisk,
			"topic x: stopped (since 1970-01-01T00:01:00Z); start it", -1, -1,
		},
		"all are stopped": {[]Partition{stopped}, []Finding{drill}, -1, AtRisk, drill.String(), -1, -1},
		"a note": {
			[]Partition{good}, []Finding{{Kind: KindDefaultExclude, Topics: []string{"x"}, Text: "note"}}, s,
			Protected, "", 2, s,
		},
		"source down": {
			[]Partition{{Level: AtRisk, Reason: "dial", RPO: s}},
			[]Finding{{Kind: KindSourceDown, Risk: true, Text: "down"}}, s, AtRisk, "down", -1, s,
		},
		"name conflict": {
			[]Partition{good}, []Finding{{Kind: KindConflict, Risk: true, Hidden: 1, Text: "conflict"}}, s, AtRisk,
			"1 resource that you may not describe: conflict", -1, -1,
		},
		"old group offsets": {
			[]Partition{good}, nil, time.Hour, AtRisk, "group offsets were last copied 1h0m0s ago", 2, s,
		},
		"offsets not yet due": {
			[]Partition{good}, nil, -1, CatchingUp, "group offsets are not known to be current yet", 2, s,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var sum Summary
			for i, p := range tc.partitions {
				var one Summary
				one.Add(messages.TopicPartition{Topic: "t", Partition: int32(i)}, p)
				sum.Merge(one)
			}
			sum.AddMirror(&Report{Findings: tc.findings, OffsetsAge: tc.offsetsAge})
			level, reason := sum.Level()
			require.Equal(t, []any{tc.want, tc.wantReason, tc.wantLag, tc.wantRPO}, []any{
				level, reason, sum.Lag(), sum.RPO(),
			})
		})
	}
}

func TestNothingIsProtectedWithoutTheCoordinator(t *testing.T) {
	for want, report := range map[Level]*Report{AtRisk: nil, CatchingUp: {Pending: []Check{CheckUsers}}} {
		sum := Summary{Partitions: 1}
		sum.AddMirror(report)
		level, _ := sum.Level()
		require.Equal(t, want, level)
	}
}

func TestTransactionalTopicIsNotProtectedUntilItsPointIsKnown(t *testing.T) {
	for transactional, want := range map[bool]Level{false: Protected, true: CatchingUp} {
		sum := Summary{Partitions: 1, Figures: Figures{Transactional: transactional}}
		sum.AddTopic(&Report{PointsUnknown: true}, "t")
		level, _ := sum.Level()
		require.Equal(t, want, level)
	}
}

func TestRetirePatternsAreSafeInAShell(t *testing.T) {
	require.Equal(t, `a\.b,c`, RetirePatterns([]Finding{
		{Kind: KindDeleted, Risk: true, Topics: []string{"a.b", "c"}}, {Kind: KindStopped, Topics: []string{"note"}},
	}))
	require.Equal(t, ".*", RetirePatterns([]Finding{{Kind: KindSkipped, Risk: true, Topics: []string{"';id'"}}}))
}

func TestLostSourceDoesNotHideAnUnreportedPartitionAfterAStop(t *testing.T) {
	var sum Summary
	sum.Add(messages.TopicPartition{Topic: "t"}, Unreported())
	sum.AddTopic(&Report{Findings: []Finding{{Kind: KindSourceDown}}}, "t")
	level, _ := sum.Level()
	require.Equal(t, AtRisk, level)
}

func TestDeletedTopicsHaveFiguresOnlyByThemselves(t *testing.T) {
	name := messages.TopicPartition{Topic: "t"}
	live := Partition{Level: Protected, Lag: 2, RPO: time.Second, CompleteAt: 9000}
	deleted := Partition{Level: Protected, Lag: -1, RPO: time.Hour, CompleteAt: 1000, DeletedAt: 2000}
	stopped := Partition{Level: FailedOver}
	for _, tc := range []struct {
		partitions []Partition
		want       Partition
	}{
		{[]Partition{live, deleted}, live},
		{[]Partition{deleted, deleted, stopped, live}, live},
		{[]Partition{stopped, deleted}, deleted},
	} {
		var sum Summary
		for _, p := range tc.partitions {
			sum.Add(name, p)
		}
		require.Equal(
			t,
			[]any{tc.want.Lag, tc.want.RPO, tc.want.CompleteAt},
			[]any{sum.Lag(), sum.RPO(), sum.CompleteAt},
		)
	}
}

func TestTargetIsNotBehindWithTheAgeOfADeletedTopic(t *testing.T) {
	now := time.UnixMilli(3_601_000)
	deleted := Partition{Level: Protected, RPO: time.Hour, CompleteAt: 1000, DeletedAt: 2000}
	limits := Limits{RPO: 30 * time.Second}
	require.Equal(t, Protected, deleted.Through(Copy{End: 5, CompleteAt: 1000}, 5, now, limits).Level)
	require.Equal(t, CatchingUp, deleted.Through(Copy{}, 5, now, limits).Level, "the target lacks the copy")
}

func TestRiskOfTheWholeMirrorIsARiskOfEachTopic(t *testing.T) {
	for name, tc := range map[string]struct {
		report Report
		want   Level
	}{
		"the target refuses the login": {Report{Findings: []Finding{{Kind: KindTargetLoginFails}}}, AtRisk},
		"the target is down":           {Report{Findings: []Finding{{Kind: KindTargetDown}}}, AtRisk},
		"the source refuses the login": {Report{Findings: []Finding{{Kind: KindLoginFails}}}, AtRisk},
		"old group offsets":            {Report{OffsetsAge: time.Hour}, AtRisk},
		"other topics may be hidden":   {Report{Findings: []Finding{{Kind: KindTopicsHidden}}}, Protected},
		"a group":                      {Report{Findings: []Finding{{Kind: KindLiveGroup, Groups: []string{"g"}}}}, Protected},
		"another topic": {
			Report{Findings: []Finding{{Kind: KindTargetStalled, Topics: []string{"other"}}}}, Protected,
		},
	} {
		for i := range tc.report.Findings {
			tc.report.Findings[i].Risk = true
			tc.report.Findings[i].Text = "a problem"
		}
		sum := Summary{Partitions: 1}
		sum.AddTopic(&tc.report, "t")
		level, _ := sum.Level()
		require.Equal(t, tc.want, level, name)
	}
}
