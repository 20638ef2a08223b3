package quarantine

import (
	"errors"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// transaction identifies the transactional batches that a producer wrote in the offsets [From, To).
// For an open transaction, To is the log end offset at the last time it was seen to be open.
type transaction struct {
	Producer int64 `json:"producerId"` // batch.NoProducer stands for all producers
	From     int64 `json:"startOffset"`
	To       int64 `json:"endOffset"`
}

func (t transaction) contains(h batch.Header) bool {
	matchesProducer := t.Producer == h.ProducerID || t.Producer == batch.NoProducer
	return matchesProducer && t.From <= h.BaseOffset && h.BaseOffset < t.To
}

func (m *manifest) isCommittedData(h batch.Header) bool {
	if h.IsControl() || !h.IsTransactional() {
		return !h.IsControl()
	}
	contains := func(t transaction) bool { return t.contains(h) }
	return !slices.ContainsFunc(m.Aborted, contains) && !slices.ContainsFunc(m.Open, contains)
}

// addTransactions records the aborted and open transactions that overlap the offsets [from, to).
// They cannot be derived from the quarantined batches later, because a transaction's marker may
// lie outside that range.
func (m *manifest) addTransactions(log persistence.Log, from, to int64) error {
	m.Aborted = slices.Clip(m.Aborted)
	m.Open = slices.Clip(m.Open)
	aborted, err := log.AbortedTxns(from, to)
	if errors.Is(err, persistence.ErrCorrupt) {
		// The transaction index is corrupt, so it is unknown which transactions were aborted. Treat
		// every transaction in the range as aborted.
		m.Aborted = append(m.Aborted, transaction{batch.NoProducer, from, to})
		err = nil
	}
	for _, t := range aborted {
		m.Aborted = append(m.Aborted, transaction{t.ProducerID, t.FirstOffset, t.LastOffset})
	}
	for _, t := range log.OpenTransactions() {
		if open := (transaction{t.ProducerID, t.FirstOffset, log.End()}); open.From < to &&
			!slices.Contains(m.Open, open) {
			m.Open = append(m.Open, open)
		}
	}
	return err
}

// Undecided returns the partitions for which [Store.Resolve] must be called. These have records
// in the quarantine whose transaction is still open in the log.
func (s *Store) Undecided() map[messages.PartitionKey]bool {
	return s.partitionsWith(func(m *manifest) bool { return m.awaitsTxnOutcome() || len(m.Reopened) > 0 })
}

func (m *manifest) awaitsTxnOutcome() bool {
	return len(m.Open) > 0 && m.Reason == messages.RemovalSourceDeleted
}

// Resolve records the outcome of transactions that were still open when their records were
// quarantined. It must run before their COMMIT or ABORT markers are deleted from the log, and the
// log must not change during the call.
func (s *Store) Resolve(log persistence.Log, key messages.PartitionKey, lineage int64) (err error) {
	for _, m := range s.entriesOf(key, func(m *manifest) bool { return m.awaitsTxnOutcome() && m.Lineage == lineage }) {
		err = errors.Join(err, s.resolveOpenTransactions(log, m.ID))
	}
	for _, m := range s.entriesOf(key, func(m *manifest) bool {
		return len(m.Reopened) > 0 && m.NextLineage == lineage
	}) {
		err = errors.Join(err, s.resolveReopened(log, m.ID))
	}
	return err
}

func (s *Store) resolveOpenTransactions(log persistence.Log, id string) error {
	defer s.lockEntry(id)()
	m, _ := s.getEntry(id)
	before := m.Open
	m.Aborted = slices.Clip(m.Aborted)
	m.Open = nil
	for _, t := range before {
		if t.To < log.LogStart() || t.To >= log.End() {
			// The transaction's outcome cannot be determined, so keep it listed as open. Either its
			// marker may have been deleted from the log, or the log has not grown since the last check.
			m.Open = append(m.Open, t)
			continue
		}
		if p, ok := log.Producer(t.Producer); ok && p.TxnFirstOffset == t.From {
			m.Open = append(m.Open, transaction{t.Producer, t.From, log.End()})
			continue
		}
		aborted, err := log.AbortedTxns(t.To, t.To+1)
		if err != nil && !errors.Is(err, persistence.ErrCorrupt) {
			return err
		}
		isOfProducer := func(a persistence.AbortedTxn) bool { return a.ProducerID == t.Producer }
		if err != nil || slices.ContainsFunc(aborted, isOfProducer) {
			m.Aborted = append(m.Aborted, t)
		}
	}
	if slices.Equal(before, m.Open) {
		return nil
	}
	return s.saveManifest(&m)
}
