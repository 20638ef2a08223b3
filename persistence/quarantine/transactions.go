package quarantine

import (
	"errors"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// transaction covers the transactional batches of a producer in [From, To). For an open
// transaction, To is the log end at which it was last seen open.
type transaction struct {
	Producer int64 `json:"producerId"` // batch.NoProducer stands for all producers
	From     int64 `json:"startOffset"`
	To       int64 `json:"endOffset"`
}

func (t transaction) contains(h batch.Header) bool {
	return (t.Producer == h.ProducerID || t.Producer == batch.NoProducer) && t.From <= h.BaseOffset && h.BaseOffset < t.To
}

func (m *manifest) committed(h batch.Header) bool {
	if h.IsControl() || !h.IsTransactional() {
		return !h.IsControl()
	}
	contains := func(t transaction) bool { return t.contains(h) }
	return !slices.ContainsFunc(m.Aborted, contains) && !slices.ContainsFunc(m.Open, contains)
}

// addTransactions records which transactions in [from, to) did not commit. The entry cannot
// tell that from its own batches, because a marker may stay in the log.
func (m *manifest) addTransactions(log persistence.Log, from, to int64) error {
	m.Aborted, m.Open = slices.Clip(m.Aborted), slices.Clip(m.Open)
	aborted, err := log.AbortedTxns(from, to)
	if errors.Is(err, persistence.ErrCorrupt) { // no outcome is known, so none counts as committed
		m.Aborted, err = append(m.Aborted, transaction{batch.NoProducer, from, to}), nil
	}
	for _, t := range aborted {
		m.Aborted = append(m.Aborted, transaction{t.ProducerID, t.FirstOffset, t.LastOffset})
	}
	for _, t := range log.OpenTransactions() {
		if open := (transaction{t.ProducerID, t.FirstOffset, log.End()}); open.From < to && !slices.Contains(m.Open, open) {
			m.Open = append(m.Open, open)
		}
	}
	return err
}

// Undecided returns the partitions for which Resolve may have work.
func (s *Store) Undecided() map[messages.PartitionKey]bool {
	keys := map[messages.PartitionKey]bool{}
	for _, m := range s.matching(manifest.undecided) {
		keys[m.Key] = true
	}
	return keys
}

func (m manifest) undecided() bool {
	return len(m.Open) > 0 && m.Reason == messages.RemovalSourceDeleted
}

// Resolve records the outcome of transactions that were open when the log start passed
// their records. It must run before their markers leave the log, and the log must not
// change during the call.
func (s *Store) Resolve(log persistence.Log, key messages.PartitionKey, lineage int64) (err error) {
	for _, m := range s.matching(func(m manifest) bool { return m.undecided() && m.Key == key && m.Lineage == lineage }) {
		err = errors.Join(err, s.resolve(log, m.ID))
	}
	return err
}

func (s *Store) resolve(log persistence.Log, id string) error {
	defer s.lock(id)()
	m, _ := s.get(id)
	before := m.Open
	m.Aborted, m.Open = slices.Clip(m.Aborted), nil
	for _, t := range before {
		if t.To < log.LogStart() || t.To >= log.End() { // the marker may be gone, or cannot have arrived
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
		if err != nil || slices.ContainsFunc(aborted, func(a persistence.AbortedTxn) bool { return a.ProducerID == t.Producer }) {
			m.Aborted = append(m.Aborted, t)
		}
	}
	if slices.Equal(before, m.Open) {
		return nil
	}
	return s.save(&m)
}
