package views

import (
	"slices"

	"github.com/dustin/go-humanize"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// diagram shows where a mirror's writes go and how its records travel. The page only draws it.
//
//	  Writes
//	    v
//	[ Source ] --Inbound--> [ Kagami ] --Outbound--> [ Target ]
type diagram struct {
	Source   box     `json:"source"`
	Inbound  []arrow `json:"inbound"` // one for each direction that is in use
	Kagami   box     `json:"kagami"`
	Outbound arrow   `json:"outbound,omitzero"`
	Target   box     `json:"target,omitzero"` // or the cluster of a return, if that is not the source
	Note     string  `json:"note,omitempty"`  // about topics on a cluster that has no box
}

// box is a cluster.
type box struct {
	Address string  `json:"address"`
	State   caption `json:"state"`
	Writes  caption `json:"writes,omitzero"` // zero if no application should write there
	// TakenOver counts the topics whose applications run there, and whose offsets this cluster no longer follows.
	TakenOver int `json:"takenOver"`
}

// arrow is the link between two clusters.
type arrow struct {
	State   caption `json:"state"`
	Detail  string  `json:"detail"`
	Flowing bool    `json:"flowing"`
	Back    bool    `json:"back"` // it points to the source
}

// caption is a few words, which must not need their color.
type caption struct {
	Label string `json:"label"`
	Tone  tone   `json:"tone"`
}

// tone names a color and an icon of the page.
type tone string

const (
	good    tone = "good"
	warn    tone = "warn"
	bad     tone = "bad"
	info    tone = "info"
	neutral tone = "none"
)

// facts is all that a diagram is derived from.
type facts struct {
	source, sourceID, self string
	topics                 []*metadata.Topic
	target                 *metadata.Target   // nil if there has been none
	back                   *metadata.Target   // the latest return, or nil
	report                 *protection.Report // nil if the coordinator did not respond
	links                  linkTally
}

func newDiagram(image *metadata.Image, m *mirrorRow, self string) diagram {
	f := facts{
		source: m.Source, sourceID: image.Mirror(m.Name).Configs[config.MirrorSourceClusterID], self: self,
		topics: image.TopicsOfMirror(m.Name), target: image.Target(m.Name), back: image.Return(m.Name),
		report: m.tally.Report, links: m.tally.Links,
	}
	return f.diagram()
}

func (f *facts) diagram() diagram {
	w := f.countWriters()
	d := diagram{Source: f.sourceBox(w), Inbound: f.inbound(w), Kagami: f.kagamiBox(w)}
	targetLives := f.target != nil && !f.target.Phase.Ended()
	onTarget := w.moving + w.moved + w.promoted + w.split
	onThird := 0
	if !f.returnsToSource() {
		onThird = w.movingBack + w.movedBack
	}
	returnsToThird := f.back.Runs() && !f.returnsToSource()
	isOnlyOnThird := onThird > 0 && !targetLives
	switch {
	case returnsToThird || isOnlyOnThird:
		d.Outbound, d.Target = f.returnArrow(), f.returnBox(w)
		w.elsewhere += onTarget
	case targetLives || onTarget > 0:
		d.Outbound, d.Target = f.outbound(w), f.targetBox(w)
		w.elsewhere += onThird
	}
	if w.elsewhere > 0 {
		d.Note = count(w.elsewhere, "topic") + plural.Word(w.elsewhere, " has", " have") + " moved to another cluster."
	}
	return d
}

func (f *facts) findings() []protection.Finding {
	if f.report == nil {
		return nil
	}
	return f.report.Findings
}

func (f *facts) find(kind protection.Kind) (protection.Finding, bool) {
	return protection.Find(f.findings(), kind)
}

func (f *facts) hasRisk(matches func(protection.Kind) bool) bool {
	return slices.ContainsFunc(f.findings(), func(found protection.Finding) bool {
		return found.Risk && matches(found.Kind)
	})
}

// returnsToSource also accepts a source that was rebuilt at its address, and so has a new ID.
func (f *facts) returnsToSource() bool {
	return f.back != nil && (f.back.ClusterID == f.sourceID || f.back.Address == f.source)
}

// writes describes a cluster that accepts writes to some topics, and is about to accept them to others.
func (f *facts) writes(accepted, waiting int) caption {
	switch {
	case waiting > 0 && waiting == len(f.topics):
		return caption{"Writes wait", warn}
	case waiting > 0:
		return caption{"Writes wait for " + count(waiting, "topic"), warn}
	case accepted == 0:
		return caption{}
	case accepted == len(f.topics):
		return caption{"Writes", info}
	}
	return caption{"Writes to " + count(accepted, "topic"), info}
}

var (
	unknown    = caption{"Unknown", neutral}
	primary    = caption{"Primary", info}
	takingOver = caption{"Taking over", warn}

	outageLabels = map[protection.Kind]string{
		protection.KindSourceDown:       "Not responding",
		protection.KindSourceRefuses:    "Refuses our login",
		protection.KindSourceReplaced:   "Another cluster answers",
		protection.KindSourceUnreadable: "Cannot be read",
	}
)

func (f *facts) sourceBox(w writers) box {
	b := box{Address: f.source, TakenOver: w.returned}
	waiting := 0
	if f.returnsToSource() {
		b.TakenOver += w.movedBack
		waiting = w.movingBack
	}
	accepted := w.mirrored - w.chained + b.TakenOver
	b.Writes = f.writes(accepted, waiting)
	receives := f.back.Runs() && f.returnsToSource()
	outage, lost := protection.FindOutage(f.findings())
	rebuilt := receives && outage.Kind == protection.KindSourceReplaced
	stopped, _ := f.find(protection.KindStopped)
	switch {
	case f.report == nil:
		b.State = unknown
	case lost && !rebuilt:
		b.State = caption{outageLabels[outage.Kind], bad}
		if outage.Kind == protection.KindSourceDown && b.Writes.Tone == info {
			b.Writes = caption{b.Writes.Label + " still go here", bad}
		}
	case waiting > 0:
		b.State = takingOver
	case accepted > 0 || len(f.topics) == 0:
		b.State = primary
	case w.chained > 0:
		b.State = caption{"Mirrors another cluster", neutral}
	case receives || w.reversed > 0:
		b.State = caption{"Receives a copy", neutral}
	case stopped.Risk:
		b.State = caption{"Running: keep clients away", warn}
	default:
		b.State = caption{"Former primary", neutral}
	}
	return b
}

func (f *facts) kagamiBox(w writers) box {
	b := box{Address: f.self, Writes: f.writes(w.here, 0)}
	switch {
	case f.links.Stopping > 0:
		b.State = takingOver
		b.Writes = caption{"Writes wait for " + count(f.links.Stopping, "partition"), warn}
	case w.here > 0:
		b.State = primary
	case w.mirrored == 0 && len(f.topics) > 0:
		b.State = caption{"Read-only copy", neutral}
	case f.target.Feeds():
		b.State = caption{"Read-only relay", neutral}
	default:
		b.State = caption{"Read-only standby", neutral}
	}
	return b
}

func (f *facts) targetBox(w writers) box {
	accepted := w.moved + w.promoted + w.split
	b := box{Address: f.target.Address, Writes: f.writes(accepted, w.moving), TakenOver: accepted}
	stuck := f.report != nil && f.report.Target.IsStuck()
	switch {
	case w.split > 0:
		b.State = caption{"Writable too", bad}
	case w.promoted > 0:
		b.State = caption{"Promoted without Kagami", bad}
	case w.moving > 0 && (stuck || f.target.Phase.Ended()):
		b.State = caption{"Cannot take over", bad}
	case w.moving > 0:
		b.State = takingOver
	case stuck || f.hasRisk(protection.Kind.OfTarget):
		b.State = caption{"Not ready", bad}
	case f.report != nil && f.report.Target.IsIncomplete():
		b.State = caption{"Incomplete", warn}
	case w.moved > 0:
		b.State = primary
	case f.target.Phase == messages.TargetRemoving:
		b.State = caption{"Being removed", warn}
	case f.report == nil:
		b.State = unknown
	default:
		b.State = caption{"Locked standby", neutral}
	}
	return b
}

func (f *facts) returnBox(w writers) box {
	b := box{Address: f.back.Address, Writes: f.writes(w.movedBack, w.movingBack), TakenOver: w.movedBack}
	switch {
	case w.movingBack > 0:
		b.State = takingOver
	case w.movedBack > 0:
		b.State = primary
	default:
		b.State = caption{"Receives a copy", neutral}
	}
	return b
}

// count writes a number as the page does, such as "1,000 topics".
func count[N int | int64](n N, noun string) string {
	return humanize.Comma(int64(n)) + " " + plural.Word(n, noun, noun+"s")
}

func fraction(n, all int, noun string) string {
	return humanize.Comma(int64(n)) + " of " + count(all, noun)
}
