package views

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// sketch draws a diagram in one line. A flowing arrow is = and a halted one is /. A ? marks a warning, and a ! a
// problem.
func sketch(d diagram) string {
	words := func(c caption, more string) string {
		return strings.TrimSuffix(c.Label+map[tone]string{warn: "?", bad: "!"}[c.Tone]+", "+more, ", ")
	}
	drawBox := func(b box) string { return b.Address + "[" + words(b.State, words(b.Writes, "")) + "] " }
	drawArrow := func(a arrow) string {
		line := map[bool]string{true: "=", false: "/"}[a.Flowing]
		if a.Back {
			return "<" + words(a.State, a.Detail) + line + " "
		}
		return line + words(a.State, a.Detail) + "> "
	}
	parts := []string{drawBox(d.Source)}
	for _, a := range d.Inbound {
		parts = append(parts, drawArrow(a))
	}
	parts = append(parts, drawBox(d.Kagami))
	if d.Target != (box{}) {
		parts = append(parts, drawArrow(d.Outbound), drawBox(d.Target))
	}
	return strings.TrimSpace(strings.Join(parts, "") + d.Note)
}

// scene is a mirror from A to B, with the topics x and y of one partition each.
type scene struct {
	facts
	partitions [2]Partition
	copied     protection.Copy // what the target has of each partition
}

const sceneEnd = 5000

var sceneTime = time.UnixMilli(1e9)

type change func(*scene)

func drawScene(changes []change) string {
	s := scene{
		facts:  facts{source: "A", sourceID: "id-A", self: "B", report: &protection.Report{}},
		copied: protection.Copy{End: sceneEnd - 1, CompleteAt: sceneTime.UnixMilli()},
	}
	for i, name := range []string{"x", "y"} {
		s.topics = append(s.topics, &metadata.Topic{
			Name: name, Mirror: "m", Desired: messages.DesiredActive, Partitions: make([]metadata.Partition, 1),
		})
		s.partitions[i] = Partition{
			State: "MIRRORING", Here: protection.Partition{Level: protection.Protected, Lag: int64(i)},
		}
	}
	for _, apply := range changes {
		apply(&s)
	}
	for i, t := range s.topics {
		p := &s.partitions[i]
		p.Protection = p.Here
		if s.target.Feeds() {
			p.Protection = p.Here.Through(s.copied, sceneEnd, sceneTime, protection.Limits{RPO: time.Minute})
		}
		s.links.add(t, p)
	}
	return sketch(s.diagram())
}

// on changes the topics whose letters are in names.
func on(names string, apply func(s *scene, i int)) change {
	return func(s *scene) {
		for _, name := range names {
			apply(s, int(name-'x'))
		}
	}
}

func rated(names string, level protection.Level, lag int64) change {
	return on(names, func(s *scene, i int) { s.partitions[i].Here = protection.Partition{Level: level, Lag: lag} })
}

func paused(names string) change {
	return on(names, func(s *scene, i int) { s.topics[i].Desired = messages.DesiredPaused })
}

func stopped(names string) change {
	return on(names, func(s *scene, i int) {
		s.topics[i].Desired = messages.DesiredStopped
		s.partitions[i].State = "STOPPED"
	})
}

func inState(names, state string) change {
	return on(names, func(s *scene, i int) { s.partitions[i].State = state })
}

func fenced(fence string) change {
	return on("xy", func(s *scene, i int) { s.topics[i].Configs = map[string]string{config.MirrorWriteFence: fence} })
}

func found(kind protection.Kind) change {
	return func(s *scene) {
		finding := protection.Finding{Kind: kind, Risk: kind.CanBeRisk(), Topics: []string{"x", "y"}}
		s.report.Findings = append(s.report.Findings, finding)
	}
}

func target(phase messages.TargetPhase) change {
	return func(s *scene) {
		topics := []messages.TargetTopic{{Name: "x"}, {Name: "y"}}
		s.target = &metadata.Target{Target: messages.Target{ID: "1", Address: "C", Phase: phase, Topics: topics}}
		s.report.Target = &protection.Target{Phase: phase}
	}
}

func staged(names string, stage messages.TargetStage) change {
	return on(names, func(s *scene, i int) { s.target.Topics[i].Stage = stage })
}

func moves(names string, stage messages.TargetStage) change {
	return on(names, func(s *scene, i int) {
		s.topics[i].Desired = messages.DesiredStopped
		s.topics[i].Move.TargetID = s.target.ID
		s.target.Topics[i].Stage = stage
	})
}

func stuck(problem string, topics ...string) change {
	return func(s *scene) {
		s.report.Target.Problem = problem
		s.report.Target.Stuck = topics
	}
}

