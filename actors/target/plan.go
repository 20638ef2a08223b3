package target

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/actors/controller"
	"kagami/actors/guest"
	kafka "kagami/fetch/target"
	feed "kagami/fsm/target"
	"kagami/internal/config"
	"kagami/internal/invariant"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// planner works out what adding a target would do.
type planner struct {
	*guest.Plan
	mirrors Mirrors
	req     messages.TargetRequest
	image   *metadata.Image
	report  messages.TargetReport
	copies  []messages.CopyChange // the target's ACLs, quotas and group configs that are adopted
	partial map[string]bool       // the adopted topics that an earlier feed has left incomplete
	// reversal is nil unless the plan also gives the mirror another source.
	reversal *reversal
}

// newPlanner returns a planner with a client of the target's brokers. The caller must close it unless there is an error.
func (s *Service) newPlanner(ctx context.Context, req messages.TargetRequest) (_ *planner, err error) {
	if req.Config[config.BootstrapServers] == "" {
		return nil, fmt.Errorf("%w: name the target with --target HOST:PORT, or with %s in its settings", messages.ErrInvalidRequest, config.BootstrapServers)
	}
	p := &planner{mirrors: s.config.Mirrors, req: req, image: s.node.Store.Image(), partial: map[string]bool{}}
	if p.Plan, err = s.node.NewPlan(ctx, req.Mirror, req.Config, "see docs/how-to/kafka-standby.md#prerequisites"); err != nil {
		return nil, err
	}
	p.report = messages.TargetReport{Node: messages.NoNode, Target: messages.Target{
		Mirror: req.Mirror, Address: p.Cluster.Address, ThrottleBytes: req.ThrottleBytes, Dedicated: req.Dedicated != nil && *req.Dedicated,
	}}
	return p, nil
}

// run calls check, and completes the report.
func (p *planner) run(ctx context.Context, check func(context.Context)) {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	check(ctx)
	p.report.ClusterID, p.report.Controllers, p.report.Guest = p.Description.ClusterID, p.Settings.Controllers, p.Guest
	p.report.Refusals, p.report.Risks, p.report.Notes, p.report.NotChecked = p.Refusals, p.Risks, p.Notes, p.NotChecked
}

// mayProceed reports whether the request asks for more than a plan, and accepts what the plan has found.
func mayProceed(req messages.TargetRequest, plan messages.TargetReport) bool {
	return req.Action == messages.TargetAdd && len(plan.Refusals) == 0 && (len(plan.Risks) == 0 || req.AcceptRisks) && (len(plan.Losses) == 0 || req.AcceptDataLoss)
}

// start locks the topics that are adopted, and stores the target with the command that wrap returns.
func (p *planner) start(ctx context.Context, who messages.Requester, wrap func(messages.StartTarget) messages.Command) error {
	cmd := messages.StartTarget{Target: p.report.Target, Settings: p.Given, Copies: p.copies}
	cmd.Target.ID, cmd.Target.Principal, cmd.Target.Notes = messages.NewTopicID().String(), who.Principal, nil
	err := p.lockAdopted(ctx)
	if err == nil {
		invariant.Reached("target.lock.after")
		err = p.Apply(ctx, who, wrap(cmd)).Err
	}
	if err != nil && len(p.report.Adopted) > 0 {
		return fmt.Errorf("%w; the target's topics may be locked already, so repeat the command, or unlock them with kagami target promote --accept-data-loss", err)
	}
	return err
}

// withKept returns a target's settings together with the settings that the mirror has kept for its next reversal.
func (s *Service) withKept(mirror string, settings map[string]string) map[string]string {
	var stored map[string]string
	if m := s.node.Store.Image().Mirror(mirror); m != nil {
		// If the kept settings cannot be decrypted, the next reversal asks the operator for them.
		stored, _ = metadata.OpenHandbackSettings(s.node.Secrets, m)
	}
	return kafka.WithKept(settings, kafka.Kept(stored, kafka.KeptSource), kafka.Kept(stored, kafka.KeptTarget))
}

