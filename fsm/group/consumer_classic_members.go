package group

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/wire"
)

// This file serves classic-protocol members of a consumer-protocol group during a migration. They
// send JoinGroup, SyncGroup and Heartbeat as before, but the coordinator computes the assignment
// instead of a group leader.

// joinConsumer handles a classic member's JoinGroup in a consumer-protocol group. Like a
// ConsumerGroupHeartbeat, the request updates the member's subscription and assignment.
func (c *Core) joinConsumer(now int64, t Ticket, uniqueID string, g *group, r groups.Join) {
	con := g.consumer
	sub := wire.Subscription{}
	ok := false
	if r.ProtocolType == consumerType && len(r.Protocols) > 0 {
		sub, ok = wire.DecodeSubscription(r.Protocols[0].Metadata)
	}
	if !ok || !con.supportsAny(r.Protocols) {
		c.refuseJoin(t, r, fmt.Errorf("%w: no offered protocol is supported by all members of group %q",
			messages.ErrInconsistentProtocol, g.id))
		return
	}
	m, id, err := con.joiningMember(r, uniqueID)
	switch {
	case err != nil:
		c.refuseJoin(t, r, err)
		return
	case id == "":
		c.reply(t, &groups.Joined{
			Err:        messages.ErrMemberIDRequired,
			Generation: -1,
			Member:     r.ClientID + "-" + uniqueID,
		})
		return
	case m == nil && len(con.members) >= c.config.ConsumerSizeMax:
		c.refuseJoin(t, r, fmt.Errorf("%w: group %q has %d members", messages.ErrGroupFull, g.id, len(con.members)))
		return
	case m != nil && m.id != id:
		m = c.replaceMember(g, m, id)
	}
	info := classicInfo(r.Instance, r.ClientID, r.ClientHost, r.SessionMillis, r.RebalanceMillis, r.Protocols, sub)
	changed := c.updateMember(g, m, id, info, nil, now)
	m = con.getOrCreateMember(id)
	c.reconcileMember(now, g, m, changed, partitionsOf(sub.Owned, c.topics), true)
	m.expires = c.wakeBy(now + int64(r.SessionMillis))
	m.rejoinBy = c.wakeBy(now + int64(r.RebalanceMillis))
	c.replyWhenStored(g, t, &groups.Joined{
		Generation:   m.epoch,
		ProtocolType: consumerType,
		Protocol:     r.Protocols[0].Name,
		Member:       id,
	})
}

// supportsAny reports whether one of the protocols is supported by all classic members.
func (con *consumer) supportsAny(protocols []groups.Protocol) bool {
	return slices.ContainsFunc(protocols, func(p groups.Protocol) bool {
		for _, m := range con.members {
			hasSameName := func(q groups.Protocol) bool { return q.Name == p.Name }
			if m.usesClassicProtocol() && !slices.ContainsFunc(m.info.Classic.Protocols, hasSameName) {
				return false
			}
		}
		return true
	})
}

// joiningMember returns the member that sent a JoinGroup, or nil for a new member, and the ID that
// the member will have. An empty ID means that the caller must respond with MEMBER_ID_REQUIRED.
func (con *consumer) joiningMember(r groups.Join, uniqueID string) (*consumerMember, string, error) {
	if r.Instance == "" {
		m := con.members[r.Member]
		switch {
		case r.Member != "":
			return m, r.Member, nil
		case r.NeedsID:
			return nil, "", nil
		default:
			return nil, r.ClientID + "-" + uniqueID, nil
		}
	}
	m := con.members[con.statics[r.Instance]]
	switch {
	case m == nil && r.Member != "":
		return nil, "", fmt.Errorf("%w: no member with group.instance.id %q", messages.ErrUnknownMember, r.Instance)
	case m == nil:
		return nil, r.Instance + "-" + uniqueID, nil
	case r.Member == "" && !m.usesClassicProtocol() && m.epoch != groups.EpochStaticLeave:
		return nil, "", fmt.Errorf("%w: member %s has group.instance.id %q",
			messages.ErrUnreleasedInstance, m.id, r.Instance)
	case r.Member == "":
		return m, r.Instance + "-" + uniqueID, nil
	case m.id != r.Member:
		return nil, "", fencedInstanceError(r.Instance)
	}
	return m, m.id, nil
}

