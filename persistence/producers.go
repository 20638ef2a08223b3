package persistence

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

const (
	noSequence = -1
	// Batches remembered per producer to detect duplicates; an idempotent producer has at most five in flight.
	producerBatchesMax = 5
)

// producerState tracks producers and open transactions, like Kafka's ProducerStateManager. It is
// guarded by logContents.mu.
//
// An idempotent producer from before MIRROR_PID_RESET is retired: its entry is kept under its [batch.RetiredID]
// until it writes again. Such an entry recognizes retries, but rejects nothing and is not listed.
type producerState struct {
	entries map[int64]*ProducerEntry
	open    []OpenTransaction // ordered by first offset
}

// apply updates the state for an appended batch and returns the transactions that it aborts. body
// is the complete batch, and is needed only for control batches.
func (s *producerState) apply(h batch.Header, body []byte) []AbortedTxn {
	if !h.IsControl() {
		switch {
		case h.ProducerID >= 0:
			s.resume(h)
			s.applyData(h)
		case h.ProducerID < batch.NoProducer && !h.IsTransactional(): // a rollback has appended it again
			s.applyData(h)
		}
		return nil
	}
	c, err := batch.ParseControl(body)
	if err != nil {
		return nil // the batch has no readable marker, usually because compaction emptied it
	}
	switch c.Type {
	case batch.ControlAbort, batch.ControlCommit:
		if h.ProducerID < 0 {
			return nil
		}
		return s.endTxn(h, c)
	case batch.ControlMirrorPIDReset:
		return s.applyPIDReset(h)
	default:
		return nil
	}
}

func (s *producerState) getOrCreate(id int64) *ProducerEntry {
	if s.entries == nil {
		s.entries = make(map[int64]*ProducerEntry)
	}
	p := s.entries[id]
	if p == nil {
		p = &ProducerEntry{
			ProducerID:       id,
			ProducerEpoch:    -1,
			CoordinatorEpoch: -1,
			LastTimestamp:    -1,
			TxnFirstOffset:   messages.NoOffset,
		}
		s.entries[id] = p
	}
	return p
}

// resume ends the retirement of a batch's producer. If the batch follows the remembered ones, they are kept,
// because their responses can be lost again. Otherwise they may be from another producer with the same ID.
func (s *producerState) resume(h batch.Header) {
	id := batch.RetiredID(h.ProducerID)
	p := s.entries[id]
	if p == nil {
		return
	}
	delete(s.entries, id)
	if s.entries[h.ProducerID] == nil && isLater(p.lastBatch().LastSequence, h.BaseSequence) {
		p.ProducerID = h.ProducerID
		s.entries[h.ProducerID] = p
	}
}

// isLater reports whether the sequence number next comes after last. Sequence numbers wrap around.
func isLater(last, next int32) bool {
	distance := (next - last) & math.MaxInt32
	return distance > 0 && distance <= math.MaxInt32/2
}

func (s *producerState) applyData(h batch.Header) {
	p := s.getOrCreate(h.ProducerID)
	p.setEpoch(h.ProducerEpoch)
	p.remember(ProducerBatch{
		FirstSequence: h.BaseSequence, LastSequence: h.LastSequence(),
		FirstOffset: h.BaseOffset, LastOffset: h.LastOffset(), Timestamp: h.MaxTimestamp,
	})
	p.LastTimestamp = h.MaxTimestamp
	if h.IsTransactional() && p.TxnFirstOffset < 0 {
		p.TxnFirstOffset = h.BaseOffset
		s.open = append(s.open, OpenTransaction{
			ProducerID:    h.ProducerID,
			ProducerEpoch: h.ProducerEpoch,
			FirstOffset:   h.BaseOffset,
		})
	}
}

func (p *ProducerEntry) remember(b ProducerBatch) {
	if len(p.Batches) == producerBatchesMax {
		p.Batches = slices.Delete(p.Batches, 0, 1)
	}
	p.Batches = append(p.Batches, b)
}

func (p *ProducerEntry) setEpoch(epoch int16) {
	if p.ProducerEpoch != epoch {
		p.ProducerEpoch = epoch
		p.Batches = nil
	}
}

func (s *producerState) endTxn(h batch.Header, c batch.Control) []AbortedTxn {
	p := s.getOrCreate(h.ProducerID)
	p.setEpoch(h.ProducerEpoch)
	p.CoordinatorEpoch = c.CoordinatorEpoch
	p.LastTimestamp = h.MaxTimestamp
	if p.TxnFirstOffset < 0 {
		return nil
	}
	first := p.TxnFirstOffset
	p.TxnFirstOffset = messages.NoOffset
	s.open = slices.DeleteFunc(s.open, func(t OpenTransaction) bool { return t.ProducerID == h.ProducerID })
	if c.Type == batch.ControlCommit {
		return nil
	}
	return []AbortedTxn{{
		ProducerID: h.ProducerID, FirstOffset: first, LastOffset: h.LastOffset(),
		LastStableOffset: s.lastStableOffsetAfter(h.LastOffset()),
	}}
}

func (s *producerState) lastStableOffsetAfter(last int64) int64 {
	if len(s.open) > 0 {
		return s.open[0].FirstOffset
	}
	return last + 1
}

