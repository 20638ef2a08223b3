package cycle

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// world is a mirror with two topics. It adds to the table what commands do to the mirror as a whole.
type world struct {
	topics [2]Position // with only the facts of each topic
	mirror Facts
}

var (
	names    = [2]string{"a", "b"}
	commands = on{
		Start, ForceStart, Failover, ToKagami, Reclaim, Rewind, Undo, Switchover, Reverse, NoTarget,
		AddTarget, Replace, Remove, Promote, Retire, Quarantine, FailBack, SwitchBack, Wait,
	}
)

func (w world) String() string {
	a := w.topics[0]
	b := w.topics[1]
	return fmt.Sprint(a.State, describe(a.Facts), " ", b.State, describe(b.Facts), " in ", describe(w.mirror))
}

func (w world) positions() Positions {
	ps := Positions{}
	shared := w.mirror | w.topics[0].Facts&SourceInUse
	for i, p := range w.topics {
		ps[names[i]] = Position{p.State, p.Facts | shared}
	}
	ps.Relate()
	return ps
}

func (w world) has(states ...State) bool {
	return slices.Contains(states, w.topics[0].State) || slices.Contains(states, w.topics[1].State)
}

// scope returns the states of the unselected topics that a command affects too, if it is run for a topic in state s.
func scope(c Command, s State) []State {
	inReturn := slices.Contains(returning, s)
	switch {
	case inReturn && slices.Contains(on{Remove, Switchover, Wait}, c):
		return returning
	case c == Remove, c == AddTarget:
		return append([]State{Moving, Releasing, Stranded, OnTarget, Promoted}, following...)
	case slices.Contains(reversals, c) && s.Writes() == Target:
		return []State{OnTarget, Promoted}
	case slices.Contains(reversals, c) && slices.Contains(following, s):
		return following
	}
	return nil
}

// run returns the world after a command, which changes nothing if the table refuses it for any topic.
func (w world) run(ps Positions, c Command, topics ...string) world {
	first := ps[topics[0]]
	if !Decide(first, c).Accepts() {
		return w
	}
	next := w
	for i, name := range names {
		if !slices.Contains(topics, name) && !slices.Contains(scope(c, first.State), ps[name].State) {
			continue
		}
		switch row := Decide(ps[name], c); {
		case row.Refuses():
			return w
		case row.Accepts():
			next.topics[i] = Position{row.To, factsAfter(w.topics[i], c, row.To)}
		}
	}
	switch {
	case c == Remove && !slices.Contains(returning, first.State):
		next.mirror &^= HasTarget
	case slices.Contains(reversals, c) && first.State == Relocated && next.topics[1].State == Relocated:
		next.topics[1].State = Returned // its cluster is the source now
	case slices.Contains(reversals, c) && first.State == Relocated && next.topics[0].State == Relocated:
		next.topics[0].State = Returned
	case slices.Contains(reversals, c) && first.State.Writes() == Target:
		next.mirror = (w.mirror^Away)&Away | Reversed
	}
	return next.settle()
}

func factsAfter(p Position, c Command, to State) Facts {
	switch wasFollowing := slices.Contains(following, p.State); {
	case c == Retire:
		return Retired
	case slices.Contains(following, to), slices.Contains(returning, to):
		return 0
	case wasFollowing:
		return Planned.If(c == Switchover) | Rewound.If(c == Rewind)
	}
	return p.Facts & (Retired | Planned)
}

// settle starts and finishes the target, which all mirrored topics share.
func (w world) settle() world {
	w.mirror |= HasTarget.If(w.has(Fed, Adopting))
	if w.topics[0].State == OnTarget && w.topics[1].State == OnTarget {
		w.mirror &^= HasTarget
	}
	for i, p := range w.topics {
		if w.mirror.Has(HasTarget) && (p.State == Mirrored || p.State == Unadopted) {
			w.topics[i].State = Fed
		}
	}
	return w
}

