package group

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
)

// lookupOffsets returns a group's state and its offsets for the requested topics.
func (c *Core) lookupOffsets(r groups.LookupOffsets) *groups.LookupOffsetsResponse {
	out := &groups.LookupOffsetsResponse{}
	g := c.groups[r.Group]
	if g == nil {
		return out
	}
	out.Type = groups.TypeClassic
	out.State = g.state.String()
	out.Live = !g.isEmpty()
	if g.consumer != nil {
		out.Type = groups.TypeConsumer
		out.State = g.consumer.state()
	}
	for _, p := range g.offsetKeys() {
		if _, ok := r.Topics[p.topic]; ok {
			position := g.committedPosition(p, false)
			position.CommitMillis = g.offsets[p].CommitMillis
			out.Positions = append(out.Positions, position)
		}
	}
	return out
}

// AllOffsets returns the consumer groups that have committed offsets or members, in no particular order.
func (c *Core) AllOffsets() (out []groups.Offsets) {
	for id, g := range c.groups {
		offsets := map[string][]messages.PartitionOffset{}
		for _, at := range g.offsetKeys() {
			if o, committed := g.offsets[at]; committed && o.Offset >= 0 {
				offsets[at.topic] = append(offsets[at.topic], messages.PartitionOffset{
					Partition: at.partition,
					Offset:    o.Offset,
					Metadata:  o.Metadata,
				})
			}
		}
		if len(offsets) > 0 || !g.isEmpty() {
			out = append(out, groups.Offsets{Group: id, Live: !g.isEmpty(), Offsets: offsets})
		}
	}
	return out
}

// refreshDivisor sets how often offset sync rewrites an unchanged offset to keep it from expiring:
// once per Config.Retention/refreshDivisor.
const refreshDivisor = 4

// syncOffsets commits offsets copied from a mirror's source. It never changes a group that has
// members, or an offset that has changed since the mirror read it. The group must have no writes
// in flight.
//
// A position of NoOffset means that the source has none. It removes an offset that a client
// committed here, and keeps one that was copied earlier unless it is final.
func (c *Core) syncOffsets(now int64, t Ticket, r groups.Follow) {
	g := c.groups[r.Group]
	if g != nil && !g.isEmpty() {
		c.reply(t, &groups.Committed{
			Err: fmt.Errorf("%w: %q has active members on this cluster", messages.ErrNonEmptyGroup, r.Group),
		})
		return
	}
	out := &groups.Committed{Positions: make([]error, len(r.Positions))}
	var records []groups.Record
	for i, p := range r.Positions {
		at := offsetKey{p.Topic, p.Partition}
		var current *groups.Offset
		if g != nil {
			if o, ok := g.offsets[at]; ok {
				current = &o
			}
		}
		final := r.StoppedAt != nil
		if final {
			p.Expected = messages.NoOffset
			if current != nil && (current.Mirrored || current.CommitMillis < r.StoppedAt(p.Topic)) {
				p.Expected = current.Offset
			}
		}
		if err := c.validateOffsetSync(g, at, current, p, r.Check); err != nil {
			out.Positions[i] = err
			continue
		}
		if p.Offset == messages.NoOffset {
			if current != nil && (!current.Mirrored || final) {
				records = append(records, offsetRecord(g.id, at, nil))
			}
			continue
		}
		if len(p.Metadata) > c.config.MetadataMax {
			p.Metadata = "" // Drop oversized metadata rather than lose the offset.
		}
		isUnchanged := current != nil && current.Mirrored && current.Offset == p.Offset &&
			current.LeaderEpoch == p.LeaderEpoch && current.Metadata == p.Metadata
		if isUnchanged && now-current.CommitMillis < c.config.Retention/refreshDivisor {
			continue
		}
		o := &groups.Offset{
			Offset:       p.Offset,
			LeaderEpoch:  p.LeaderEpoch,
			Metadata:     p.Metadata,
			CommitMillis: now,
			ExpireMillis: -1,
			Mirrored:     true,
		}
		records = append(records, offsetRecord(r.Group, at, o))
	}
	if len(records) == 0 {
		c.reply(t, out)
		return
	}
	c.emitWrite(write{
		records: records,
		groups:  []*group{c.getOrCreate(r.Group)},
		then:    func(int64) { c.reply(t, out) },
	})
}

func (c *Core) validateOffsetSync(
	g *group, at offsetKey, current *groups.Offset, p groups.FollowPosition, check func(topic string) error,
) error {
	if err := check(p.Topic); err != nil {
		return err
	}
	previous := messages.NoOffset
	if current != nil {
		previous = current.Offset
	}
	switch {
	case g != nil && g.hasPendingTxnOffset(at):
		return messages.ErrUnstableOffset
	case previous != p.Expected:
		return fmt.Errorf("%w: the committed offset is %d, expected %d",
			messages.ErrSettingsChanged, previous, p.Expected)
	}
	return nil
}

