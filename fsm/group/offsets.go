package group

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
)

// commitOffsets handles OffsetCommit and TxnOffsetCommit. It responds once the offsets are stored.
func (c *Core) commitOffsets(now int64, t Ticket, r groups.Commit) {
	if err := c.validateCommit(now, r); err != nil {
		c.reply(t, &groups.Committed{Err: err})
		return
	}
	out := &groups.Committed{Positions: make([]error, len(r.Positions))}
	var records []groups.Record
	for i, p := range r.Positions {
		if len(p.Metadata) > c.config.MetadataMax {
			out.Positions[i] = fmt.Errorf("%w: %d bytes exceed the limit of %d",
				messages.ErrOffsetMetadataTooLarge, len(p.Metadata), c.config.MetadataMax)
			continue
		}
		o := &groups.Offset{
			Offset:       p.Offset,
			LeaderEpoch:  p.LeaderEpoch,
			Metadata:     p.Metadata,
			CommitMillis: now,
			ExpireMillis: -1,
		}
		if r.RetentionMillis >= 0 {
			o.ExpireMillis = now + r.RetentionMillis
		}
		records = append(records, offsetRecord(r.Group, offsetKey{p.Topic, p.Partition}, o))
	}
	if len(records) == 0 {
		c.reply(t, out)
		return
	}
	c.emitWrite(write{
		records: records,
		txn:     r.Txn,
		groups:  []*group{c.getOrCreate(r.Group)},
		then:    func(int64) { c.reply(t, out) },
	})
}

// validateCommit returns an error unless the sender may commit offsets. Members of the current
// generation may commit, and so may any client if the group is empty.
func (c *Core) validateCommit(now int64, r groups.Commit) error {
	if err := c.validateTxnCommit(r.Txn); err != nil {
		return err
	}
	g := c.groups[r.Group]
	w := r.Sender
	anonymous := w.Generation < 0 && w.Member == "" && w.Instance == ""
	switch {
	case anonymous && r.Txn != nil: // Producers older than KIP-447 send no member information.
		return nil
	case g == nil && w.Generation < 0:
		return nil
	case g == nil:
		return fmt.Errorf("%w: %d: %w", messages.ErrIllegalGeneration, w.Generation, groups.ErrNoSuchGroup)
	case g.consumer != nil:
		return c.validateConsumerCommit(g.consumer, r)
	case g.state == Empty && w.Generation < 0:
		return nil
	case anonymous:
		return fmt.Errorf("%w: group %q is active, so only its members can commit", messages.ErrUnknownMember, g.id)
	}
	m, err := g.findMember(w.Member, w.Instance)
	switch {
	case err != nil:
		return err
	case w.Generation != g.generation:
		return fmt.Errorf("%w: got %d, expected %d", messages.ErrIllegalGeneration, w.Generation, g.generation)
	}
	if r.Txn != nil {
		return nil
	}
	c.renewSession(now, m)
	if g.state == CompletingRebalance {
		return messages.ErrRebalanceInProgress // Reject the commit, because this generation has no assignment yet.
	}
	return nil
}

// handleOffsetFetch handles OffsetFetch.
func (c *Core) handleOffsetFetch(r groups.Fetch) *groups.Fetched {
	g := c.groups[r.Group]
	if g != nil && g.consumer != nil {
		if err := g.consumer.validateFetch(r); err != nil {
			return &groups.Fetched{Err: err}
		}
	}
	return g.fetchOffsets(r)
}

// fetchOffsets builds an OffsetFetch response. g may be nil.
func (g *group) fetchOffsets(r groups.Fetch) *groups.Fetched {
	out := &groups.Fetched{}
	if g == nil {
		g = &group{}
	}
	if r.All {
		for _, p := range g.offsetKeys() {
			out.Positions = append(out.Positions, g.committedPosition(p, r.RequireStable))
		}
		return out
	}
	for _, t := range r.Topics {
		for _, n := range t.Partitions {
			out.Positions = append(out.Positions, g.committedPosition(offsetKey{t.Topic, n}, r.RequireStable))
		}
	}
	return out
}

func noOffset(p offsetKey) groups.Position {
	return groups.Position{
		Topic:       p.topic,
		Partition:   p.partition,
		Offset:      messages.NoOffset,
		LeaderEpoch: messages.NoEpoch,
	}
}

