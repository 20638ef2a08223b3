package replica

import (
	"context"
	"fmt"
	"math"
	"sync"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
)

// txnGuards tracks producers whose transaction is being verified with its coordinator, like Kafka's
// VerificationGuard. A transaction marker removes the producer's guard, so a late batch cannot
// reopen a completed transaction (KIP-890). If a batch is rejected, its guard is kept, so that
// later pipelined batches cannot overtake the batch's retry (KAFKA-14920).
type txnGuards struct {
	log   persistence.Log
	mu    sync.Mutex
	users map[*persistence.TxnGuard]int
	byID  map[int64]*persistence.TxnGuard
}

// txnGuardsRefusedMax limits the transaction verification guards that a partition keeps for
// rejected batches.
const txnGuardsRefusedMax = 1000

// GuardTxn returns a verification guard, which lets the append detect that the transaction ended
// while it was being verified with its coordinator. Call GuardTxn before that verification, with
// the batch's base sequence. Pass the guard to the append and then to ReleaseTxn. A nil guard means
// that the transaction is already open here and needs no verification.
func (g *txnGuards) GuardTxn(p txns.Producer, v txns.Version, sequence int32) *persistence.TxnGuard {
	if e, ok := g.log.Producer(p.ID); ok && e.TxnFirstOffset != messages.NoOffset && e.ProducerEpoch == p.Epoch {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	guard := g.byID[p.ID]
	if guard == nil || guard.Epoch != p.Epoch {
		guard = &persistence.TxnGuard{Epoch: p.Epoch, Version: v, LowestSequence: sequence}
		if g.byID == nil {
			g.byID = map[int64]*persistence.TxnGuard{}
			g.users = map[*persistence.TxnGuard]int{}
		}
		g.byID[p.ID] = guard
	}
	guard.LowestSequence = min(guard.LowestSequence, sequence)
	g.users[guard]++
	return guard
}

// ReleaseTxn tells the replica that an append has finished using a verification guard from
// GuardTxn. id is the producer ID. guard may be nil.
func (g *txnGuards) ReleaseTxn(id int64, guard *persistence.TxnGuard) {
	if guard == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.users[guard]--
	if g.users[guard] > 0 {
		return
	}
	delete(g.users, guard)
	e, ok := g.log.Producer(id)
	hasFirstBatch := ok && e.TxnFirstOffset != messages.NoOffset && e.ProducerEpoch == guard.Epoch
	if g.byID[id] == guard && hasFirstBatch {
		// The guard protects a transaction only until its first batch is in the log. That has
		// happened, so drop the guard.
		delete(g.byID, id)
	}
	g.evictLocked()
}

// evictLocked limits the guards that no request is using to txnGuardsRefusedMax. Those guards were
// kept after a batch was rejected, so that later batches cannot overtake its retry.
func (g *txnGuards) evictLocked() {
	for id, guard := range g.byID {
		if len(g.byID)-len(g.users) <= txnGuardsRefusedMax {
			return
		}
		if g.users[guard] == 0 {
			delete(g.byID, id)
		}
	}
}

// HoldsTxn reports whether the producer has an open transaction in this partition, or else whether
// guard, from GuardTxn, is still the producer's current guard. A transaction marker invalidates the
// guard.
func (g *txnGuards) HoldsTxn(p txns.Producer, guard *persistence.TxnGuard) bool {
	if e, ok := g.log.Producer(p.ID); ok && e.TxnFirstOffset != messages.NoOffset && e.ProducerEpoch == p.Epoch {
		return true
	}
	_, ok := g.checkGuard(p.ID, guard)
	return ok
}

// EndTxnGuard invalidates the verification guard of the transaction that marker m ends. With
// transaction version 2 the marker carries the next producer epoch, so a guard at that epoch
// belongs to the next transaction and is kept.
func (g *txnGuards) EndTxnGuard(m txns.Marker) {
	g.mu.Lock()
	defer g.mu.Unlock()
	guard := g.byID[m.ID]
	if guard == nil {
		return
	}
	if guard.Epoch < m.Epoch || (guard.Epoch == m.Epoch && !m.Version.Bumps()) {
		delete(g.byID, m.ID)
	}
}

// checkGuard reports whether guard is still the current verification guard of producer id. If so,
// it also returns the lowest base sequence of the batches that have used the guard.
func (g *txnGuards) checkGuard(id int64, guard *persistence.TxnGuard) (lowest int32, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if guard == nil || g.byID[id] != guard {
		return 0, false
	}
	return guard.LowestSequence, true
}

// checkTxn accepts a transactional batch if its transaction is open in this partition. Otherwise
// the batch must have been verified with the coordinator, no marker may have been written since,
// and its sequence must be the first of the transaction.
func (g *txnGuards) checkTxn(h batch.Header, guard *persistence.TxnGuard) error {
	e, known := g.log.Producer(h.ProducerID)
	if known && e.TxnFirstOffset != messages.NoOffset && e.ProducerEpoch == h.ProducerEpoch {
		return nil
	}
	lowest, ok := g.checkGuard(h.ProducerID, guard)
	switch {
	case !ok || guard.Epoch != h.ProducerEpoch:
		return fmt.Errorf("%w: the batch of producer %d isn't part of an open transaction",
			persistence.ErrInvalidTxnState, h.ProducerID)
	case guard.Version.Bumps() && h.BaseSequence != 0 && len(e.Batches) == 0, h.BaseSequence > lowest:
		return fmt.Errorf("%w: producer %d begins a transaction with sequence %d",
			persistence.ErrOutOfOrderSequence, h.ProducerID, h.BaseSequence)
	default:
		return nil
	}
}

// AppendMarker ends a producer's transaction in this partition. Besides the errors of [Replica],
// it returns persistence.ErrInvalidProducerEpoch for a stale producer epoch and
// messages.ErrTxnCoordinatorFenced for a stale coordinator epoch.
func (r *Replica) AppendMarker(ctx context.Context, m txns.Marker, millis int64) error {
	_, err := r.appendAtEnd(ctx, copies{}, func(s journal.State) (journal.Operation, error) {
		if err := r.checkWritable(s, messages.NoEpoch); err != nil {
			return journal.Operation{}, err
		}
		return r.assignOffsets(s, messages.ClassInternal, MarkerBatch(m, millis), func(batch.Header, []byte) error {
			err := CheckMarker(r.log, m)
			if err == nil {
				r.EndTxnGuard(m)
			}
			return err
		})
	})
	return err
}

// CheckMarker validates a marker's producer and coordinator epochs as Kafka does.
func CheckMarker(log persistence.Log, m txns.Marker) error {
	e, ok := log.Producer(m.ID)
	if !ok {
		return nil
	}
	bad := m.Epoch < e.ProducerEpoch
	if m.Version.Bumps() && m.Epoch == e.ProducerEpoch {
		// With transaction version 2, a marker carries the bumped epoch. An open transaction at
		// that epoch therefore began after the marker's transaction, and must not be ended. If none
		// is open, the marker is a harmless retry.
		bad = e.TxnFirstOffset != messages.NoOffset && m.Epoch != math.MaxInt16
	}
	switch {
	case bad:
		return fmt.Errorf("%w: marker of producer %d with epoch %d, its epoch is %d",
			persistence.ErrInvalidProducerEpoch, m.ID, m.Epoch, e.ProducerEpoch)
	case e.CoordinatorEpoch > m.CoordinatorEpoch:
		return fmt.Errorf("%w: marker of producer %d has coordinator epoch %d, the latest is %d",
			messages.ErrTxnCoordinatorFenced, m.ID, m.CoordinatorEpoch, e.CoordinatorEpoch)
	default:
		return nil
	}
}

// MarkerBatch encodes a marker as a control batch.
func MarkerBatch(m txns.Marker, millis int64) []byte {
	if m.Commit {
		return batch.CommitMarker(m.ID, m.Epoch, m.CoordinatorEpoch, millis)
	}
	return batch.AbortMarker(m.ID, m.Epoch, m.CoordinatorEpoch, millis)
}
