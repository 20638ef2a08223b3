package persistence

import (
	"slices"
	"strings"
)

// cleanedSuffix ends the names of a compacted segment's files until its swap is committed and finished.
// See segmentSet for what a crash does at each step.
const cleanedSuffix = ".cleaned"

func (d *logFiles) removeCleanedFiles() error {
	return d.removeWhere(func(name string) bool { return strings.HasSuffix(name, cleanedSuffix) })
}

// swapSegments replaces the segments that w has read with the compacted segment that w has written.
// purged is the offset below which the cleaner has removed tombstones or transaction markers. From
// the commit onwards, a disk error makes the log read-only.
func (l *segmentLog) swapSegments(truncations uint64, w *cleanWriter, purged int64) error {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	g, fresh := w.group, w.fresh
	if err := l.checkNotTruncated(truncations); err != nil {
		return err
	}
	segs := l.segments()
	at := slices.Index(segs, g.segs[0])
	if at < 0 || !slices.Equal(segs[at:min(at+len(g.segs), len(segs)-1)], g.segs) {
		return errSegmentsChanged
	}
	fresh.next, fresh.synced = g.next, true
	err := l.set.swap(fresh.record(), purged)
	if isRetriableWrite(err) {
		return err
	}
	file := w.file
	w.file = nil // the edit may be on disk even after an error, so the caller must not discard the files
	if err != nil {
		_ = file.Close() // it has been synced
		return l.markFailed(err)
	}
	// Readers use the open file, and the indexes in memory, until the files have their final names.
	l.cache.adopt(fresh.log, file)
	l.mu.Lock()
	l.version++
	l.segs = slices.Replace(slices.Clone(l.segs), at, at+len(g.segs), fresh)
	l.updateTotals()
	l.mu.Unlock()
	l.dropFiles(g.segs...)
	if err := l.set.finishEdit(); err != nil {
		return l.markFailed(err) // without releasing the file, which readers may be unable to reopen
	}
	l.mu.Lock()
	for _, ix := range fresh.indexes() {
		ix.count, ix.pending = ix.entryCount(), nil
	}
	l.mu.Unlock()
	l.cache.release(fresh.log, false)
	return nil
}
