package handback

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// checkStanding completes the plan of a standing target for the mirrored topics.
func (p *planner) checkStanding(ctx context.Context, topics []*metadata.Topic, connected bool) {
	if p.report.TargetClusterID == p.image.Mirror(p.req.Mirror).Configs[config.MirrorSourceClusterID] {
		p.refuse("the target has the cluster ID of the mirror's source")
	}
	if len(topics) == 0 {
		p.refuse("all topics of the mirror have failed over; kagami handback moves such topics to Apache Kafka")
	}
	if len(topics) < len(p.image.TopicsOfMirror(p.req.Mirror)) {
		p.note("the mirror's topics that have failed over already are not copied to the target")
	}
	if !connected {
		p.skip("the guest's listener, the topics, the groups and the ACLs", "access to the controllers")
		return
	}
	p.planGuest(ctx)
	p.report.ReplicationFactor, p.report.ShareGroups = p.replicationFactor(), p.description.ShareGroups
	var existing []string
	for _, t := range topics {
		planned := messages.HandbackTopic{Name: t.Name, Partitions: int32(len(t.Partitions))}
		if _, exists := p.view.Topic(t.Name); exists {
			existing = append(existing, t.Name)
		} else if err := p.planNewTopic(ctx, t, &planned); err != nil {
			p.refuse("topic %s: %s", t.Name, describe(err))
		} else {
			p.report.Topics = append(p.report.Topics, planned)
		}
	}
	if len(existing) > 0 {
		p.refuse("the target already has these topics; delete them there: %s", shortList(existing))
	}
	p.passed("the groups", p.checkStandingGroups(ctx, localNames(topics)))
	p.checkStandingAccess(ctx)
}

func (p *planner) checkStandingGroups(ctx context.Context, topics []string) error {
	local, err := p.allLocalGroups(ctx, topics)
	if err != nil {
		return err
	}
	var denied []string
	for _, g := range append(local, groupOffsets{Name: target.OriginalsGroup}) {
		switch allowed, err := p.cluster.MayCommit(ctx, p.hosts[0].BrokerID, g.Name); {
		case err != nil:
			return err
		case g.Share && !p.report.ShareGroups:
			p.note("the offsets of share group %s are not copied, because share groups are not enabled on the target", g.Name)
		case !allowed:
			denied = append(denied, g.Name)
		}
	}
	if len(denied) > 0 {
		p.refuse("the user lacks READ on these groups of the target: %s", shortList(denied))
	}
	return nil
}

func (p *planner) checkStandingAccess(ctx context.Context) {
	theirs, err := targetACLs(ctx, p.cluster) // the status reports ACLs that cannot be copied
	p.checkHostRules(theirs)
	want := selectAccess(p.image, p.req.Mirror, privilegedUsers(p.settings))
	if err == nil && len(want.acls) > 0 && p.policy.mayAllowEveryone {
		p.risk("the target may allow everyone to use a resource without ACLs, so the first copied ACL of a resource can lock others out, including the guest's user")
	}
	for _, f := range want.findings() {
		p.note("%s", f.Text)
	}
	missing, err := p.findMissingUsers(ctx, p.cluster, p.req.Mirror, new(fetch.Settings))
	if err != nil {
		p.note("the SCRAM users of the source and the target cannot be compared: %s", err)
	}
	for part := range slices.Chunk(missing, usersPerNote) {
		p.note("%s: %s", missingUsersText, strings.Join(part, ", "))
	}
}

// replaceSettings handles a plan or a start for a mirror that feeds a target already. Other settings replace the stored
// ones if they lead to the same cluster and are accepted there. The guest then restarts.
func (s *Service) replaceSettings(ctx context.Context, who messages.Requester, h *metadata.Handback, req messages.HandbackRequest) (messages.HandbackReport, error) {
	p := s.newPlanner(req)
	stored, err := metadata.OpenHandbackSettings(s.Secrets, p.image.Mirror(h.Mirror))
	if len(p.given) == 0 || err == nil && target.SameSettings(p.given, stored) {
		return s.status(ctx, h.Mirror)
	}
	err = p.run(ctx, func(ctx context.Context) { p.checkSettings(ctx, h, stored) })
	if err == nil && len(p.report.Refusals) == 0 && req.Action == messages.HandbackStart {
		connection := &messages.TargetConnection{Target: p.report.Target, Controllers: p.report.Controllers, Settings: p.given}
		err = s.submit(ctx, who, messages.ChangeHandback{Mirror: h.Mirror, ID: h.ID, Connection: connection}).Err
	}
	if err != nil {
		return messages.HandbackReport{}, err
	}
	report := storedReport(cmp.Or(s.Store.Image().Handback(h.Mirror), h))
	report.NewSettings, report.Refusals = true, p.report.Refusals
	return report, nil
}

func (p *planner) checkSettings(ctx context.Context, h *metadata.Handback, stored map[string]string) {
	switch {
	case !p.passed("the target", p.describeTarget(ctx)):
	case p.report.TargetClusterID != h.TargetClusterID:
		p.refuse("the settings lead to cluster %s, but the mirror's target is cluster %s; see kagami target remove", p.report.TargetClusterID, h.TargetClusterID)
	case p.settings.BrokerID >= 0 && p.settings.BrokerID != h.Guest.BrokerID:
		p.refuse("%s cannot be changed from %d", target.GuestBrokerID, h.Guest.BrokerID)
	case len(p.description.Denied) > 0:
		p.checkClusterPermissions()
	case p.passed("access to the controllers", p.connect(ctx, nil)):
		p.passed("the permissions on the topics", p.checkTopicPermissions(ctx, p.image.TopicsOfMirror(h.Mirror)))
		free := p.settings.Listener
		if p.given[target.GuestPort] == stored[target.GuestPort] { // the running guest has it
			free.Port = 0
		}
		free.Clients = slices.Clone(free.Clients)
		for i := range free.Clients {
			free.Clients[i].Port = 0
		}
		p.tryListener(ctx, h.Guest, free)
	}
}
