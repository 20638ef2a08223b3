package target

// The switchover of a return and its dry run begin with the same plan, so that they cannot disagree.

import (
	"context"
	"slices"

	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fetch/kraft"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// planSwitchoverCall asks the node that runs a return, given its ID.
const planSwitchoverCall bus.Method[guest.AfterMetadata[string], messages.SwitchoverPlan] = "target.plan-switchover"

// planSwitchover handles [messages.TargetPlanSwitchover]. A return that cannot be compared is not ready.
func (s *Service) planSwitchover(ctx context.Context, t *metadata.Target) messages.TargetReport {
	if !t.Feeds() || t.IsFenced() {
		return s.reportOf(ctx, t.Target)
	}

	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	image := s.node.Store.Image()
	s.config.Targets.resurvey(ctx, s.node.Bus, s.node.Clock, image.Controller(), t)
	report := s.reportOf(ctx, t.Target)
	if !report.Ready && report.Problem != "" { // the target may not respond
		return report
	}

	request := guest.AfterMetadata[string]{Offset: image.Offset(), Request: t.ID}
	found, err := guest.CallNode(ctx, s.node, planSwitchoverCall, image.Controller(), request)
	if err != nil {
		report.Ready = false
		report.Problem = "cannot compare the clusters: " + kraft.Explain(err)
	}

	report.Switchover = found
	return report
}

func (s *Service) localSwitchoverPlan(ctx context.Context, id string) (out messages.SwitchoverPlan, _ error) {
	r, err := s.runByID(id)
	if err != nil {
		return out, err
	}
	findings, err := r.compareClusters(ctx)
	if err != nil {
		return out, err
	}

	r.mu.Lock()
	ofFeed := r.status.Findings
	r.mu.Unlock()
	for _, f := range r.unwaivedRisks(slices.Concat(findings, ofFeed)) {
		out.Risks = append(out.Risks, f.String())
		out.Waivers = append(out.Waivers, f.Waivers()...)
	}
	if _, _, err := r.planGroups(ctx, nil); err != nil {
		out.WaitsFor = []string{kraft.Explain(err)}
	}
	return out, nil
}
