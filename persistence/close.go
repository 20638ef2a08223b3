package persistence

import "fmt"

func (l *segmentLog) Close() error {
	l.freeze()
	defer l.thaw()
	if l.contents.checkOpen() != nil {
		return nil
	}
	encoded, err := l.closeLocked()
	l.closeFiles()
	l.m.recordClosedLog(l, encoded)
	if err != nil {
		return fmt.Errorf("close %s: %w", l.files.info.TopicPartition, err)
	}
	return nil
}

// closeLocked flushes the log and returns its encoded summary, which lets the next
// startup skip recovery. A log that had a disk failure gets none, so it is recovered when it is
// next opened.
func (l *segmentLog) closeLocked() ([]byte, error) {
	l.contents.mu.RLock()
	failure := l.contents.failure
	encoded := l.summary
	l.contents.mu.RUnlock()
	switch {
	case failure != nil:
		return nil, nil // the failure was already reported
	case !l.loaded.Load():
		return encoded, nil
	}
	if l.writer.modified.Load() {
		l.contents.mu.Lock()
		l.contents.activeSegment().indexMaxTimestamp()
		l.contents.mu.Unlock()
		at, err := l.writer.prepareCheckpoint()
		if err != nil {
			return nil, err
		}
		if err := l.flusher.flushLocked(flushAll, at); err != nil {
			return nil, err
		}
	}
	if len(l.writer.staged) > 0 {
		return nil, nil // the segment files hold uncommitted batches, so the next open must run crash recovery
	}
	// The summary vouches for all batches, so no power loss may take the record of their flush from the manifest.
	if set := l.flusher.set; set.noted || (set.unsynced && set.recoveryPoint > 0) {
		if err := set.commit(func(*manifest) {}); err != nil {
			return nil, err
		}
	}
	l.contents.mu.RLock()
	defer l.contents.mu.RUnlock()
	a := l.contents.activeSegment()
	s := logSummary{
		l.files.info, l.LogStart(), l.End(), l.SizeBytes(), a.base, a.size, a.firstTS, a.lastIndexedTS, 0,
		l.contents.epochs.entries,
	}
	if len(l.contents.producers.entries) > 0 {
		s.flags |= summaryHasProducers
	}
	if l.flusher.identitySynced && !l.flusher.set.unsynced {
		s.flags |= summaryDurable
	}
	return s.encode(), nil
}

// closeFiles marks the log closed and releases its files. A file stays open while a reader holds a
// Chunk of it. The caller holds writer.mu and flusher.mu.
func (l *segmentLog) closeFiles() {
	l.contents.mu.Lock()
	l.contents.closed = true
	l.contents.mu.Unlock()
	l.writer.forgetStagedLocked()
	l.files.dropFiles(l.contents.segs...)
}

// closeWithoutFlush closes a log that is about to be deleted, without flushing it.
func (l *segmentLog) closeWithoutFlush() {
	l.freeze()
	defer l.thaw()
	l.closeFiles()
}
