package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// quietPeriod is how long a plan watches the target for writes.
	quietPeriod = 3 * time.Second
	// usersPerNote limits the user names in one finding.
	usersPerNote = 100
)

// planner works out what a handback would do.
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
		p.Plan, err = s.NewPlan(ctx, req.Mirror, req.Config, "see docs/how-to/failback-with-mirrormaker.md for a way back that changes offsets")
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
	p.report.Refusals, p.report.Risks, p.report.Notes, p.report.NotChecked = p.Refusals, p.Risks, p.Notes, p.NotChecked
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
		p.Skip("the guest's listener, the target's topics, their configs and the ACLs", "access to the controllers")
	}
	p.Passed("open transactions", p.checkTransactions(ctx, topics))
	if planned {
		p.Passed("the groups", p.checkGroups(ctx))
	} else {
		p.Skip("the groups", "a comparison of the topics")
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

// checkTransactions refuses the handback if an open transaction on the target includes one of the
// topics, even without records there. Its producer is then still at work, and
// its coordinator could commit records that the handback removes. A locked topic has no such records.
func (p *planner) checkTransactions(ctx context.Context, topics []*metadata.Topic) error {
	names := slices.DeleteFunc(guest.Names(topics), func(name string) bool {
		return p.isMirrored(name) || slices.ContainsFunc(p.report.Topics, func(t messages.HandbackTopic) bool { return t.Name == name && t.Incomplete })
	})
	if len(names) == 0 {
		return nil
	}
	open, err := p.Cluster.Transactions(ctx, target.Ongoing, target.PrepareAbort, target.PrepareCommit)
	if ids := open.In(names); len(ids) > 0 {
		p.Refuse("these transactional IDs have open transactions in the topics on the target; stop their producers and wait until the transactions have ended: %s", messages.ShortList(ids))
	}
	return err
}

// partitions returns the partitions that have been planned.
func (p *planner) partitions() map[messages.TopicPartition]messages.HandbackPartition {
	partitions := map[messages.TopicPartition]messages.HandbackPartition{}
	for _, part := range p.report.Partitions {
		partitions[part.TopicPartition()] = part.HandbackPartition
	}
	return partitions
}

// checkGroups checks that the group offsets can be copied.
func (p *planner) checkGroups(ctx context.Context) error {
	if p.groupsErr != nil {
		return p.groupsErr
	}
	p.report.ShareGroups = p.Description.ShareGroups
	commits, kept := p.groups.merge(p.partitions())
	// The groups of the topics that are still mirrored are at work on the target, as they should be.
	onlyMirrored := map[string]bool{}
	for name, g := range p.groups.theirs {
		onlyMirrored[name] = !slices.ContainsFunc(g.Offsets, p.hasFailedOver)
	}
	kept = slices.DeleteFunc(kept, func(name string) bool { return onlyMirrored[name] })
	if len(kept) > 0 {
		p.Note("%s", keptOffsetsNote(kept))
	}
	for _, g := range commits {
		allowed, err := p.Cluster.MayCommit(ctx, p.Hosts[0].BrokerID, g.Name)
		switch existing, exists := p.groups.theirs[g.Name]; {
		case err != nil:
			return err
		case g.Share && !p.report.ShareGroups:
			p.Note("the offsets of share group %s are not copied, because share groups are not enabled on the target", g.Name)
		case !allowed:
			p.Refuse("the user lacks READ on group %s of the target, so its offsets cannot be copied", g.Name)
		case exists && existing.Share != g.Share:
			p.Refuse("group %s is a share group on only one of the clusters; delete it on one of them", g.Name)
		}
	}
	commits = slices.DeleteFunc(commits, func(g target.Group) bool { return !slices.ContainsFunc(g.Offsets, p.hasFailedOver) })
	if active := activeNames(commits); len(active) > 0 {
		p.Risk("these groups have members on the target, which will see their partitions truncated; finish waits until they have stopped and their sessions have expired: %s", messages.ShortList(active))
	}
	// Asking a new cluster about a group makes it create __consumer_offsets, and it cannot list its groups while it loads that.
	commits = slices.DeleteFunc(commits, func(g target.Group) bool {
		_, exists := p.groups.theirs[g.Name]
		return !exists
	})
	if pending := p.Cluster.PendingGroups(ctx, commits); len(pending) > 0 {
		p.Note("finish waits, because %s", describePending(pending))
	}
	return nil
}

func (p *planner) hasFailedOver(o target.GroupOffset) bool { return !p.isMirrored(o.Topic) }

// planACLs adds the ACLs that only one cluster has to the plan.
func (p *planner) planACLs(ctx context.Context) error {
	theirs, err := guest.ReadACLs(ctx, p.Cluster)
	p.CheckHostRules(theirs)
	switch {
	case err != nil && p.req.CopyACLs:
		return fmt.Errorf("ACLs cannot be copied to the target: %w", err)
	case errors.Is(err, fetch.ErrSecurityDisabled):
		if p.HasAuthorizer() {
			p.Note("the target has no authorizer, so none of this cluster's ACLs apply there")
		}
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
		p.Note("the target's SCRAM users cannot be compared with this cluster's: %s", target.Explain(err))
		return
	}
	var missing []string
	for _, u := range ours {
		if _, ok := theirs[messages.CredentialSetting(u.Name, u.Mechanism)]; !ok {
			missing = append(missing, fmt.Sprintf("%s (%s)", u.Name, u.Mechanism))
		}
	}
	for part := range slices.Chunk(missing, usersPerNote) {
		p.Note("the target lacks these SCRAM users; create those that its applications need: %s", strings.Join(part, ", "))
	}
}

// checkDecided refuses the handback while a difference needs a decision.
func (p *planner) checkDecided() {
	names := map[string]bool{}
	for _, d := range p.report.Differences {
		names[d.Name] = true
	}
	for _, name := range slices.Sorted(maps.Keys(p.req.Decisions)) {
		if !names[name] && !isPattern(name) && len(p.NotChecked) == 0 {
			p.Note("the decision about %s has no effect, because no difference has that name", name)
		}
	}
	if err := requireDecisions(undecided(p.report.Differences)); err != nil {
		p.Refuse("%s", err)
	}
}
