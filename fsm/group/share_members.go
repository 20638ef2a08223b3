package group

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/groups"
)

// shareSubscriptionBytesMax keeps a member's record small enough for one append.
const shareSubscriptionBytesMax = 256 << 10

// shareMember is a member of a share group. Its epoch and assignment are not persisted, because no
// partition is exclusive to it. After a coordinator change its epoch is 0, and its next heartbeat is
// accepted with any epoch.
type shareMember struct {
	groups.ShareMember
	seq      int64 // orders the members by when they joined
	previous int32 // the epoch before Epoch
	expires  int64 // when the session times out, in Unix milliseconds
	target   []groups.TopicPartitions
}

func (s *share) state() string {
	if len(s.members) == 0 {
		return Empty.String()
	}
	return Stable.String()
}

func (s *share) sortedMembers() []*shareMember {
	return slices.SortedFunc(maps.Values(s.members), func(a, b *shareMember) int { return cmp.Compare(a.seq, b.seq) })
}

// checkEmpty returns an error if the group has members.
func (s *share) checkEmpty(id string) error {
	if len(s.members) > 0 {
		return fmt.Errorf("%w: share group %s has %s",
			messages.ErrNonEmptyGroup, id, plural.Count(len(s.members), "member"))
	}
	return nil
}

func validateShareHeartbeat(r groups.ShareHeartbeat) error {
	problem := ""
	size := len(r.Rack)
	for _, name := range r.Topics {
		size += len(name) + 1
	}
	switch {
	case r.Group == "":
		problem = "GroupId can't be empty"
	case r.Member == "":
		problem = "MemberId can't be empty"
	case len(r.Member) > groups.ShareMemberIDMax:
		problem = fmt.Sprintf("MemberId can't have more than %d characters", groups.ShareMemberIDMax)
	case size > shareSubscriptionBytesMax:
		problem = fmt.Sprintf("SubscribedTopicNames and RackId can't have more than %d bytes in total",
			shareSubscriptionBytesMax)
	case r.Epoch < groups.EpochLeave:
		problem = fmt.Sprintf("MemberEpoch %d is invalid", r.Epoch)
	case r.Epoch == groups.EpochJoin && len(r.Topics) == 0:
		problem = "SubscribedTopicNames must be set in first request"
	default:
		return nil
	}
	return fmt.Errorf("%w: %s", messages.ErrInvalidRequest, problem)
}

// shareHeartbeat handles ShareGroupHeartbeat (KIP-932). The first member creates the group.
func (c *Core) shareHeartbeat(now int64, t Ticket, r groups.ShareHeartbeat) {
	g := c.groups[r.Group]
	err := validateShareHeartbeat(r)
	if err == nil && g == nil && r.Epoch == groups.EpochJoin {
		g = c.getOrCreate(r.Group)
		c.applyAndQueue(g, groups.Record{Group: g.id, Kind: groups.KindShare, Share: &groups.ShareGroup{Epoch: 1}})
	}
	if err == nil && (g == nil || g.share == nil) {
		err = c.notShareError(r.Group)
	}
	if err == nil {
		err = c.checkShareSender(g.share, r)
	}
	if err != nil {
		c.reply(t, groups.ErrorResponse(r, err))
		return
	}
	if r.Epoch == groups.EpochLeave {
		c.removeShareMember(g, r.Member)
		c.assignShares(g)
		c.replyWhenStored(g, t, &groups.ShareHeartbeatResponse{Epoch: groups.EpochLeave})
		return
	}
	s := g.share
	config := c.config.shareConfigFor(g.id)
	m := c.updateShareMember(g, r)
	m.expires = c.wakeBy(now + config.Session)
	c.assignShares(g)
	response := &groups.ShareHeartbeatResponse{
		Epoch:          s.epoch,
		IntervalMillis: int32(config.Interval),
		Uninitialized:  s.uninitialized,
	}
	for _, topic := range s.uninitialized {
		if _, known := s.topics[topic.ID]; known {
			response.Added = append(response.Added, topic)
		}
	}
	if r.Epoch == groups.EpochJoin || m.Epoch == 0 {
		// Have the states of the known partitions checked too. A deletion that was in flight on the
		// previous coordinator may have removed them.
		response.Uninitialized = slices.Concat(s.sortedTopics(), s.uninitialized)
	}
	if r.Topics != nil || r.Epoch != s.epoch {
		response.Assigned = m.target
	}
	m.Assigned = m.target
	if m.Epoch != s.epoch {
		m.previous = r.Epoch
		m.Epoch = s.epoch
	}
	c.replyWhenStored(g, t, response)
}

