// Package cycle answers "where do a topic's writes belong, and what may happen next?".
//
// A [Position] describes one topic. [Decide] looks up what an operator's [Command] does there, and [Advise] chooses
// the next step for a mirror. The guards of the commands, the status and the console all use these two functions. The
// package stores nothing: package locate derives the positions from the metadata and from observations.
// See docs/design/cycle.md.
package cycle

import "slices"

// State says which cluster takes a topic's writes, which one follows, and which move is in progress. The values appear
// in JSON. The zero value means that the state is unknown.
type State string

// The states, whose meanings are in the table below.
const (
	Mirrored      State = "mirrored"
	Fed           State = "fed"
	Adopting      State = "adopting"
	Unadopted     State = "unadopted"
	Moving        State = "moving"
	Releasing     State = "releasing"
	Stranded      State = "stranded"
	OnTarget      State = "on-target"
	Promoted      State = "promoted"
	OnKagami      State = "on-kagami"
	Split         State = "split"
	Returning     State = "returning"
	ReturnReady   State = "return-ready"
	SwitchingBack State = "switching-back"
	Returned      State = "returned"
	Relocated     State = "relocated"
	FailingBack   State = "failing-back"
	FailedBack    State = "failed-back"
	Elsewhere     State = "elsewhere"
)

// Cluster names a cluster by its present role in a mirror.
type Cluster string

// The roles.
const (
	Source  Cluster = "source"
	Kagami  Cluster = "Kagami"
	Target  Cluster = "target" // the standing one
	Another Cluster = "another"
	None    Cluster = "none"
)

type meaning struct {
	state           State
	writes, standby Cluster
	text            string
}

var meanings = []meaning{
	{Mirrored, Source, Kagami, "Kagami copies the topic."},
	{Fed, Source, Target, "Kagami copies the topic and feeds it to the target."},
	{Adopting, Source, Target, "The target keeps its earlier copy until Kagami has caught up."},
	{Unadopted, Source, None, "The target was removed while it had the only usable copy, so it may be promoted."},
	{Moving, None, Target, "The topic is stopped, and the target gets the rest of it."},
	{Releasing, Target, None, "The target has all records, and may have been unlocked."},
	{Stranded, Target, None, "The target was removed while the topic was being unlocked there."},
	{OnTarget, Target, None, "The topic has moved to the target."},
	{Promoted, Target, None, "The target was unlocked without Kagami, which has yet to clean up."},
	{OnKagami, Kagami, None, "The topic has moved to Kagami."},
	{Split, Kagami, None, "The topic has moved to Kagami, and was also promoted on the target."},
	{Returning, Kagami, Source, "A return copies the topic to Apache Kafka."},
	{ReturnReady, Kagami, Source, "The return has caught up."},
	{SwitchingBack, None, Source, "The return verifies its copy, pauses the writes and hands the topic over."},
	{Returned, Source, None, "The return has finished, and nothing copies the topic yet."},
	{Relocated, Another, None, "The return has finished on a cluster that is not the source, and nothing follows it."},
	{FailingBack, Kagami, Source, "The source is Kagami too, and mirrors the topic from here."},
	{FailedBack, Source, None, "A switchover on the source has set the write fence here."},
	{Elsewhere, Another, None, "The topic has moved to a cluster that is neither the source nor the target."},
}

func (s State) meaning() meaning {
	if i := slices.IndexFunc(meanings, func(m meaning) bool { return m.state == s }); i >= 0 {
		return meanings[i]
	}
	return meaning{}
}

// Writes returns the cluster to which the topic's writes belong. It is empty for an unknown state.
func (s State) Writes() Cluster { return s.meaning().writes }

// Standby returns the cluster that follows the topic, and to which a switchover would move it.
func (s State) Standby() Cluster { return s.meaning().standby }

// Facts is a set of circumstances that decide between the rows of a state.
type Facts uint64

