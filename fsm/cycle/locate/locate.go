// Package locate derives the positions of topics in the cycle from a metadata image. It is separate from package cycle,
// so that clients can use the table without depending on the storage.
package locate

import (
	"slices"

	"kagami/fsm/cycle"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Mirror returns the positions of a mirror's topics, and of the other topics in its return. observe returns the facts
// about a topic that are not stored, and may be nil.
func Mirror(image *metadata.Image, mirror string, observe func(topic string) cycle.Facts) cycle.Positions {
	var excluded *messages.Patterns
	if m := image.Mirror(mirror); m != nil {
		selector, _ := m.Patterns().Compile() // the controller has checked the patterns
		excluded = selector.Exclude
	}

	positions := cycle.Positions{}
	add := func(t *metadata.Topic) {
		facts := cycle.Retired.If(!t.IsMirrored() && excluded.Match(t.Name))
		if observe != nil {
			facts |= observe(t.Name)
		}
		positions[t.Name] = Topic(image, mirror, t, facts)
	}

	for _, t := range image.TopicsOfMirror(mirror) {
		add(t)
	}
	if back := image.Return(mirror); back != nil {
		for _, t := range image.TopicsOf(back) {
			if t.Mirror != mirror && (back.Runs() || back.Moves(t)) {
				add(t)
			}
		}
	}

	limitUntouched(positions)
	positions.Relate()
	return positions
}

// limitUntouched removes [cycle.Untouched] if another topic that has moved may have taken writes. The applications have
// then moved too, and a topic is merely idle. Switchovers and failovers say nothing about each other.
func limitUntouched(positions cycle.Positions) {
	inUse := map[bool]bool{} // by whether the move was planned
	for _, name := range positions.In(cycle.OnTarget, cycle.OnKagami) {
		if p := positions[name]; !p.Has(cycle.Untouched) && !p.Has(cycle.Retired) {
			inUse[p.Has(cycle.Planned)] = true
		}
	}
	for name, p := range positions {
		if inUse[p.Has(cycle.Planned)] {
			p.Facts &^= cycle.Untouched
			positions[name] = p
		}
	}
}

// Excluding is like [Mirror] without observations, for a command that is about to add valid exclude patterns.
func Excluding(image *metadata.Image, mirror string, patterns []string) cycle.Positions {
	excluded, _ := messages.CompilePatterns(patterns)
	return Mirror(image, mirror, func(topic string) cycle.Facts {
		return cycle.Retired.If(excluded.Match(topic) && !image.Topic(topic).IsMirrored())
	})
}

// Topic returns the position of t for a mirror, to which it need not belong. It adds the stored facts to the given
// ones, except for those that [Mirror] takes from the patterns and from other topics.
func Topic(image *metadata.Image, mirror string, t *metadata.Topic, facts cycle.Facts) cycle.Position {
	m := image.Mirror(mirror)
	target := image.Target(mirror)
	back := image.Return(mirror)
	if m == nil {
		m = &metadata.Mirror{}
	}

	// A switchover also marks its topics as retired, but only so that they do not count as a risk.
	facts |= cycle.Retired.If(t.Stop.Retired && !t.Stop.Switchover)
	facts |= cycle.Planned.If(t.Stop.Switchover)
	facts |= cycle.Rewound.If(t.IsRewound())
	facts |= cycle.Incomplete.If(!t.IsMirrored() && target.KeepsEarlierCopy(t))
	facts |= cycle.Unlocked.If(target.Topic(t).Stage == messages.TargetPromoted)
	facts |= cycle.Undoing.If(t.Configs[config.MirrorWriteFence] == messages.UndoFence)
	facts |= cycle.LeftLocked.If(isLeftLocked(m, back, t))
	facts |= cycle.HasTarget.If(target.Feeds())
	facts |= cycle.Reversed.If(m.State.FirstSource != "" || t.Start.Reversal != nil)
	facts |= cycle.Away.If(target != nil && target.ClusterID == m.State.FirstSource)

	p := cycle.Position{Facts: facts}
	switch {
	case t.IsMirrored():
		p.State = whileMirrored(target, t)
	case t.Returning != "":
		back = image.Return(t.Returning)
		p.State = whileReturning(back, facts)
		p.Facts |= cycle.Aborting.If(!back.Feeds())
	case target != nil && target.Moves(t):
		p.State = afterMove(target, t)
	case back.HasReturned(t) && back.IsSource(m):
		p.State = cycle.Returned
	case back.HasReturned(t):
		p.State = cycle.Relocated
	case !t.Move.IsZero():
		p.State = cycle.Elsewhere
	case t.HasSwitchedAway() && !facts.Has(cycle.CopiedBack):
		p.State = cycle.FailedBack
	case facts.Has(cycle.Unlocked):
		p.State = cycle.Split
	case facts.Has(cycle.CopiedBack):
		p.State = cycle.FailingBack
	default:
		p.State = cycle.OnKagami
	}
	return p
}

// isLeftLocked reports whether back, which may be nil, was aborted after the last start of t, and has kept its lock.
func isLeftLocked(m *metadata.Mirror, back *metadata.Target, t *metadata.Topic) bool {
	hadReturn := back != nil && t.Stop.OldSource != nil && t.Stop.OldSource.Rewritten
	if !hadReturn || !back.IsSource(m) {
		return false
	}
	_, isListed := slices.BinarySearch(back.Return.LeftLocked, t.Name)
	return isListed
}

func whileMirrored(target *metadata.Target, t *metadata.Topic) cycle.State {
	switch {
	case target == nil:
		return cycle.Mirrored
	case target.Topic(t).Stage == messages.TargetPromoted:
		return cycle.Promoted
	case target.KeepsEarlierCopy(t):
		return cycle.Adopting
	case target.Feeds():
		return cycle.Fed
	}
	wasToAdopt := !target.CaughtUp && target.Adoption(t.Name, target.Topic(t).TargetID) != nil
	if wasToAdopt && t.Start.ByReversal() {
		return cycle.Unadopted
	}
	return cycle.Mirrored
}

func whileReturning(back *metadata.Target, facts cycle.Facts) cycle.State {
	switch {
	case !back.Feeds():
		return cycle.Returning
	case back.Step() != messages.ReturnCopying:
		return cycle.SwitchingBack
	case facts.Has(cycle.CaughtUp):
		return cycle.ReturnReady
	}
	return cycle.Returning
}

func afterMove(target *metadata.Target, t *metadata.Topic) cycle.State {
	switch stage := target.Topic(t).Stage; {
	case stage == messages.TargetPromoted && target.Runs():
		return cycle.Promoted
	case stage.Ended():
		return cycle.OnTarget
	case !target.Runs():
		return cycle.Stranded
	case stage == messages.TargetReleasing:
		return cycle.Releasing
	}
	return cycle.Moving
}
