package cost

import "kagami/messages"

// Removal is one removal from one partition. Its counts are final once the ledger has the whole history.
type Removal struct {
	messages.RemovedRecords
	account   *Account
	partition *partition   // nil if it has nothing to do with a move
	deleted   *deletedCopy // set for a namesake
}

// Lost counts the removed records, without those that a failover has appended again or that are such copies.
func (r *Removal) Lost() int64 {
	p := r.partition
	switch {
	case p == nil, r == p.unsent:
		return r.Records
	case r.isRollbackOfMove():
		return p.rolledBack()
	case p.unsent != nil: // the target has not got what was appended again
		return r.Records
	case p.move.verdict == Undone, p.move.verdict == Restarted, r.overlaps(p.rollback):
		return max(0, r.Records-p.appendedAgain())
	}
	return r.Records
}

func (r *Removal) isRollbackOfMove() bool {
	return r.partition != nil && r.Reason == messages.RemovalRollback
}

func (r *Removal) isOnSource() bool {
	return r.partition.move.verdict == Compared && r.Cluster == r.partition.move.source
}

// overlaps reports whether two removals share offsets. other may be nil.
func (r *Removal) overlaps(other *Removal) bool {
	return other != nil && r.StartOffset < other.EndOffset && other.StartOffset < r.EndOffset
}

// overlapsInPart reports whether the other cluster had deleted some of the rolled back records, but not all. It is then
// unknown how many both removals have.
func (r *Removal) overlapsInPart() bool {
	p := r.partition
	return r.overlaps(p.rollback) && p.stop != nil && r.StartOffset > p.stop.End
}

// removedHereToo counts the records of another cluster's tail that the move has also cost this cluster.
func (r *Removal) removedHereToo() (shared int64) {
	p := r.partition
	if p.move.verdict == Undone || p.move.verdict == Restarted {
		return 0
	}
	if r.overlaps(p.rollback) {
		shared += p.rolledBack()
	}
	if r.overlaps(p.unsent) {
		shared += p.unsent.Records
	}
	return min(shared, r.Lost())
}

// cost returns what the removal adds to its account.
func (r *Removal) cost() Cost {
	p := r.partition
	c := Cost{Records: r.Lost(), Exact: !r.AtLeast}
	switch {
	case r.deleted != nil:
		return r.deleted.costOf(r)
	case p == nil:
		return c
	case r == p.unsent:
		c.Repeated = c.Records
		return c
	case r.isOnSource():
		c.Repeated = c.Records
	default:
		c.Repeated = r.removedHereToo()
	}
	var twice int64 // the records that the account has already
	for _, earlier := range []*Removal{p.rollback, p.unsent} {
		if r.overlaps(earlier) && earlier.account == r.account {
			twice = min(c.Repeated, twice+earlier.Lost())
		}
	}
	c.Records -= twice
	c.Repeated -= twice
	return c
}
