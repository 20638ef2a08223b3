package persistence

import (
	"errors"
	"fmt"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

func (l *segmentLog) AbortedTxns(from, to int64) ([]AbortedTxn, error) {
	if err := l.ensureLoaded(); err != nil {
		return nil, err
	}
	if err := l.checkOpen(); err != nil {
		return nil, err
	}
	for range readAttempts {
		l.mu.RLock()
		segs, version := l.segs, l.version
		l.mu.RUnlock()
		out, bad, err := l.findAbortedTxns(segs[segmentIndexFor(segs, from):], from, to)
		l.mu.RLock()
		changed := l.version != version
		l.mu.RUnlock()
		switch {
		case changed:
		case errors.Is(err, errBadIndex):
			if err := l.rebuildTxnIndex(bad); err != nil {
				return nil, fmt.Errorf("rebuild transaction index of %s: %w", l.info.TopicPartition, err)
			}
		default:
			return out, err
		}
	}
	return nil, storageError("read transaction index in", l.dir, errBadIndex)
}

// findAbortedTxns returns the aborted transactions in segs that overlap the offsets [from, to). It
// stops at the first index entry whose last stable offset is past that range, because no
// transaction aborted later can start below that offset.
func (l *segmentLog) findAbortedTxns(segs []*segment, from, to int64) ([]AbortedTxn, *segment, error) {
	var out []AbortedTxn
	for _, s := range segs {
		v, err := l.view(s)
		if err != nil {
			return nil, s, err
		}
		list, err := v.readAbortedTxns()
		if err != nil {
			return nil, s, err
		}
		for _, t := range list {
			if t.LastOffset >= from && t.FirstOffset < to {
				out = append(out, t)
			}
			if t.LastStableOffset >= to {
				return sortAborted(out), nil, nil
			}
		}
	}
	return sortAborted(out), nil, nil
}

// readAbortedTxns reads and validates the segment's transaction index.
func (v segView) readAbortedTxns() ([]AbortedTxn, error) {
	b, err := v.txn.read(0, v.txn.entryCount())
	if err != nil {
		// Report any read error as a bad index. The caller then rebuilds the index, and the rebuild
		// fails if the disk is really broken.
		return nil, errBadIndex
	}
	out := make([]AbortedTxn, 0, v.txn.entryCount())
	last := v.base
	for ; len(b) > 0; b = b[txnEntrySize:] {
		t, err := decodeTxnEntry(b[:txnEntrySize])
		if err != nil || t.LastOffset < last || t.LastOffset >= v.next || t.ProducerID < 0 ||
			t.LastStableOffset < 0 || t.LastStableOffset > t.LastOffset+1 {
			return nil, errBadIndex
		}
		last = t.LastOffset
		out = append(out, t)
	}
	if v.digest.known && hashAborted(out...) != v.digest.aborted {
		return nil, errBadIndex
	}
	return out, nil
}

// rebuildTxnIndex rebuilds a segment's transaction index from its batches and the producer
// snapshot at its base offset.
func (l *segmentLog) rebuildTxnIndex(s *segment) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if !l.hasSegment(s) {
		// The segment was removed. Do not rebuild its index, because a new segment may be using the
		// same file name.
		return nil
	}
	if err := l.verifyBeforeRebuild(s); err != nil {
		return err
	}
	l.logger().Warn("rebuilding missing or corrupt transaction index", zap.String("file", s.log.path()))
	from, err := l.pickSnapshot(s.base, l.segs[0].base)
	if err != nil {
		return err
	}
	prod, err := l.producerStateAt(from, s.base)
	if err != nil {
		return err
	}
	rebuilt := newEmptySegment(l.dir, s.base)
	fresh := rebuilt.txn
	err = l.scan(s, 0, s.size, false, func(h batch.Header, pos int64, sc *scanner) error {
		body, err := readIfControlBatch(h, pos, sc)
		if err != nil {
			return err
		}
		for _, t := range prod.apply(h, body) {
			rebuilt.trackAborted(t)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := writeFileAtomic(l.m.fs, fresh.cf.path(), fresh.pending, true); err != nil {
		return l.failUnlessRetriable(storageError("write", fresh.cf.path(), err))
	}
	fresh.count, fresh.pending = fresh.entryCount(), nil
	l.mu.Lock()
	old := s.txn
	s.txn, s.digest.aborted = fresh, rebuilt.digest.aborted
	l.mu.Unlock()
	l.markInventoryStale()
	l.m.cache.drop(&old.cf)
	return nil
}
