package txn

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/txns"
)

// isEpochExhausted reports whether the producer needs a new ID. The highest int16 epoch is reserved for
// fencing.
func isEpochExhausted(epoch int16) bool { return epoch >= 1<<15-2 }

// handleInitProducerID handles InitProducerId. It aborts any open transaction and then bumps the epoch.
func (c *Core) handleInitProducerID(now int64, ticket Ticket, r txns.Init) {
	refuse := func(err error) { c.reply(ticket, txns.ErrorResponse(r, err)) }
	if r.TimeoutMillis <= 0 || r.TimeoutMillis > c.config.TimeoutMax {
		refuse(fmt.Errorf("%w: %d ms is not between 1 and %d (transaction.max.timeout.ms)",
			messages.ErrInvalidTxnTimeout, r.TimeoutMillis, c.config.TimeoutMax))
		return
	}
	t := c.ids[r.TransactionalID()]
	if t == nil {
		id, ok := c.takeProducerID(idWaiter{ticket: ticket, req: r})
		if !ok {
			return
		}
		t = &txn{id: r.TransactionalID(), lastEpoch: txns.NoEpoch, State: txns.State{
			Producer: txns.Producer{ID: id, Epoch: txns.NoEpoch}, PreviousID: txns.NoProducer, NextID: txns.NoProducer,
			StartedMillis: -1,
		}}
		c.ids[t.id] = t
	}
	known := r.Producer != txns.None()
	switch {
	case t.busy():
		refuse(concurrentError(t))
	case known && !t.acceptsProducer(r.Producer):
		refuse(fencedError(t, r.Producer))
	case t.Status == txns.Ongoing:
		// Start the abort and respond with CONCURRENT_TRANSACTIONS, which makes the client retry until
		// the abort has completed.
		if c.abortAndFence(now, t, idWaiter{ticket: ticket, req: r}) {
			refuse(concurrentError(t))
		}
	default:
		c.bumpEpoch(now, ticket, t, r, known)
	}
}

// acceptsProducer reports whether an InitProducerId request may name p as its existing producer. p
// must have the current producer ID, or the previous ID with an exhausted epoch, as in a retry of
// the request that replaced the ID. Any p is accepted if the transactional ID is new.
func (t *txn) acceptsProducer(p txns.Producer) bool {
	retriesRotation := p.ID == t.PreviousID && isEpochExhausted(p.Epoch)
	return t.Epoch == txns.NoEpoch || p.ID == t.ID || retriesRotation
}

// bumpEpoch assigns the next epoch, or a new producer ID if the epochs are exhausted.
func (c *Core) bumpEpoch(now int64, ticket Ticket, t *txn, r txns.Init, known bool) {
	next := t.State
	last := txns.NoEpoch
	next.Status = txns.Empty
	next.Partitions = nil
	next.TimeoutMillis = r.TimeoutMillis
	next.StartedMillis = -1
	next.UpdatedMillis = now
	switch {
	case isEpochExhausted(t.Epoch) && (!known || r.Epoch == t.Epoch):
		id, ok := c.takeProducerID(idWaiter{ticket: ticket, req: r})
		if !ok {
			return
		}
		next.Producer = txns.Producer{ID: id}
		next.PreviousID = t.ID
		if known {
			last = t.Epoch
		}
	case !known:
		next.Epoch = t.Epoch + 1
	case t.Epoch == txns.NoEpoch || r.Epoch == t.Epoch:
		next.Epoch, last = t.Epoch+1, t.Epoch
	case r.Epoch == t.lastEpoch:
		last = t.lastEpoch // A retry gets the same epoch again.
	default:
		c.reply(ticket, txns.ErrorResponse(r, fencedError(t, r.Producer)))
		return
	}
	c.storeState(t, &next, func(int64) {
		t.lastEpoch = last
		c.reply(ticket, &txns.Initialized{Producer: next.Producer})
	})
}

func concurrentError(t *txn) error {
	return fmt.Errorf("%w: a transaction of %q is being ended or changed", messages.ErrConcurrentTransactions, t.id)
}

func fencedError(t *txn, p txns.Producer) error {
	return fmt.Errorf("%w: %q is producer %d with epoch %d, not %d with epoch %d",
		messages.ErrProducerFenced, t.id, t.ID, t.Epoch, p.ID, p.Epoch)
}
