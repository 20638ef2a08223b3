package protection

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
	"kagami/messages"
)

func TestStepsNameTheirDestinationAndTheirTopics(t *testing.T) {
	at := func(s cycle.State, f cycle.Facts) cycle.Position { return cycle.Position{State: s, Facts: f} }
	fed := at(cycle.Fed, 0)
	retired := at(cycle.OnTarget, cycle.Retired)
	for name, row := range map[string]struct {
		x, y    cycle.Position
		want    string
		givesUp bool
	}{
		"at home":       {fed, fed, "", false},
		"all retired":   {retired, retired, "", false},
		"source down":   {at(cycle.Fed, cycle.SourceDown), retired, "failover --to c:1", true},
		"deleted":       {at(cycle.Fed, cycle.Deleted), fed, "failover --topics x --latest --to kagami", true},
		"taken":         {at(cycle.OnKagami, 0), fed, "reverse", true},
		"ready":         {at(cycle.ReturnReady, 0), fed, "switchover --topics x --to a:1", false},
		"returned":      {at(cycle.Returned, 0), retired, "reverse", false},
		"relocated":     {at(cycle.Relocated, 0), retired, "reverse", false},
		"one relocated": {at(cycle.Relocated, 0), fed, "switchover --topics y --to c:1", false},
		"partial move":  {at(cycle.OnTarget, 0), fed, "switchover --topics y --to c:1", false},
		"promoted":      {at(cycle.Promoted, 0), at(cycle.OnTarget, 0), "reverse", true},
		"away":          {at(cycle.Fed, cycle.Away), retired, "switchover --to c:1", false},
		"false alarm":   {at(cycle.OnTarget, cycle.SourceInUse|cycle.Untouched), retired, "failover --undo", false},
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

func TestStepConnectsToItsCluster(t *testing.T) {
	report := &Report{Target: &Target{Address: "c:1"}, Cycle: cycle.Positions{"x": {State: cycle.OnKagami}}}
	a := adviser{View: View{Source: "a:1", Report: report}, conn: Connection{Bootstrap: "b:1"}}
	options := map[cycle.Cluster]string{cycle.Source: "-b a:1", cycle.Kagami: "-b b:1", cycle.Target: "--target c:1"}
	for _, c := range []cycle.Command{cycle.Reverse, cycle.Retire, cycle.FailBack, cycle.SwitchBack, cycle.Promote} {
		step := a.render(cycle.Advice{}, cycle.Step{Command: c}, []string{"x"})
		for cluster, option := range options {
			require.Equal(t, cluster == step.Cluster, strings.Contains(step.Command, option), step.Command)
		}
	}
}

func TestMirrorIsNotProtectedWhileSomeTopicsReturn(t *testing.T) {
	for state, want := range map[cycle.State]SituationName{
		cycle.ReturnReady: ReadyToSwitch, cycle.Returned: NoStandby,
	} {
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
	require.Regexp(t, "kagami reverse -b b:1 --mirror m$", fix)
}

// advise returns the situation of a report as one line. Each topic has one partition.
func advise(r Report) string {
	r.Target = &Target{Address: "c:1"}
	observe := r.Observer()
	view := View{Source: "a:1", Report: &r, States: map[string]int{}}
	for name, p := range r.Cycle {
		p.Facts |= observe(name)
		r.Cycle[name] = p
		view.Summary.Partitions++
		if !p.IsFollowing() {
			view.Summary.FailedOver++
			view.States["STOPPED"]++
		}
	}
	r.Cycle.Relate()
	view.Summary.AddMirror(&r)
	s := view.Situation(Connection{})
	line := s.Sentence
	for _, step := range []*Step{s.Next, s.Otherwise} {
		line += " |"
		if step != nil {
			line += strings.TrimPrefix(step.Command, "kagami")
		}
	}
	return line
}

func TestAdviceHasAWayOnAfterEachMishap(t *testing.T) {
	only := func(s cycle.State, f cycle.Facts) cycle.Positions { return cycle.Positions{"x": {State: s, Facts: f}} }
	beside := func(s cycle.State, f cycle.Facts) cycle.Positions {
		return cycle.Positions{"x": {State: s, Facts: f}, "y": {State: cycle.Fed}}
	}
	risk := func(k Kind, topic string) []Finding {
		return []Finding{{Kind: k, Risk: true, Topics: []string{topic}, Text: "risk"}}
	}
	excluded := func(fix string) []Finding { return []Finding{{Kind: KindExcluded, Topics: []string{"z"}, Fix: fix}} }
	note := func(k Kind) []Finding { return []Finding{{Kind: k, Topics: []string{"z"}}} }
	stopped := risk(KindStopped, "x")
	inUse := risk(KindOldSourceWrites, "x")
	other := risk(KindConflict, "z")
	for name, row := range map[string]struct {
		report Report
		want   string
	}{
		"first reversal with SASL": {
			Report{Cycle: only(cycle.OnTarget, cycle.NeedsLogin)},
			`\| reverse --target-config FILE \|`,
		},
		"false alarm with writes on the target": {
			Report{Cycle: only(cycle.OnTarget, 0), Findings: inUse},
			`\| reverse \| mirror start --force --topics x$`,
		},
		"false alarm with writes here": {
			Report{Cycle: only(cycle.OnKagami, 0), Findings: inUse},
			`\| reverse \| mirror start --force --topics x$`,
		},
		"false alarm before the standby has been examined": {
			Report{Cycle: only(cycle.OnTarget, 0), Findings: inUse, Unexamined: []string{"x"}},
			`\| reverse \|$`,
		},
		"false alarm that no examination could undo": {
			Report{Cycle: only(cycle.OnTarget, cycle.Unlocked), Findings: inUse, Unexamined: []string{"x"}},
			`\| reverse \| mirror start --force --topics x$`,
		},
		"end of a failback": {
			Report{Cycle: only(cycle.FailedBack, 0)},
			`\| mirror start --topics x \|`,
		},
		"partial undo": {
			Report{Cycle: beside(cycle.OnTarget, 0), Findings: inUse},
			`\| switchover --topics y --to c:1 \| mirror start --force --topics x$`,
		},
		"test of the target": {
			Report{Cycle: beside(cycle.OnTarget, 0), Findings: stopped},
			`\| switchover --topics y --to c:1 \| retire --topics x$`,
		},
		"other risk after a failover": {
			Report{Cycle: beside(cycle.OnKagami, 0), Findings: other},
			`\| check \| reverse$`,
		},
		"other risk during a return": {
			Report{Cycle: beside(cycle.ReturnReady, 0), Findings: other},
			`\| check \| switchover --topics x --to a:1$`,
		},
		"other risk after an aborted return": {
			Report{Cycle: beside(cycle.OnKagami, cycle.LeftLocked), Findings: other},
			`\| check \| reverse$`,
		},
		"topic created since the failover": {
			Report{Cycle: only(cycle.OnKagami, 0), Joining: []string{"z"}},
			`\| reverse \|`,
		},
		"topic created while others are on the target": {
			Report{Joining: []string{"z"}, Cycle: cycle.Positions{
				"x": {State: cycle.OnKagami}, "y": {State: cycle.OnTarget, Facts: cycle.SomeBehind},
			}},
			`\| reverse --topics 'x,z' \|`,
		},
		"the only topic that had failed over is recreated here": {
			Report{Cycle: only(cycle.Mirrored, 0), Findings: note(KindLocalNamesake), Source: SourceKafka},
			`\| \| reverse --topics z$`,
		},
		"user that the target of a return lacks": {
			Report{
				Cycle:    only(cycle.ReturnReady, cycle.LockedOut),
				Findings: []Finding{{Kind: KindTargetUsers, Risk: true, Text: "lacks app", For: []string{"x"}}},
			},
			`\| check \| waive target-users`,
		},
		"producer that would fail after a return": {
			Report{
				Cycle:    only(cycle.ReturnReady, cycle.LockedOut),
				Findings: []Finding{{Kind: KindTargetProducers, Risk: true, Text: "low epoch", For: []string{"x"}}},
			},
			`\| check \| waive target-producers`,
		},
		"failed return": {
			Report{Cycle: only(cycle.Returning, 0), Return: &Return{Failed: true, Problem: "why"}},
			`has failed.*why.*\| target remove`,
		},
		"source lost before the last reversal": {
			Report{Cycle: only(cycle.Returned, cycle.SourceDown)},
			`a:1, which does not respond.*\| failover --to kagami --accept-data-loss \| reverse$`,
		},
		"both lost before a reversal": {
			Report{Cycle: only(cycle.OnTarget, cycle.SourceDown), TargetDown: true},
			`c:1, which does not respond.*\| failover --to kagami --accept-data-loss \|$`,
		},
		"failback whose mirror exists": {
			Report{Cycle: only(cycle.OnKagami, 0), Source: SourceKagami, FailbackMirror: "home"},
			`\| mirror start -b a:1 --mirror home --topics x \|`,
		},
		"exclusion that has outlasted its copy": {
			Report{Cycle: only(cycle.Fed, 0), Findings: excluded("Start it.")},
			`\| \| mirror start --topics z$`,
		},
		"exclusion with a local topic in the way": {
			Report{Cycle: only(cycle.Fed, 0), Findings: excluded("")},
			`\| \|$`,
		},
	} {
		require.Regexp(t, row.want, advise(row.report), name)
	}
}

func TestStartOfTooManyTopicsToNameAsksForPatterns(t *testing.T) {
	positions := cycle.Positions{}
	for i := range 200 {
		positions[fmt.Sprintf("%0200d", i)] = cycle.Position{State: cycle.FailedBack}
	}
	require.Contains(t, advise(Report{Cycle: positions}), "| mirror start --topics PATTERNS |")
}

func TestFailbackAdviceAllowsForAMirrorThatACLsHide(t *testing.T) {
	mentionsGrant := func(knownMirror string, secured bool) bool {
		report := &Report{
			Cycle:          cycle.Positions{"x": {State: cycle.OnKagami, Facts: cycle.KagamiSource}},
			FailbackMirror: knownMirror,
		}
		view := View{Source: "a:1", Summary: Summary{Partitions: 1}, Report: report}
		return strings.Contains(view.Situation(Connection{Secured: secured}).Next.Purpose, "DESCRIBE")
	}
	require.True(t, mentionsGrant("", true))
	require.False(t, mentionsGrant("home", true))
	require.False(t, mentionsGrant("", false))
}

func TestStatusNamesBothClustersIfOnlySomeTopicsWereTakenBack(t *testing.T) {
	report := &Report{
		Target:   &Target{Address: "c:1"},
		Findings: []Finding{{Kind: KindStopped, Topics: []string{"x", "y"}}},
		Cycle: cycle.Positions{
			"x": {State: cycle.OnKagami, Facts: cycle.SourceDown},
			"y": {State: cycle.OnTarget, Facts: cycle.SourceDown},
		},
	}
	report.Cycle.Relate()
	view := View{Source: "a:1", Report: report, States: map[string]int{messages.StateStopped.String(): 1}}
	view.Summary.Add(messages.TopicPartition{Topic: "x"}, Partition{Level: FailedOver})
	require.Regexp(t, "topic y on c:1.* topic x run on this cluster", view.Situation(Connection{}).Sentence)
}

func TestOnlyARiskThatLocksApplicationsOutHoldsBackTheSwitchoverOfAReturn(t *testing.T) {
	observe := (&Report{Findings: []Finding{
		{Kind: KindTargetUsers, Risk: true, For: []string{"x"}},
		{Kind: KindTargetUsers, Waived: true, For: []string{"y"}},
		{Kind: KindDamaged, Risk: true, For: []string{"y"}},
	}}).Observer()
	require.Equal(t, cycle.LockedOut, observe("x"))
	require.Zero(t, observe("y"))
}
