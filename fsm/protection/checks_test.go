package protection

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// statuses returns the statuses of a check's rows.
func statuses(rows []messages.Finding, check Check) (all []messages.CheckStatus) {
	for _, row := range rows {
		if row.Check == string(check) {
			all = append(all, row.Status)
		}
	}
	return all
}

func TestRiskOnTheTargetFailsTheCheckOfItsSubject(t *testing.T) {
	for kind, check := range map[Kind]Check{
		KindTargetUsers: CheckUsers, KindTargetAccess: CheckACLs, KindTargetGroups: CheckOffsets,
		KindTargetPromoted: CheckTopics,
	} {
		t.Run(string(kind), func(t *testing.T) {
			rows := Results([]Finding{{Kind: kind, Risk: true, Text: "problem"}}, nil)
			require.Equal(t, []messages.CheckStatus{messages.CheckFailed}, statuses(rows, check))
			require.Equal(t, []messages.CheckStatus{messages.CheckOK}, statuses(rows, CheckRecords))
		})
	}
}

func TestCheckWithARiskNeverSaysOK(t *testing.T) {
	notes := []Finding{{Kind: KindDrill, Text: "the last drill passed", Passed: true}}
	for _, row := range kindTable {
		notes = append(notes, Finding{Kind: row.kind, Text: "note"})
	}
	for _, row := range kindTable {
		if !row.kind.CanBeRisk() {
			continue
		}
		findings := slices.Concat(notes, []Finding{{Kind: row.kind, Risk: true, Text: "problem"}}, notes)
		got := statuses(Results(findings, nil), row.check)
		require.Contains(t, got, messages.CheckFailed, row.kind)
		require.NotContains(t, got, messages.CheckOK, row.kind)
	}
}

func TestCheckWarnsOfASourceWithoutAWayBack(t *testing.T) {
	for kind, warns := range map[SourceKind]bool{SourceKafka: false, SourceOneWay: true} {
		rows := View{Summary: Summary{Partitions: 1}, Report: &Report{Source: kind}}.Results()
		require.Equal(t, warns, slices.ContainsFunc(rows, func(row messages.Finding) bool {
			return row.Message == NoWayBack && row.Status == messages.CheckWarning
		}), kind)
	}
}

func TestOnlyNotesThatNameAProblemAreWarnings(t *testing.T) {
	rows := Results([]Finding{
		{Kind: KindRewind}, {Kind: KindDrill, Text: "the last drill passed", Passed: true},
		{Kind: KindDrill, Text: "the last drill failed"},
	}, nil)
	require.Equal(t, []messages.CheckStatus{messages.CheckOK, messages.CheckOK, messages.CheckWarning},
		statuses(rows, CheckRecords))
}

func TestNoCheckPassesWithoutTheCoordinator(t *testing.T) {
	var view View
	view.Summary.AddMirror(nil)
	for _, check := range Checks() {
		want := messages.CheckNotRun
		if check == CheckRecords {
			want = messages.CheckFailed
		}
		require.Equal(t, []messages.CheckStatus{want}, statuses(view.Results(), check), check)
	}
}

func TestKindOfANewerNodeIsShown(t *testing.T) {
	for name, tc := range map[string]struct {
		isRisk     bool
		wantLevel  Level
		wantStatus messages.CheckStatus
	}{
		"risk": {true, AtRisk, messages.CheckFailed},
		"note": {false, Protected, messages.CheckWarning},
	} {
		t.Run(name, func(t *testing.T) {
			view := View{
				Summary: Summary{Partitions: 1},
				Report:  &Report{Findings: []Finding{{Kind: "users-of-the-future", Risk: tc.isRisk, Text: "news"}}},
			}
			view.Summary.AddMirror(view.Report)
			level, _ := view.Summary.Level()
			require.Equal(t, tc.wantLevel, level)
			shown := slices.DeleteFunc(view.Results(), func(row messages.Finding) bool {
				return row.Status == messages.CheckOK
			})
			require.Equal(t, []messages.Finding{{
				Check: "other", Kind: "users-of-the-future", Status: tc.wantStatus, Message: "news",
			}}, shown)
		})
	}
}
