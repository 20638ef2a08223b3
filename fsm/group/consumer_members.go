package group

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/groups"
)

// leaveConsumer handles a heartbeat with a negative member epoch, by which a member leaves the
// group. On success it sends the response. If it returns an error, the caller must send the
// response.
func (c *Core) leaveConsumer(now int64, t Ticket, g *group, r groups.ConsumerHeartbeat) error {
	if g == nil || g.consumer == nil {
		return notConsumerGroup(g, r)
	}
	con := g.consumer
	m := con.members[r.Member]
	if r.Instance != "" {
		m = con.members[con.statics[r.Instance]]
	}
	switch {
	case m == nil:
		return fmt.Errorf("%w: member %s of group %q", messages.ErrUnknownMember, r.Member, r.Group)
	case m.id != r.Member:
		return fmt.Errorf("%w: member %s now owns group.instance.id %q", messages.ErrFencedInstance, m.id, r.Instance)
	case r.Epoch == groups.EpochStaticLeave:
		s := assignmentState{
			epoch:    groups.EpochStaticLeave,
			previous: m.epoch,
			stage:    groups.StageStable,
			assigned: m.assigned,
		}
		m.revokeBy = 0
		c.applyAndQueue(g, s.toRecord(g.id, m.id))
	default:
		c.removeMembers(now, g, m)
	}
	c.replyWhenStored(g, t, &groups.ConsumerHeartbeatResponse{Member: r.Member, Epoch: r.Epoch})
	return nil
}

// removeMembers removes members and bumps the group epoch. Their partitions are reassigned on
// later heartbeats.
func (c *Core) removeMembers(now int64, g *group, gone ...*consumerMember) {
	con := g.consumer
	for _, m := range gone {
		c.applyAndQueue(g, memberTombstones(g.id, m.id)...)
	}
	if c.downgradeToClassicProtocol(now, g) {
		return
	}
	c.dropUnusedRegexes(g)
	c.applyAndQueue(g, g.epochRecord(con.epoch+1, c.topicsHash(con)))
	// A member's heartbeat normally brings the target assignment's epoch up to the group epoch. No
	// member is left, so do that here.
	if len(con.members) == 0 {
		c.applyAndQueue(g, g.targetEpochRecord(con.epoch, now))
	}
}

func memberTombstones(group, member string) []groups.Record {
	return []groups.Record{
		{Group: group, Member: member, Kind: groups.KindCurrent, Tombstone: true},
		{Group: group, Member: member, Kind: groups.KindTarget, Tombstone: true},
		{Group: group, Member: member, Kind: groups.KindConsumerMember, Tombstone: true},
	}
}

// tombstones returns the records that delete a consumer group but keep its offsets.
func (con *consumer) tombstones(group string) []groups.Record {
	var out []groups.Record
	for _, m := range con.sortedMembers() {
		out = append(out, memberTombstones(group, m.id)...)
	}
	for _, pattern := range sortedKeys(con.regexes) {
		out = append(out, groups.Record{Group: group, Pattern: pattern, Kind: groups.KindRegex, Tombstone: true})
	}
	return append(out,
		groups.Record{Group: group, Kind: groups.KindTargetEpoch, Tombstone: true},
		groups.Record{Group: group, Kind: groups.KindConsumer, Tombstone: true})
}

// replaceMember transfers a static member's assignment to its new member ID without a rebalance
// (KIP-848, "Static membership").
func (c *Core) replaceMember(g *group, previous *consumerMember, id string) *consumerMember {
	con := g.consumer
	info := previous.info
	target := con.targets[previous.id]
	s := assignmentState{stage: groups.StageStable, assigned: previous.assigned}
	c.applyAndQueue(g, memberTombstones(g.id, previous.id)...)
	c.applyAndQueue(g,
		groups.Record{Group: g.id, Member: id, Kind: groups.KindConsumerMember, ConsumerMember: &info},
		g.targetRecord(id, target),
		s.toRecord(g.id, id))
	return con.members[id]
}

// tickConsumer removes the members whose session or rebalance timeout has expired.
func (c *Core) tickConsumer(now int64, g *group) {
	var gone []*consumerMember
	for _, m := range g.consumer.sortedMembers() {
		missedRevocation := m.revokeBy != 0 && m.revokeBy <= now
		missedRejoin := m.rejoinBy != 0 && m.rejoinBy <= now
		if m.expires <= now || missedRevocation || missedRejoin {
			gone = append(gone, m)
		}
	}
	if len(gone) > 0 {
		c.removeMembers(now, g, gone...)
		c.flushRecords(g)
	}
}