// add plans a new target, and stores it if the request and the plan allow that.
func (s *Service) add(ctx context.Context, who messages.Requester, req messages.TargetRequest) (none messages.TargetReport, _ error) {
	image := s.node.Store.Image()
	if err := controller.CheckNoGuest(image, req.Mirror); err != nil {
		return none, err
	}
	if len(image.TopicsOfMirror(req.Mirror)) == 0 {
		return none, fmt.Errorf("%w: mirror %s has no topics yet, so the target cannot be checked; see kagami status", messages.ErrUnknownTopicOrPartition, req.Mirror)
	}
	p, err := s.newPlanner(ctx, req)
	if err != nil {
		return none, err
	}
	defer p.Close()
	p.run(ctx, p.check)
	if !mayProceed(req, p.report) {
		return p.report, nil
	}
	err = p.start(ctx, who, func(cmd messages.StartTarget) messages.Command {
		cmd.Settings = s.withKept(req.Mirror, cmd.Settings)
		return cmd
	})
	if err != nil {
		return none, err
	}
	return s.report(ctx, req.Mirror), nil
}

func (p *planner) check(ctx context.Context) {
	all := p.image.TopicsOfMirror(p.req.Mirror)
	topics := slices.DeleteFunc(slices.Clone(all), func(t *metadata.Topic) bool { return !t.IsMirrored() })
	source := p.image.Mirror(p.req.Mirror).Configs[config.MirrorSourceClusterID]
	if r := p.reversal; r != nil {
		all, topics, source = r.topics, r.topics, r.former.ClusterID
	}
	reachable, connected := p.Inspect(ctx, guest.Names(topics))
	switch {
	case !reachable:
		return
	case p.Description.ClusterID == source:
		p.Refuse("the target has the cluster ID of the mirror's source; name the other cluster")
		return // further advice would be about the applications' own topics
	case len(topics) == 0:
		p.Refuse("all topics of the mirror have failed over, so there is nothing to feed")
	case len(topics) < len(all):
		p.Note("the mirror's topics that have failed over already are not copied to the target")
	}
	if !connected {
		p.Skip("the guest's listener, the topics, the groups and the ACLs", "access to the controllers")
		return
	}
	if p.isRehearsal() { // the running guest may have the ports
		p.Settings.Listener = withFreePorts(p.Settings.Listener, true)
	}
	p.PlanGuest(ctx)
	if strings.HasPrefix(p.Guest.Mechanism, "SCRAM") && p.Settings.Listener.Security[config.SASLJAAS] == "" {
		p.Note("the target's brokers log in to the guest as one of this cluster's users, whose password fits only one cluster; set %s%s to their login", kafka.GuestPrefix, config.SASLJAAS)
	}
	p.report.ReplicationFactor, p.report.ShareGroups = p.ReplicationFactor(p.req.ReplicationFactor), p.Description.ShareGroups
	p.planTopics(ctx, topics)
	p.Passed("the groups", p.checkGroups(ctx, guest.Names(topics)))
	p.Passed("the ACLs and quotas", p.checkAccess(ctx, guest.Names(topics)))
	if p.reversal != nil { // the status compares the users once the mirror has its new source
		p.checkSelected()
		return
	}
	missing, err := new(userCheck).findMissing(ctx, p.Service, p.Cluster, p.req.Mirror)
	if err != nil {
		p.Note("the SCRAM users of the source and the target cannot be compared: %s", err)
	}
	for part := range slices.Chunk(missing, usersPerNote) {
		p.Note("%s: %s", missingUsersText, strings.Join(part, ", "))
	}
}

func (p *planner) planTopics(ctx context.Context, topics []*metadata.Topic) {
	var existing []*metadata.Topic
	var otherMinISR, withoutSpare []string
	for _, t := range topics {
		planned, minISR := p.PlanTopic(t, p.report.ReplicationFactor, p.Policy.Defaults)
		if _, exists := p.View.Topic(t.Name); exists {
			existing = append(existing, t)
			continue
		}
		if err := p.TryTopic(ctx, planned); err != nil {
			p.Refuse("topic %s: %s", t.Name, kafka.Explain(err))
		} else {
			p.report.Planned = append(p.report.Planned, planned)
		}
		if onSource := guest.SourceMinISR(t); onSource != 0 && onSource != minISR {
			otherMinISR = append(otherMinISR, fmt.Sprintf("%s (%d instead of %d)", t.Name, minISR, onSource))
		}
		if minISR >= int(p.report.ReplicationFactor) && len(p.Hosts) > 1 {
			withoutSpare = append(withoutSpare, t.Name)
		}
	}
	p.Passed("the topics that the target has", p.planAdoptions(ctx, existing))
	if len(otherMinISR) > 0 {
		p.Note("these topics keep the target's default %s, because the source's is lower, or would not let %s lose one: %s",
			config.MinInsyncReplicas, plural.Count(p.report.ReplicationFactor, "replica"),
			messages.ShortList(otherMinISR))
	}
	if len(withoutSpare) > 0 {
		p.Note("these topics need every replica on the target (%d) to reach their %s, so a failover waits while one of those brokers is down; "+
			"use a higher --replication-factor or a lower minimum: %s", p.report.ReplicationFactor, config.MinInsyncReplicas, messages.ShortList(withoutSpare))
	}
}