// classicSender returns the classic member that sent a request, after checking its generation.
func (con *consumer) classicSender(w groups.Sender) (*consumerMember, error) {
	if err := checkInstance(con.statics, w.Member, w.Instance); err != nil {
		return nil, err
	}
	m := con.members[w.Member]
	switch {
	case m == nil || !m.usesClassicProtocol():
		return nil, messages.ErrUnknownMember
	case w.Generation != m.epoch:
		return nil, fmt.Errorf("%w: got %d, expected %d", messages.ErrIllegalGeneration, w.Generation, m.epoch)
	}
	return m, nil
}

// syncConsumer responds to SyncGroup with the member's current assignment.
func (c *Core) syncConsumer(now int64, t Ticket, g *group, r groups.Sync) {
	con := g.consumer
	m, err := con.classicSender(r.Sender)
	switch {
	case err != nil:
	case r.ProtocolType != nil && *r.ProtocolType != consumerType, r.Protocol != nil &&
		*r.Protocol != m.info.Classic.Protocols[0].Name:
		err = fmt.Errorf("%w: expected %s", messages.ErrInconsistentProtocol, m.info.Classic.Protocols[0].Name)
	case con.epoch > m.epoch && m.stage != groups.StageUnrevoked:
		c.startRejoinTimeout(now, m)
		err = messages.ErrRebalanceInProgress
	}
	if err != nil {
		c.reply(t, &groups.Synced{Err: err})
		return
	}
	m.rejoinBy = 0
	m.expires = c.wakeBy(now + int64(m.info.Classic.SessionMillis))
	c.replyWhenStored(g, t, &groups.Synced{
		ProtocolType: consumerType,
		Protocol:     m.info.Classic.Protocols[0].Name,
		Assignment:   c.encodeAssignment(m),
	})
}

// startRejoinTimeout starts the member's rebalance timeout, unless it is already running.
func (c *Core) startRejoinTimeout(now int64, m *consumerMember) {
	if m.rejoinBy == 0 {
		m.rejoinBy = c.wakeBy(now + int64(m.info.RebalanceMillis))
	}
}

// heartbeatClassicMember handles Heartbeat. It returns REBALANCE_IN_PROGRESS if the member must
// rejoin to revoke or receive partitions.
func (c *Core) heartbeatClassicMember(now int64, g *group, r groups.Heartbeat) error {
	con := g.consumer
	m, err := con.classicSender(r.Sender)
	if err != nil {
		return err
	}
	m.expires = c.wakeBy(now + int64(m.info.Classic.SessionMillis))
	isOutdated := m.epoch < con.epoch || c.topicsChanged(con)
	mustRevoke := m.stage == groups.StageUnrevoked
	if isOutdated || mustRevoke || (m.stage == groups.StageUnreleased && !con.awaitsRelease(m)) {
		c.startRejoinTimeout(now, m)
		return messages.ErrRebalanceInProgress
	}
	return nil
}

// topicsChanged reports whether the metadata of the subscribed topics has changed since the group
// epoch was last bumped. It does not bump the epoch; the next JoinGroup does.
func (c *Core) topicsChanged(con *consumer) bool {
	if con.topicsVersion == c.topics.Version() {
		return false
	}
	if c.topicsHash(con) != con.hash {
		return true
	}
	// Remember that this version of the topic metadata has been checked, unless the group has regex
	// subscriptions. A new topic may match a regex, and refreshRegexes looks for new topics only
	// while the two versions differ.
	if len(con.regexes) == 0 {
		con.topicsVersion = c.topics.Version()
	}
	return false
}

// awaitsRelease reports whether another member still owns a partition of m's target assignment.
func (con *consumer) awaitsRelease(m *consumerMember) bool {
	return slices.ContainsFunc(con.targets[m.id], func(p partition) bool { return !con.isAvailableTo(p, m.id) })
}

// leaveConsumerGroup handles LeaveGroup, which admin clients also use to remove members of either
// protocol.
func (c *Core) leaveConsumerGroup(now int64, t Ticket, g *group, r groups.Leave) {
	con := g.consumer
	out := &groups.Left{Members: make([]error, len(r.Members))}
	var gone []*consumerMember
	for i, l := range r.Members {
		m := con.members[l.Member]
		if l.Member == "" && l.Instance != "" {
			m = con.members[con.statics[l.Instance]] // Admin clients send only the instance ID.
		}
		switch {
		case m == nil || slices.Contains(gone, m):
			out.Members[i] = messages.ErrUnknownMember
		case l.Member != "" && l.Instance != "" && con.statics[l.Instance] != m.id:
			out.Members[i] = fencedInstanceError(l.Instance)
		default:
			gone = append(gone, m)
		}
	}
	if len(gone) > 0 {
		c.removeMembers(now, g, gone...)
	}
	c.replyWhenStored(g, t, out)
}
