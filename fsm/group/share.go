package group

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
)

// share is a share group (KIP-932).
type share struct {
	epoch   int32
	hash    int64
	topics  map[messages.TopicID]groups.ShareTopic // the partitions for which the group has state
	members map[string]*shareMember

	// The remaining fields are not persisted.
	changed       bool  // the members' targets must be recomputed
	topicsVersion int64 // the Topics.Version from which they were computed
	uninitialized []groups.ShareTopic
}

func (s *share) sortedTopics() []groups.ShareTopic {
	out := slices.AppendSeq([]groups.ShareTopic{}, maps.Values(s.topics))
	slices.SortFunc(out, func(a, b groups.ShareTopic) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	return out
}

func (s *share) partitionCount() (n int) {
	for _, t := range s.topics {
		n += len(t.Partitions)
	}
	return n
}

func (c *Core) applyShare(r groups.Record) {
	g := c.groups[r.Group]
	if r.Tombstone && (g == nil || g.share == nil) {
		return
	}
	if g = c.getOrCreate(r.Group); g.share == nil {
		g.share = &share{topics: map[messages.TopicID]groups.ShareTopic{}, members: map[string]*shareMember{}}
	}
	s := g.share
	switch {
	case r.Share != nil:
		s.epoch = r.Share.Epoch
		s.hash = r.Share.Hash
	case r.Kind == groups.KindShare:
		g.share = nil
		c.removeIfUnused(g)
	case r.ShareMember != nil:
		if s.members[r.Member] == nil {
			c.seq++
			s.members[r.Member] = &shareMember{ShareMember: groups.ShareMember{ID: r.Member}, seq: c.seq}
		}
		s.members[r.Member].ShareMemberInfo = *r.ShareMember
	case r.Kind == groups.KindShareMember:
		delete(s.members, r.Member)
	case r.Tombstone:
		clear(s.topics)
	default:
		clear(s.topics)
		for _, t := range r.SharePartitions.Topics {
			s.topics[t.ID] = t
		}
	}
	s.changed = len(s.members) > 0 || r.Kind == groups.KindShareMember
}

// handleShare processes a request for a share group. Requests that are meant for another group
// type, such as JoinGroup, get the same errors as in Kafka.
func (c *Core) handleShare(now int64, t Ticket, g *group, req groups.Request) {
	other := fmt.Errorf("%w: group %s is a share group", messages.ErrUnknownGroup, g.id)
	switch r := req.(type) {
	case groups.LookupShare:
		described := &groups.LookupShareResponse{
			State:  g.share.state(),
			Epoch:  g.share.epoch,
			Topics: g.share.sortedTopics(),
		}
		for _, m := range g.share.sortedMembers() {
			described.Members = append(described.Members, m.ShareMember)
		}
		c.reply(t, described)
	case groups.ShareHeartbeat:
		c.shareHeartbeat(now, t, r)
	case groups.AlterShare:
		c.afterWrites(g.id, func() {
			if g.share != nil && len(g.share.members) > 0 && len(r.Add) == 0 {
				c.reply(t, &groups.Done{Err: g.share.checkEmpty(g.id)})
				return
			}
			c.alterShare(t, r)
		})
	case groups.Delete:
		c.afterWrites(g.id, func() { c.deleteShare(t, g.id) })
	case groups.LookupOffsets:
		c.reply(t, &groups.LookupOffsetsResponse{
			Type:  groups.TypeShare,
			State: g.share.state(),
			Live:  len(g.share.members) > 0,
		})
	case groups.Fetch:
		c.reply(t, (*group)(nil).fetchOffsets(r)) // Share groups have no committed offsets.
	case groups.Heartbeat:
		c.reply(t, &groups.Done{Err: messages.ErrUnknownMember})
	case groups.Describe:
		c.reply(t, &groups.Described{Err: other, State: Dead.String()})
	case groups.Join:
		c.reply(t, groups.ErrorResponse(req,
			fmt.Errorf("%w: group %s is a share group", messages.ErrInconsistentProtocol, g.id)))
	default:
		c.reply(t, groups.ErrorResponse(req, other))
	}
}

// notShareError returns the error for a group that is missing or has another type.
func (c *Core) notShareError(id string) error {
	if c.groups[id] != nil {
		return fmt.Errorf("%w: group %s is not a share group", messages.ErrUnknownGroup, id)
	}
	return fmt.Errorf("%w: group %s not found", messages.ErrUnknownGroup, id)
}

// alterShare adds partitions to a share group or removes topics from it, creating the group if
// needed.
func (c *Core) alterShare(t Ticket, r groups.AlterShare) {
	g := c.groups[r.Group]
	isOtherType := g != nil && g.share == nil
	staysAbsent := g == nil && len(r.Add) == 0
	if isOtherType || staysAbsent {
		c.reply(t, &groups.Done{Err: c.notShareError(r.Group)})
		return
	}
	updated := share{topics: map[messages.TopicID]groups.ShareTopic{}}
	var records []groups.Record
	if g == nil {
		records = append(records, groups.Record{
			Group: r.Group,
			Kind:  groups.KindShare,
			Share: &groups.ShareGroup{Epoch: 1},
		})
	} else {
		maps.Copy(updated.topics, g.share.topics)
	}
	for _, id := range r.Remove {
		delete(updated.topics, id)
	}
	for _, add := range r.Add {
		all := slices.Concat(updated.topics[add.ID].Partitions, add.Partitions)
		slices.Sort(all)
		add.Partitions = slices.Compact(all)
		updated.topics[add.ID] = add
	}
	if g != nil && sameShare(g.share.topics, updated.topics) {
		c.reply(t, &groups.Done{})
		return
	}
	records = append(records, groups.Record{
		Group:           r.Group,
		Kind:            groups.KindSharePartitions,
		SharePartitions: &groups.SharePartitions{Topics: updated.sortedTopics()},
	})
	c.storeShare(t, c.getOrCreate(r.Group), records)
}

// storeShare writes a share group's records and responds once they are durable. It applies the
// records in memory at once, so that a concurrent join cannot create a group of another type with
// the same ID.
func (c *Core) storeShare(t Ticket, g *group, records []groups.Record) {
	for _, r := range records {
		c.applyShare(r)
	}
	c.emitWrite(write{
		records: records,
		applied: true,
		groups:  []*group{g},
		then:    func(int64) { c.reply(t, &groups.Done{}) },
	})
}

func sameShare(a, b map[messages.TopicID]groups.ShareTopic) bool {
	return maps.EqualFunc(a, b, func(x, y groups.ShareTopic) bool {
		return x.Name == y.Name && slices.Equal(x.Partitions, y.Partitions)
	})
}

func (c *Core) deleteShare(t Ticket, id string) {
	g := c.groups[id]
	if g == nil || g.share == nil {
		c.reply(t, &groups.Done{Err: c.notShareError(id)})
		return
	}
	if err := g.share.checkEmpty(id); err != nil {
		c.reply(t, &groups.Done{Err: err})
		return
	}
	c.storeShare(t, g, []groups.Record{
		{Group: id, Kind: groups.KindSharePartitions, Tombstone: true},
		{Group: id, Kind: groups.KindShare, Tombstone: true},
	})
}

// removeDeletedShareTopics removes deleted topics from a share group.
func (c *Core) removeDeletedShareTopics(g *group, exists func(topic string) bool) {
	var gone []messages.TopicID
	for id, t := range g.share.topics {
		if !exists(t.Name) {
			gone = append(gone, id)
		}
	}
	if len(gone) > 0 {
		c.alterShare(0, groups.AlterShare{Group: g.id, Remove: gone})
	}
}