// accidents returns what can happen without a command of the table. Only the first topic gets facts, because the
// topics are interchangeable.
func (w world) accidents() (next []world) {
	become := func(state State, facts ...Facts) {
		for _, f := range facts {
			changed := w
			changed.topics[0] = Position{state, w.topics[0].Facts&(Retired|Planned|Rewound) | f}
			next = append(next, changed)
		}
	}
	switch s := w.topics[0].State; s {
	case Mirrored:
		become(s, Deleted, Deleted|Ordinary, Recreated)
	case Fed:
		become(s, Deleted, Deleted|Ordinary, Recreated, Conflict, TargetStuck)
	case OnKagami, OnTarget:
		become(s, Untouched, Written, SourceInUse, SourceInUse|Untouched, Recreated)
		if s == OnTarget {
			become(s, TargetDown, TargetDown|SourceInUse)
		}
		if Decide(w.topics[0], Undo).Accepts() {
			become(s, Undoing|Untouched)
		}
	case Promoted:
		become(s, SourceInUse)
	case Adopting: // the KIP's --stop is never refused
		become(Moving, Incomplete)
	case Returning:
		become(s, Aborting)
	case ReturnReady: // an interrupted switchover
		become(SwitchingBack, 0)
		become(s, LockedOut)
	case Returned: // the return's target was not the source
		changed := w
		for i, p := range w.topics {
			if p.State == Returned {
				changed.topics[i].State = Relocated
			}
		}
		next = append(next, changed)
	case FailingBack: // a switchover without --reverse
		become(FailedBack, 0)
	}
	return next
}

// reachable returns every world that commands and accidents lead to, while the source is running.
func reachable() []world {
	mirrored := [2]Position{{State: Mirrored}, {State: Mirrored}}
	all := []world{{topics: mirrored}, {topics: mirrored, mirror: KagamiSource}}
	seen := map[world]bool{}
	for i := 0; i < len(all); i++ {
		w := all[i]
		if w.topics[0].Facts >= SourceDown { // observations open no further paths
			continue
		}
		ps := w.positions()
		next := w.accidents()
		for _, c := range commands {
			if c != AddTarget || !w.mirror.Has(KagamiSource) { // a reversal needs two Apache Kafka clusters
				next = append(next, w.run(ps, c, "a"), w.run(ps, c, "b"), w.run(ps, c, "a", "b"))
			}
		}
		for _, n := range next {
			if n != w && !seen[n] {
				seen[n] = true
				all = append(all, n)
			}
		}
	}
	return all
}

func TestAdviceIsSafeAndLeadsHomeFromEveryReachableState(t *testing.T) {
	reached := map[State]bool{}
	used := map[int]bool{}
	proven := map[world]bool{}
	for _, w := range reachable() {
		reached[w.topics[0].State] = true
		variants := []Facts{0, SourceDown}
		hasHadGuest := w.has(Adopting, Returning, ReturnReady, SwitchingBack, Returned, Relocated)
		if w.mirror&(KagamiSource|Reversed) == 0 && !hasHadGuest {
			variants = append(variants, OneWay)
		}
		for _, variant := range variants {
			w := w
			w.mirror |= variant
			ps := w.positions()
			a, topics := Advise(ps)
			used[slices.IndexFunc(advice, func(b Advice) bool {
				return a.If == b.If && a.Unless == b.Unless && slices.Equal(a.From, b.From)
			})] = true
			for _, step := range []Step{a.Next, a.Otherwise} {
				selected := Positions{}
				for _, topic := range a.Topics(step, ps, topics) {
					requireSafe(t, w, ps[topic], step)
					selected[topic] = ps[topic]
				}
				require.False(t, variant == OneWay && step.Command == Reverse, "%s has no way back", w)
				if slices.Contains(reversals, step.Command) {
					_, _, err := ChooseReversal(ps, selected, messages.ReverseOptions{Topics: topics})
					require.NoError(t, err, "%s", w)
				}
			}
			if variant != OneWay {
				requireLeadsHome(t, w, proven)
			}
		}
	}
	require.Len(t, reached, len(meanings))
	for i, a := range advice {
		require.True(t, used[i], "never advised: %+v", a)
	}
}

