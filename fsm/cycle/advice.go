package cycle

import (
	"maps"
	"slices"
)

// Condition says when a step is right. Only the operator can tell whether it holds. The values appear in JSON, and
// docs/reference/checks.md explains them.
type Condition string

// The conditions.
const (
	Always        Condition = "always"
	SourceLost    Condition = "source-lost"
	TargetLost    Condition = "target-lost"
	TargetRunning Condition = "target-running"
	ClientsMoved  Condition = "applications-moved"
	ClientsStayed Condition = "applications-stayed"
	ClientsPaused Condition = "applications-stopped"
	Mistake       Condition = "mistake"
	Intended      Condition = "intended"
	NotNeeded     Condition = "not-needed"
	Diagnosis     Condition = "diagnosis"
)

// Step is a command with its condition. The zero value means that there is none.
type Step struct {
	Command Command
	When    Condition
	Purpose string // for the operator, without a final period
}

// Urgency says which other problems of a mirror come before an [Advice].
type Urgency int8

// The urgencies.
const (
	// Optional advice is for a mirror that has no problem.
	Optional Urgency = iota + 1
	// Due advice waits for the risks of the topics that are still mirrored.
	Due
	// Urgent advice comes first.
	Urgent
)

// Advice has the steps for the topics that its guard admits.
type Advice struct {
	Guard
	Urgency Urgency
	// Next leads towards protected topics on the first source. Otherwise is for an operator who cannot take it.
	Next, Otherwise Step
}

// restorableMax limits the advice to restore deleted topics. Whoever has more such copies deletes topics routinely.
const restorableMax = 10

// Advise returns the first advice that applies to any topic, and the sorted names of the topics that it applies to. It
// returns no topics if nothing is left to do but wait.
func Advise(ps Positions) (Advice, []string) {
	all := slices.Collect(maps.Values(ps))
	for _, a := range advice {
		if !slices.ContainsFunc(all, a.appliesTo) {
			continue
		}
		if topics := ps.Where(a.appliesTo); !a.If.Has(Ordinary) || len(topics) <= restorableMax {
			return a, topics
		}
	}
	return Advice{}, nil
}

// Topics returns the sorted topics for which to run a step of a. advised is the result of [Advise]. The step does not
// apply if there are none.
func (a *Advice) Topics(s Step, ps Positions, advised []string) []string {
	// An undo gives up nothing, so a forced start must not take its place for the seconds until it is offered.
	isPremature := s == restart && s == a.Otherwise && len(ps.Where(Position.mayBeUndone)) > 0
	switch {
	case s == none, isPremature:
		return nil
	case slices.Contains(reversals, s.Command) && ps[advised[0]].hasMoved(): // an exchange of the source takes them all
		return ps.Where(func(p Position) bool { return p.hasMoved() && !p.Has(Retired) })
	case a.If.Has(SomeFollowing) && s == moveRest:
		return ps.In(Mirrored, Fed, Adopting)
	case a.If.Has(SomeMoved) && s == a.Otherwise: // instead of moving the rest, deal with those that have moved
		return ps.Where(func(p Position) bool {
			isNoRisk := s.Command == Retire && p.Has(Planned)
			return p.State == OnTarget && !p.Has(Retired) && !isNoRisk
		})
	}
	return advised
}

func (p Position) mayBeUndone() bool {
	return p.Has(Unexamined) && !p.Has(Retired) && Decide(p, Undo).Accepts()
}

func (a *Advice) appliesTo(p Position) bool {
	isMidway := p.Has(Undoing) || p.IsReturning()
	counts := !p.Has(Retired) || a.If.Has(Retired) || isMidway
	return counts && a.admits(p)
}

