package cycle

import "slices"

// same is the To of a row that changes a topic without changing its state.
const same State = "same"

type on = []Command

func from(states ...State) Guard { return Guard{From: states} }

func (g Guard) with(f Facts) Guard {
	g.If |= f
	return g
}

func (g Guard) without(f Facts) Guard {
	g.Unless |= f
	return g
}

var (
	following = []State{Mirrored, Fed, Adopting, Unadopted}
	returning = []State{Returning, ReturnReady, SwitchingBack}
	reversals = on{Reverse, NoTarget}
)

// What the commands give up.
const (
	uncopied     = "the writes that have not been copied"
	sourceTail   = "the records that only the former source has, which go to the quarantine"
	laterWrites  = "all writes since the move"
	earlierTopic = "the earlier topic, which goes to the quarantine"
)

const (
	inHandover = "the handover to the target has not finished; repeat kagami failover to wait for it"
	inReturn   = "a return is in progress; finish it with kagami switchover, or end it with kagami target remove"
	reclaiming = "only if that cluster is lost, kagami failover --to kagami --accept-data-loss makes a topic " +
		"writable here, without any record that the target has accepted"
)

// table defines the cycle. The first row that matches applies. After a change, run "go test ./fsm/cycle -update" to
// regenerate the documentation.
var table = slices.Concat(startRows, moveRows, reverseRows, otherRows)

var startRows = []Row{
	{On: on{Start, ForceStart, Undo, Rewind, Quarantine}, Guard: from(returning...), Refusal: inReturn},
	{On: on{Start, ForceStart, Undo, Rewind, Quarantine}, Guard: from(Moving, Releasing), Refusal: inHandover},
	{
		On: on{Start, ForceStart, Undo}, Guard: from(FailingBack),
		Refusal: "the source is mirroring from this cluster; finish that failback with kagami switchover there",
	},
	{
		On: on{Start, Undo}, Guard: from(OnKagami).with(Written),
		Refusal: "clients have written here to topics of the same failover; return them all with kagami reverse, " +
			"or start only those that they do not use",
	},
	{
		On: on{Start, Undo}, Guard: from(OnKagami).with(LeftLocked),
		Refusal: "an aborted return has left the source locked, so no cluster would accept writes; " +
			"continue with kagami reverse",
	},
	{On: on{Start, ForceStart}, Guard: from(FailedBack), To: Mirrored},
	{On: on{Start}, Guard: from(OnKagami), To: Mirrored},
	{
		On: on{Start}, Guard: from(OnTarget, Promoted, Stranded, Split),
		Refusal: "writing has moved to the target, so the source is stale; use kagami reverse, or kagami failover " +
			"--undo after a false alarm. With --force, nothing protects what the target has accepted",
	},
	{
		On: on{Start}, Guard: from(Returned),
		Refusal: "the return has finished; mirror from the source again with kagami reverse",
	},
	{
		On: on{Start}, Guard: from(Relocated),
		Refusal: "the return has moved it to another cluster, so the source is stale; follow that cluster with " +
			"kagami reverse",
	},
	{
		On: on{Start}, Guard: from(Elsewhere),
		Refusal: "writing has moved to another cluster, so the source is stale; add --force to mirror it nevertheless",
	},
	{On: on{ForceStart}, Guard: from(Returned), To: Mirrored},
	{
		On: on{ForceStart}, Guard: from(OnKagami, OnTarget, Promoted, Stranded, Split, Relocated, Elsewhere),
		To: Mirrored, GivesUp: laterWrites,
	},

	{On: on{Undo}, Guard: from(following...)},
	// The target has taken over with less, so the local log does not tell where its own records begin.
	{On: on{Undo}, Guard: from().with(Unlocked), Refusal: "a promotion cannot be undone; continue with kagami reverse"},
	{On: on{Undo}, Guard: from(OnKagami).without(Rewound), To: Mirrored},
	{On: on{Undo}, Guard: from(OnTarget).without(Written), To: Fed},
	{On: on{Undo}, Refusal: "the move can no longer be undone; continue with kagami reverse"},
}