// applyPIDReset handles MIRROR_PID_RESET, the control record that a failover writes to expire the
// source's producer IDs, by retiring the idempotent producers and removing all others. A failover normally aborts
// open transactions first. Any transaction that is still open is aborted here, because a later COMMIT or ABORT
// marker could belong to a new producer with the same ID.
//
// Producers that an earlier marker has retired are removed too. The cluster that wrote that marker may count its
// IDs from 0, as Kafka does, and have issued theirs again.
func (s *producerState) applyPIDReset(h batch.Header) []AbortedTxn {
	var aborted []AbortedTxn
	for i, t := range s.open {
		stable := h.LastOffset() + 1
		if i+1 < len(s.open) {
			// Cap the entry's last stable offset at the start of the next open transaction. A search of
			// the transaction index (findAbortedTxns) stops based on that offset, and would otherwise
			// miss the next transaction.
			stable = s.open[i+1].FirstOffset
		}
		aborted = append(aborted, AbortedTxn{
			ProducerID: t.ProducerID, FirstOffset: t.FirstOffset, LastOffset: h.LastOffset(), LastStableOffset: stable,
		})
	}
	retired := map[int64]*ProducerEntry{}
	for _, p := range s.entries {
		p.ProducerID = batch.RetiredID(p.ProducerID)
		isIdempotent := p.ProducerID != batch.NoProducer && p.CoordinatorEpoch < 0 && p.TxnFirstOffset < 0
		if isIdempotent && len(p.Batches) > 0 {
			retired[p.ProducerID] = p
		}
	}
	s.entries = retired
	s.open = nil
	return aborted
}

// validateBatch validates a client's batch, like Kafka's ProducerAppendInfo.
func (s *producerState) validateBatch(h batch.Header) error {
	if h.ProducerID < 0 || h.IsControl() {
		return nil
	}
	p := s.entries[h.ProducerID]
	if p == nil {
		// Kafka accepts any sequence from an unknown producer. So must a retired one, whose latest batches may not
		// have been copied.
		if retired := s.entries[batch.RetiredID(h.ProducerID)]; retired != nil && !h.IsTransactional() {
			return retired.checkDuplicate(h)
		}
		return nil
	}
	if err := p.checkDuplicate(h); err != nil {
		return err
	}
	first := h.BaseSequence
	switch {
	case h.ProducerEpoch < p.ProducerEpoch:
		return fmt.Errorf("%w: producer %d has epoch %d, current is %d",
			ErrInvalidProducerEpoch, h.ProducerID, h.ProducerEpoch, p.ProducerEpoch)
	case h.ProducerEpoch > p.ProducerEpoch:
		if first != 0 && p.ProducerEpoch >= 0 {
			return fmt.Errorf("%w: producer %d starts epoch %d at sequence %d",
				ErrOutOfOrderSequence, h.ProducerID, h.ProducerEpoch, first)
		}
	case !inSequence(p.lastBatch().LastSequence, first):
		return fmt.Errorf("%w: producer %d sends sequence %d after %d",
			ErrOutOfOrderSequence, h.ProducerID, first, p.lastBatch().LastSequence)
	}
	if p.TxnFirstOffset >= 0 && !h.IsTransactional() {
		return fmt.Errorf("%w: producer %d has a transaction open since offset %d",
			ErrInvalidTxnState, h.ProducerID, p.TxnFirstOffset)
	}
	return nil
}

// checkDuplicate returns a *DuplicateError if h is the header of a remembered batch.
func (p *ProducerEntry) checkDuplicate(h batch.Header) error {
	for _, b := range p.Batches {
		if h.ProducerEpoch == p.ProducerEpoch && b.FirstSequence == h.BaseSequence &&
			b.LastSequence == h.LastSequence() {
			return &DuplicateError{FirstOffset: b.FirstOffset, LastOffset: b.LastOffset, Timestamp: b.Timestamp}
		}
	}
	return nil
}

func inSequence(last, next int32) bool {
	return int64(next) == int64(last)+1 || (next == 0 && last == math.MaxInt32)
}

// lastBatch returns the producer's latest batch, or one without offsets and sequence if there is none.
func (p *ProducerEntry) lastBatch() ProducerBatch {
	if len(p.Batches) == 0 {
		return ProducerBatch{LastSequence: noSequence, FirstOffset: messages.NoOffset, LastOffset: messages.NoOffset}
	}
	return p.Batches[len(p.Batches)-1]
}

// expire removes producers that have no open transaction and last wrote before the given time.
func (s *producerState) expire(before int64) {
	maps.DeleteFunc(s.entries, func(_ int64, p *ProducerEntry) bool {
		return p.TxnFirstOffset < 0 && p.LastTimestamp < before
	})
}

func (s *producerState) entry(id int64) (ProducerEntry, bool) {
	p := s.entries[id]
	if p == nil || id < 0 {
		return ProducerEntry{}, false
	}
	e := *p
	e.Batches = slices.Clone(p.Batches)
	return e, true
}

func (s *producerState) list() []ProducerEntry {
	out := make([]ProducerEntry, 0, len(s.entries))
	for id := range s.entries {
		if e, ok := s.entry(id); ok {
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(a, b ProducerEntry) int { return cmp.Compare(a.ProducerID, b.ProducerID) })
	return out
}

// firstUnstable returns the start of the oldest open transaction, at least logStart.
func (s *producerState) firstUnstable(logStart int64) (int64, bool) {
	if len(s.open) == 0 {
		return messages.NoOffset, false
	}
	return max(s.open[0].FirstOffset, logStart), true
}

// openTransactions returns a copy of the open transactions, with each producer's current epoch.
func (s *producerState) openTransactions() []OpenTransaction {
	out := slices.Clone(s.open)
	for i := range out {
		if p := s.entries[out[i].ProducerID]; p != nil {
			out[i].ProducerEpoch = p.ProducerEpoch
		}
	}
	return out
}

func sortAborted(list []AbortedTxn) []AbortedTxn {
	slices.SortStableFunc(list, func(a, b AbortedTxn) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return list
}