// The facts. Their values travel between nodes and clients, so add new ones at the end.
const (
	// Retired means that an operator has retired or excluded the stopped topic. It gets no advice.
	Retired Facts = 1 << iota
	// Planned means that a switchover has stopped the topic.
	Planned
	// Rewound means that a rewind has stopped the topic.
	Rewound
	// Incomplete means that the topic was stopped while the target still had its earlier copy.
	Incomplete
	// Unlocked means that the topic was promoted on the target.
	Unlocked
	// Undoing means that an undo has begun to lock the topic where it was writable, and has not ended.
	Undoing
	// LeftLocked means that an aborted return may have left the topic locked and incomplete on the source.
	LeftLocked
	// HasTarget means that the mirror feeds a standing target.
	HasTarget
	// Reversed means that the mirror has exchanged its source and its target at least once.
	Reversed
	// Away means that the mirror's target is its first source.
	Away

	// SourceDown means that no broker of the source responds.
	SourceDown
	// KagamiSource means that the source implements KIP-1279.
	KagamiSource
	// CopiedBack means that the source mirrors the topic from this cluster.
	CopiedBack
	// CaughtUp means that the topic's return could be switched over.
	CaughtUp
	// Aborting means that the topic's return has failed, or is being removed.
	Aborting
	// TargetStuck means that the target could not take the topic over at present.
	TargetStuck
	// Deleted means that the source has deleted the topic.
	Deleted
	// Recreated means that the source has another topic with the same name.
	Recreated
	// Conflict means that the target has another topic with the same name.
	Conflict
	// SourceInUse means that clients have used the source since topics of the mirror left it.
	SourceInUse
	// Untouched means that no topic that has moved has taken a write at its destination.
	Untouched
	// Written means that a topic of the same move is known to have taken one.
	Written

	// SomeMoved means that a topic of the mirror is writable on the target.
	SomeMoved
	// SomeBehind means that a topic of the mirror depends on the present source, so that it cannot be exchanged.
	SomeBehind
	// SomeReturning means that the mirror has a return.
	SomeReturning

	// TargetDown means that no broker responds of a target that is no longer fed, or that was given up as lost.
	TargetDown
	// NeedsLogin means that a reversal would make the guest log in as the mirror's SASL user, who normally only reads.
	NeedsLogin
	// Unexamined means that the source is in use, and that nothing has checked yet whether the move can be undone.
	Unexamined
	// Ordinary means that the topic is Deleted, and that this is no risk.
	Ordinary
	// LockedOut means that applications would fail where the topic is returning to, so its switchover would refuse.
	LockedOut
	// OneWay means that no guest can join the source, so that it cannot follow another cluster.
	OneWay
	// SomeFollowing means that a topic of the mirror takes its writes on the source, and is mirrored from there.
	SomeFollowing
)

// Has reports whether f includes all of the given facts.
func (f Facts) Has(facts Facts) bool { return f&facts == facts }

// If returns f if the condition holds, and otherwise no facts.
func (f Facts) If(condition bool) Facts {
	if condition {
		return f
	}
	return 0
}

// Position is all that the table knows about a topic.
type Position struct {
	State State `json:"state"`
	Facts `json:"facts,omitempty"`
}

// Positions has the positions of a mirror's topics, by name.
type Positions map[string]Position

// Confirm returns the position of a topic whose partitions say whether it has been stopped. They decide, because the
// coordinator's report p may be missing, or older than the latest start or stop.
func (p Position) Confirm(isStopped bool) Position {
	hasStarted := !isStopped && !p.IsFollowing() && p.State != Promoted
	if p.State == "" || hasStarted {
		p.State = Mirrored
		if p.Has(HasTarget) {
			p.State = Fed
		}
	}
	if isStopped && p.IsFollowing() {
		p.State = Decide(p, Stop).To
	}
	return p
}

// NeedsSource reports whether the topic keeps its mirror from exchanging the source and the target.
func (p Position) NeedsSource() bool {
	switch {
	case p.IsReturning():
		return true
	case p.Has(Retired), p.hasMoved(), p.State == Elsewhere:
		return false
	case p.State == OnKagami, p.State == Split: // a target that is fed waits for the topic to rejoin it
		return p.Has(HasTarget)
	}
	return true
}

// IsFollowing reports whether the topic takes its writes on the source, and is mirrored from there.
func (p Position) IsFollowing() bool { return slices.Contains(following, p.State) }

// IsReturning reports whether the topic is in a return.
func (p Position) IsReturning() bool { return slices.Contains(returning, p.State) }

// IsOnWayBack reports whether the topic is in a return, or waits to be mirrored again after one.
func (p Position) IsOnWayBack() bool { return p.IsReturning() || (p.HasReturned() && !p.Has(Retired)) }

// HasReturned reports whether a return has moved the topic away, and it is not mirrored again yet.
func (p Position) HasReturned() bool { return p.State == Returned || p.State == Relocated }

func (p Position) hasMoved() bool { return p.State == OnTarget || p.State == Promoted }

// Relate adds the facts that follow from the mirror's other topics. ps must have all of them.
func (ps Positions) Relate() {
	var shared Facts
	for _, p := range ps {
		shared |= SomeReturning.If(p.IsReturning())
		shared |= SomeMoved.If(p.hasMoved() && !p.Has(Retired))
		shared |= SomeBehind.If(p.NeedsSource())
		shared |= SomeFollowing.If(p.IsFollowing())
	}
	for name, p := range ps {
		p.Facts |= shared
		ps[name] = p
	}
}
