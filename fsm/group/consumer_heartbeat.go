package group

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/groups"
)

// consumerHeartbeat handles ConsumerGroupHeartbeat (KIP-848). Members use it to join, leave,
// change their subscription and receive their assignment.
func (c *Core) consumerHeartbeat(now int64, t Ticket, uniqueID string, r groups.ConsumerHeartbeat) {
	if r.Member == "" && r.Epoch == groups.EpochJoin {
		r.Member = uniqueID
	}
	if err := c.validateHeartbeat(r); err != nil {
		c.rejectHeartbeat(t, r, err)
		return
	}
	g := c.groups[r.Group]
	if g != nil && g.classicWrites > 0 {
		g.afterClassicWrites = append(g.afterClassicWrites, func(now int64) {
			c.consumerHeartbeat(now, t, uniqueID, r)
		})
		return
	}
	if r.Epoch < 0 {
		c.rejectHeartbeat(t, r, c.leaveConsumer(now, t, g, r))
		return
	}
	if r.Epoch == groups.EpochJoin && (g == nil || g.consumer == nil) {
		var err error
		if g, err = c.createConsumerGroup(now, r); err != nil {
			c.rejectHeartbeat(t, r, err)
			return
		}
	}
	if g == nil || g.consumer == nil {
		c.rejectHeartbeat(t, r, notConsumerGroup(g, r))
		return
	}
	m, err := g.consumer.heartbeatSender(r)
	if err == nil && m == nil && len(g.consumer.members) >= c.config.ConsumerSizeMax {
		err = fmt.Errorf("%w: group %q has %d members", messages.ErrGroupFull, g.id, len(g.consumer.members))
	}
	if err != nil {
		c.rejectHeartbeat(t, r, err)
		c.flushRecords(g)
		return
	}
	c.applyHeartbeat(now, t, g, m, r)
}

// notConsumerGroup returns the error for a heartbeat from an existing member when g is nil or a
// classic group.
//
// Offset sync creates a mirrored group as a classic group, and the source's members keep sending
// heartbeats after a failover. Kafka would return GROUP_ID_NOT_FOUND, which is fatal in the Java
// client and librdkafka. UNKNOWN_MEMBER_ID makes them rejoin and fetch the mirrored offsets.
func notConsumerGroup(g *group, r groups.ConsumerHeartbeat) error {
	if g != nil && len(g.offsets) > 0 {
		return fmt.Errorf("%w: member %s of group %q", messages.ErrUnknownMember, r.Member, r.Group)
	}
	return fmt.Errorf("%w: consumer group %q", messages.ErrUnknownGroup, r.Group)
}

// rejectHeartbeat sends an error response. It does nothing if err is nil.
func (c *Core) rejectHeartbeat(t Ticket, r groups.ConsumerHeartbeat, err error) {
	if err != nil {
		c.reply(t, &groups.ConsumerHeartbeatResponse{Err: err, Member: r.Member, Epoch: r.Epoch})
	}
}

func (c *Core) validateHeartbeat(r groups.ConsumerHeartbeat) error {
	refuse := func(text string) error { return fmt.Errorf("%w: %s", messages.ErrInvalidRequest, text) }
	hasSubscription := r.Topics != nil || (r.Regex != nil && *r.Regex != "")
	switch {
	case r.Group == "":
		return refuse("GroupId can't be empty")
	case r.Member == "":
		return refuse("MemberId can't be empty")
	case r.Epoch < groups.EpochStaticLeave:
		return refuse(fmt.Sprintf("MemberEpoch %d is invalid", r.Epoch))
	case r.Epoch == groups.EpochStaticLeave && r.Instance == "":
		return refuse("InstanceId can't be null")
	case r.Epoch < 0:
		return nil
	case r.Assignor != nil && *r.Assignor != "" && !slices.Contains(c.config.Assignors, *r.Assignor):
		return fmt.Errorf("%w: ServerAssignor %s is not one of %s",
			messages.ErrUnsupportedAssignor, *r.Assignor, strings.Join(c.config.Assignors, ", "))
	case r.Epoch == groups.EpochJoin && r.RebalanceMillis < 0:
		return refuse("RebalanceTimeoutMs must be provided in first request")
	case r.Epoch == groups.EpochJoin && (r.Owned == nil || len(r.Owned) > 0):
		return refuse("TopicPartitions must be empty when (re-)joining")
	case r.Epoch == groups.EpochJoin && !hasSubscription:
		return refuse("SubscribedTopicNames or SubscribedTopicRegex must be set in first request")
	case r.Regex != nil && *r.Regex != "":
		_, err := compileRegex(*r.Regex)
		return err
	}
	return nil
}

