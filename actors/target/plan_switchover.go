package target

// The switchover of a return and its dry run begin with the same plan, so that they cannot disagree.

import (
	"context"
	"slices"

	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fetch/kraft"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// planSwitchoverCall asks the node that runs a return. The report has only Differences and Switchover.
const planSwitchoverCall bus.Method[switchoverRequest, messages.TargetReport] = "target.plan-switchover"

type switchoverRequest = guest.AfterMetadata[furtherDecisions]

type furtherDecisions struct {
	ReturnID  string
	Decisions messages.Decisions
}

// planSwitchover handles [messages.TargetPlanSwitchover]. A return that cannot be compared is not ready.
func (s *Service) planSwitchover(ctx context.Context, t *metadata.Target, d messages.Decisions) messages.TargetReport {
	if !t.Feeds() || t.IsFenced() {
		return s.reportOf(ctx, t.Target)
	}

	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	image := s.node.Store.Image()
	s.config.Targets.resurvey(ctx, s.node.Bus, s.node.Clock, image.Controller(), t)
	report := s.reportOf(ctx, t.Target)
	report.Differences = nil                   // d may decide them
	if !report.Ready && report.Problem != "" { // the target may not respond
		return report
	}

	request := switchoverRequest{Offset: image.Offset(), Request: furtherDecisions{ReturnID: t.ID, Decisions: d}}
	found, err := guest.CallNode(ctx, s.node, planSwitchoverCall, image.Controller(), request)
	if err != nil {
		report.Ready = false
		report.Problem = "cannot compare the clusters: " + kraft.Explain(err)
	}

	report.Differences = found.Differences
	report.Switchover = found.Switchover
	return report
}

func (s *Service) localSwitchoverPlan(ctx context.Context, req furtherDecisions) (out messages.TargetReport, _ error) {
	r, err := s.runByID(req.ReturnID)
	if err != nil {
		return out, err
	}

	c, err := r.compareClusters(ctx, req.Decisions)
	if err != nil {
		return out, err
	}

	out.Differences = c.undecided
	image := s.node.Store.Image()
	m := image.Mirror(r.first.Mirror)
	if m == nil {
		return out, messages.ErrUnknownMirror
	}

	waivers := protection.Waivers(config.MirrorValues(m.Configs).List(config.MirrorChecksWaived))
	r.mu.Lock()
	ofFeed := r.status.Findings
	r.mu.Unlock()
	for _, f := range waivers.Apply(slices.Concat(findLateTopics(image, r.stored()), c.findings, ofFeed)) {
		if f.Risk {
			out.Switchover.Risks = append(out.Switchover.Risks, f.String())
			out.Switchover.Waivers = append(out.Switchover.Waivers, f.Waivers()...)
		}
	}
	if _, _, err := r.planGroups(ctx, nil); err != nil {
		out.Switchover.WaitsFor = []string{kraft.Explain(err)}
	}
	return out, nil
}
