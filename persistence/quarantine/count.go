package quarantine

import (
	"errors"
	"io"
	"slices"

	"kagami/messages/batch"
	"kagami/persistence"
)

// These limit how many batch headers one count reads. A deletion would otherwise read nothing, and must stay quick.
const (
	truncatedBatchesMax = 10_000_000
	deletedBatchesMax   = 20_000
)

var errTooManyBatches = errors.New("too many batches to count")

// countCommitted counts the committed records among the offsets [from, to) of a log. After an error, the result is a
// lower bound.
func (s *Store) countCommitted(log persistence.Log, from, to int64, batchesMax int) (int64, error) {
	var m manifest
	if err := m.addTransactions(log, from, to); err != nil {
		return 0, err
	}
	uncommitted := map[int64][]transaction{} // by producer, in order
	for _, t := range slices.Concat(m.Aborted, m.Open) {
		uncommitted[t.Producer] = append(uncommitted[t.Producer], t)
	}
	if uncommitted[batch.NoProducer] != nil {
		return 0, persistence.ErrCorrupt
	}
	return s.count(log, from, to, batchesMax, func(h batch.Header) bool {
		rest := uncommitted[h.ProducerID]
		for len(rest) > 0 && rest[0].To <= h.BaseOffset {
			rest = rest[1:]
			uncommitted[h.ProducerID] = rest
		}
		return !h.IsTransactional() || len(rest) == 0 || !rest[0].contains(h)
	})
}

// countReopened counts the records of transactions that a truncation has reopened, or is about to.
func (s *Store) countReopened(log persistence.Log, reopened []transaction) (int64, error) {
	if len(reopened) == 0 {
		return 0, nil
	}
	from := reopened[0].From
	byProducer := map[int64]transaction{}
	for _, t := range reopened {
		from = min(from, t.From)
		byProducer[t.Producer] = t
	}
	return s.count(log, from, reopened[0].To, truncatedBatchesMax, func(h batch.Header) bool {
		return h.IsTransactional() && byProducer[h.ProducerID].contains(h)
	})
}

// count counts the records that the selected data batches have among the offsets [from, to). It reads only headers.
func (s *Store) count(
	log persistence.Log, from, to int64, batchesMax int, selects func(batch.Header) bool,
) (records int64, _ error) {
	var extents []persistence.Extent
	err := log.WithExtents(from, to, func(found []persistence.Extent) error {
		extents = found // they are read afterwards, so that appends need not wait
		return nil
	})
	if err != nil {
		return 0, err
	}
	for _, e := range extents {
		err := s.visitHeaders(e, func(h batch.Header) error {
			if batchesMax == 0 {
				return errTooManyBatches
			}
			batchesMax--
			offsets := min(e.To, h.LastOffset()+1) - max(e.From, h.BaseOffset)
			if offsets > 0 && !h.IsControl() && selects(h) {
				records += min(offsets, int64(h.Records))
			}
			return nil
		})
		if err != nil {
			return records, err
		}
	}
	return records, nil
}

func (s *Store) visitHeaders(e persistence.Extent, visit func(batch.Header) error) (err error) {
	if e.Size == 0 {
		return nil
	}
	f, err := s.opts.FS.OpenFile(e.Path, false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	section := io.NewSectionReader(f, e.Pos, e.Size)
	for pos := int64(0); pos < e.Size; {
		h, err := readHeader(section, pos)
		if err == nil {
			err = visit(h)
		}
		if err != nil {
			return err
		}
		pos += int64(h.Size())
	}
	return nil
}
