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
func (c *cleaner) swapSegments(truncations uint64, w *cleanWriter, purged int64) error {
	c.flusher.mu.Lock()
	defer c.flusher.mu.Unlock()
	g := w.group
	fresh := w.fresh
	if err := c.contents.checkNotTruncated(truncations); err != nil {
		return err
	}
	segs := c.contents.segments()
	at := slices.Index(segs, g.segs[0])
	if at < 0 || !slices.Equal(segs[at:min(at+len(g.segs), len(segs)-1)], g.segs) {
		return errSegmentsChanged
	}
	fresh.next = g.next
	fresh.synced = true
	err := c.flusher.set.swap(fresh.segmentRecord, purged)
	if isRetriableWrite(err) {
		return err
	}
	file := w.file
	w.file = nil // the edit may be on disk even after an error, so the caller must not discard the files
	if err != nil {
		_ = file.Close() // it has been synced
		return c.contents.markFailed(err)
	}
	// Readers use the open file, and the indexes in memory, until the files have their final names.
	c.files.cache.adopt(fresh.log, file)
	c.contents.replaceSegments(at, at+len(g.segs), fresh)
	c.files.dropFiles(g.segs...)
	if err := c.flusher.set.finishEdit(); err != nil {
		return c.contents.markFailed(err) // without releasing the file, which readers may be unable to reopen
	}
	c.contents.mu.Lock()
	for _, ix := range fresh.indexes() {
		ix.count = ix.entryCount()
		ix.pending = nil
	}
	c.contents.mu.Unlock()
	c.files.cache.release(fresh.log, false)
	return nil
}