// committedPosition returns a committed offset. If stable is set, it reports an error while a transaction
// has a pending offset for the partition.
func (g *group) committedPosition(p offsetKey, stable bool) groups.Position {
	if stable && g.hasPendingTxnOffset(p) {
		out := noOffset(p)
		out.Err = messages.ErrUnstableOffset
		return out
	}
	o, ok := g.offsets[p]
	if !ok {
		return noOffset(p)
	}
	return groups.Position{
		Topic:       p.topic,
		Partition:   p.partition,
		Offset:      o.Offset,
		LeaderEpoch: o.LeaderEpoch,
		Metadata:    o.Metadata,
		Mirrored:    o.Mirrored,
	}
}

// hasPendingTxnOffset reports whether an open transaction has a pending offset for p.
func (g *group) hasPendingTxnOffset(p offsetKey) bool {
	for _, offsets := range g.txns {
		if _, ok := offsets[p]; ok {
			return true
		}
	}
	return false
}

// offsetKeys returns the partitions that have a committed offset, sorted.
func (g *group) offsetKeys() []offsetKey {
	return slices.SortedFunc(maps.Keys(g.offsets), func(a, b offsetKey) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
	})
}

// offsetRecord returns the record that stores a group's offset, or a tombstone if o is nil.
func offsetRecord(group string, p offsetKey, o *groups.Offset) groups.Record {
	return groups.Record{
		Group:     group,
		Kind:      groups.KindOffset,
		Topic:     p.topic,
		Partition: p.partition,
		Offset:    o,
		Tombstone: o == nil,
	}
}

// deleteOffsets handles OffsetDelete. Offsets of subscribed topics cannot be deleted.
func (c *Core) deleteOffsets(t Ticket, r groups.DeleteOffsets) {
	g := c.groups[r.Group]
	switch {
	case g == nil:
		c.reply(t, &groups.Committed{Err: fmt.Errorf("%w: %q", messages.ErrUnknownGroup, r.Group)})
		return
	case !g.isEmpty() && !g.hasSubscriptions():
		c.reply(t, &groups.Committed{Err: fmt.Errorf("%w: %q", messages.ErrNonEmptyGroup, r.Group)})
		return
	}
	out := &groups.Committed{}
	var records []groups.Record
	for _, topic := range r.Topics {
		if len(topic.Partitions) == 0 {
			continue // each topic costs a pass over all subscriptions
		}
		isSubscribed := g.subscribesTo(topic.Topic)
		for _, n := range topic.Partitions {
			var err error
			p := offsetKey{topic.Topic, n}
			_, ok := g.offsets[p]
			if isSubscribed {
				err = fmt.Errorf("%w: %q", messages.ErrGroupSubscribed, topic.Topic)
			} else if ok {
				records = append(records, offsetRecord(g.id, p, nil))
			}
			out.Positions = append(out.Positions, err)
		}
	}
	if len(records) == 0 {
		c.reply(t, out)
		return
	}
	c.emitWrite(write{records: records, groups: []*group{g}, then: func(int64) { c.reply(t, out) }})
}

// consumerType is the protocol type that Kafka consumers send in JoinGroup.
const consumerType = "consumer"

// deleteGroup handles DeleteGroups for one group.
func (c *Core) deleteGroup(t Ticket, r groups.Delete) {
	g := c.groups[r.Group]
	switch {
	case g == nil:
		c.reply(t, &groups.Done{Err: fmt.Errorf("%w: %q", messages.ErrUnknownGroup, r.Group)})
		return
	case !g.isEmpty():
		c.reply(t, &groups.Done{Err: fmt.Errorf("%w: %q", messages.ErrNonEmptyGroup, r.Group)})
		return
	}
	clear(g.pending)
	c.writeTombstones(g, g.allOffsetKeys(), func(int64) { c.reply(t, &groups.Done{}) })
}

