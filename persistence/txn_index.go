package persistence

import "fmt"

var errBadTxnIndex = fmt.Errorf("transaction %w", errBadIndex)

// findAbortedTxns returns the aborted transactions that overlap the offsets [from, to). It
// stops at the first index entry whose last stable offset is past that range, because no
// transaction aborted later can start below that offset.
func (r *logReader) findAbortedTxns(log logView, from, to int64) ([]AbortedTxn, *segment, error) {
	var out []AbortedTxn
	s, err := r.visit(log.from(from), func(v segView) error {
		list, err := v.readAbortedTxns()
		for _, t := range list {
			if t.LastOffset >= from && t.FirstOffset < to {
				out = append(out, t)
			}
			if t.LastStableOffset >= to {
				return errStopScan
			}
		}
		return err
	})
	if err != nil {
		return nil, s, err
	}
	return sortAborted(out), nil, nil
}

// readAbortedTxns reads and validates the segment's transaction index.
func (v segView) readAbortedTxns() ([]AbortedTxn, error) {
	b, err := v.txn.read(0, v.txn.entryCount())
	if err != nil {
		// Report any read error as a bad index. The caller then rebuilds the index, and the rebuild
		// fails if the disk is really broken.
		return nil, errBadTxnIndex
	}
	out := make([]AbortedTxn, 0, v.txn.entryCount())
	last := v.base
	for ; len(b) > 0; b = b[txnEntrySize:] {
		t, err := decodeTxnEntry(b[:txnEntrySize])
		isInOrder := t.LastOffset >= last && t.LastOffset < v.next
		hasValidStableOffset := t.LastStableOffset >= 0 && t.LastStableOffset <= t.LastOffset+1
		if err != nil || !isInOrder || t.ProducerID < 0 || !hasValidStableOffset {
			return nil, errBadTxnIndex
		}
		last = t.LastOffset
		out = append(out, t)
	}
	if v.digest.known && hashAborted(out...) != v.digest.aborted {
		return nil, errBadTxnIndex
	}
	return out, nil
}
