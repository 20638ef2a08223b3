package group

import (
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
)

// Transactional offsets are written immediately but stay pending in group.txns until the
// transaction's marker arrives. As in Kafka, a non-transactional commit made in the meantime
// overrides the pending offset, because that commit is later in the log.

// ApplyTxn applies a stored record that belongs to a producer's open transaction.
func (c *Core) ApplyTxn(producer int64, r groups.Record) {
	if r.Kind != groups.KindOffset || r.Tombstone {
		c.Apply(r)
		return
	}
	g := c.getOrCreate(r.Group)
	if g.txns == nil {
		g.txns = map[int64]map[offsetKey]groups.Offset{}
	}
	if g.txns[producer] == nil {
		g.txns[producer] = map[offsetKey]groups.Offset{}
	}
	g.txns[producer][offsetKey{r.Topic, r.Partition}] = *r.Offset
	if c.txns == nil {
		c.txns = map[int64]map[string]struct{}{}
	}
	if c.txns[producer] == nil {
		c.txns[producer] = map[string]struct{}{}
	}
	c.txns[producer][r.Group] = struct{}{}
}

// ApplyMarker commits or discards a producer's pending offsets.
func (c *Core) ApplyMarker(producer int64, commit bool) {
	for _, id := range sortedKeys(c.txns[producer]) {
		g := c.groups[id]
		if g == nil {
			continue
		}
		if commit {
			maps.Copy(g.offsets, g.txns[producer])
		}
		delete(g.txns, producer)
		c.removeIfUnused(g)
	}
	delete(c.txns, producer)
}

// PendingProducers returns the sorted producers with pending offsets in the sorted topics. It includes the offsets that
// are still being stored.
func (c *Core) PendingProducers(topics []string) []int64 {
	found := map[int64]bool{}
	add := func(producer int64, topic string) {
		if _, isSelected := slices.BinarySearch(topics, topic); isSelected {
			found[producer] = true
		}
	}
	for _, g := range c.groups {
		for producer, offsets := range g.txns {
			for p := range offsets {
				add(producer, p.topic)
			}
		}
	}
	for _, w := range c.inFlight {
		for _, r := range w.records {
			if w.txn != nil {
				add(w.txn.ID, r.Topic)
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// discardPendingOffsets drops the offsets that open transactions have written for a partition,
// because a later commit or deletion overrides them.
func (g *group) discardPendingOffsets(p offsetKey) {
	for producer, offsets := range g.txns {
		delete(offsets, p)
		if len(offsets) == 0 {
			delete(g.txns, producer)
		}
	}
}

// allOffsetKeys returns the partitions that have a committed or pending offset.
func (g *group) allOffsetKeys() []offsetKey {
	out := g.offsetKeys()
	for _, offsets := range g.txns {
		for p := range offsets {
			if _, ok := g.offsets[p]; !ok {
				out = append(out, p)
			}
		}
	}
	return out
}

// endTxn writes a COMMIT or ABORT marker to this __consumer_offsets partition for the transaction
// coordinator. It fails with a retriable error while another marker of the producer is in flight.
func (c *Core) endTxn(t Ticket, r groups.EndTxn) {
	producer := r.Marker.Producer
	if c.ending[producer.ID] > 0 {
		c.reply(t, &groups.Done{
			Err: fmt.Errorf("%w: another marker of producer %d is being stored",
				messages.ErrCoordinatorLoading, producer.ID),
		})
		return
	}
	if c.ending == nil {
		c.ending = map[int64]int{}
	}
	c.ending[producer.ID]++
	marker := r.Marker
	c.emitWrite(write{marker: &marker, then: func(int64) {
		delete(c.ending, producer.ID)
		c.reply(t, &groups.Done{})
	}})
}

// validateTxnCommit returns a retriable error for a transactional offset commit that arrives while
// the same producer's COMMIT or ABORT marker is being written.
func (c *Core) validateTxnCommit(p *txns.Producer) error {
	if p != nil && c.ending[p.ID] > 0 {
		return fmt.Errorf("%w: the transaction of producer %d is being ended", messages.ErrCoordinatorLoading, p.ID)
	}
	return nil
}
