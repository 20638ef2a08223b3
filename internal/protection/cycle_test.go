package protection

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
)

func TestStepsNameTheirDestinationAndTheirTopics(t *testing.T) {
	at := func(s cycle.State, f cycle.Facts) cycle.Position { return cycle.Position{State: s, Facts: f} }
	fed, retired := at(cycle.Fed, 0), at(cycle.OnTarget, cycle.Retired)
	for name, row := range map[string]struct {
		x, y    cycle.Position
		want    string
		givesUp bool
	}{
		"at home":      {fed, fed, "", false},
		"all retired":  {retired, retired, "", false},
		"source down":  {at(cycle.Fed, cycle.SourceDown), retired, "failover --to c:1", true},
		"deleted":      {at(cycle.Fed, cycle.Deleted), fed, "failover --topics x --latest --to kagami", true},
		"taken":        {at(cycle.OnKagami, 0), fed, "reverse --topics x", true},
		"ready":        {at(cycle.ReturnReady, 0), fed, "switchover --topics x --to a:1", false},
		"returned":     {at(cycle.Returned, 0), retired, "reverse", false},
		"partial move": {at(cycle.OnTarget, 0), fed, "switchover --topics y --to c:1", false},
		"promoted":     {at(cycle.Promoted, 0), at(cycle.OnTarget, 0), "reverse", true},
		"away":         {at(cycle.Fed, cycle.Away), retired, "switchover --to c:1", false},
		"false alarm":  {at(cycle.OnTarget, cycle.SourceInUse|cycle.Untouched), retired, "failover --undo", false},
	} {
		t.Run(name, func(t *testing.T) {
			report := &Report{Target: &Target{Address: "c:1"}, Cycle: cycle.Positions{"x": row.x, "y": row.y}}
			report.Cycle.Relate()
			view := View{Source: "a:1", Summary: Summary{Partitions: 2}, Report: report}
			next := view.Situation(Connection{Bootstrap: "b:1", Secured: true}).Next
			if row.want == "" {
				require.Nil(t, next)
				return
			}
			require.Equal(t, "kagami "+row.want, strings.Replace(next.Command, " -b b:1", "", 1))
			require.Equal(t, row.givesUp, next.GivesUpRecords)
			require.NotEmpty(t, next.When)
		})
	}
}

func TestMirrorIsNotProtectedWhileSomeTopicsReturn(t *testing.T) {
	for state, want := range map[cycle.State]SituationName{cycle.ReturnReady: ReadyToSwitch, cycle.Returned: NoStandby} {
		report := &Report{Cycle: cycle.Positions{"x": {State: state}, "y": {State: cycle.Mirrored}}}
		view := View{Summary: Summary{Partitions: 2, FailedOver: 1}, Report: report}
		view.Summary.AddMirror(report)
		level, _ := view.Summary.Level()
		require.NotEqual(t, Protected, level)
		require.Equal(t, want, view.Situation(Connection{}).Name)
	}
}

func TestFixOfAStoppedTopicComesFromTheCycle(t *testing.T) {
	report := &Report{
		Cycle:    cycle.Positions{"x": {State: cycle.OnKagami}, "y": {State: cycle.Fed}},
		Findings: []Finding{{Kind: KindStopped, Risk: true, Topics: []string{"x"}}},
	}
	report.AddFixes("a:1")
	fix := Connection{Bootstrap: "b:1"}.Complete(report.Findings[0].Fix, "m")
	require.Contains(t, fix, "kagami reverse -b b:1 --mirror m --topics x\n")
}
