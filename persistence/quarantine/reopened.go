package quarantine

import (
	"errors"
	"slices"

	"go.uber.org/zap"

	"kagami/messages/batch"
	"kagami/persistence"
)

// A truncation that removes a COMMIT marker reopens its transaction. The records below the truncation stay in the
// log, but are lost to consumers unless the transaction is committed again. So the entry has a copy of them.

// Reopened returns the committed transactions that a truncation at a batch boundary would reopen.
func Reopened(log persistence.Log, offset int64) ([]persistence.OpenTransaction, error) {
	spanning, err := log.OpenTransactionsAt(offset)
	if err != nil || len(spanning) == 0 {
		return nil, err
	}
	aborted, err := log.AbortedTxns(offset, offset+1)
	uncommitted := map[int64]bool{} // by producer, which has only one transaction at the offset
	for _, t := range aborted {
		uncommitted[t.ProducerID] = uncommitted[t.ProducerID] || t.FirstOffset < offset
	}
	for _, t := range log.OpenTransactions() {
		uncommitted[t.ProducerID] = uncommitted[t.ProducerID] || t.FirstOffset < offset
	}
	return slices.DeleteFunc(spanning, func(t persistence.OpenTransaction) bool {
		return uncommitted[t.ProducerID]
	}), err
}

// addReopened copies the batches of r.Reopened into the first segment of a new entry. Damaged batches end the copy,
// because they must not prevent the truncation.
func (s *Store) addReopened(m *manifest, dir string, log persistence.Log, r Request) (err error) {
	seg := segment{From: r.From, To: r.From}
	first := map[int64]int64{}
	for _, t := range r.Reopened {
		seg.From = min(seg.From, max(t.FirstOffset, log.LogStart()))
		first[t.ProducerID] = t.FirstOffset
		m.Reopened = append(m.Reopened, transaction{t.ProducerID, t.FirstOffset, r.From})
	}
	m.NextLineage = r.NextLineage
	path := s.segmentPath(dir, seg)
	if err := s.opts.FS.RemoveAll(path); err != nil || seg.From == seg.To {
		return err
	}
	file, err := s.opts.FS.OpenFile(path, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	for next := seg.From; next < seg.To; {
		var batches []byte
		batches, next, err = readBatchesOf(log, next, seg.To, first)
		if errors.Is(err, persistence.ErrCorrupt) || errors.Is(err, batch.ErrCorrupt) {
			s.logger(*m).Error("the quarantine lacks damaged records of transactions that lose their COMMIT marker",
				zap.Error(err))
			break
		}
		if err == nil {
			_, err = file.WriteAt(batches, seg.Size)
		}
		if err != nil {
			return err
		}
		seg.Size += int64(len(batches))
	}
	if seg.Size > 0 {
		m.Segments = append(m.Segments, seg)
	}
	return file.Sync()
}

// readBatchesOf reads about a page of the offsets [from, to). It returns the data batches of the transactions whose
// first offsets are given by producer, and the offset at which to continue.
func readBatchesOf(log persistence.Log, from, to int64, first map[int64]int64) (selected []byte, next int64, _ error) {
	rest, err := persistence.ReadBatches(log, from, pageBytes, to)
	next = to
	for err == nil && len(rest) > 0 {
		var h batch.Header
		var b []byte
		h, b, rest, err = batch.Next(rest)
		start, wanted := first[h.ProducerID]
		isInTransaction := wanted && h.IsTransactional() && h.BaseOffset >= start
		if err == nil && isInTransaction {
			selected = append(selected, b...)
		}
		next = h.LastOffset() + 1
	}
	return selected, next, err
}

// resolveReopened hides the records of the transactions that the log has committed again, because consumers still
// get them there.
func (s *Store) resolveReopened(log persistence.Log, id string) error {
	defer s.lockEntry(id)()
	m, _ := s.getEntry(id)
	before := m.Reopened
	open := map[int64]int64{}
	for _, t := range log.OpenTransactions() {
		open[t.ProducerID] = t.FirstOffset
	}
	m.Aborted = slices.Clip(m.Aborted)
	m.Reopened = nil
	var committed []transaction
	for _, t := range before {
		if first, isOpen := open[t.Producer]; isOpen && first < t.To {
			m.Reopened = append(m.Reopened, t)
			continue
		}
		aborted, err := log.AbortedTxns(t.To, t.To+1)
		isAborted := slices.ContainsFunc(aborted, func(a persistence.AbortedTxn) bool {
			return a.ProducerID == t.Producer && a.FirstOffset < t.To
		})
		hasNoAbort := err == nil && !isAborted
		if hasNoAbort && log.LogStart() <= t.To && t.To < log.End() {
			committed = append(committed, t)
		}
	}
	if len(before) == len(m.Reopened) {
		return nil
	}
	m.Aborted = append(m.Aborted, committed...)
	if len(committed) > 0 && m.Audit.Records > 0 {
		regained, _ := s.countReopened(log, committed) // records that cannot be read still count as lost
		m.Audit.Records = max(0, m.Audit.Records-regained)
		s.Note(m.Audit)
	}
	return s.saveManifest(&m)
}
