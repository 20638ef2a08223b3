package compact

import (
	"cmp"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

// Aborted is an entry of the transaction index: a producer's transaction from its
// first offset to the marker that aborted it.
type Aborted struct {
	ProducerID       int64
	FirstOffset      int64
	LastOffset       int64 // offset of the ABORT marker
	LastStableOffset int64 // last stable offset after the marker
}

// transactions tracks transactions while batches are read in order, like Kafka's
// CleanedTransactionMetadata. It identifies aborted batches, and markers whose transaction has no
// batches left.
type transactions struct {
	// The producer ID and marker offset of each aborted transaction, so that add can skip duplicates.
	known   map[[2]int64]struct{}
	aborted []Aborted // aborted transactions that start after the current batch, ordered by first offset
	// Aborted transactions that have begun but whose marker has not been read yet, by producer ID.
	ongoing   map[int64]*ongoing
	committed map[int64]struct{} // producers that have a non-aborted batch awaiting its marker
	// keep is called for each aborted transaction that must stay in the compacted segment's
	// transaction index.
	keep func(Aborted)
}

type ongoing struct {
	Aborted
	seen bool // set once a data batch of the transaction has been read
}

func newTransactions(keep func(Aborted)) *transactions {
	return &transactions{
		known:     map[[2]int64]struct{}{},
		ongoing:   map[int64]*ongoing{},
		committed: map[int64]struct{}{},
		keep:      keep,
	}
}

// add registers aborted transactions and ignores duplicates.
func (t *transactions) add(list []Aborted) {
	for _, a := range list {
		k := [2]int64{a.ProducerID, a.LastOffset}
		if _, ok := t.known[k]; !ok {
			t.known[k] = struct{}{}
			t.aborted = append(t.aborted, a)
		}
	}
	slices.SortStableFunc(t.aborted, func(a, b Aborted) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
}

// forgetBelow removes the transactions that end below offset from t.known, to limit memory use.
func (t *transactions) forgetBelow(offset int64) {
	maps.DeleteFunc(t.known, func(k [2]int64, _ struct{}) bool { return k[1] < offset })
}

// advanceTo moves the aborted transactions that begin at or below offset from t.aborted to
// t.ongoing.
func (t *transactions) advanceTo(offset int64) {
	n := 0
	for n < len(t.aborted) && t.aborted[n].FirstOffset <= offset {
		t.ongoing[t.aborted[n].ProducerID] = &ongoing{Aborted: t.aborted[n]}
		n++
	}
	t.aborted = t.aborted[n:]
}

// onData tracks the transaction that a data batch belongs to, and reports whether it was aborted.
func (t *transactions) onData(h batch.Header) bool {
	t.advanceTo(h.LastOffset())
	if !h.IsTransactional() {
		return false
	}
	if o := t.ongoing[h.ProducerID]; o != nil {
		o.seen = true
		return true
	}
	t.committed[h.ProducerID] = struct{}{}
	return false
}

// onControl reports whether control batch b is removable because it is empty or its transaction
// has no batches left.
func (t *transactions) onControl(h batch.Header, b []byte) bool {
	t.advanceTo(h.LastOffset())
	if h.Records == 0 {
		return true
	}
	c, err := batch.ParseControl(b)
	if err != nil {
		return false // keep a control batch that cannot be parsed
	}
	switch c.Type {
	case batch.ControlAbort:
		return !t.endAbortedTxn(h.ProducerID, h.LastOffset())
	case batch.ControlCommit:
		_, seen := t.committed[h.ProducerID]
		delete(t.committed, h.ProducerID)
		return !seen
	case batch.ControlMirrorPIDReset: // this marker ends all open transactions, and compaction never removes it
		for _, id := range slices.Sorted(maps.Keys(t.ongoing)) {
			if t.ongoing[id].LastOffset <= h.LastOffset() {
				t.endAbortedTxn(id, h.LastOffset())
			}
		}
		clear(t.committed)
	}
	return false
}

// endAbortedTxn handles the marker that aborts a producer's transaction, and reports whether the
// log still had a data batch of that transaction. If so, the transaction stays in the new index.
func (t *transactions) endAbortedTxn(producer, marker int64) (seen bool) {
	o := t.ongoing[producer]
	delete(t.ongoing, producer)
	if o == nil || !o.seen {
		return false
	}
	if o.LastOffset == marker {
		t.keep(o.Aborted)
	}
	return true
}

// Active describes the last write of an active producer.
type Active struct {
	LastOffset int64 // last offset of its last data batch, or messages.NoOffset
	Epoch      int16
}

// isLastBatch reports whether h is the producer's last data batch or, if the producer has none, a
// marker with its current epoch. Compaction keeps that batch to preserve the producer state.
func (a Active) isLastBatch(h batch.Header) bool {
	if a.LastOffset != messages.NoOffset {
		return h.LastOffset() == a.LastOffset
	}
	return h.IsControl() && h.ProducerEpoch == a.Epoch
}
