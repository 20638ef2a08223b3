package group

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
)

// handleJoinGroup handles JoinGroup. The response usually waits until the next generation starts.
func (c *Core) handleJoinGroup(now int64, t Ticket, uniqueID string, r groups.Join) {
	if err := c.checkJoin(r); err != nil {
		c.refuseJoin(t, r, err)
		return
	}
	g := c.groups[r.Group]
	if g != nil && g.consumer != nil {
		if len(g.consumer.members) > 0 {
			c.joinConsumer(now, t, uniqueID, g, r)
			return
		}
		// Convert the empty consumer-protocol group to a classic group.
		c.applyAndQueue(g, g.consumer.tombstones(g.id)...)
		c.flushRecords(g)
	}
	if g == nil {
		if r.Member != "" {
			c.refuseJoin(t, r, messages.ErrUnknownMember)
			return
		}
		g = c.getOrCreate(r.Group)
		g.since = now
	}
	switch {
	case c.isGroupFull(g, r.Member):
		c.refuseJoin(t, r, fmt.Errorf("%w: group %q has %d members", messages.ErrGroupFull, g.id, len(g.members)))
	case !g.supportsAny(r.ProtocolType, r.Protocols):
		c.refuseJoin(t, r, fmt.Errorf("%w: no offered protocol is supported by all members of group %q",
			messages.ErrInconsistentProtocol, g.id))
	case r.Member == "":
		c.joinNewMember(now, g, t, uniqueID, r)
	default:
		c.joinKnownMember(now, g, t, r)
	}
	c.removeIfUnused(g)
}

// protocolsMax limits the protocols of a member, because selecting one takes quadratic time.
const protocolsMax = 32

func (c *Core) checkJoin(r groups.Join) error {
	switch s := int64(r.SessionMillis); {
	case r.Group == "":
		return messages.ErrInvalidGroupID
	case len(r.Protocols) > protocolsMax:
		return fmt.Errorf("%w: a member can offer at most %d protocols", messages.ErrInconsistentProtocol, protocolsMax)
	case s < c.config.SessionMin || s > c.config.SessionMax:
		return fmt.Errorf("%w: %d ms is not between %d and %d",
			messages.ErrInvalidSessionTimeout, s, c.config.SessionMin, c.config.SessionMax)
	}
	return nil
}

func (c *Core) refuseJoin(t Ticket, r groups.Join, err error) {
	c.reply(t, &groups.Joined{Err: err, Generation: -1, Member: r.Member})
}

// isGroupFull reports whether the group has no room for the member. During a rebalance, only the members
// that have already rejoined count.
func (c *Core) isGroupFull(g *group, id string) bool {
	switch {
	case g.members[id] != nil && (g.state != PreparingRebalance || g.members[id].join != 0):
		return false
	case g.state == Empty:
		return false
	case g.state == PreparingRebalance:
		n := 0
		for _, m := range g.members {
			if m.join != 0 {
				n++
			}
		}
		return n >= c.config.SizeMax
	default:
		return len(g.members) >= c.config.SizeMax
	}
}

func (c *Core) joinNewMember(now int64, g *group, t Ticket, uniqueID string, r groups.Join) {
	id := r.ClientID + "-" + uniqueID
	if r.Instance != "" {
		id = r.Instance + "-" + uniqueID
		if old, ok := g.statics[r.Instance]; ok {
			c.replaceStaticMember(now, g, t, old, id, r)
			return
		}
	} else if r.NeedsID {
		g.pending[id] = c.wakeBy(now + int64(r.SessionMillis))
		c.reply(t, &groups.Joined{Err: messages.ErrMemberIDRequired, Generation: -1, Member: id})
		return
	}
	c.addMember(now, g, t, id, r)
}

// addMember adds a new member and triggers a rebalance.
func (c *Core) addMember(now int64, g *group, t Ticket, id string, r groups.Join) {
	c.seq++
	m := &member{id: id, instance: r.Instance, seq: c.seq, isNew: true}
	if len(g.members) == 0 {
		g.protocolType = r.ProtocolType
	}
	g.members[id] = m
	if m.instance != "" {
		g.statics[m.instance] = id
	}
	delete(g.pending, id)
	if g.state == PreparingRebalance && g.delay != delayNone {
		g.delay = delayExtend
	}
	c.awaitJoin(now, g, m, t, r)
	c.prepareRebalance(now, g)
}

