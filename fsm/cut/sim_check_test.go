package cut_test

import (
	"fmt"
	"slices"
	"strconv"

	"kagami/messages/batch"
)

// checker compares the logs and offsets after a failover with the source's ground truth. Of the point, it uses
// only the names and times of the topics.
type checker struct {
	*mirror
	visible map[*record]int // how often a read_committed consumer gets each record
}

// readCommitted returns what a read_committed consumer gets from a copy.
func (m *mirror) readCommitted(p *partition) (out []*record) {
	committed := map[int64]bool{} // the result of each producer's next marker
	for _, e := range slices.Backward(p.replica.entries) {
		if e.IsControl() {
			control, _ := batch.ParseControl(e.raw)
			committed[e.ProducerID] = control.Type == batch.ControlCommit
			continue
		}
		for r := range batch.Records(e.raw) {
			id, _ := strconv.Atoi(string(r.Value))
			if !e.IsTransactional() || committed[e.ProducerID] {
				out = append(out, m.records[id])
			}
		}
	}
	slices.Reverse(out)
	return out
}

// copiedPlain returns the records without a transaction that the copies have.
func (m *mirror) copiedPlain() (out []*record) {
	for _, p := range m.copies {
		out = append(out, slices.DeleteFunc(m.readCommitted(p), func(r *record) bool { return r.txn != nil })...)
	}
	return out
}

func (m *mirror) check(copiedPlain []*record) error {
	c := checker{m, map[*record]int{}}
	for _, p := range m.copies {
		last := int64(-1)
		for _, r := range m.readCommitted(p) {
			c.visible[r]++
			if !r.readable() {
				return fmt.Errorf("aborted: %v is visible", r)
			}
			if r.offset <= last {
				return fmt.Errorf("order: %v is repeated or out of order", r)
			}
			last = r.offset
		}
	}
	for _, r := range copiedPlain {
		if c.visible[r] != 1 {
			return fmt.Errorf("plain: %v was copied and is visible %d times", r, c.visible[r])
		}
	}
	firstAbsent := map[*client]*transaction{}
	for _, t := range m.txns {
		if err := c.checkTransaction(t, firstAbsent); err != nil {
			return err
		}
	}
	for _, p := range m.copies {
		if err := c.checkPartition(p); err != nil {
			return err
		}
	}
	return nil
}

// pointTime returns the latest time that the point states for the mirrored ones among the partitions. ok is
// false unless all of them have a point.
func (c checker) pointTime(partitions []*partition) (at int64, ok bool) {
	for _, p := range partitions {
		t, has := c.stored[p.tp.Topic]
		has = has && !t.Unsynced
		if p.replica != nil && !has {
			return 0, false
		}
		at = max(at, t.At)
	}
	return at, true
}

// removed reports whether a purge or compaction explains that a record is not in the copy.
func (r *record) removed() bool {
	return r.offset < min(r.partition.start, r.partition.replica.start) ||
		((r.compacted || r.compactedOnCopy) && r.offset < r.partition.replica.mirrored)
}

// superseded reports whether a later record with the same key is visible.
func (c checker) superseded(r *record) bool {
	return slices.ContainsFunc(r.partition.records[r.offset+1:], func(later *record) bool {
		return later.key == r.key && c.visible[later] > 0
	})
}

// effects returns one effect of a transaction that the copy has, and one that it lacks. Each may be nil.
func (c checker) effects(t *transaction) (present, absent any) {
	for _, r := range t.records {
		if c.visible[r] > 0 {
			present = r
		} else if r.partition.replica != nil && !r.removed() {
			absent = r
		}
	}
	for _, p := range t.progress {
		if p.input.replica != nil && c.synced[p.position] >= p.value {
			present = p
		} else if p.input.replica != nil {
			absent = p
		}
	}
	return present, absent
}

func (p progress) String() string {
	return fmt.Sprintf("offset %d of %s in %s", p.value, p.group.name, p.input.tp)
}

func (t *transaction) partitions() (out []*partition) {
	for _, r := range t.records {
		out = append(out, r.partition)
	}
	for _, p := range t.progress {
		out = append(out, p.input)
	}
	return out
}

func (c checker) checkTransaction(t *transaction, firstAbsent map[*client]*transaction) error {
	at, ok := c.pointTime(t.partitions())
	if !ok || !t.committed {
		return nil
	}
	present, absent := c.effects(t)
	if absent != nil && firstAbsent[t.client] == nil {
		firstAbsent[t.client] = t
	}
	switch {
	case present != nil && absent != nil:
		return fmt.Errorf("atomicity: %s has %v, but not %v", t.name, present, absent)
	case absent != nil && t.decidedAt < at:
		return fmt.Errorf("time: %s was committed at %d, before the point at %d, but lacks %v",
			t.name, t.decidedAt, at, absent)
	case present == nil:
		return nil
	case firstAbsent[t.client] != nil:
		return fmt.Errorf("prefix: %s is visible, but %s is not", t.name, firstAbsent[t.client].name)
	}
	c.counts["transactions checked"]++
	for _, r := range t.consumed {
		if r.partition.replica != nil &&
			((c.visible[r] == 0 && !r.removed()) || r.offset >= r.partition.replica.mirrored) {
			return fmt.Errorf("causality: %s is visible, but its input %v is not, or has moved", t.name, r)
		}
	}
	for _, r := range t.records {
		if r.compacted && !c.superseded(r) {
			return fmt.Errorf("compaction: %s is visible, but neither %v nor a later value is", t.name, r)
		}
	}
	return nil
}

func (c checker) checkPartition(p *partition) error {
	at, ok := c.pointTime([]*partition{p})
	if !ok {
		return nil
	}
	for _, r := range p.records {
		if r.txn == nil && r.at < at && c.visible[r] == 0 && !r.removed() {
			return fmt.Errorf("time: %v was written at %d, before the point at %d", r, r.at, at)
		}
		if r.compactedOnCopy && r.readable() && !c.superseded(r) {
			return fmt.Errorf("compaction: neither %v nor a later value is visible", r)
		}
	}
	for _, reader := range p.readers {
		if err := c.checkPosition(reader); err != nil {
			return err
		}
	}
	return nil
}

func (c checker) checkPosition(at *position) error {
	offset := c.synced[at]
	p := at.input
	committed := offset == 0
	for _, t := range c.txns {
		if t.client.group != at.group || !t.committed {
			continue
		}
		if _, ok := c.pointTime(t.partitions()); !ok {
			return nil
		}
		committed = committed || slices.Contains(t.progress, progress{at, offset})
	}
	if !committed || offset > p.replica.mirrored {
		return fmt.Errorf("offsets: %v was never committed, or is beyond the mirrored records", progress{at, offset})
	}
	for _, r := range p.records[offset:max(offset, p.replica.start)] {
		if r.readable() {
			return fmt.Errorf("unprocessed: %v is missing, and follows %v", r, progress{at, offset})
		}
	}
	return nil
}