// clampOffsets lowers every committed offset that lies beyond the end of a truncated partition to
// that end. It keeps the time of the commit, by which a failover tells whether the group's application has run since
// the stop.
//
// An open transaction may also have a pending offset beyond the end. That offset cannot be lowered
// and committed, because the transaction may still abort. Instead, clampOffsets writes the group's
// committed offset again, or a tombstone if there is none. The newer record cancels the pending
// offset.
func (c *Core) clampOffsets(t Ticket, r groups.Clamp) {
	at := offsetKey{r.Topic, r.Partition}
	committed := map[string]*groups.Offset{}
	changed := map[string]struct{}{}
	note := func(id string, o *groups.Offset, pending bool) {
		if !pending {
			committed[id] = o
		}
		isPastEnd := o != nil && o.Offset > r.End
		losesEpoch := o != nil && r.ForgetEpochs && o.LeaderEpoch != messages.NoEpoch
		if isPastEnd || losesEpoch {
			changed[id] = struct{}{}
		}
	}
	for id, g := range c.groups {
		if o, ok := g.offsets[at]; ok {
			note(id, &o, false)
		}
		for _, offsets := range g.txns {
			if o, ok := offsets[at]; ok {
				note(id, &o, true)
			}
		}
	}
	// Also consider the offset commits that are still being written, because they will take effect
	// before this write does.
	for _, id := range slices.Sorted(maps.Keys(c.inFlight)) {
		for _, rec := range c.inFlight[id].records {
			if rec.Kind == groups.KindOffset && at == (offsetKey{rec.Topic, rec.Partition}) {
				note(rec.Group, rec.Offset, c.inFlight[id].txn != nil)
			}
		}
	}
	if len(changed) == 0 {
		c.reply(t, &groups.Committed{})
		return
	}
	w := write{then: func(int64) { c.reply(t, &groups.Committed{}) }}
	for _, id := range sortedKeys(changed) {
		o := committed[id]
		if o != nil && o.Offset > r.End {
			o = &groups.Offset{
				Offset:       r.End,
				LeaderEpoch:  messages.NoEpoch,
				CommitMillis: o.CommitMillis,
				ExpireMillis: -1,
				Mirrored:     o.Mirrored,
			}
		} else if o != nil && r.ForgetEpochs {
			o = new(*o)
			o.LeaderEpoch = messages.NoEpoch
		}
		w.records = append(w.records, offsetRecord(id, at, o))
		w.groups = append(w.groups, c.getOrCreate(id))
	}
	c.emitWrite(w)
}

// skipMarkers commits the end of a range for each group whose offset lies in it. The rest of the commit stays as it is,
// including its time, because the group's application has not run.
func (c *Core) skipMarkers(t Ticket, r groups.SkipMarkers) {
	ranges := make(map[offsetKey]groups.MarkerRange, len(r.Ranges))
	for _, m := range r.Ranges {
		ranges[offsetKey{m.Topic, m.Partition}] = m
	}
	var movable []string
	for id, g := range c.groups {
		if len(g.movesWithin(ranges)) > 0 {
			movable = append(movable, id)
		}
	}
	slices.Sort(movable)
	left := len(movable) + 1
	done := func(int64) {
		left--
		if left == 0 {
			c.reply(t, &groups.Committed{})
		}
	}
	for _, id := range movable {
		g := c.groups[id]
		c.afterWrites(id, func() {
			if records := g.movesWithin(ranges); len(records) > 0 {
				c.emitWrite(write{records: records, groups: []*group{g}, then: done})
			} else {
				done(0)
			}
		})
	}
	done(0)
}

// movesWithin returns the records with which skipMarkers moves the group, in order.
func (g *group) movesWithin(ranges map[offsetKey]groups.MarkerRange) (records []groups.Record) {
	if !g.isEmpty() {
		return nil
	}
	// A large stop makes many requests, so each must not visit all offsets.
	candidates := maps.Keys(ranges)
	if len(g.offsets) < len(ranges) {
		candidates = maps.Keys(g.offsets)
	}
	for at := range candidates {
		o, hasOffset := g.offsets[at]
		m, hasRange := ranges[at]
		if !hasOffset || !hasRange {
			continue
		}
		isInRange := o.Offset >= m.From && o.Offset < m.To
		committedSinceStop := !o.Mirrored && o.CommitMillis >= m.StoppedAt
		if !isInRange || committedSinceStop || g.hasPendingTxnOffset(at) {
			continue
		}
		moved := o
		moved.Offset = m.To
		moved.LeaderEpoch = m.LeaderEpoch
		records = append(records, offsetRecord(g.id, at, &moved))
	}
	slices.SortFunc(records, func(a, b groups.Record) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return records
}
