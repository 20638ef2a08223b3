package failover

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/messages"
)

// reasonInterval is how often the reason for waiting may change. In a large handover, some partition always has a brief
// error.
const reasonInterval = 20 * time.Second

// DescribeStall says in one line why the stuck target of m could not take over, and what the operator can do. The text
// begins in lower case and ends with a period.
func DescribeStall(m client.MirrorStatus) string {
	return "a failover would not finish, because " + explainStall(m)
}

// explainStall returns the obstacle and the operator's choices. Once the target may be unlocked, this cluster is no
// safe choice.
func explainStall(m client.MirrorStatus) string {
	obstacle := escape.OneLine(m.Target.Obstacle())
	isLocked := func(topic string) bool { return m.Cycle[topic].State.Writes() != cycle.Target }
	if !slices.ContainsFunc(m.Target.Stuck, isLocked) {
		return obstacle + ". The target has all records and is taking over. If this lasts, repair it."
	}
	return obstacle + ". Repair the target (kagami check prints the fixes), or run kagami failover --to kagami to " +
		"make the topics writable here."
}

// stallPatience is how long a target must be stuck during a handover before the operator is offered the choices.
const stallPatience = 5 * time.Second

// stallWatch notices that a handover has stalled.
type stallWatch struct {
	since     time.Time // zero while the target is not stuck
	announced bool
}

// isDue returns true once, when the target has been stuck for stallPatience.
func (w *stallWatch) isDue(target *protection.Target, now time.Time) bool {
	switch {
	case !target.IsStuck():
		w.since = time.Time{}
	case w.since.IsZero():
		w.since = now
	case !w.announced && now.Sub(w.since) >= stallPatience:
		w.announced = true
		return true
	}
	return false
}

// announceRemaining says how much of an adoption a failover has to finish.
func (op *operation) announceRemaining(m client.MirrorStatus) {
	if m.Target.IsIncomplete() && !op.ToKagami {
		op.logf("Note: %s. To make the topics writable here at once instead, run kagami failover --to kagami.",
			m.Target.Remaining)
	}
}

// findMoves returns the cluster ID of the target for each of the topics that a stop has moved to one. It returns nil if
// that is unknown, and omits the topics on which the user lacks DESCRIBE_CONFIGS, which a failover does not need.
func (op *operation) findMoves(ctx context.Context, topics []string) map[string]string {
	listed, err := op.dst.ListMirrorTopics(ctx, topics)
	if err != nil {
		return nil
	}
	moves := map[string]string{}
	for name, t := range listed {
		if t.MovedTo != "" {
			moves[name] = t.MovedTo
		}
	}
	return moves
}

// standbyBlockers returns what would keep the topics from becoming writable after the stop, or the applications from
// using them. The mirror's target may only be declared so far.
func standbyBlockers(m client.MirrorStatus) (blockers []string) {
	hasEnded := m.Target != nil && !m.Target.Fed()
	for _, f := range m.Findings {
		// A kind that only a newer node knows may be about the target.
		concernsTarget := f.Kind.OfTarget() || (m.Target != nil && f.Kind.Check() == protection.CheckOther)
		blocks := concernsTarget && !hasEnded && f.Kind != protection.KindTargetPending
		if f.Risk && (blocks || f.Kind == protection.KindACLStandbyDenies) {
			blockers = append(blockers, strings.TrimSuffix(f.String()+". "+f.Fix, ". "))
		}
	}
	switch {
	case len(blockers) > 0:
	case m.Target.IsStuck(): // the risk is waived, or has not lasted long enough to be one
		blockers = []string{m.Target.Obstacle()}
	case m.Target.Fed() && m.Target.Doubt != "":
		blockers = []string{m.Target.Doubt}
	case m.Situation.Name == protection.StatusUnknown:
		blockers = []string{"the mirror's coordinator does not respond"}
	case m.Target.Fed() && m.HasPendingChecks():
		blockers = []string{"not all checks have run against the target yet"}
	}
	return blockers
}

