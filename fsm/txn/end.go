package txn

import (
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/txns"
)

// handleEndTxn handles EndTxn. It responds once the outcome is stored, before the markers are written.
func (c *Core) handleEndTxn(now int64, ticket Ticket, r txns.End) {
	t := c.ids[r.TransactionalID()]
	var err error
	done := false
	switch {
	case r.TransactionalID() == "":
		err = fmt.Errorf("%w: no transactional id", messages.ErrInvalidRequest)
	case t == nil:
		err = idMappingError(r.TransactionalID(), r.Producer)
	case r.Version.Bumps():
		done, err = t.validateEnd(r)
	default:
		done, err = t.validateLegacyEnd(r)
	}
	if err == nil && !done && r.Commit {
		err = c.checkCommittable(t)
	}
	switch {
	case err != nil:
		c.reply(ticket, txns.ErrorResponse(r, err))
	case done:
		c.reply(ticket, &txns.Ended{Producer: t.Producer})
	default:
		c.prepareEnd(now, t, t.State, r.Commit, r.Version, idWaiter{ticket: ticket, req: r}, func(next txns.State) {
			p := next.Producer
			if next.NextID != txns.NoProducer {
				p = txns.Producer{ID: next.NextID}
			}
			c.reply(ticket, &txns.Ended{Producer: p})
		})
	}
}

// checkCommittable refuses the commit of a transaction if mirroring has started for one of its topics. That
// topic has then followed its source, where the transaction's records are missing or aborted. It may have been stopped
// again since.
func (c *Core) checkCommittable(t *txn) error {
	for _, p := range t.Partitions {
		mirrored, stoppedAt := c.mirroring(p.Topic)
		before, known := t.stoppedAt[p.Topic]
		mirroringStarted := mirrored || (known && stoppedAt > before)
		if before != stopNotSeen && mirroringStarted {
			return fmt.Errorf("%w: mirroring of topic %s has started since the transaction wrote to it",
				messages.ErrTransactionAbortable, p.Topic)
		}
	}
	return nil
}

func (c *Core) mirroring(topic string) (mirrored bool, stoppedAt int64) {
	if c.config.Mirroring == nil {
		return false, 0
	}
	return c.config.Mirroring(topic)
}

// validateEnd checks an EndTxn under transaction.version 2 (KIP-890). In that version every commit
// or abort bumps the producer epoch, so a request with the previous epoch is a retry. done is true
// if the request retries an EndTxn that has already completed.
func (t *txn) validateEnd(r txns.End) (done bool, err error) {
	idRotated := t.PreviousID == r.Producer.ID && r.Epoch == 1<<15-2 && t.Epoch == 0
	// Unlike Kafka, treat the request as a retry only if the completed transaction used
	// transaction.version 2. Otherwise this could happen: an older client fences the sender and
	// completes a transaction in the next epoch. The fenced sender's request then has the previous
	// epoch, looks like a retry, and succeeds.
	hasPreviousEpoch := idRotated || t.Epoch == r.Epoch+1
	isComplete := t.Status == txns.CompleteCommit || t.Status == txns.CompleteAbort
	isRetry := hasPreviousEpoch && t.Version.Bumps() && isComplete
	switch {
	case t.busy():
		return false, concurrentError(t)
	case t.ID != r.Producer.ID && !idRotated:
		return false, idMappingError(t.id, r.Producer)
	case r.Epoch != t.Epoch && !isRetry:
		return false, fencedError(t, r.Producer)
	case isRetry && r.Commit == (t.Status == txns.CompleteCommit):
		return true, nil
	case isRetry || (r.Commit && t.Status != txns.Ongoing):
		return false, t.invalidStateError(r)
	default:
		return false, nil // The request is valid. An abort is allowed even if no transaction is open.
	}
}

// validateLegacyEnd checks an EndTxn from a client that predates transaction.version 2.
func (t *txn) validateLegacyEnd(r txns.End) (done bool, err error) {
	switch {
	case t.ID != r.Producer.ID:
		return false, idMappingError(t.id, r.Producer)
	case t.Epoch != r.Epoch:
		return false, fencedError(t, r.Producer)
	case t.busy():
		return false, concurrentError(t)
	case t.Status == txns.Ongoing:
		return false, nil
	case t.Status == txns.CompleteCommit && r.Commit, t.Status == txns.CompleteAbort && !r.Commit:
		return true, nil
	default:
		return false, t.invalidStateError(r)
	}
}