func (c *Core) scheduleConsumerDeadlines(con *consumer) {
	for _, m := range con.members {
		c.wakeBy(m.expires)
		if m.revokeBy != 0 {
			c.wakeBy(m.revokeBy)
		}
		if m.rejoinBy != 0 {
			c.wakeBy(m.rejoinBy)
		}
	}
}

// sessionTimeoutOf returns a member's session timeout in milliseconds.
func (c *Core) sessionTimeoutOf(g *group, m *consumerMember) int64 {
	if m.usesClassicProtocol() {
		return int64(m.info.Classic.SessionMillis)
	}
	return c.config.consumerConfigFor(g.id).Session
}

// startConsumerTimeouts starts the timeouts of the members restored from the log.
func (c *Core) startConsumerTimeouts(now int64, g *group) {
	for _, m := range g.consumer.members {
		m.expires = c.wakeBy(now + c.sessionTimeoutOf(g, m))
		if m.stage == groups.StageUnrevoked {
			m.revokeBy = c.wakeBy(now + int64(m.info.RebalanceMillis))
		}
	}
}

// describeConsumer handles ConsumerGroupDescribe.
func (c *Core) describeConsumer(t Ticket, r groups.DescribeConsumer) {
	g := c.groups[r.Group]
	if g == nil || g.consumer == nil {
		text := fmt.Errorf("%w: group %s", messages.ErrUnknownGroup, r.Group)
		if g != nil {
			text = fmt.Errorf("%w: group %s is not a consumer group", messages.ErrUnknownGroup, r.Group)
		}
		c.reply(t, &groups.ConsumerDescribed{Err: text, State: Dead.String()})
		return
	}
	con := g.consumer
	out := &groups.ConsumerDescribed{
		State:       con.state(),
		Epoch:       con.epoch,
		TargetEpoch: con.targetEpoch,
		Assignor:    con.preferredAssignor(c.config.Assignors),
	}
	for _, m := range con.sortedMembers() {
		out.Members = append(out.Members, groups.ConsumerDescribedMember{
			ConsumerMember: m.info, Member: m.id, Epoch: m.epoch,
			Assigned: topicPartitions(m.owned().sorted()), Target: topicPartitions(con.targets[m.id]),
		})
	}
	c.replyWhenStored(g, t, out)
}

// validateConsumerCommit checks that a member may commit offsets. An older member epoch is
// accepted if the member has owned every committed partition since that epoch (KIP-1251).
func (c *Core) validateConsumerCommit(con *consumer, r groups.Commit) error {
	w := r.Sender
	if w.Generation < 0 && w.Member == "" && len(con.members) == 0 {
		return nil
	}
	m := con.members[w.Member]
	switch {
	case m == nil:
		return fmt.Errorf("%w: group %q has no member %q", messages.ErrUnknownMember, w.Group, w.Member)
	case w.Instance != "" && m.info.Instance != "" && con.statics[w.Instance] != m.id:
		return fencedInstanceError(w.Instance)
	case r.PreMemberEpoch && !m.usesClassicProtocol():
		return fmt.Errorf("%w: the consumer protocol requires OffsetCommit version 9 or later",
			messages.ErrUnsupportedVersion)
	case w.Generation == m.epoch:
		return nil
	case m.usesClassicProtocol():
		return fmt.Errorf("%w: got %d, expected %d", messages.ErrIllegalGeneration, w.Generation, m.epoch)
	case w.Generation > m.epoch:
		return fmt.Errorf("%w: got %d, expected %d", messages.ErrStaleMemberEpoch, w.Generation, m.epoch)
	}
	for _, p := range r.Positions {
		id, _, _ := c.topics.Topic(p.Topic)
		at := partition{id, p.Partition}
		since, has := m.assigned[at]
		if !has {
			since, has = m.revoking[at]
		}
		if !has || w.Generation < since {
			return fmt.Errorf("%w: got %d, expected %d, and the member has not owned %s-%d since that epoch",
				messages.ErrStaleMemberEpoch, w.Generation, m.epoch, p.Topic, p.Partition)
		}
	}
	return nil
}

// validateFetch checks the member ID and epoch of an OffsetFetch, if it has them.
func (con *consumer) validateFetch(r groups.Fetch) error {
	if r.Member == "" && r.Epoch < 0 {
		return nil
	}
	m := con.members[r.Member]
	switch {
	case m == nil:
		return fmt.Errorf("%w: %q", messages.ErrUnknownMember, r.Member)
	case m.epoch != r.Epoch:
		return fmt.Errorf("%w: got %d, expected %d", messages.ErrStaleMemberEpoch, r.Epoch, m.epoch)
	}
	return nil
}
