package group

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/wire"
)

// Migration says in which directions a group with members may switch protocols.
type Migration int8

// The values of group.consumer.migration.policy.
const (
	MigrateNever Migration = iota + 1
	MigrateUp              // Only from the classic to the consumer protocol.
	MigrateDown            // Only from the consumer to the classic protocol.
	MigrateBoth
)

// String returns the policy's configuration value.
func (m Migration) String() string {
	switch m {
	case MigrateNever:
		return "disabled"
	case MigrateUp:
		return "upgrade"
	case MigrateDown:
		return "downgrade"
	case MigrateBoth:
		return "bidirectional"
	default:
		return "unknown"
	}
}

// ParseMigration parses a policy. An unknown value yields the default, MigrateBoth.
func ParseMigration(s string) Migration {
	for _, m := range []Migration{MigrateNever, MigrateUp, MigrateDown} {
		if m.String() == s {
			return m
		}
	}
	return MigrateBoth
}

// createConsumerGroup creates a consumer-protocol group, or converts the classic group that has the same
// ID.
func (c *Core) createConsumerGroup(now int64, r groups.ConsumerHeartbeat) (*group, error) {
	g := c.getOrCreate(r.Group)
	if len(g.members) > 0 {
		if err := c.validateUpgrade(g); err != nil {
			return nil, err
		}
		c.upgradeToConsumerProtocol(now, g)
		return g, nil
	}
	if g.stored {
		c.applyAndQueue(g, groups.Record{Group: g.id, Kind: groups.KindGroup, Tombstone: true})
	}
	g.resetClassic()
	g.consumer = newConsumer()
	return g, nil
}

// resetClassic clears the group's classic-protocol state.
func (g *group) resetClassic() {
	clear(g.members)
	clear(g.statics)
	clear(g.pending)
	g.state = Empty
	g.since = -1
	g.protocolType = ""
	g.protocol = ""
	g.generation = 0
	g.leader = ""
	g.joinBy = 0
	g.syncBy = 0
	g.delay = delayNone
	g.assigning = false
}

func (c *Core) validateUpgrade(g *group) error {
	refuse := func(why string) error {
		return fmt.Errorf("%w: classic group %q can't become a consumer group: %s", messages.ErrUnknownGroup, g.id, why)
	}
	switch {
	case c.config.Migration != MigrateUp && c.config.Migration != MigrateBoth:
		return refuse("the migration policy doesn't allow it")
	case g.protocolType != consumerType:
		return refuse("its members are not consumers")
	case len(g.members) >= c.config.ConsumerSizeMax:
		return refuse("it has too many members")
	}
	for _, m := range g.members {
		if _, ok := wire.DecodeSubscription(m.protocols[0].Metadata); !ok {
			return refuse("the subscription of member " + m.id + " can't be read")
		}
	}
	return nil
}

// upgradeToConsumerProtocol converts a classic group with members to the consumer protocol. The
// members keep their assignments and continue to send classic requests.
func (c *Core) upgradeToConsumerProtocol(now int64, g *group) {
	con := newConsumer()
	generation := g.generation
	members := g.sortedMembers()
	for _, m := range members {
		c.replyToJoin(m, &groups.Joined{Err: messages.ErrRebalanceInProgress, Generation: -1, Member: m.id})
		c.replyToSync(m, &groups.Synced{Err: messages.ErrRebalanceInProgress})
	}
	assignments := g.decodeAssignments(c.topics)
	c.applyAndQueue(g, groups.Record{Group: g.id, Kind: groups.KindGroup, Tombstone: true})
	g.resetClassic()
	g.consumer = con
	for _, m := range members {
		sub, _ := wire.DecodeSubscription(m.protocols[0].Metadata)
		info := classicInfo(m.instance, m.clientID, m.host, int32(m.sessionTimeout),
			int32(m.rebalanceTimeout), m.protocols, sub)
		s := assignmentState{
			epoch:    generation,
			previous: generation,
			stage:    groups.StageStable,
			assigned: partitionEpochs{},
		}
		for _, p := range assignments[m.id] {
			s.assigned[p] = generation
		}
		c.applyAndQueue(g,
			groups.Record{Group: g.id, Member: m.id, Kind: groups.KindConsumerMember, ConsumerMember: &info},
			g.targetRecord(m.id, s.assigned.sorted()),
			s.toRecord(g.id, m.id))
		con.members[m.id].expires = c.wakeBy(now + m.sessionTimeout)
	}
	c.applyAndQueue(g, g.targetEpochRecord(generation, now), g.epochRecord(generation, c.topicsHash(con)))
}