func returning(to string, phase messages.TargetPhase) change {
	return func(s *scene) {
		s.report.Return = &protection.Return{Ready: true}
		s.back = &metadata.Target{Target: messages.Target{
			ID: "2", Address: to, ClusterID: "id-" + to, Phase: phase, Return: &messages.Return{},
			Topics: []messages.TargetTopic{{Name: "x"}, {Name: "y"}},
		}}
	}
}

func movesBack(stage messages.TargetStage) change {
	return on("xy", func(s *scene, i int) {
		s.back.Return.Fenced = true
		s.back.Topics[i].Stage = stage
		s.topics[i].Move = s.back.Move()
	})
}

func TestDiagramOfEachSituation(t *testing.T) {
	const (
		active    = "A[Primary, Writes] "
		mirroring = active + "=Mirroring, 1 record behind> "
		standby   = "B[Read-only standby]"
		relay     = mirroring + "B[Read-only relay] "
		lost      = "A[Not responding!] /Stopped> "
		left      = "A[Former primary] /Stopped> "
		half      = "[Primary, Writes to 1 topic]"
	)
	down := found(protection.KindSourceDown)
	fed := target(messages.TargetFeeding)
	silent := func(s *scene) { s.report = nil }
	late := func(s *scene) { s.copied = protection.Copy{End: 1000, CompleteAt: 1} }
	type are = []change
	for _, tc := range []struct {
		name    string
		changes []change
		want    string
	}{
		{"protected", nil, mirroring + standby},
		{"no topics", are{func(s *scene) { s.topics = nil }}, "A[Primary] /No topics> " + standby},
		{
			"catching up", are{rated("y", protection.CatchingUp, 1200)},
			active + "=Catching up?, 1,200 records behind> " + standby,
		},
		{
			"failed partition", are{rated("y", protection.AtRisk, -1)},
			active + "=At risk!, 1 of 2 partitions> " + standby,
		},
		{
			"denied topic", are{found(protection.KindDenied)},
			active + "=Incomplete!, not everything is copied> " + standby,
		},
		{"paused", are{paused("xy")}, active + "/Paused?> " + standby},
		{"partly paused", are{paused("x")}, active + "=Partly paused?, 1 of 2 partitions> " + standby},
		{
			"chain", are{found(protection.KindChain)},
			"A[Mirrors another cluster] =Mirroring, 1 record behind> " + standby,
		},
		{"source down", are{down}, "A[Not responding!, Writes still go here!] /Interrupted!> " + standby},
		{
			"source refuses", are{found(protection.KindSourceRefuses)},
			"A[Refuses our login!, Writes] /Interrupted!> " + standby,
		},
		{
			"failing over", are{down, stopped("xy"), inState("x", "STOPPING")},
			lost + "B[Taking over?, Writes wait for 1 partition?]",
		},
		{"failed over", are{down, stopped("xy")}, lost + "B[Primary, Writes]"},
		{"one topic failed over", are{stopped("x"), found(protection.KindStopped)},
			"A" + half + " =Mirroring, 1 record behind> B" + half},
		{"source is back", are{stopped("xy"), found(protection.KindStopped)},
			"A[Running: keep clients away?] /Stopped> B[Primary, Writes]"},
		{
			"failing back", are{stopped("xy"), found(protection.KindReversed)},
			"A[Receives a copy] <Failing back= B[Primary, Writes]",
		},
		{
			"failed back", are{stopped("xy"), fenced("switchover to cluster id-A")},
			active + "/Stopped> B[Read-only copy]",
		},
		{"moved on", are{stopped("xy"), fenced("switchover to cluster id-D")},
			left + "B[Read-only copy] 2 topics have moved to another cluster."},

		{"target", are{fed}, relay + "=Feeding, 2 records behind> C[Locked standby]"},
		{"target lags", are{fed, late}, relay + "=Behind?, 8,000 records behind> C[Locked standby]"},
		{"target lags for long", are{fed, late, found(protection.KindTargetStalled)},
			relay + "=Too far behind!, 8,000 records behind> C[Not ready!]"},
		{"target down", are{fed, stuck("refused", "x", "y")}, relay + "/Interrupted!, 2 records behind> C[Not ready!]"},
		{
			"target refuses a topic", are{fed, stuck("denied", "x")},
			relay + "=Partly interrupted!, 1 of 2 topics> C[Not ready!]",
		},
		{
			"target lacks users", are{fed, found(protection.KindTargetUsers)},
			relay + "=Feeding, 2 records behind> C[Not ready!]",
		},
		{"only the source is down",
			are{fed, down, rated("xy", protection.AtRisk, -1), late, func(s *scene) { s.copied.End = sceneEnd }},
			"A[Not responding!, Writes still go here!] /Interrupted!> B[Read-only relay] =Feeding, " +
				"0 records behind> C[Locked standby]"},
		{"both links lag", are{fed, rated("xy", protection.CatchingUp, 7), late},
			active + "=Catching up?, 14 records behind> B[Read-only relay] =Behind?, " +
				"8,000 records behind> C[Locked standby]"},
		{"no coordinator", are{fed, silent}, "A[Unknown, Writes] /Unknown> B[Read-only relay] /Unknown> C[Unknown]"},
		{"no leader", are{fed, inState("x", "")}, active + "/Unknown> B[Read-only relay] /Unknown> C[Locked standby]"},
		{"moving", are{fed, down, moves("xy", messages.TargetReleasing)},
			lost + "B[Read-only copy] =Handing over?> C[Taking over?, Writes wait?]"},
		{"moving to a lost target", are{fed, down, moves("xy", messages.TargetFed), stuck("refused", "x", "y")},
			lost + "B[Read-only copy] /Interrupted!> C[Cannot take over!, Writes wait?]"},
		{"moved", are{target(messages.TargetFinished), down, moves("xy", messages.TargetReleased)},
			lost + "B[Read-only copy] /Stopped> C[Primary, Writes]"},
		{"one topic moved", are{fed, moves("x", messages.TargetReleased)},
			"A" + half + " =Mirroring, 1 record behind> B[Read-only relay] =Feeding, 1 record behind> C" + half},
		{"one topic on each", are{target(messages.TargetRemoved), moves("x", messages.TargetReleased), stopped("y")},
			left + "B" + half + " /Stopped> C" + half},
		{"failed over to Kagami", are{target(messages.TargetRemoving), down, stopped("xy")},
			lost + "B[Primary, Writes] /Stopped> C[Being removed?]"},
		{"target removed", are{target(messages.TargetRemoved)}, mirroring + standby},
		{
			"promoted", are{fed, staged("xy", messages.TargetPromoted)},
			relay + "/Stopped> C[Promoted without Kagami!, Writes]",
		},
		{"both writable", are{target(messages.TargetRemoved), staged("xy", messages.TargetPromoted), stopped("xy")},
			left + "B[Primary, Writes] /Stopped> C[Writable too!, Writes]"},
		{"reversing", are{fed, stuck("", "x"), func(s *scene) { s.report.Target.Adopting = []string{"x"} }},
			relay + "/Waiting for Kagami?, 1 topic> C[Not ready!]"},
		{
			"reversed without a target", are{target(messages.TargetFinished), staged("xy", messages.TargetReleased)},
			mirroring + standby,
		},

		{"return", are{stopped("xy"), returning("A", messages.TargetFeeding)},
			"A[Receives a copy] <Returning, caught up= B[Primary, Writes]"},
		{"return to a rebuilt source",
			are{stopped("xy"), returning("A", messages.TargetFeeding), found(protection.KindSourceReplaced)},
			"A[Receives a copy] <Returning, caught up= B[Primary, Writes]"},
		{"return of one topic", are{stopped("x"), returning("A", messages.TargetFeeding)},
			"A" + half + " =Mirroring, 1 record behind> <Returning, caught up= B" + half},
		{"stuck return", are{
			stopped("xy"), down, returning("A", messages.TargetFeeding), func(s *scene) {
				s.report.Return.Problem = "refused"
			},
		},
			"A[Not responding!] <Interrupted!/ B[Primary, Writes]"},
		{"return drains", are{stopped("xy"), returning("A", messages.TargetFeeding), movesBack(messages.TargetFed)},
			"A[Taking over?, Writes wait?] <Handing over?= B[Read-only copy]"},
		{"after a return", are{returning("A", messages.TargetFinished)}, mirroring + standby},
		{"return to another cluster", are{down, stopped("xy"), returning("D", messages.TargetFeeding)},
			lost + "B[Primary, Writes] =Returning, caught up> D[Receives a copy]"},
		{"handed to another cluster",
			are{down, stopped("xy"), returning("D", messages.TargetFinished), movesBack(messages.TargetReleased)},
			lost + "B[Read-only copy] /Stopped> D[Primary, Writes]"},
	} {
		t.Run(tc.name, func(t *testing.T) { require.Equal(t, tc.want, drawScene(tc.changes)) })
	}
}

func TestDiagramNeedsTheReportsOfAllNodes(t *testing.T) {
	c, nodes := newCluster(t, newImage(t, 2, 3, 1))
	require.Contains(t, sketch(query[overview](t, c, "overview", "").Mirrors[0].Diagram),
		"=Mirroring, 6 records behind>")
	nodes[3].down = true
	require.Contains(t, sketch(query[overview](t, c, "overview", "").Mirrors[0].Diagram), "/Unknown>")
}