// heartbeatSender returns the member that sent a heartbeat, or nil for a new member. A static
// member that rejoins with a new member ID is returned with its old ID.
func (con *consumer) heartbeatSender(r groups.ConsumerHeartbeat) (*consumerMember, error) {
	joins := r.Epoch == groups.EpochJoin
	if r.Instance != "" {
		m := con.members[con.statics[r.Instance]]
		switch {
		case m == nil && joins:
			return con.members[r.Member], nil
		case m == nil:
			return nil, fmt.Errorf("%w: no member with group.instance.id %q", messages.ErrUnknownMember, r.Instance)
		case joins && m.id != r.Member && m.epoch != groups.EpochStaticLeave && !m.usesClassicProtocol():
			return nil, fmt.Errorf("%w: member %s has group.instance.id %q",
				messages.ErrUnreleasedInstance, m.id, r.Instance)
		case joins:
			return m, nil
		case m.id != r.Member:
			return nil, fmt.Errorf("%w: member %s now owns group.instance.id %q",
				messages.ErrFencedInstance, m.id, r.Instance)
		}
		return m, m.checkEpoch(r)
	}
	m := con.members[r.Member]
	switch {
	case joins:
		return m, nil
	case m == nil:
		return nil, fmt.Errorf("%w: member %s of group %q", messages.ErrUnknownMember, r.Member, r.Group)
	}
	return m, m.checkEpoch(r)
}

// checkEpoch returns an error unless the heartbeat carries the member's current epoch. The response
// with that epoch may have been lost, so the previous epoch is also accepted if every partition
// that the heartbeat reports as owned is still assigned to the member.
func (m *consumerMember) checkEpoch(r groups.ConsumerHeartbeat) error {
	isPreviousEpoch := r.Epoch < m.epoch && r.Epoch == m.previous
	switch {
	case r.Epoch == m.epoch:
		return nil
	case isPreviousEpoch && r.Owned != nil && newPartitionEpochs(r.Owned, 0).isSubsetOf(m.assigned):
		return nil
	default:
		return fmt.Errorf("%w: got %d, expected %d; the member must revoke its partitions and rejoin",
			messages.ErrFencedMemberEpoch, r.Epoch, m.epoch)
	}
}

// applyHeartbeat applies a validated heartbeat and responds. m is nil for a new member.
func (c *Core) applyHeartbeat(now int64, t Ticket, g *group, m *consumerMember, r groups.ConsumerHeartbeat) {
	con := g.consumer
	if m != nil && m.id != r.Member {
		m = c.replaceMember(g, m, r.Member)
	}
	subscribed := c.updateMember(g, m, r.Member, mergeMemberInfo(m, r), r.Visible, now)
	if m == nil {
		m = con.getOrCreateMember(r.Member)
	}
	before := m.assignmentState
	c.reconcileMember(now, g, m, subscribed, newPartitionEpochs(r.Owned, 0), r.Owned != nil)
	m.rejoinBy = 0
	m.expires = c.wakeBy(now + c.config.consumerConfigFor(g.id).Session)
	response := &groups.ConsumerHeartbeatResponse{
		Member:         m.id,
		Epoch:          m.epoch,
		IntervalMillis: int32(c.config.consumerConfigFor(g.id).Interval),
	}
	hasAllFields := r.RebalanceMillis >= 0 && r.Owned != nil && (r.Topics != nil || r.Regex != nil)
	full := r.Epoch == groups.EpochJoin || hasAllFields
	if full || !before.assigned.sameKeys(m.assigned) {
		response.Assigned = topicPartitions(m.assigned.sorted())
	}
	c.replyWhenStored(g, t, response)
}

// mergeMemberInfo applies a heartbeat to a member's metadata. Heartbeats omit the fields that have
// not changed.
func mergeMemberInfo(m *consumerMember, r groups.ConsumerHeartbeat) groups.ConsumerMember {
	info := groups.ConsumerMember{RebalanceMillis: -1}
	if m != nil {
		info = m.info
	}
	info.Classic = nil
	info.ClientID = r.ClientID
	info.ClientHost = r.ClientHost
	info.Instance = cmp.Or(r.Instance, info.Instance)
	info.Rack = cmp.Or(r.Rack, info.Rack)
	if r.RebalanceMillis >= 0 {
		info.RebalanceMillis = r.RebalanceMillis
	}
	if r.Topics != nil {
		info.Topics = slices.Compact(slices.Sorted(slices.Values(r.Topics)))
	}
	if r.Regex != nil {
		info.Regex = *r.Regex
	}
	if r.Assignor != nil {
		info.Assignor = *r.Assignor
	}
	return info
}