var (
	none     = Step{}
	failOver = Step{Failover, SourceLost, "If the source is lost, fail over"}
	await    = Step{Failover, Always, "Wait until the target accepts writes"}
	stayHere = Step{ToKagami, TargetLost, "If the target is lost, make the topics writable here"}
	reclaim  = Step{Reclaim, TargetLost, "If the target is lost, make the topics writable here"}
	retire   = Step{Retire, NotNeeded, "If the topics no longer need protection, retire them"}
	abort    = Step{Remove, TargetLost, "If that cluster is lost, end the return"}
	undo     = Step{Undo, ClientsStayed, "If the applications have stayed on the source, undo the failover"}
	endUndo  = Step{Undo, Always, "Repeat it, which unlocks the topics if it cannot succeed"}
	restart  = Step{ForceStart, ClientsStayed, "If the applications run on the source, mirror it again"}
	reverse  = Step{Reverse, ClientsMoved, "Once the topics are unused on the former source, make it their standby"}
	failBack = Step{FailBack, ClientsMoved, "To fail back, mirror this cluster on the source (docs/how-to/failback.md)"}
	replace  = Step{Quarantine, Intended, "Unless applications use the old copy, mirror the new topic instead"}
	moveRest = Step{
		Switchover, ClientsPaused, "To reverse the mirror, stop the remaining applications and move them too",
	}
	restore = Step{ToKagami, Mistake, "If that was a mistake, restore it: fail it over, and follow the status"}
	keep    = Step{
		Retire, NotNeeded, "If the deletion was intended, make the copies writable, or add --quarantine to remove them",
	}
)

// advice is in order of priority: doubt about the writable cluster, a disaster, the running moves, and the way home.
var advice = slices.Concat(urgentAdvice, []Advice{
	{
		from(Returned).with(SourceDown), Due,
		Step{Reclaim, SourceLost, "If the source is lost, make the topics writable here"},
		Step{Reverse, Always, "Otherwise, have the topics mirrored again once it is back"},
	},
	{from(Returned), Due, Step{Reverse, Always, "Mirror the topics again"}, retire},
	{from(ReturnReady).with(LockedOut), Urgent, none, none}, // the risk has the steps
	{from(ReturnReady), Due, Step{Switchover, ClientsPaused, "Stop the applications here, and move them back"}, abort},
	{from(Returning), Due, Step{Wait, Always, "Wait until the topics are ready to switch over"}, abort},
	{from(Mirrored, Fed, Adopting).with(Recreated), Due, replace, retire},
	{from().with(Recreated | Retired), Due, replace, retire},
	{from(OnKagami).with(Recreated | Planned).without(Reversed), Due, replace, retire},
	{from(Mirrored, Fed, Adopting).with(Deleted).without(Ordinary), Due, restore, keep},
	{
		from(Fed).with(Conflict), Due,
		Step{Replace, Intended, "Unless applications use the target's topic of that name, replace it"}, none,
	},

	{from(Relocated).with(SomeFollowing), Due, moveRest, retire},
	{from(Relocated), Due, Step{Reverse, Always, "Make that cluster the mirror's source"}, retire},

	{from(OnTarget).with(TargetDown | SourceInUse), Due, restart, reclaim},
	{from(OnTarget).with(TargetDown), Due, reclaim, none},
	{from(OnTarget).with(SourceInUse | Untouched).without(SomeBehind | OneWay), Due, undo, reverse},
	{from(OnTarget).with(SourceInUse | Untouched), Due, undo, none},
	{from(OnKagami).with(SourceInUse | Untouched | OneWay).without(Rewound), Due, undo, none},
	{from(OnKagami).with(SourceInUse | Untouched).without(Rewound | KagamiSource), Due, undo, reverse},
	{from(OnKagami).with(SourceInUse | Untouched).without(Rewound), Due, undo, failBack},
	{from(OnTarget).with(SourceDown).without(SomeBehind), Due, withoutTarget, retire},
	{from(OnTarget).with(OneWay).without(SomeBehind), Due, withoutFormer, retire},
	{from(OnTarget).with(SourceInUse).without(SomeBehind), Due, reverse, restart},
	{from(OnTarget).with(Untouched).without(SomeBehind | Planned), Due, reverse, undo},
	{from(OnTarget).without(SomeBehind), Due, reverse, retire},

	{from(OnKagami).with(SourceDown), Due, none, none},
	{from(OnKagami).with(OneWay).without(Planned), Due, retire, none},
	{from(OnKagami).with(KagamiSource | Untouched).without(Planned | Rewound), Due, failBack, undo},
	// Here and below, retiring the topics would hide that both clusters accept writes.
	{from(OnKagami).with(KagamiSource).without(Planned), Due, failBack, none},
	{from(FailingBack), Due, Step{SwitchBack, ClientsPaused, "Stop the applications here, and move them back"}, none},
	{from(FailedBack), Due, Step{Start, Always, "Mirror the topics again"}, retire},
	{from(OnKagami).with(Untouched).without(Planned | Rewound), Due, reverse, undo},
	{from(OnKagami).with(SourceInUse).without(Planned | Rewound), Due, reverse, restart},
	{from(OnKagami).without(Planned), Due, reverse, none},
	{from(OnKagami).with(Reversed).without(OneWay), Due, reverse, none},

	{from(Fed, Mirrored).with(SomeMoved | SourceInUse), Due, moveRest, restart},
	{from(Fed, Mirrored).with(SomeMoved), Due, moveRest, retire}, // the move may have been a test
	{from(Elsewhere), Due, retire, restart},
	{
		from(OnKagami).without(KagamiSource | OneWay), Optional,
		Step{Reverse, ClientsMoved, "Unless they have moved for good, make the former source follow them"}, none,
	},
	{
		from(Mirrored).with(Reversed).without(HasTarget), Optional,
		Step{Reverse, TargetRunning, "Once the former source is running, make it the standby"}, none,
	},
	{
		from(Fed).with(Away), Optional,
		Step{Switchover, ClientsPaused, "To go back to the first source, stop the applications and switch over"}, none,
	},
	{
		from(Mirrored, Fed, Adopting).with(Deleted | Ordinary),
		Optional,
		Step{
			ToKagami,
			Mistake,
			"If the deletion on the source was a mistake, fail over the copy, and follow the status",
		},
		none,
	},
})