// writeTombstones deletes the given offsets. It also deletes the group if that leaves the group
// with neither offsets nor members.
func (c *Core) writeTombstones(g *group, gone []offsetKey, then func(now int64)) {
	var records []groups.Record
	for _, p := range gone {
		records = append(records, offsetRecord(g.id, p, nil))
	}
	if g.isEmpty() && len(gone) >= len(g.offsets) {
		if g.stored {
			records = append(records, groups.Record{Group: g.id, Kind: groups.KindGroup, Tombstone: true})
		}
		if g.consumer != nil {
			// Apply the tombstones before they are stored, so that a concurrent join creates a new group.
			c.applyAndQueue(g, g.consumer.tombstones(g.id)...)
			c.flushRecords(g)
		}
	}
	for len(records) > tombstonesPerBatch {
		c.emitWrite(write{records: records[:tombstonesPerBatch], groups: []*group{g}})
		records = records[tombstonesPerBatch:]
	}
	if len(records) > 0 {
		c.emitWrite(write{records: records, groups: []*group{g}, then: then})
		return
	}
	switch w := c.inFlight[g.lastFlush]; {
	case then == nil:
	case w != nil:
		w.then = then
	default:
		then(0)
	}
	c.removeIfUnused(g)
}

// tombstonesPerBatch limits the tombstones in one batch.
const tombstonesPerBatch = 1000

// Expire deletes expired offsets, and groups that have neither members nor offsets.
func (c *Core) Expire(now int64) Effects {
	for _, id := range sortedKeys(c.groups) {
		g := c.groups[id]
		if g.writesInFlight > 0 || len(g.txns) > 0 {
			continue
		}
		gone := slices.DeleteFunc(g.offsetKeys(), func(p offsetKey) bool { return !c.offsetExpired(now, g, p) })
		isStored := g.stored || g.consumer != nil
		isUnused := g.isEmpty() && len(g.offsets) == 0 && len(g.pending) == 0
		if len(gone) > 0 || (isStored && isUnused) {
			c.writeTombstones(g, gone, nil)
		}
	}
	return c.takeEffects()
}

// offsetExpired reports whether an offset has outlived its retention (KIP-211). Retention counts
// from when a classic group became empty. For standalone consumers and unsubscribed topics, it
// counts from the commit.
func (c *Core) offsetExpired(now int64, g *group, p offsetKey) bool {
	o := g.offsets[p]
	if o.ExpireMillis != -1 {
		knowsSubscriptions := g.isEmpty() || g.hasSubscriptions()
		return knowsSubscriptions && now >= o.ExpireMillis && !g.subscribesTo(p.topic)
	}
	from := o.CommitMillis
	switch {
	case g.consumer != nil && !g.subscribesTo(p.topic):
	case g.consumer != nil:
		return false
	case g.state == Empty && g.protocolType != "" && g.since >= 0:
		from = max(from, g.since)
	case g.state == Empty:
	case g.state == Stable && g.protocolType == consumerType && !g.subscribesTo(p.topic):
	default:
		return false
	}
	return now-from >= c.config.Retention
}

// TopicsGone deletes the offsets of topics that no longer exist.
func (c *Core) TopicsGone(exists func(topic string) bool) Effects {
	for _, id := range sortedKeys(c.groups) {
		g := c.groups[id]
		c.afterWrites(id, func() {
			if g.share != nil {
				c.removeDeletedShareTopics(g, exists)
			}
			gone := slices.DeleteFunc(g.offsetKeys(), func(p offsetKey) bool { return exists(p.topic) })
			if len(gone) > 0 {
				c.writeTombstones(g, gone, nil)
			}
		})
	}
	return c.takeEffects()
}

// describeClassicGroup handles DescribeGroups for one group.
func (c *Core) describeClassicGroup(r groups.Describe) *groups.Described {
	g := c.groups[r.Group]
	if g == nil {
		return &groups.Described{
			Err:   fmt.Errorf("%w: group %s", messages.ErrUnknownGroup, r.Group),
			State: Dead.String(),
		}
	}
	if g.consumer != nil {
		return &groups.Described{
			Err:   fmt.Errorf("%w: group %s is not a classic group", messages.ErrUnknownGroup, r.Group),
			State: Dead.String(),
		}
	}
	out := &groups.Described{State: g.state.String(), ProtocolType: g.protocolType}
	if g.state == Stable {
		out.Protocol = g.protocol
	}
	for _, m := range g.sortedMembers() {
		d := groups.DescribedMember{Member: m.id, Instance: m.instance, ClientID: m.clientID, ClientHost: m.host}
		if g.state == Stable {
			d.Metadata = m.metadata(g.protocol)
			d.Assignment = m.assignment
		}
		out.Members = append(out.Members, d)
	}
	return out
}