func requireSafe(t *testing.T, w world, p Position, s Step) {
	t.Helper()
	row := Decide(p, s.Command)
	before := p.State.Writes()
	after := row.To.Writes()
	mayBeOnTarget := before == Target || p.State == Unadopted
	sourceHasNothing := p.Facts&(Deleted|Recreated) != 0
	isVerified := slices.Contains(on{Switchover, SwitchBack, Undo}, s.Command)
	leavesWrites := before != after && before != None && !isVerified && !sourceHasNothing
	isReversal := slices.Contains(reversals, s.Command)
	truncates := (isReversal || s.Command == FailBack) && row.To != Mirrored && p.Facts&(Planned|SourceInUse) != Planned
	losesRecords := truncates || (leavesWrites && !isReversal) || slices.Contains(on{Quarantine, Replace}, s.Command)
	switch {
	case !row.Accepts():
		t.Fatalf("%s: %q is advised, but not accepted: %s", w, s.Command, row.Refusal)
	case mayBeOnTarget && after == Kagami && s.When != TargetLost, before == Kagami && after == Target:
		t.Fatalf("%s: %q makes a second standby writable", w, s.Command)
	case losesRecords && row.GivesUp == "":
		t.Fatalf("%s: %q does not say that it gives up records", w, s.Command)
	}
}

// requireLeadsHome takes one step, lets the source return, and then follows the advice without retiring a topic.
// proven has the worlds for which that has succeeded.
func requireLeadsHome(t *testing.T, start world, proven map[world]bool) {
	t.Helper()
	const stepsMax = 30
	var path []any
	w := start
	for range stepsMax {
		if proven[w] || w.isHome() {
			proven[start] = true
			return
		}
		ps := w.positions()
		a, topics := Advise(ps)
		step := a.Next
		if step.When == NotNeeded {
			step = a.Otherwise
		}
		path = append(path, w, step.Command, "\n")
		if topics = a.Topics(step, ps, topics); len(topics) > 0 {
			w = w.run(ps, step.Command, topics...)
		}
		w.mirror &^= SourceDown
		w.topics[0].Facts &^= LockedOut // the operator resolves that risk
		for _, name := range names {
			w = w.run(w.positions(), Wait, name)
		}
	}
	t.Fatal(path...)
}

func (w world) isHome() bool {
	for _, p := range w.topics {
		hasMigrated := p.Has(Planned) && w.mirror.Has(KagamiSource) // the other cluster's mirror has the advice
		hasStandby := p.State == Fed || (p.State == Mirrored && !w.mirror.Has(Reversed))
		isProtected := hasStandby && p.Facts&^TargetStuck == 0 && w.mirror&(Away|SourceDown) == 0
		if !isProtected && !hasMigrated && !p.Has(Retired) {
			return false
		}
	}
	return true
}

func TestRepeatedMoveNeverMovesATopicBack(t *testing.T) {
	for _, m := range meanings {
		for _, c := range (on{Failover, ToKagami, Switchover, Undo}) {
			once := Decide(Position{State: m.state}, c).To
			twice := Decide(Position{State: once}, c).To
			require.False(t, twice != "" && twice.Writes() == m.writes, "%s in %s", c, m.state)
		}
	}
}

func TestRoutineDeletionsGetNoAdvice(t *testing.T) {
	ps := Positions{}
	for i := range restorableMax + 1 {
		ps[fmt.Sprint(i)] = Position{Mirrored, Deleted | Ordinary}
		_, topics := Advise(ps)
		require.Equal(t, i == restorableMax, len(topics) == 0)
	}
}

func TestUnknownStateRefusesNothing(t *testing.T) {
	for _, c := range commands {
		require.NoError(t, Decide(Position{State: "of a later release"}, c).Err("t"))
	}
}

func TestNoTopicStartsFromASourceThatAReturnHasLeftLocked(t *testing.T) {
	for _, c := range (on{Start, Undo}) {
		require.True(t, Decide(Position{OnKagami, LeftLocked}, c).Refuses(), c)
	}
}

func TestStopIsNeverRefusedAndLeavesAPromotedTopicOnTheTarget(t *testing.T) {
	for _, m := range meanings {
		require.False(t, Decide(Position{m.state, ^Facts(0)}, Stop).Refuses(), m.state)
	}
	for _, c := range (on{Stop, ToKagami}) {
		require.Equal(t, Target, Destination(Position{State: Promoted}, c))
	}
}

func TestPromotionCannotBeUndone(t *testing.T) {
	require.True(t, Decide(Position{OnTarget, Unlocked | Untouched}, Undo).Refuses())
}