// awaitTarget waits until the mirror's target accepts writes to the stopped topics of m that move there, if any, and
// adds that to the report. before is the status from before the stop.
func (op *operation) awaitTarget(ctx context.Context, before, m client.MirrorStatus, report *Report) error {
	moving := op.findMoving(ctx, before, m)
	if len(moving) == 0 {
		return nil
	}
	var waiting []string
	var shown string
	var shownAt time.Time
	var stall stallWatch
	for {
		if promoted, found := protection.Find(m.Findings, protection.KindTargetPromoted); found &&
			slices.ContainsFunc(moving, promoted.Names) {
			return newError(ErrMovedAway, []string{promoted.String()},
				"mirroring has stopped, but the target was not completed:%s", bulletList([]string{promoted.String()}))
		}
		moved, _ := protection.Find(m.Findings, protection.KindTargetMoved)
		pending, isPending := protection.Find(m.Findings, protection.KindTargetPending)
		switch {
		case m.Target == nil:
			waiting = []string{"the mirror's coordinator does not respond"}
		case !slices.ContainsFunc(moving, func(topic string) bool { return !moved.Names(topic) }):
			report.Target = m.Target.Address
			report.Here = except(topicNames(m), moving)
			report.addWarnings(m)
			op.awaitGuestGone(ctx, m)
			return nil
		case m.Target.Phase.Ended():
			return newError(ErrMovedAway, moving, "the target was removed during the handover, "+
				"so find out which cluster accepts writes to these topics:%s", bulletList(moving))
		case isPending:
			waiting = []string{pending.String()}
			left := len(m.Details) - len(without(m, pending.Topics).Details)
			if now := op.clock.Now(); now.Sub(shownAt) >= reasonInterval {
				shown = escape.OneLine(pending.Clause())
				shownAt = now
			}
			op.Progress(Event{Stopping, "Waiting: " + shown, int64(left)})
		}
		if stall.isDue(m.Target, op.clock.Now()) {
			op.logf("Warning: the handover waits, because %s", explainStall(m))
		}
		if op.clock.Sleep(ctx, handoverPause(m)) != nil {
			return newError(ErrStopPending, waiting,
				"%w; the handover continues on the cluster, so repeat the command to keep waiting. "+
					"If the target is lost, kagami failover --to kagami makes the topics writable here, "+
					"and kagami status says whether that needs --accept-data-loss.%s",
				context.Cause(ctx), bulletList(waiting))
		}
		if now, err := op.readStatus(ctx); err == nil { // a node may be restarting
			m = now
		}
	}
}

// handoverPause returns the pause between two reads of the status. Each read describes every partition, and so competes
// with the handover.
func handoverPause(m client.MirrorStatus) time.Duration {
	const perPartition = 100 * time.Microsecond
	return min(time.Second, max(targetPollInterval, time.Duration(len(m.Details))*perPartition))
}

// findPromoted returns [Report].Promoted.
func (op *operation) findPromoted(m client.MirrorStatus) []string {
	if m.Target == nil || op.ToKagami {
		return nil
	}
	return slices.DeleteFunc(topicNames(m), func(topic string) bool {
		return !slices.Contains(m.Target.Promoted, topic)
	})
}

// findMoving returns the topics of after that their stop moves to the mirror's target.
func (op *operation) findMoving(ctx context.Context, before, after client.MirrorStatus) []string {
	target := cmp.Or(after.Target, before.Target)
	// A return or an earlier target may have taken topics to the same cluster.
	topics := slices.DeleteFunc(topicNames(after), func(topic string) bool {
		return before.Cycle[topic].State == cycle.Elsewhere || before.Cycle[topic].HasReturned()
	})
	if len(topics) == 0 || op.ToKagami || (target == nil && after.Situation.Name != protection.StatusUnknown) {
		return nil
	}
	listed, _ := op.dst.ListMirrorTopics(ctx, topics)
	return slices.DeleteFunc(topics, func(topic string) bool {
		t, known := listed[topic]
		if !known { // a failover needs no DESCRIBE_CONFIGS
			return !before.Target.Fed() && !after.Target.Fed()
		}
		return !isMoveTo(target, t.MovedTo)
	})
}

// isMoveTo reports whether a topic has moved to target, given [client.ListedTopic].MovedTo. A nil target is unknown, so
// any matches.
func isMoveTo(target *protection.Target, cluster string) bool {
	return cluster != "" && (target == nil || cluster == target.ClusterID)
}

// awaitGuestGone gives the guest a moment to leave a target that has all topics, so that this cluster can be switched
// off.
func (op *operation) awaitGuestGone(ctx context.Context, m client.MirrorStatus) {
	ctx, cancel := context.WithTimeoutCause(ctx, countPatience, messages.ErrTimedOut)
	defer cancel()
	for m.OtherTopics == 0 && !cmp.Or(m.Target, &protection.Target{}).Phase.Ended() {
		if op.clock.Sleep(ctx, handoverPause(m)) != nil {
			op.logf("The guest has not left the target yet. Keep this cluster running until kagami status says that " +
				"the topics have moved.")
			break
		}
		if now, err := op.readStatus(ctx); err == nil {
			m = now
		}
	}
}