func (t *txn) invalidStateError(r txns.End) error {
	what := "abort"
	if r.Commit {
		what = "commit"
	}
	return fmt.Errorf("%w: cannot %s the transaction of %q in state %s",
		messages.ErrInvalidTxnState, what, t.id, t.Status)
}

// abortAndFence starts to abort an open transaction and fences its producer by bumping the epoch.
// If the epochs are exhausted and no new producer ID is available yet, it queues w for a retry and
// returns false.
func (c *Core) abortAndFence(now int64, t *txn, w idWaiter) bool {
	fence := t.State
	if !t.Version.Bumps() && fence.Epoch < 1<<15-1 {
		// Bump the epoch to fence the producer. With transaction.version 2, prepareEnd bumps it
		// instead.
		fence.Epoch++
	}
	return c.prepareEnd(now, t, fence, false, t.Version, w, nil)
}

// prepareEnd stores next with the status PrepareCommit or PrepareAbort, and then requests the
// transaction markers. If the producer's epochs are exhausted and no new producer ID is available
// yet, it queues w for a retry and returns false.
func (c *Core) prepareEnd(
	now int64, t *txn, next txns.State, commit bool, v txns.Version, w idWaiter, then func(next txns.State),
) bool {
	if next.Status != txns.Ongoing { // This is the abort of an empty transaction.
		next.StartedMillis = now
		next.Partitions = nil
	}
	if v.Bumps() && isEpochExhausted(t.Epoch) {
		id, ok := c.takeProducerID(w)
		if !ok {
			return false
		}
		next.NextID = id
	}
	last := t.lastEpoch
	switch {
	case v.Bumps() && next.Epoch < 1<<15-1:
		next.Epoch, last = next.Epoch+1, next.Epoch
	case next.Epoch != t.Epoch:
		// The caller, abortAndFence, has already bumped next.Epoch, so only remember the old epoch.
		last = t.Epoch
	}
	next.Status = txns.PrepareAbort
	if commit {
		next.Status = txns.PrepareCommit
	}
	next.UpdatedMillis = now
	next.Version = v
	c.storeState(t, &next, func(now int64) {
		t.lastEpoch = last
		if then != nil {
			then(next)
		}
		c.emitMarkers(now, t)
	})
	return true
}

// emitMarkers requests the markers that are still missing, or completes the transaction if there
// are none.
func (c *Core) emitMarkers(now int64, t *txn) {
	if len(t.unmarked) == 0 {
		c.completeTxn(now, t)
		return
	}
	c.lastMarking++
	t.marking = c.lastMarking
	c.out.Markers = append(c.out.Markers, Marking{Txn: t.id, Number: t.marking, Marker: txns.Marker{
		Producer: t.Producer, Commit: t.Status == txns.PrepareCommit, CoordinatorEpoch: c.epoch, Version: t.Version,
		Partitions: slices.SortedFunc(maps.Keys(t.unmarked), messages.TopicPartition.Compare),
	}})
}

// Marked reports that the given partitions have the marker that a [Marking] requested, or no longer
// need it. Duplicate and late reports are ignored.
func (c *Core) Marked(now int64, id string, number int64, partitions ...messages.TopicPartition) Effects {
	t := c.ids[id]
	isCurrentMarking := t != nil && t.marking == number && t.Status.Preparing()
	if !isCurrentMarking || t.pending || len(t.unmarked) == 0 {
		return Effects{}
	}
	for _, p := range partitions {
		delete(t.unmarked, p)
	}
	if len(t.unmarked) == 0 {
		c.completeTxn(now, t)
	}
	return c.takeEffects()
}

// completeTxn stores CompleteCommit or CompleteAbort after all markers are written.
func (c *Core) completeTxn(now int64, t *txn) {
	next := t.State
	next.Status = txns.CompleteAbort
	if t.Status == txns.PrepareCommit {
		next.Status = txns.CompleteCommit
	}
	if t.Version.Bumps() && t.NextID != txns.NoProducer {
		next.Producer = txns.Producer{ID: t.NextID}
		next.PreviousID = t.ID
	}
	next.NextID = txns.NoProducer
	next.Partitions = nil
	next.UpdatedMillis = now
	t.stoppedAt = nil
	c.storeState(t, &next, nil)
}