// awaitJoin updates a member and delays its JoinGroup response until the next generation starts.
func (c *Core) awaitJoin(now int64, g *group, m *member, t Ticket, r groups.Join) {
	// Fail any earlier JoinGroup.
	c.replyToJoin(m, &groups.Joined{Err: messages.ErrRebalanceInProgress, Generation: -1, Member: m.id})
	m.clientID = r.ClientID
	m.host = r.ClientHost
	m.protocols = r.Protocols
	m.sessionTimeout = int64(r.SessionMillis)
	m.rebalanceTimeout = int64(r.RebalanceMillis)
	m.join = t
	c.renewSession(now, m)
	if g.members[g.leader] == nil {
		g.leader = m.id
	}
}

func (c *Core) joinKnownMember(now int64, g *group, t Ticket, r groups.Join) {
	if _, ok := g.pending[r.Member]; ok && r.Instance == "" {
		c.addMember(now, g, t, r.Member, r)
		return
	}
	m, err := g.findMember(r.Member, r.Instance)
	if err != nil {
		c.refuseJoin(t, r, err)
		return
	}
	same := sameProtocols(m.protocols, r.Protocols)
	switch {
	case g.state == CompletingRebalance && same, g.state == Stable && same && m.id != g.leader:
		// The member sent the same JoinGroup again, probably because it missed the response. Repeat
		// the response without a rebalance.
		c.renewSession(now, m)
		c.reply(t, g.joinResponse(m))
	case g.state == PreparingRebalance, g.state == CompletingRebalance, g.state == Stable:
		c.awaitJoin(now, g, m, t, r)
		c.prepareRebalance(now, g)
	default:
		c.refuseJoin(t, r, messages.ErrUnknownMember)
	}
}

// findMember returns the member with the given ID. If instance is set, findMember fails unless that
// group.instance.id belongs to the member.
func (g *group) findMember(id, instance string) (*member, error) {
	if err := checkInstance(g.statics, id, instance); err != nil {
		return nil, err
	}
	if m := g.members[id]; m != nil {
		return m, nil
	}
	return nil, messages.ErrUnknownMember
}

// checkInstance fails if instance is set and statics does not map it to the member ID.
func checkInstance(statics map[string]string, id, instance string) error {
	switch known, ok := statics[instance]; {
	case instance == "":
	case !ok:
		return fmt.Errorf("%w: no member with group.instance.id %q", messages.ErrUnknownMember, instance)
	case known != id:
		return fencedInstanceError(instance)
	}
	return nil
}

func fencedInstanceError(instance string) error {
	return fmt.Errorf("%w: another member now owns group.instance.id %q", messages.ErrFencedInstance, instance)
}

func (g *group) joinResponse(m *member) *groups.Joined {
	out := &groups.Joined{
		Generation:   g.generation,
		ProtocolType: g.protocolType,
		Protocol:     g.protocol,
		Leader:       g.leader,
		Member:       m.id,
	}
	if m.id == g.leader {
		for _, other := range g.sortedMembers() {
			out.Members = append(out.Members, groups.JoinedMember{
				Member:   other.id,
				Instance: other.instance,
				Metadata: other.metadata(g.protocol),
			})
		}
	}
	return out
}

func (c *Core) replyToJoin(m *member, a *groups.Joined) {
	c.reply(m.join, a)
	m.join = 0
}

func (c *Core) replyToSync(m *member, a *groups.Synced) {
	c.reply(m.sync, a)
	m.sync = 0
}

// replaceStaticMember gives a restarted static member a new member ID and fences the old one. A stable
// group does not rebalance unless its protocol changes (KIP-345).
func (c *Core) replaceStaticMember(now int64, g *group, t Ticket, old, id string, r groups.Join) {
	leader := g.leader
	previous := g.members[old]
	fenced := fencedInstanceError(r.Instance)
	c.replyToJoin(previous, &groups.Joined{Err: fenced, Generation: -1, Member: old})
	c.replyToSync(previous, &groups.Synced{Err: fenced})
	m := *previous
	m.id = id
	delete(g.members, old)
	g.members[id] = &m
	g.statics[r.Instance] = id
	if leader == old {
		g.leader = id
	}
	c.awaitJoin(now, g, &m, t, r)
	if g.state != Stable || g.selectProtocol() != g.protocol {
		c.prepareRebalance(now, g)
		return
	}
	generation := g.generation
	c.emitWrite(write{records: []groups.Record{g.toRecord(nil)}, groups: []*group{g}, then: func(now int64) {
		if g.state != Stable || g.generation != generation || m.join != t {
			return // A rebalance began or the member left during the write.
		}
		c.replyToJoin(&m, g.staticRejoinResponse(&m, leader, r.SupportsSkipAssignment))
		c.renewSession(now, &m)
	}})
}