var (
	withoutTarget = Step{NoTarget, SourceLost, "While the former source is down, make Kagami the standby"}
	withoutFormer = Step{NoTarget, ClientsMoved, "The former source cannot follow, so make Kagami the standby"}
)

var urgentAdvice = []Advice{
	{
		from(Split), Urgent,
		Step{
			Retire, Intended, "Once they run on one cluster, and you have copied what only the other has, retire them",
		},
		none,
	},
	{from(OnTarget).with(Undoing), Urgent, endUndo, reclaim},
	{from(OnKagami).with(Undoing), Urgent, endUndo, none},
	{from(Stranded), Urgent, Step{Promote, TargetRunning, "Unlock the topics on the target"}, reclaim},
	{from(Promoted).with(SourceDown).without(SomeBehind), Urgent, withoutTarget, none},
	{from(Promoted).with(OneWay).without(SomeBehind), Urgent, withoutFormer, none},
	{from(Promoted).without(SomeBehind), Urgent, reverse, none},
	{
		from(Promoted).with(HasTarget), Urgent,
		Step{
			Remove, ClientsMoved,
			"If the applications run on the target, first fail over any topics that the promotion has left locked, " +
				"and then stop feeding it",
		},
		none,
	},
	{
		from(Moving).with(Incomplete), Urgent,
		Step{ToKagami, Always, "The target cannot take over, so continue with this cluster's copy"}, none,
	},
	{from(Moving), Urgent, await, stayHere},
	{from(Releasing), Urgent, await, reclaim},
	{
		from(Adopting).with(SourceDown | Reversed), Urgent,
		Step{Remove, SourceLost, "If the source is lost, prepare to continue on the target with its earlier records"},
		stayHere,
	},
	{
		from(Adopting).with(SourceDown), Urgent,
		Step{ToKagami, SourceLost, "If the source is lost, continue with this cluster's copy"}, none,
	},
	{
		from(Unadopted).with(SourceDown), Urgent,
		Step{Promote, SourceLost, "If the source is lost, promote the target"},
		Step{ToKagami, TargetLost, "Only if the target is lost too, continue here instead"},
	},
	{
		from(Fed).with(SourceDown | TargetStuck), Urgent,
		Step{Failover, SourceLost, "If the source is lost, repair the target, and then fail over to it"}, stayHere,
	},
	{from(Fed).with(SourceDown), Urgent, failOver, stayHere},
	{from(Mirrored).with(SourceDown), Urgent, failOver, none},
	{from(returning...).with(Aborting), Urgent, Step{Remove, Always, "The return cannot finish, so end it"}, none},
	{from(SwitchingBack), Urgent, Step{Switchover, Always, "Wait until the topics accept writes"}, abort},
}
