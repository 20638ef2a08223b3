package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/internal/escape"
	"kagami/internal/protection"
	"kagami/messages"
)

// removeTarget makes sure that a stop makes the topics writable on this cluster. It does not wait for the target.
func (op *operation) removeTarget(ctx context.Context, m client.MirrorStatus) error {
	if f, promoted := protection.Find(m.Findings, protection.KindTargetPromoted); promoted && m.Target.Fed() {
		return newError(ErrMovedAway, f.Topics, "nothing was changed, because the target accepts writes to these topics; "+
			"to make them writable here too, first run kagami target remove:%s", bulletList(f.Topics))
	}
	request := messages.HandbackRequest{Action: messages.HandbackStatus, Mirror: op.Mirror, Standing: true}
	report, err := op.dst.Handback(ctx, request)
	if err == nil && report.Feeds() {
		request.Action = messages.HandbackAbort
		_, err = op.dst.Handback(ctx, request)
		if err == nil {
			op.logf("The target %s is being removed. Its topics stay locked.", escape.OneLine(report.Target))
		}
	}
	if err != nil && !errors.Is(err, kerr.ResourceNotFound) {
		return fmt.Errorf("remove the target: %w", err)
	}
	return nil
}

// targetBlockers returns what keeps a switchover from moving the topics to the mirror's target, which may only be declared so far.
func targetBlockers(m client.MirrorStatus) (blockers []string) {
	if m.Target != nil && !m.Target.Fed() {
		return nil
	}
	for _, f := range m.Findings {
		if f.Risk && f.Kind.OfTarget() && f.Kind != protection.KindTargetPending {
			blockers = append(blockers, f.String())
		}
	}
	if m.Target != nil && slices.Contains(slices.Collect(maps.Values(m.Target.CompleteAt)), 0) {
		blockers = append(blockers, "the target is catching up")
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
	for {
		if promoted, found := protection.Find(m.Findings, protection.KindTargetPromoted); found && slices.ContainsFunc(moving, promoted.Names) {
			return newError(ErrMovedAway, []string{promoted.String()}, "mirroring has stopped, but the target was not completed:%s", bulletList([]string{promoted.String()}))
		}
		moved, _ := protection.Find(m.Findings, protection.KindTargetMoved)
		pending, isPending := protection.Find(m.Findings, protection.KindTargetPending)
		switch {
		case m.Target == nil:
			waiting = []string{"the mirror's coordinator does not respond"}
		case !slices.ContainsFunc(moving, func(topic string) bool { return !moved.Names(topic) }):
			report.Target = m.Target.Address
			report.addWarnings(m)
			if leftOut, found := protection.Find(m.Findings, protection.KindTargetLeftOut); found {
				report.Warnings = append(report.Warnings, leftOut)
			}
			op.awaitGuestGone(ctx, m)
			return nil
		case m.Target.Phase.Ended():
			return newError(ErrMovedAway, moving, "the target was removed during the handover, so find out which cluster accepts writes to these topics:%s", bulletList(moving))
		case isPending:
			waiting = []string{pending.String()}
			op.Progress(Event{Blocked, "Waiting: " + escape.OneLine(waiting[0]), -1})
		}
		if op.clock.Sleep(ctx, targetPollInterval) != nil {
			return newError(ErrStopPending, waiting, "%w; the handover continues on the cluster, so repeat the command to keep waiting. "+
				"If the target is lost, kagami failover --to kagami makes the topics writable here.%s", context.Cause(ctx), bulletList(waiting))
		}
		if now, err := op.readStatus(ctx); err == nil { // a node may be restarting
			m = now
		}
	}
}

// findMoving returns the topics of after whose stop has fenced them in favor of the mirror's target.
func (op *operation) findMoving(ctx context.Context, before, after client.MirrorStatus) (moving []string) {
	target := cmp.Or(after.Target, before.Target)
	if op.ToKagami || target == nil && after.Situation.Name != protection.StatusUnknown {
		return nil
	}
	fences, err := readFences(ctx, op.dst.Kgo(), topicNames(after))
	for _, topic := range topicNames(after) {
		switch {
		case err == nil && isFenceOf(target, fences[topic]):
			moving = append(moving, topic)
		case err != nil && (before.Target.Fed() || after.Target.Fed()): // a failover needs no DESCRIBE_CONFIGS
			moving = append(moving, topic)
		}
	}
	return moving
}

// isFenceOf reports whether a write fence belongs to target. A nil target is unknown, so the fence of any target matches.
func isFenceOf(target *protection.Target, fence string) bool {
	return messages.IsTargetFence(fence) && (target == nil || fence == target.Fence)
}

// awaitGuestGone gives the guest a moment to leave a target that has all topics, so that this cluster can be switched off.
func (op *operation) awaitGuestGone(ctx context.Context, m client.MirrorStatus) {
	ctx, cancel := context.WithTimeoutCause(ctx, countPatience, messages.ErrTimedOut)
	defer cancel()
	for m.OtherTopics == 0 && !cmp.Or(m.Target, &protection.Target{}).Phase.Ended() {
		if op.clock.Sleep(ctx, targetPollInterval) != nil {
			op.logf("The guest has not left the target yet. Keep this cluster running until kagami status says that the topics have moved.")
			break
		}
		if now, err := op.readStatus(ctx); err == nil {
			m = now
		}
	}
}
