package persistence

import "fmt"

func (l *segmentLog) Close() error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if l.checkOpen() != nil {
		return nil
	}
	encoded, err := l.closeLocked()
	l.closeFiles()
	l.m.recordClosedLog(l, encoded)
	if err != nil {
		return fmt.Errorf("close %s: %w", l.info.TopicPartition, err)
	}
	return nil
}

// closeLocked flushes the log and returns its encoded summary, which lets the next
// startup skip recovery. A log that had a disk failure gets none, so it is recovered when it is
// next opened.
func (l *segmentLog) closeLocked() ([]byte, error) {
	l.mu.RLock()
	failure, encoded := l.failure, l.summary
	l.mu.RUnlock()
	switch {
	case failure != nil:
		return nil, nil //nolint:nilerr // the failure was already reported
	case !l.loaded.Load():
		return encoded, nil
	}
	if l.modified.Load() {
		l.mu.Lock()
		l.activeSegment().indexMaxTimestamp()
		l.mu.Unlock()
		at, err := l.prepareCheckpoint()
		if err != nil {
			return nil, err
		}
		if err := l.flushLocked(flushAll, at); err != nil {
			return nil, err
		}
	}
	if l.staged != nil {
		return nil, nil // the segment files hold uncommitted batches, so the next open must run crash recovery
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	a := l.activeSegment()
	s := logSummary{l.info, l.LogStart(), l.End(), l.SizeBytes(), a.base, a.size, a.firstTS, a.lastIndexedTS, 0, l.epochs.entries}
	if len(l.producers.entries) > 0 {
		s.flags |= summaryHasProducers
	}
	if l.identitySynced && !l.set.unsynced {
		s.flags |= summaryDurable
	}
	return s.encode(), nil
}

// closeFiles marks the log closed and releases its files. A file stays open while a reader holds a
// Chunk of it. The caller holds writeMu and flushMu.
func (l *segmentLog) closeFiles() {
	l.mu.Lock()
	l.closed = true
	l.forgetStagedLocked()
	segs := l.segs
	l.mu.Unlock()
	l.dropFiles(segs...)
}

// closeWithoutFlush closes a log that is about to be deleted, without flushing it.
func (l *segmentLog) closeWithoutFlush() {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	l.closeFiles()
}
