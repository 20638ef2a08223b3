package cut_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/fsm/cut"
	"kagami/messages/batch"
)

var errCrash = errors.New("the leader crashed")

type entry struct {
	batch.Header
	raw []byte
}

// segment is a range of a log.
type segment struct {
	start, end int64
	entries    []entry
}

// replica is the copy of a partition. It implements [cut.Log].
type replica struct {
	segment
	mirrored   int64
	beforeGaps []segment
	rolledBack []entry
	crashes    func() bool // called after each change of a rollback

	stalledUntil, silentUntil int64
	covered                   int   // the number of sweeps up to the last one that it covers
	coveredAt                 int64 // that sweep's time
	holeAt                    int64 // when it last skipped offsets of the source
}

func (s *segment) search(offset int64) int {
	i, _ := slices.BinarySearchFunc(s.entries, offset, func(e entry, offset int64) int {
		return int(e.LastOffset() - offset)
	})
	return i
}

func (s *segment) between(from, to int64) []entry {
	return s.entries[s.search(from):s.search(max(from, to))]
}

// openTransactions returns the first batch of each transaction without a marker, in the order of producer IDs.
func (s *segment) openTransactions() (out []entry) {
	open := map[int64]entry{}
	for _, e := range s.entries {
		_, known := open[e.ProducerID]
		if e.IsControl() {
			delete(open, e.ProducerID)
		} else if e.IsTransactional() && !known {
			open[e.ProducerID] = e
		}
	}
	for _, id := range slices.Sorted(maps.Keys(open)) {
		out = append(out, open[id])
	}
	return out
}

func batchesOf(entries []entry) cut.Batches {
	return func(yield func([]byte, error) bool) {
		for _, e := range entries {
			if !yield(e.raw, nil) {
				return
			}
		}
	}
}

func (r *replica) changed() error {
	if r.crashes != nil && r.crashes() {
		return errCrash
	}
	return nil
}

func (r *replica) Bounds() (start, mirrored, end int64) { return r.start, r.mirrored, r.end }

func (r *replica) Read(from, to int64) cut.Batches { return batchesOf(r.between(from, to)) }

func (r *replica) RolledBack() cut.Batches { return batchesOf(r.rolledBack) }

func (r *replica) BeforeGap(from, end int64) cut.Batches {
	for _, s := range r.beforeGaps {
		if s.end >= end {
			return batchesOf(s.between(from, s.end))
		}
	}
	return batchesOf(nil)
}

func (r *replica) Truncate(offset int64) error {
	i := r.search(offset)
	r.rolledBack = append(r.rolledBack, r.entries[i:]...)
	r.entries = r.entries[:i:i]
	r.mirrored = offset
	r.end = offset
	return r.changed()
}

func (r *replica) RestartAt(offset int64) error {
	r.rolledBack = append(r.rolledBack, r.entries...)
	r.segment = segment{start: offset, end: offset}
	r.mirrored = offset
	return r.changed()
}

func (r *replica) AppendMirrored(batches []byte) error { return r.append(batches, true) }

func (r *replica) Append(batches []byte) error { return r.append(slices.Clone(batches), false) }

// append may crash after each batch, which stands for a rollback that is too large for one append.
func (r *replica) append(batches []byte, mirrored bool) error {
	for len(batches) > 0 {
		h, raw, rest, err := batch.Next(batches)
		if err != nil {
			return err
		}
		if !mirrored {
			h.BaseOffset = r.end
			batch.SetOffsetAndEpoch(raw, r.end, 1)
		}
		if h.BaseOffset < r.end || (mirrored && r.mirrored != r.end) {
			return fmt.Errorf("append offset %d to a log that ends at %d and is mirrored up to %d",
				h.BaseOffset, r.end, r.mirrored)
		}
		r.entries, r.end, batches = append(r.entries, entry{h, raw}), h.LastOffset()+1, rest
		if mirrored {
			r.mirrored = r.end
		}
		if err := r.changed(); err != nil {
			return err
		}
	}
	return nil
}

// stop runs the part of a stop that follows the point. It does not truncate if the partition has no entry.
func (r *replica) stop(p cut.Partition, ok bool) error {
	rollback := cut.Rollback{Partition: p, Log: r}
	if ok {
		if err := rollback.Truncate(); err != nil {
			return err
		}
		if err := rollback.RestorePlain(); err != nil {
			return err
		}
	}
	for _, e := range r.openTransactions() {
		build := batch.AbortMarker
		if ok && rollback.Commits(e.ProducerID) {
			build = batch.CommitMarker
		}
		if err := r.Append(build(e.ProducerID, e.ProducerEpoch, 0, 0)); err != nil {
			return err
		}
	}
	return r.changed()
}
