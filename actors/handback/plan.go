package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/plan"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// planner surveys the clusters for a handback, and works out what would be stored.
type planner struct {
	*guest.Plan
	service *Service
	req     messages.HandbackRequest
	image   *metadata.Image
	report  messages.HandbackReport

	groups    bothGroups
	groupsErr error // why groups could not be read, which does not end the planning
}

// plan returns the plan for a request, and the settings to store if it is started. Problems with the
// target are reported as refusals in the plan.
func (s *Service) plan(ctx context.Context, req messages.HandbackRequest) (_ messages.HandbackReport, settings map[string]string, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	p := &planner{service: s, req: req, image: s.Store.Image()}
	if h := p.image.Handback(req.Mirror); h != nil && !h.Phase.Ended() {
		return p.report, nil, fmt.Errorf("%w: mirror %s already has a handback in phase %s; see kagami handback status", messages.ErrInvalidRequest, req.Mirror, h.Phase)
	}
	topics, err := p.selectTopics()
	if err = cmp.Or(controller.CheckNoGuest(p.image, req.Mirror), err); err == nil {
		p.Plan, err = s.NewPlan(ctx, s.NewSurvey(plan.Handback, req.Mirror), req.Config)
	}
	if err != nil {
		return p.report, nil, err
	}
	defer p.Close()
	p.report = messages.HandbackReport{Node: messages.NoNode, Handback: messages.Handback{
		Mirror: req.Mirror, Target: p.Cluster.Address, ThrottleBytes: req.ThrottleBytes, CopyACLs: req.CopyACLs, Decisions: req.Decisions,
	}}
	p.check(ctx, topics)
	p.report.Controllers, p.report.Guest = p.Settings.Controllers, p.Guest
	p.report.Guest.Forwards = p.Survey.Access.MayForward()
	p.report.Verdict, p.report.Notes = plan.Report(p.Survey)
	return p.report, p.Given, nil
}

// check runs the checks in the order of their dependencies: this cluster, the target's brokers, its controllers.
func (p *planner) check(ctx context.Context, selected []*metadata.Topic) {
	topics := p.checkLocalTopics(selected)
	reachable, connected := p.Inspect(ctx, guest.Names(topics))
	if !reachable {
		return
	}
	p.report.TargetClusterID = p.Description.ClusterID
	planned := false
	if connected {
		p.PlanGuest(ctx)
		p.checkLeftLocked(selected)
		planned = p.Passed("the topics", p.planTopics(ctx, topics))
	} else {
		p.Survey.Skip("the guest's listener, the target's topics, their configs and the ACLs", "access to the controllers")
	}
	if planned {
		p.Passed("the groups", p.checkGroups(ctx))
	} else {
		p.Survey.Skip("the groups", "a comparison of the topics")
	}
	if connected {
		p.Passed("the ACLs", p.planACLs(ctx))
	}
	p.checkUsers(ctx)
	p.checkDecided()
}

// selectTopics returns the local topics that the request selects, sorted by name.
func (p *planner) selectTopics() (selected []*metadata.Topic, _ error) {
	patterns, err := messages.CompilePatterns(p.req.Topics)
	if err != nil {
		return nil, err
	}
	for _, t := range p.image.Topics() {
		if !messages.IsInternalTopic(t.Name) && (patterns.Match(t.Name) || len(p.req.Topics) == 0 && t.Mirror == p.req.Mirror) {
			selected = append(selected, t)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("%w: no topic is selected; --topics takes regular expressions, and defaults to the topics of mirror %s", messages.ErrInvalidRequest, p.req.Mirror)
	}
	return selected, nil
}

// isMirrored reports whether a topic has yet to fail over. Its applications then still run on the target,
// which must not count against the plan.
func (p *planner) isMirrored(topic string) bool { return p.image.Topic(topic).IsMirrored() }

// partitions returns the partitions that have been planned.
func (p *planner) partitions() map[messages.TopicPartition]messages.HandbackPartition {
	partitions := map[messages.TopicPartition]messages.HandbackPartition{}
	for _, part := range p.report.Partitions {
		partitions[part.TopicPartition()] = part.HandbackPartition
	}
	return partitions
}

// checkGroups surveys the groups whose offsets are copied or kept.
func (p *planner) checkGroups(ctx context.Context) error {
	if p.groupsErr != nil {
		return p.groupsErr
	}
	commits, kept := p.groups.merge(p.partitions())
	err := p.SurveyGroups(ctx, commits)
	for _, name := range kept {
		// The groups of the topics that are still mirrored are at work on the target, as they should be.
		if slices.ContainsFunc(p.groups.theirs[name].Offsets, p.hasFailedOver) {
			p.Survey.Groups = append(p.Survey.Groups, plan.Group{Name: name, OwnOffsets: true})
		}
	}
	return err
}

func (p *planner) hasFailedOver(o kraft.GroupOffset) bool { return !p.isMirrored(o.Topic) }

// planACLs adds the ACLs that only one cluster has to the plan.
func (p *planner) planACLs(ctx context.Context) error {
	theirs, err := guest.ReadACLs(ctx, p.Cluster)
	p.Survey.Access.ACLs = theirs
	switch {
	case err != nil && p.req.CopyACLs:
		return fmt.Errorf("ACLs cannot be copied to the target: %w", err)
	case errors.Is(err, fetch.ErrSecurityDisabled):
		p.Survey.Access.Unenforced = true
	case err != nil:
		return err
	case p.HasAuthorizer():
		p.report.Differences = append(p.report.Differences, p.service.compareACLs(p.report.Handback, theirs, p.Policy).differences...)
	}
	return nil
}

// checkUsers lists this cluster's SCRAM users that cannot log in to the target. A handback does not copy
// them, because Kafka's admin API needs the password.
func (p *planner) checkUsers(ctx context.Context) {
	ours := p.image.ScramUsers()
	if len(ours) == 0 {
		return
	}
	theirs, err := p.Cluster.ScramUsers(ctx)
	if err != nil {
		p.Survey.Users.Err = kraft.Explain(err)
		return
	}
	var missing []string
	for _, u := range ours {
		if _, ok := theirs[messages.CredentialSetting(u.Name, u.Mechanism)]; !ok {
			missing = append(missing, fmt.Sprintf("%s (%s)", u.Name, u.Mechanism))
		}
	}
	p.Survey.Users.Missing = missing
}

// checkDecided compares the decisions with the differences.
func (p *planner) checkDecided() {
	names := map[string]bool{}
	for _, d := range p.report.Differences {
		names[d.Name] = true
	}
	for _, name := range slices.Sorted(maps.Keys(p.req.Decisions)) {
		if !names[name] && !isPattern(name) {
			p.Survey.UnusedDecisions = append(p.Survey.UnusedDecisions, name)
		}
	}
	for _, d := range undecided(p.report.Differences) {
		p.Survey.Undecided = append(p.Survey.Undecided, d.Name)
	}
}