var moveRows = []Row{
	{On: on{Stop}, Guard: from(Mirrored, Unadopted), To: OnKagami, GivesUp: uncopied},
	{On: on{Stop}, Guard: from(Fed, Adopting), To: Moving, GivesUp: uncopied},
	{
		On: on{Failover, Reverse, NoTarget}, Guard: from(OnKagami, OnTarget).with(Undoing),
		Refusal: "an undo has not finished; repeat kagami failover --undo, which unlocks the topics if it " +
			"cannot succeed",
	},
	{On: on{Failover, Rewind}, Guard: from(Mirrored), To: OnKagami, GivesUp: uncopied},
	{On: on{Failover}, Guard: from(Fed), To: Moving, GivesUp: uncopied},
	{On: on{Switchover}, Guard: from(Mirrored), To: OnKagami},
	{On: on{Switchover}, Guard: from(Fed, Adopting), To: Moving},
	{On: on{Switchover}, Guard: from(returning...), To: Returned},
	{On: on{Failover, Switchover}, Guard: from(Moving, Releasing).without(Incomplete), To: OnTarget},
	{On: on{Stop, Failover}, Guard: from(Promoted).without(HasTarget), To: OnTarget},
	{
		On: on{Failover}, Guard: from(Adopting),
		Refusal: "the target cannot take over before this cluster has had a complete copy from the source. " +
			"To continue with its earlier records, which gives up the source's later writes, run kagami target " +
			"remove, and then kagami target promote --accept-data-loss. To continue here instead, add --to kagami",
	},
	{
		On: on{Failover, Switchover, Rewind}, Guard: from(Unadopted),
		Refusal: "the removed target has the usable copy, and may have been promoted. If so, run kagami reverse. " +
			"Only if it has not, add --to kagami to make the topics writable here",
	},
	{
		On: on{Rewind}, Guard: from(Fed, Adopting, Promoted),
		Refusal: "the mirror's target has the later records already; add --to kagami",
	},

	{On: on{ToKagami, Reclaim}, Guard: from(following...), To: OnKagami, GivesUp: uncopied},
	{On: on{ToKagami, Reclaim}, Guard: from(Moving), To: OnKagami},
	{
		On: on{ToKagami}, Guard: from(Releasing, Stranded),
		Refusal: "the handover may already have unlocked the target. To finish it, repair what kagami status names, " +
			"and repeat kagami failover; " + reclaiming,
	},
	{
		On: on{ToKagami}, Guard: from(OnTarget, Promoted, Returned, Relocated, Elsewhere),
		Refusal: "the target accepts writes; " + reclaiming,
	},
	{On: on{Reclaim}, Guard: from(Promoted), To: Split, GivesUp: laterWrites},
	{On: on{Reclaim}, Guard: from(OnTarget).with(Unlocked), To: Split, GivesUp: laterWrites},
	{
		On: on{Reclaim}, Guard: from(Releasing, Stranded, OnTarget, Returned, Relocated, Elsewhere), To: OnKagami,
		GivesUp: laterWrites,
	},
}

