package group

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/groups"
)

func (c *Core) renewSession(now int64, m *member) {
	wait := m.sessionTimeout
	if m.isNew && m.join != 0 {
		wait = newMemberTimeout
	}
	m.expires = c.wakeBy(now + wait)
}

// handleLeaveGroup handles LeaveGroup for both group protocols.
func (c *Core) handleLeaveGroup(now int64, t Ticket, r groups.Leave) {
	if g := c.groups[r.Group]; g != nil && g.consumer != nil {
		c.leaveConsumerGroup(now, t, g, r)
		return
	}
	c.reply(t, c.leaveClassicGroup(now, r))
}

// validateSender returns the classic group and the member that sent a request. It fails if either
// is unknown or if the request's generation is not the group's.
func (c *Core) validateSender(w groups.Sender) (*group, *member, error) {
	if w.Group == "" {
		return nil, nil, messages.ErrInvalidGroupID
	}
	g := c.groups[w.Group]
	if g == nil {
		return nil, nil, messages.ErrUnknownMember
	}
	m, err := g.findMember(w.Member, w.Instance)
	if err == nil && w.Generation != g.generation {
		err = fmt.Errorf("%w: got %d, expected %d", messages.ErrIllegalGeneration, w.Generation, g.generation)
	}
	return g, m, err
}

// handleSyncGroup handles SyncGroup. The group becomes Stable once the leader's assignment is stored.
func (c *Core) handleSyncGroup(now int64, t Ticket, r groups.Sync) {
	if g := c.groups[r.Group]; g != nil && g.consumer != nil {
		c.syncConsumer(now, t, g, r)
		return
	}
	g, m, err := c.validateSender(r.Sender)
	switch {
	case err != nil:
	case r.ProtocolType != nil && *r.ProtocolType != g.protocolType, r.Protocol != nil && *r.Protocol != g.protocol:
		err = fmt.Errorf("%w: expected protocol %s of type %s",
			messages.ErrInconsistentProtocol, g.protocol, g.protocolType)
	case g.state == PreparingRebalance:
		err = messages.ErrRebalanceInProgress
	case g.state == Stable:
		m.synced = true
		c.renewSession(now, m)
		c.reply(t, g.syncResponse(m))
		return
	case g.state == CompletingRebalance:
		c.replyToSync(m, &groups.Synced{Err: messages.ErrRebalanceInProgress}) // Fail any earlier SyncGroup.
		m.sync = t
		m.synced = true
		c.renewSession(now, m)
		if m.id == g.leader && !g.assigning {
			c.storeAssignment(g, r.Assignments)
		}
		return
	default:
		err = messages.ErrUnknownMember
	}
	c.reply(t, &groups.Synced{Err: err})
}

func (g *group) syncResponse(m *member) *groups.Synced {
	return &groups.Synced{ProtocolType: g.protocolType, Protocol: g.protocol, Assignment: m.assignment}
}

// storeAssignment stores the leader's assignment and then sends the SyncGroup responses.
func (c *Core) storeAssignment(g *group, assignments map[string][]byte) {
	given := map[string][]byte{}
	for id := range g.members {
		given[id] = assignments[id]
	}
	g.assigning = true
	generation := g.generation
	since := g.since
	c.emitWrite(write{records: []groups.Record{g.toRecord(given)}, groups: []*group{g}, then: func(now int64) {
		isSameRebalance := g.state == CompletingRebalance && g.generation == generation && g.since == since
		if !isSameRebalance || !g.assigning {
			return // Another rebalance began during the write.
		}
		g.assigning = false
		g.setState(Stable, now)
		for _, m := range g.sortedMembers() {
			m.assignment = given[m.id]
			if m.sync != 0 {
				c.replyToSync(m, g.syncResponse(m))
				c.renewSession(now, m)
			}
		}
	}})
}

func (c *Core) handleHeartbeat(now int64, r groups.Heartbeat) error {
	if g := c.groups[r.Group]; g != nil && g.consumer != nil {
		return c.heartbeatClassicMember(now, g, r)
	}
	g, m, err := c.validateSender(r.Sender)
	if err != nil {
		return err
	}
	switch g.state {
	case PreparingRebalance:
		c.renewSession(now, m)
		return messages.ErrRebalanceInProgress
	case CompletingRebalance, Stable:
		c.renewSession(now, m)
		return nil
	case Empty, Dead:
	}
	return messages.ErrUnknownMember
}

func (c *Core) leaveClassicGroup(now int64, r groups.Leave) *groups.Left {
	if r.Group == "" {
		return &groups.Left{Err: messages.ErrInvalidGroupID}
	}
	out := &groups.Left{Members: make([]error, len(r.Members))}
	g := c.groups[r.Group]
	gone := false
	for i, l := range r.Members {
		if g == nil {
			out.Members[i] = messages.ErrUnknownMember
			continue
		}
		id := l.Member
		if id == "" && l.Instance != "" {
			id = g.statics[l.Instance]
		}
		if _, ok := g.pending[id]; ok && l.Instance == "" {
			delete(g.pending, id)
			gone = true
			continue
		}
		m, err := g.findMember(id, l.Instance)
		if err != nil {
			out.Members[i] = err
			continue
		}
		c.removeClassicMember(g, m)
		gone = true
	}
	if gone {
		c.rebalanceAfterLeave(now, g)
	}
	return out
}

// removeClassicMember deletes a member and fails its pending requests.
func (c *Core) removeClassicMember(g *group, m *member) {
	c.replyToJoin(m, &groups.Joined{Err: messages.ErrUnknownMember, Generation: -1, Member: m.id})
	c.replyToSync(m, &groups.Synced{Err: messages.ErrUnknownMember})
	delete(g.members, m.id)
	if m.instance != "" && g.statics[m.instance] == m.id {
		delete(g.statics, m.instance)
	}
	if g.leader == m.id {
		g.leader = ""
		if left := g.sortedMembers(); len(left) > 0 {
			g.leader = left[0].id
		}
	}
	m.expires = noWake
}

// rebalanceAfterLeave starts or completes a rebalance after members were removed.
func (c *Core) rebalanceAfterLeave(now int64, g *group) {
	switch g.state {
	case PreparingRebalance, CompletingRebalance, Stable:
		c.prepareRebalance(now, g)
	case Empty, Dead:
		c.removeIfUnused(g)
	}
}
