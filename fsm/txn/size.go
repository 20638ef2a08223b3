package txn

import "kagami/messages/txns"

// Approximate sizes in memory, in bytes.
const (
	txnBytes       = 512 // a transactional ID, without its name
	partitionBytes = 64  // a partition in a transaction
)

// partitionsFree is the size up to which a transaction does not count as growth, so that existing
// producers can continue at the memory limit.
const partitionsFree = 32

// Bytes returns the approximate memory use of all transactional IDs, in bytes.
func (c *Core) Bytes() int {
	size := 0
	for _, t := range c.ids {
		size += txnBytes + len(t.id) + partitionBytes*len(t.Partitions)
	}
	return size
}

// Growth returns about how many bytes handling req adds to [Core.Bytes].
func (c *Core) Growth(req txns.Request) int {
	t := c.ids[req.TransactionalID()]
	switch r := req.(type) {
	case txns.Init:
		if t == nil {
			return txnBytes + len(r.TransactionalID())
		}
	case txns.Add:
		if t != nil && !r.VerifyOnly && len(t.Partitions)+len(r.Partitions) > partitionsFree {
			return partitionBytes * len(r.Partitions)
		}
	}
	return 0
}
