package group

import "kagami/messages/groups"

// Approximate sizes in memory, in bytes, without the contents of strings and byte slices.
const (
	groupBytes     = 1024
	memberBytes    = 512
	offsetBytes    = 160
	partitionBytes = 64 // a partition in an assignment
	nameBytes      = 32 // an element of a list of topics or protocols
)

// assignmentBytesFree is the size up to which a classic member's assignment does not count as growth,
// so that existing groups can rebalance at the memory limit.
const assignmentBytesFree = 1024

// Bytes returns the approximate memory use of all groups, in bytes.
func (c *Core) Bytes() int {
	size := 0
	for _, g := range c.groups {
		size += g.size()
	}
	return size
}

// Growth returns about how many bytes handling req adds to [Core.Bytes]. The result is 0 or less for a
// request that only replaces state, such as a commit of existing offsets or the rejoin of a member.
func (c *Core) Growth(req groups.Request) int {
	g := c.groups[req.GroupID()]
	overhead := 0
	if g == nil {
		g = &group{}
		overhead = groupBytes + len(req.GroupID())
	}
	if growth := g.growth(req); growth > 0 {
		return overhead + growth
	}
	return 0
}

func (g *group) growth(req groups.Request) (n int) {
	switch r := req.(type) {
	case groups.Join:
		return memberSize(r.Member, r.Instance, r.ClientID, r.ProtocolType) +
			protocolsSize(r.Protocols) - g.sizeOfMember(r.Member, r.Instance)
	case groups.Sync:
		for id, m := range g.members {
			n += len(r.Assignments[id]) - max(len(m.assignment), assignmentBytesFree)
		}
	case groups.ConsumerHeartbeat:
		if r.Epoch >= 0 {
			n = memberSize(r.Member, r.Instance, r.ClientID, r.Rack) +
				namesSize(r.Topics) - g.sizeOfMember(r.Member, r.Instance)
		}
	case groups.ShareHeartbeat:
		if r.Epoch >= 0 {
			n = memberSize(r.Member, r.ClientID, r.Rack) + namesSize(r.Topics) - g.sizeOfMember(r.Member, "")
		}
	case groups.AlterShare:
		for _, t := range r.Add {
			n += sharePartitionsSize(r.Group, t)
		}
	case groups.Commit:
		for _, p := range r.Positions {
			n += g.offsetGrowth(p, r.Txn != nil)
		}
	case groups.Follow:
		for _, p := range r.Positions {
			n += g.offsetGrowth(p.Position, false)
		}
	}
	return n
}

// offsetGrowth returns the growth from committing an offset. The first pending transactional offset
// of a partition counts as replacing the committed one.
func (g *group) offsetGrowth(p groups.Position, inTxn bool) int {
	key := offsetKey{p.Topic, p.Partition}
	if old, ok := g.offsets[key]; ok && (!inTxn || !g.hasPendingTxnOffset(key)) {
		return max(0, len(p.Metadata)-len(old.Metadata))
	}
	return offsetBytes + len(p.Topic) + len(p.Metadata)
}

// sizeOfMember returns the size of a member, or 0 if the group does not have it.
func (g *group) sizeOfMember(id, instance string) int {
	if static, ok := g.statics[instance]; ok {
		id = static
	}
	if m := g.members[id]; m != nil {
		return memberSize(m.id, m.instance, m.clientID, g.protocolType) + protocolsSize(m.protocols) + len(m.assignment)
	}
	if g.consumer != nil {
		if static, ok := g.consumer.statics[instance]; ok {
			id = static
		}
		if m := g.consumer.members[id]; m != nil {
			size := memberSize(m.id, m.info.Instance, m.info.ClientID, m.info.Rack, m.info.Regex) +
				namesSize(m.info.Topics)
			if m.info.Classic != nil {
				size += len(consumerType) + protocolsSize(m.info.Classic.Protocols)
			}
			return size + partitionBytes*(len(m.assigned)+len(m.revoking)+len(g.consumer.targets[id]))
		}
	}
	if g.share != nil {
		if m := g.share.members[id]; m != nil {
			return memberSize(m.ID, m.ClientID, m.Rack) + namesSize(m.Topics) +
				partitionBytes*(len(m.Assigned)+len(m.target))
		}
	}
	return 0
}

func (g *group) size() int {
	size := groupBytes + len(g.id) + offsetsSize(g.offsets)
	for _, offsets := range g.txns {
		size += offsetsSize(offsets)
	}
	for id := range g.pending {
		size += memberSize(id)
	}
	for id := range g.members {
		size += g.sizeOfMember(id, "")
	}
	if g.consumer != nil {
		for id := range g.consumer.members {
			size += g.sizeOfMember(id, "")
		}
		for _, r := range g.consumer.regexes {
			size += namesSize(r.Topics)
		}
	}
	if g.share != nil {
		for id := range g.share.members {
			size += g.sizeOfMember(id, "")
		}
		for _, t := range g.share.topics {
			size += sharePartitionsSize(g.id, t)
		}
	}
	return size
}

// sharePartitionsSize includes the state that the share coordinator keeps for each partition.
func sharePartitionsSize(group string, t groups.ShareTopic) int {
	return len(t.Partitions) * (offsetBytes + len(group))
}

func offsetsSize(offsets map[offsetKey]groups.Offset) (size int) {
	for key, o := range offsets {
		size += offsetBytes + len(key.topic) + len(o.Metadata)
	}
	return size
}

func memberSize(fields ...string) int { return memberBytes + namesSize(fields) }

func namesSize(names []string) (size int) {
	for _, name := range names {
		size += nameBytes + len(name)
	}
	return size
}

func protocolsSize(protocols []groups.Protocol) (size int) {
	for _, p := range protocols {
		size += nameBytes + len(p.Name) + len(p.Metadata)
	}
	return size
}