// staticRejoinResponse returns the JoinGroup response for a static member that rejoins without a
// rebalance. If the member is the leader, it must not compute a new assignment, so the response
// sets SkipAssignment (KIP-814). Older clients get the old leader ID instead and act as followers.
func (g *group) staticRejoinResponse(m *member, leaderBefore string, maySkip bool) *groups.Joined {
	out := g.joinResponse(m)
	if maySkip {
		out.SkipAssignment = m.id == g.leader
		return out
	}
	out.Leader = leaderBefore
	out.Members = nil
	return out
}

// prepareRebalance moves the group to PreparingRebalance, unless it is already there, and starts the next generation if
// all members have rejoined.
func (c *Core) prepareRebalance(now int64, g *group) {
	switch g.state {
	case PreparingRebalance:
		c.maybeCompleteJoin(now, g)
		return
	case CompletingRebalance:
		for _, m := range g.sortedMembers() {
			m.assignment = nil
			c.replyToSync(m, &groups.Synced{Err: messages.ErrRebalanceInProgress})
		}
	case Empty, Stable, Dead:
	}
	g.syncBy = 0
	g.assigning = false
	g.delay = delayNone
	wait := g.rebalanceTimeout()
	if g.state == Empty {
		g.delay = delayRunning
		g.delayLeft = max(0, wait-c.config.InitialDelay)
		wait = c.config.InitialDelay
	}
	g.joinBy = c.wakeBy(now + wait)
	g.setState(PreparingRebalance, now)
	c.maybeCompleteJoin(now, g)
}

// maybeCompleteJoin starts the next generation if all members have rejoined and the initial delay
// is not running.
func (c *Core) maybeCompleteJoin(now int64, g *group) {
	awaitsPending := len(g.pending) > 0 && len(g.members) > 0
	if g.state != PreparingRebalance || g.delay != delayNone || awaitsPending {
		return
	}
	for _, m := range g.members {
		if m.join == 0 {
			return
		}
	}
	c.startGeneration(now, g)
}

// onJoinTimeout extends the initial delay if new members have joined. Otherwise it removes the
// dynamic members that did not rejoin and starts the next generation.
func (c *Core) onJoinTimeout(now int64, g *group) {
	if g.delay == delayExtend && g.delayLeft > 0 {
		wait := min(c.config.InitialDelay, g.delayLeft)
		g.delay = delayRunning
		g.delayLeft = g.delayLeft - wait
		g.joinBy = c.wakeBy(now + wait)
		return
	}
	for _, m := range g.sortedMembers() {
		if m.join == 0 && m.instance == "" {
			c.removeClassicMember(g, m)
		}
	}
	if !slices.ContainsFunc(g.sortedMembers(), func(m *member) bool { return m.join != 0 }) && len(g.members) > 0 {
		// Keep waiting: only static members remain, and none has rejoined yet.
		g.joinBy = c.wakeBy(now + max(1, g.rebalanceTimeout()))
		return
	}
	c.startGeneration(now, g)
}

// startGeneration selects the leader and protocol and sends the JoinGroup responses. Static
// members stay in the group even if they have not rejoined.
func (c *Core) startGeneration(now int64, g *group) {
	g.generation++
	g.delay = delayNone
	if len(g.members) == 0 {
		g.protocol = ""
		g.leader = ""
		g.setState(Empty, now)
		c.emitWrite(write{records: []groups.Record{g.toRecord(nil)}, groups: []*group{g}})
		return
	}
	if m := g.members[g.leader]; m == nil || m.join == 0 {
		for _, m := range g.sortedMembers() {
			if m.join != 0 {
				g.leader = m.id
				break
			}
		}
	}
	g.protocol = g.selectProtocol()
	g.setState(CompletingRebalance, now)
	g.assigning = false
	for _, m := range g.sortedMembers() {
		c.replyToJoin(m, g.joinResponse(m))
		m.isNew = false
		m.synced = false
		c.renewSession(now, m)
	}
	g.syncBy = c.wakeBy(now + g.rebalanceTimeout())
}