func (c *Core) checkShareSender(s *share, r groups.ShareHeartbeat) error {
	m := s.members[r.Member]
	switch {
	case m == nil && r.Epoch != groups.EpochJoin:
		return fmt.Errorf("%w: member %s of group %q", messages.ErrUnknownMember, r.Member, r.Group)
	case m == nil && len(s.members) >= c.config.ShareSizeMax:
		return fmt.Errorf("%w: group %q has %d members", messages.ErrGroupFull, r.Group, len(s.members))
	case r.Epoch > 0 && m.Epoch > 0 && r.Epoch != m.Epoch && r.Epoch != m.previous:
		// The response with the current epoch may have been lost.
		return fmt.Errorf("%w: got %d, expected %d; the member must rejoin",
			messages.ErrFencedMemberEpoch, r.Epoch, m.Epoch)
	}
	return nil
}

// updateShareMember returns the sender of a heartbeat, and stores it if it is new or has changed.
func (c *Core) updateShareMember(g *group, r groups.ShareHeartbeat) *shareMember {
	var old groups.ShareMemberInfo
	if m := g.share.members[r.Member]; m != nil {
		old = m.ShareMemberInfo
	}
	info := groups.ShareMemberInfo{
		Rack:       cmp.Or(r.Rack, old.Rack),
		ClientID:   r.ClientID,
		ClientHost: r.ClientHost,
		Topics:     old.Topics,
	}
	if r.Topics != nil {
		info.Topics = slices.Compact(slices.Sorted(slices.Values(r.Topics)))
	}
	if info.Rack != old.Rack || info.ClientID != old.ClientID || info.ClientHost != old.ClientHost ||
		!slices.Equal(info.Topics, old.Topics) {
		c.applyAndQueue(g, groups.Record{
			Group:       g.id,
			Kind:        groups.KindShareMember,
			Member:      r.Member,
			ShareMember: &info,
		})
	}
	return g.share.members[r.Member]
}

func (c *Core) removeShareMember(g *group, id string) {
	c.applyAndQueue(g, groups.Record{Group: g.id, Kind: groups.KindShareMember, Member: id, Tombstone: true})
}

// assignShares recomputes the members' targets if the members or the topics have changed. Every
// partition gets at least one subscriber, and every subscriber at least one partition of the topic.
// Only partitions that have share state are assigned; the others are noted in s.uninitialized.
func (c *Core) assignShares(g *group) {
	s := g.share
	if !s.changed && s.topicsVersion == c.topics.Version() {
		return
	}
	subscribers := map[string][]*shareMember{}
	previous := map[*shareMember][]groups.TopicPartitions{}
	for _, m := range s.sortedMembers() {
		previous[m] = m.target
		m.target = []groups.TopicPartitions{}
		for _, name := range m.Topics {
			subscribers[name] = append(subscribers[name], m)
		}
	}
	s.uninitialized = nil
	turn := 0 // continues across topics, so that small topics go to different members
	for _, name := range sortedKeys(subscribers) {
		id, count, _ := c.topics.Topic(name)
		ready := s.topics[id].Partitions
		members := subscribers[name]
		missing := groups.ShareTopic{ID: id, Name: name}
		for p := range count {
			if _, found := slices.BinarySearch(ready, p); !found {
				missing.Partitions = append(missing.Partitions, p)
			}
		}
		if len(missing.Partitions) > 0 {
			s.uninitialized = append(s.uninitialized, missing)
		}
		for i := 0; len(ready) > 0 && i < max(len(ready), len(members)); i++ {
			m := members[turn%len(members)]
			m.target = appendPartition(m.target, partition{id, ready[i%len(ready)]})
			turn++
		}
	}
	for m, before := range previous {
		s.changed = s.changed || !slices.EqualFunc(before, m.target, func(a, b groups.TopicPartitions) bool {
			return a.Topic == b.Topic && slices.Equal(a.Partitions, b.Partitions)
		})
	}
	if s.changed {
		c.applyAndQueue(g, groups.Record{
			Group: g.id,
			Kind:  groups.KindShare,
			Share: &groups.ShareGroup{Epoch: s.epoch + 1, Hash: s.hash},
		})
	}
	s.changed = false
	s.topicsVersion = c.topics.Version()
}

// tickShare removes the members whose sessions have expired.
func (c *Core) tickShare(now int64, g *group) {
	for _, m := range g.share.sortedMembers() {
		if m.expires > now {
			c.wakeBy(m.expires)
		} else {
			c.removeShareMember(g, m.ID)
		}
	}
	c.flushRecords(g)
}