// updateMember stores a member's metadata if it changed, and reports whether the change affects
// the target assignment.
func (c *Core) updateMember(
	g *group, m *consumerMember, id string, info groups.ConsumerMember, visible func(string) bool, now int64,
) bool {
	con := g.consumer
	// The member is unchanged, so return before the costly scans of all members below.
	if m != nil && sameInfo(m.info, info) {
		if con.topicsVersion != c.topics.Version() {
			c.refreshRegexes(now, g, visible)
		}
		return false
	}
	subscribed := true
	assignor := con.preferredAssignor(c.config.Assignors)
	if m != nil {
		subscribed = m.info.Regex != info.Regex || !slices.Equal(m.info.Topics, info.Topics)
	}
	c.applyAndQueue(g, groups.Record{Group: g.id, Member: id, Kind: groups.KindConsumerMember, ConsumerMember: &info})
	c.refreshRegexes(now, g, visible)
	return subscribed || con.preferredAssignor(c.config.Assignors) != assignor
}

func sameInfo(a, b groups.ConsumerMember) bool {
	return a.Instance == b.Instance && a.Rack == b.Rack && a.ClientID == b.ClientID && a.ClientHost == b.ClientHost &&
		a.Regex == b.Regex && a.RebalanceMillis == b.RebalanceMillis && a.Assignor == b.Assignor &&
		slices.Equal(a.Topics, b.Topics) && sameClassic(a.Classic, b.Classic)
}

func sameClassic(a, b *groups.ClassicMember) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.SessionMillis == b.SessionMillis && sameProtocols(a.Protocols, b.Protocols)
}

// reconcileMember updates the group epoch and target assignment if needed, and then moves the member one
// step towards its target.
func (c *Core) reconcileMember(
	now int64, g *group, m *consumerMember, changed bool, owned partitionEpochs, known bool,
) {
	con := g.consumer
	if changed || con.topicsVersion != c.topics.Version() {
		hash := c.topicsHash(con)
		con.topicsVersion = c.topics.Version()
		if changed || hash != con.hash {
			c.applyAndQueue(g, g.epochRecord(con.epoch+1, hash))
		}
	}
	// The group's first member does not wait for the assignment interval.
	first := len(con.members) == 1 && m.epoch == groups.EpochJoin
	if con.epoch > con.targetEpoch && (first || now >= con.targetAt+c.config.consumerConfigFor(g.id).Assignment) {
		c.updateTarget(now, g)
	}
	next := m.reconcile(goal{
		epoch:  con.targetEpoch,
		target: con.targets[m.id],
		free:   func(p partition) bool { return con.isAvailableTo(p, m.id) },
	}, owned, known)
	if !next.equal(m.assignmentState) {
		c.applyAndQueue(g, next.toRecord(g.id, m.id))
	}
	switch {
	case m.stage != groups.StageUnrevoked:
		m.revokeBy = 0
	case m.revokeBy == 0:
		m.revokeBy = c.wakeBy(now + int64(m.info.RebalanceMillis))
	}
}

// updateTarget computes and stores a new target assignment.
func (c *Core) updateTarget(now int64, g *group) {
	con := g.consumer
	members := con.sortedMembers()
	s := assignmentSpec{topics: map[messages.TopicID]int32{}}
	for _, m := range members {
		sm := specMember{id: m.id, instance: m.info.Instance, current: con.targets[m.id]}
		for _, name := range con.subscription(m) {
			if id, partitions, ok := c.topics.Topic(name); ok {
				s.topics[id] = partitions
				sm.topics = append(sm.topics, id)
			}
		}
		slices.SortFunc(sm.topics, func(a, b messages.TopicID) int { return slices.Compare(a[:], b[:]) })
		s.members = append(s.members, sm)
	}
	for i, target := range s.assign(con.preferredAssignor(c.config.Assignors)) {
		id := members[i].id
		if previous, ok := con.targets[id]; !ok || !slices.Equal(previous, target) {
			c.applyAndQueue(g, g.targetRecord(id, target))
		}
	}
	c.applyAndQueue(g, g.targetEpochRecord(con.epoch, now))
}

// applyAndQueue applies records in memory and queues them for the next flushRecords. Applying them
// before they are durable is safe, because responses wait for the write and a failed write
// discards the Core.
func (c *Core) applyAndQueue(g *group, records ...groups.Record) {
	g.queuedRecords = append(g.queuedRecords, records...)
	for _, r := range records {
		c.Apply(r)
	}
}

// replyWhenStored writes the group's queued records and sends the response once they are durable.
func (c *Core) replyWhenStored(g *group, t Ticket, a groups.Response) {
	c.flushRecords(g)
	if w := c.inFlight[g.lastFlush]; w != nil {
		w.replies = append(w.replies, Reply{Ticket: t, Response: a})
		return
	}
	c.reply(t, a)
}

// flushRecords emits one write with the records that applyAndQueue has collected for the group.
func (c *Core) flushRecords(g *group) {
	if len(g.queuedRecords) == 0 {
		return
	}
	c.emitWrite(write{records: g.queuedRecords, groups: []*group{g}, applied: true})
	g.queuedRecords = nil
	g.lastFlush = c.lastWriteID
}
