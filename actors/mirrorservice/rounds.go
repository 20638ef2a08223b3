package mirrorservice

import (
	"cmp"
	"context"
	"time"

	"kagami/actors/mirror"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/messages"
)

// coverOn passes a round to the node that leads the request's partitions.
func (n *Node) coverOn(
	ctx context.Context, node messages.NodeID, request mirror.CoverRequest,
) (mirror.CoverResponse, error) {
	return coverRound.Call(ctx, n.config.Bus, node, request)
}

// cover passes a round to this node's partitions. If the round knows a newer source leader than this
// node does, it requests a metadata refresh, because a former leader may never reject a fetch.
func (n *Node) cover(_ context.Context, request mirror.CoverRequest) (mirror.CoverResponse, error) {
	now := n.config.Clock.Now()
	view := n.Mirrors.View(request.Mirror)
	ahead := max(0, request.SentAt-now.UnixMilli()) // a coordinator's clock must not shrink the window
	response := make(mirror.CoverResponse, len(request.Partitions))
	outdated := false
	limits := n.ProtectionLimits()
	for i, p := range request.Partitions {
		h := n.Partitions.Get(p.TopicPartition)
		if h == nil || h.Mirror != request.Mirror {
			continue
		}
		known, _, _ := view.Leader(p.TopicPartition)
		if p.Leader != messages.NoNode && h.Status().State == messages.StateMirroring {
			hasNewerLeader := p.Epoch > known.Epoch || (p.Epoch == known.Epoch && p.Leader != known.ID)
			outdated = outdated || hasNewerLeader
		}
		p.ValidAt = max(0, p.ValidAt-ahead)
		reached := h.Lag().Cover(now, p.RoundEnd, p.ISRShortfall)
		lag := h.Lag().Snapshot()
		state := h.Status().State
		progress := lag.Progress
		halted := state == messages.StatePaused || state == messages.StateFailed || lag.LastError != nil
		hasAllRecords := (progress.SeenAt != 0 && progress.End == p.Offset) || p.Offset == 0
		if halted && hasAllRecords {
			reached = p.Round // nothing is fetched, but the source has no new records either
		}
		response[i] = &source.CoveredPartition{
			Round: reached, SeenAt: progress.SeenAt, Replaced: progress.Replacement.Since != 0,
			// Until its state is loaded, the partition does not know whether it has ever caught up.
			FirstCopy: h.Status().State != messages.StateUnknown &&
				(progress.CompleteAt == 0 || progress.CopyStartedAt != 0),
		}
		if state != messages.StateUnknown {
			response[i].WithinLimitsUntil = withinLimitsUntil(progress, limits, now).UnixMilli()
		}
	}
	if outdated {
		n.Mirrors.Client().Refresh(request.Mirror, "new source leader")
	}
	return response, nil
}

// withinLimitsUntil returns when a copy that gets no further records exceeds the limits. The result can be in the past.
func withinLimitsUntil(p messages.Progress, limits protection.Limits, now time.Time) time.Time {
	since := time.UnixMilli(cmp.Or(p.CoveredAt, p.CopyStartedAt, now.UnixMilli()))
	if p.Lag() > limits.Lag {
		return since
	}
	return since.Add(limits.RPO)
}