var reverseRows = []Row{
	{On: reversals, Guard: from(Moving, Releasing), Refusal: inHandover},
	{
		On: reversals, Guard: from(Stranded),
		Refusal: "the target was removed during the handover; unlock it with kagami target promote",
	},
	{On: reversals, Guard: from(OnTarget, Promoted).with(Retired)},
	{
		On: reversals, Guard: from(OnTarget, Promoted).with(SomeBehind),
		Refusal: "a mirror has one source, and other topics do not accept writes on the target; " +
			"move them as kagami status says, or retire them",
	},
	{On: on{NoTarget}, Guard: from(OnTarget, Promoted), To: Mirrored},
	{
		On: reversals, Guard: from(Relocated).with(SomeFollowing),
		Refusal: "a mirror has one source, and other topics are still mirrored from the present one; " +
			"first move them with kagami switchover, as kagami status says",
	},
	{On: reversals, Guard: from(Returned, Relocated), To: Mirrored},
	{
		On: reversals, Guard: from(OnKagami, Split).with(KagamiSource),
		Refusal: "the source is Kagami, which copies topics back by itself; follow docs/how-to/failback.md",
	},
	{
		On: reversals, Guard: from(OnKagami, Split).with(SomeReturning),
		Refusal: "the mirror has a return of other topics; first finish that with kagami switchover",
	},
	{On: on{Reverse}, Guard: from(OnTarget).with(Planned).without(SourceInUse), To: Adopting},
	{On: on{Reverse}, Guard: from(OnKagami).with(Planned).without(SourceInUse), To: Returning},
	{On: on{Reverse}, Guard: from(OnTarget, Promoted), To: Adopting, GivesUp: sourceTail},
	{On: on{Reverse}, Guard: from(OnKagami, Split), To: Returning, GivesUp: sourceTail},
	{
		On: on{Reverse}, Guard: from(Mirrored, Unadopted).with(Reversed).without(HasTarget | SomeMoved),
		To: Adopting, GivesUp: sourceTail,
	},
	{On: on{FailBack}, Guard: from(OnKagami).with(KagamiSource), To: FailingBack, GivesUp: sourceTail},
	{On: on{SwitchBack}, Guard: from(FailingBack, FailedBack), To: Mirrored},
}

var otherRows = []Row{
	{
		On: on{AddTarget}, Guard: from(OnTarget, Promoted).without(HasTarget | Retired | Planned),
		Refusal: "writing has moved to the last target, which a new one would put out of reach; " +
			"first use kagami reverse, or kagami retire",
	},
	{On: on{AddTarget}, Guard: from(Mirrored, Unadopted), To: Fed},
	{On: on{AddTarget}, Guard: from(OnTarget, Stranded).without(HasTarget), To: Elsewhere},
	{On: on{Replace}, Guard: from(Fed).with(Conflict), To: same, GivesUp: earlierTopic},

	{On: on{Remove}, Guard: from(Adopting).with(Reversed), To: Unadopted},
	{On: on{Remove}, Guard: from(Fed, Adopting), To: Mirrored},
	{On: on{Remove}, Guard: from(Moving, Returning, ReturnReady, SwitchingBack), To: OnKagami},
	{On: on{Remove}, Guard: from(Releasing), To: Stranded},
	{On: on{Remove}, Guard: from(Promoted).with(HasTarget), To: same},
	{On: on{Promote}, Guard: from(Fed, Adopting, Unadopted, Moving), To: Promoted, GivesUp: uncopied},
	{On: on{Promote}, Guard: from(Releasing, Stranded), To: OnTarget},

	{On: on{Retire}, Guard: from(following...).with(Deleted), To: OnKagami},
	{On: on{Retire}, Guard: from(following...).with(Recreated), To: OnKagami},
	{On: on{Retire}, Guard: from(following...)},
	{On: on{Retire}, To: same},
	{On: on{Quarantine}, Guard: from(following...), To: same, GivesUp: earlierTopic},
	{On: on{Quarantine}, Guard: from().with(Retired), To: Mirrored, GivesUp: earlierTopic},
	{On: on{Quarantine}, Guard: from().with(Planned), To: Mirrored, GivesUp: earlierTopic},
	{On: on{Quarantine}, Refusal: "it has failed over, so applications may use it; retire it first"},

	{On: on{Wait}, Guard: from(Mirrored).with(HasTarget), To: Fed},
	{On: on{Wait}, Guard: from(Adopting).without(SourceDown), To: Fed},
	{On: on{Wait}, Guard: from(Unadopted).without(SourceDown), To: Mirrored},
	{On: on{Wait}, Guard: from(Moving).without(Incomplete), To: Releasing},
	{On: on{Wait}, Guard: from(Releasing), To: OnTarget},
	{On: on{Wait}, Guard: from(Returning), To: ReturnReady},
	{On: on{Wait}, Guard: from(SwitchingBack), To: Returned},
}