func (p *planner) checkGroups(ctx context.Context, topics []string) error {
	local, err := p.ReadGroups(ctx, topics)
	if err != nil {
		return err
	}
	var denied []string
	for _, g := range append(local, kafka.Group{Name: messages.OriginalsGroup}) {
		switch allowed, err := p.Cluster.MayCommit(ctx, p.Hosts[0].BrokerID, g.Name); {
		case err != nil:
			return err
		case g.Share && !p.report.ShareGroups:
			p.Note("the offsets of share group %s are not copied, because share groups are not enabled on the target", g.Name)
		case !allowed:
			denied = append(denied, g.Name)
		}
	}
	if len(denied) > 0 {
		p.Refuse("the user lacks READ on these groups of the target: %s", messages.ShortList(denied))
	}
	return nil
}

// checkAccess reports which of the source's ACLs and quotas would not be copied to the target.
func (p *planner) checkAccess(ctx context.Context, topics []string) error {
	users, _ := p.Cluster.ScramUsers(ctx) // the check of the users reports a failure
	for u := range users {
		p.report.OwnUsers = append(p.report.OwnUsers, u.Name)
	}
	p.report.OwnUsers = slices.Compact(slices.Sorted(slices.Values(p.report.OwnUsers)))
	view, _ := p.View.Snapshot()
	p.report.Phase = messages.TargetFeeding
	defer func() { p.report.Phase = "" }()
	reader := accessReader{node: p.Service, conn: p.Connection, view: view, target: &metadata.Target{Target: p.report.Target}}
	if p.reversal != nil {
		reader.source = &p.reversal.grants
	}
	views, err := reader.read(ctx, topics)
	if err != nil {
		return err
	}
	// If the point is unavailable, the status later reports the risks that this check misses.
	point, _ := p.mirrors.PointEnds(ctx, p.req.Mirror)
	views.Transactional = slices.Collect(maps.Keys(point))
	p.CheckHostRules(views.There.ACLs)
	access := feed.Access{AccessViews: views, Target: p.report.Target, Fed: topics, Adds: true, Copies: map[messages.TargetCopy]messages.CopyState{}}
	p.copies = access.Adopt(ownTopics(view, reader.target))
	for _, c := range p.copies {
		access.Copies[c.TargetCopy] = c.State
	}
	if own := access.OwnGrants(); len(own) > 0 && !p.isRehearsal() {
		p.Risk("%s: %s", feed.OwnGrantsText, messages.ListAtMost(own, guest.FindingsMax))
	}
	plan := access.Plan()
	if len(plan.Create) > 0 && p.Policy.MayAllowEveryone {
		p.Risk("the target may allow everyone to use a resource without ACLs, so the first copied ACL of a resource can lock others out, including the guest's user")
	}
	if !views.NoAuthorizer && !p.HasAuthorizer() {
		p.Risk("the target has an authorizer, but this cluster has none and so copies no ACLs; the applications are refused there unless you create theirs")
	}
	for _, f := range plan.Findings {
		if f.Risk {
			p.Risk("%s", f.Text)
		} else if len(plan.Withheld) == 0 && f.GenericText != feed.OwnGrantsText {
			p.Note("%s", f.Text)
		}
	}
	p.checkDedicated(view, len(views.Source.ACLs)+len(views.Source.Settings) > 0)
	for _, w := range plan.Withheld {
		p.Note("%s is not copied, because %s", w.TargetCopy, w.Reason)
	}
	return nil
}

const notDedicated = "the target is declared dedicated, so the source's ACLs and quotas would also apply to its own topics and their users: "

// ownTopics returns the sorted names of the target's topics that are neither internal nor copies of the feed t.
func ownTopics(view *kafka.Snapshot, t *metadata.Target) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(view.Topics)), func(name string) bool { return strings.HasPrefix(name, "__") || t.Named(name).Name != "" })
}

func (s *Service) localOwnTopics(_ context.Context, mirror string) ([]string, error) {
	r, err := s.runOf(mirror)
	if err != nil {
		return nil, err
	}
	if !r.view.CurrentAt(r.started) {
		return nil, errors.New("the target's metadata has not been read yet; see kagami target status")
	}
	view, _ := r.view.Snapshot()
	return ownTopics(view, r.stored()), nil
}

