package txn

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/txns"
)

// handleAddPartitions handles AddPartitionsToTxn, which begins or extends a transaction.
func (c *Core) handleAddPartitions(now int64, ticket Ticket, r txns.Add) {
	t := c.ids[r.TransactionalID()]
	out := &txns.Added{}
	switch {
	case r.TransactionalID() == "":
		out.Err = fmt.Errorf("%w: no transactional id", messages.ErrInvalidRequest)
	case t == nil:
		out.Err = idMappingError(r.TransactionalID(), r.Producer)
	case !r.VerifyOnly && t.busy():
		// Report CONCURRENT_TRANSACTIONS before checking the producer ID and epoch, because the
		// write in flight may change them.
		out.Err = concurrentError(t)
	case t.ID != r.Producer.ID:
		out.Err = idMappingError(t.id, r.Producer)
	case t.Epoch != r.Epoch:
		out.Err = fencedError(t, r.Producer)
	case t.Status.Preparing():
		out.Err = concurrentError(t)
	case r.VerifyOnly:
		out.Partitions = t.verifyPartitions(r.Partitions)
	default:
		c.addPartitions(now, ticket, t, r)
		return
	}
	c.reply(ticket, out)
}

// verifyPartitions returns an error for each partition that is not in the transaction (KIP-890).
func (t *txn) verifyPartitions(partitions []messages.TopicPartition) []error {
	out := make([]error, len(partitions))
	for i, p := range partitions {
		if t.Status != txns.Ongoing || !t.hasPartition(p) {
			out[i] = fmt.Errorf("%w: %s is not part of the transaction of %q",
				messages.ErrTransactionAbortable, p, t.id)
		}
	}
	return out
}

func (t *txn) hasPartition(p messages.TopicPartition) bool {
	_, ok := slices.BinarySearchFunc(t.Partitions, p, messages.TopicPartition.Compare)
	return ok
}

func (c *Core) addPartitions(now int64, ticket Ticket, t *txn, r txns.Add) {
	next := t.State
	if t.Status == txns.Ongoing {
		next.Partitions = slices.Clone(t.Partitions)
	} else {
		next.Partitions = nil
		next.StartedMillis = now
		t.stoppedAt = nil
	}
	c.noteStops(t, r.Partitions)
	for _, p := range r.Partitions {
		if i, ok := slices.BinarySearchFunc(next.Partitions, p, messages.TopicPartition.Compare); !ok {
			next.Partitions = slices.Insert(next.Partitions, i, p)
		}
	}
	if t.Status == txns.Ongoing && len(next.Partitions) == len(t.Partitions) {
		c.reply(ticket, &txns.Added{})
		return
	}
	next.Status = txns.Ongoing
	next.UpdatedMillis = now
	next.Version = r.Version
	c.storeState(t, &next, func(int64) {
		c.wakeBy(t.deadline())
		c.reply(ticket, &txns.Added{})
	})
}

// stopNotSeen is the value in txn.stoppedAt of a topic that seemed to be mirrored when it was added. The node that
// added it had found it writable, so this node's metadata was behind a failover.
const stopNotSeen = -1

// noteStops adds the topics that are new to the transaction to t.stoppedAt.
func (c *Core) noteStops(t *txn, partitions []messages.TopicPartition) {
	if t.stoppedAt == nil {
		t.stoppedAt = map[string]int64{}
	}
	for _, p := range partitions {
		if _, known := t.stoppedAt[p.Topic]; known {
			continue
		}
		mirrored, stoppedAt := c.mirroring(p.Topic)
		if mirrored {
			stoppedAt = stopNotSeen
		}
		t.stoppedAt[p.Topic] = stoppedAt
	}
}

func idMappingError(id string, p txns.Producer) error {
	return fmt.Errorf("%w: producer %d is not assigned to transactional id %q",
		messages.ErrInvalidProducerIDMapping, p.ID, id)
}