// decodeAssignments returns each member's partitions. If the leader assigned a partition twice,
// the older member keeps it.
func (g *group) decodeAssignments(topics Topics) map[string][]partition {
	out := map[string][]partition{}
	taken := map[partition]struct{}{}
	for _, m := range g.sortedMembers() {
		assigned, ok := wire.DecodeAssignment(m.assignment)
		if !ok {
			continue
		}
		for p := range partitionsOf(assigned, topics) {
			if _, ok := taken[p]; !ok {
				taken[p] = struct{}{}
				out[m.id] = append(out[m.id], p)
			}
		}
	}
	return out
}

// partitionsOf converts topic names to IDs and drops partitions that do not exist.
func partitionsOf(named []groups.Partitions, topics Topics) partitionEpochs {
	out := partitionEpochs{}
	for _, t := range named {
		id, count, ok := topics.Topic(t.Topic)
		for _, n := range t.Partitions {
			if ok && n >= 0 && n < count {
				out[partition{id, n}] = 0
			}
		}
	}
	return out
}

func classicInfo(
	instance, clientID, host string, session, rebalance int32, protocols []groups.Protocol, sub wire.Subscription,
) groups.ConsumerMember {
	return groups.ConsumerMember{
		Instance: instance, Rack: sub.Rack, ClientID: clientID, ClientHost: host, RebalanceMillis: rebalance,
		Topics:  slices.Compact(slices.Sorted(slices.Values(sub.Topics))),
		Classic: &groups.ClassicMember{SessionMillis: session, Protocols: protocols},
	}
}

// encodeAssignment returns a member's assignment in the classic wire format.
func (c *Core) encodeAssignment(m *consumerMember) []byte {
	sub, _ := wire.DecodeSubscription(m.info.Classic.Protocols[0].Metadata)
	var out []groups.Partitions
	for _, t := range topicPartitions(m.assigned.sorted()) {
		if name, ok := c.topics.Name(t.Topic); ok {
			out = append(out, groups.Partitions{Topic: name, Partitions: t.Partitions})
		}
	}
	return wire.EncodeAssignment(sub.Version, out)
}

// downgradeToClassicProtocol converts a group that has only classic members back to the classic
// protocol and triggers a rebalance. It returns false if that is not possible.
func (c *Core) downgradeToClassicProtocol(now int64, g *group) bool {
	con := g.consumer
	mayDowngrade := c.config.Migration == MigrateDown || c.config.Migration == MigrateBoth
	if !mayDowngrade || len(con.members) == 0 || len(con.members) > c.config.SizeMax {
		return false
	}
	next := newGroup(g.id)
	for _, m := range con.sortedMembers() {
		if !m.usesClassicProtocol() {
			return false
		}
		c.seq++
		next.members[m.id] = &member{
			id: m.id, instance: m.info.Instance, clientID: m.info.ClientID, host: m.info.ClientHost,
			sessionTimeout: int64(m.info.Classic.SessionMillis), rebalanceTimeout: int64(m.info.RebalanceMillis),
			protocols: m.info.Classic.Protocols, assignment: c.encodeAssignment(m), seq: c.seq, synced: true,
		}
	}
	protocol := next.selectProtocol()
	if protocol == "" {
		return false
	}
	epoch := con.epoch
	c.applyAndQueue(g, con.tombstones(g.id)...)
	g.members = next.members
	g.protocolType = consumerType
	g.protocol = protocol
	g.generation = epoch
	for _, m := range g.sortedMembers() {
		if m.instance != "" {
			g.statics[m.instance] = m.id
		}
		if g.leader == "" {
			g.leader = m.id
		}
		c.renewSession(now, m)
	}
	g.setState(Stable, now)
	c.applyAndQueue(g, g.toRecord(nil))
	c.flushRecords(g)
	c.prepareRebalance(now, g)
	return true
}
