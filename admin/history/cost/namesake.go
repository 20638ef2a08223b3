package cost

// deletedCopy is this cluster's copy of a topic that was deleted or retired. Another cluster may still have the same
// records, until a new topic with that name replaces them.
type deletedCopy struct {
	move     *move // the one that had stopped it, or nil
	removals map[int32]*Removal
}

// relateToCopy connects the two removals, which may be reported in any order.
func (l *Ledger) relateToCopy(r *Removal) {
	if l.copies[r.Topic] == nil {
		l.copies[r.Topic] = &deletedCopy{}
	}
	c := l.copies[r.Topic]
	switch {
	case r.Namesake:
		r.deleted = c
	case r.Reason.EndsTopic():
		if c.removals == nil {
			c.removals = map[int32]*Removal{}
		}
		c.removals[r.Partition] = r
	}
}

// costOf returns what the replacement of a partition adds to its account.
func (c *deletedCopy) costOf(r *Removal) Cost {
	cost := Cost{Records: r.Records, Exact: !r.AtLeast}
	here := c.removals[r.Partition]
	if !r.overlaps(here) {
		return cost
	}
	end := min(r.EndOffset, here.EndOffset)
	if c.move != nil {
		if p := c.move.partitions[r.Partition]; p != nil && p.stop != nil { // later records are each cluster's own
			end = min(end, p.stop.End)
		}
	}
	shared := min(r.Records, here.Records, max(0, end-max(r.StartOffset, here.StartOffset)))
	if here.account == r.account {
		cost.Records -= shared
	} else {
		cost.Repeated = shared
	}
	return cost
}