// checkDedicated compares the operator's --dedicated with whether the target has topics of its own. copies means that
// the source has ACLs or quotas to copy.
func (p *planner) checkDedicated(view *kafka.Snapshot, copies bool) {
	own := ownTopics(view, &metadata.Target{Target: p.report.Target})
	switch {
	case !copies:
	case p.report.Dedicated && len(own) > 0:
		p.Risk("%s%s", notDedicated, messages.ShortList(own))
	case p.report.Dedicated:
	case len(own) == 0:
		p.Note("the target has no topics of its own; if it is only for these applications, add --dedicated to copy the ACLs and quotas whole instead of narrowing them to the mirrored topics")
	default:
		p.Note("the target is shared, so wildcard and prefixed ACLs are narrowed to the mirrored topics, and applications cannot create further topics there")
	}
}

// replaceSettings handles a request to plan or add a target for a mirror that already feeds one. Different settings
// replace the stored ones if they lead to the same cluster and that cluster accepts them. The guest then restarts.
func (s *Service) replaceSettings(ctx context.Context, who messages.Requester, t *metadata.Target, req messages.TargetRequest) (none messages.TargetReport, _ error) {
	change := messages.ChangeTarget{Mirror: t.Mirror, ID: t.ID}
	if req.Dedicated != nil && *req.Dedicated != t.Dedicated {
		change.Dedicated = req.Dedicated
	}
	var refusals, risks []string
	if change.Dedicated != nil && *change.Dedicated {
		own, err := guest.CallNode(ctx, s.node, ownTopicsCall, s.node.Store.Image().Controller(), t.Mirror)
		if err != nil {
			return none, fmt.Errorf("find the target's own topics: %w", err)
		}
		if len(own) > 0 {
			risks = []string{notDedicated + messages.ShortList(own)}
		}
	}
	if stored, err := metadata.OpenHandbackSettings(s.node.Secrets, s.node.Store.Image().Mirror(t.Mirror)); len(req.Config) > 0 && (err != nil || !kafka.SameSettings(req.Config, stored)) {
		p, err := s.newPlanner(ctx, req)
		if err != nil {
			return none, err
		}
		defer p.Close()
		p.run(ctx, func(ctx context.Context) { p.checkSettings(ctx, t, stored) })
		refusals = p.Refusals
		change.Connection = &messages.TargetConnection{Address: p.report.Address, Controllers: p.report.Controllers, Settings: s.withKept(t.Mirror, p.Given)}
	}
	isNew := change.Dedicated != nil || change.Connection != nil
	if isNew && len(refusals) == 0 && (len(risks) == 0 || req.AcceptRisks) && req.Action == messages.TargetAdd {
		if err := s.node.Apply(ctx, who, change).Err; err != nil {
			return none, err
		}
	}
	report := s.report(ctx, t.Mirror)
	report.NewSettings, report.Refusals, report.Risks = isNew, refusals, risks
	return report, nil
}

func (p *planner) checkSettings(ctx context.Context, t *metadata.Target, stored map[string]string) {
	switch reachable, connected := p.Inspect(ctx, guest.Names(p.image.TopicsOfMirror(t.Mirror))); {
	case reachable && p.Description.ClusterID != t.ClusterID:
		p.Refusals = []string{fmt.Sprintf("the settings lead to cluster %s, but the mirror's target is cluster %s; see kagami target remove", p.Description.ClusterID, t.ClusterID)}
	case p.Settings.BrokerID >= 0 && p.Settings.BrokerID != t.Guest.BrokerID:
		p.Refuse("%s cannot be changed from %d", kafka.GuestBrokerID, t.Guest.BrokerID)
	case connected:
		p.TryListener(ctx, t.Guest, withFreePorts(p.Settings.Listener, p.Given[kafka.GuestPort] == stored[kafka.GuestPort]))
	}
}

// withFreePorts returns listener settings that can be tried while another guest is running, because they use free
// ports. The inter-broker listener keeps its port unless portTaken is set.
func withFreePorts(free kafka.ListenerSettings, portTaken bool) kafka.ListenerSettings {
	if portTaken {
		free.Port = 0
	}
	free.Clients = slices.Clone(free.Clients)
	for i := range free.Clients {
		free.Clients[i].Port = 0
	}
	return free
}
