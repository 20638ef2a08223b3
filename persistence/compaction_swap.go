package persistence

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"
)

// Compaction replaces a group of segments in these steps, and syncs after each change on disk:
//
//  1. Write <base>.log.cleaned and its indexes.
//  2. Rename <base>.log.cleaned to <base>.<next>.swap. This is the commit point.
//  3. Make the new segment visible to readers.
//  4. Delete all segments of the group except the first.
//  5. Rename the indexes, then the .swap file, over the first segment's files.
//
// After a crash, recovery discards uncommitted files and completes a committed swap. The .swap
// file covers the offsets [base, next).
const (
	cleanedSuffix = ".cleaned"
	swapSuffix    = ".swap"
)

func (l *segmentLog) cleanedName(base int64, suffix string) string {
	return filepath.Join(l.dir, segmentName(base, suffix+cleanedSuffix))
}

func (l *segmentLog) swapName(base, next int64) string {
	return filepath.Join(l.dir, segmentName(base, "."+segmentName(next, swapSuffix)))
}

func parseSwapName(name string) (base, next int64, ok bool) {
	first, rest, _ := strings.Cut(name, ".")
	base, ok1 := parseSegmentName(first, "")
	next, ok2 := parseSegmentName(rest, swapSuffix)
	return base, next, ok1 && ok2 && next > base
}

// removeCleanedFiles deletes the .cleaned files of an interrupted compaction.
func (l *segmentLog) removeCleanedFiles() error {
	list, err := l.m.fs.ReadDir(l.dir)
	if err != nil {
		return storageError("list", l.dir, err)
	}
	for _, e := range list {
		if !strings.HasSuffix(e.Name, cleanedSuffix) {
			continue
		}
		name := filepath.Join(l.dir, e.Name)
		if err := l.m.fs.Remove(name); err != nil && !isNotExist(err) {
			return storageError("remove", name, err)
		}
	}
	return nil
}

// swapSegments replaces the segments that w has read with the compacted segment that w has written.
// purged is the offset below which the cleaner has removed tombstones or transaction markers. From
// the rename to .swap onwards, a disk error makes the log read-only.
func (l *segmentLog) swapSegments(truncations uint64, w *cleanWriter, purged int64) error {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	g, fresh := w.group, w.fresh
	if err := l.checkNotTruncated(truncations); err != nil {
		return err
	}
	l.mu.RLock()
	at := slices.Index(l.segs, g.segs[0])
	gone := at < 0 || !slices.Equal(l.segs[at:min(at+len(g.segs), len(l.segs)-1)], g.segs)
	l.mu.RUnlock()
	if gone {
		return errSegmentsChanged
	}
	if purged > l.state.purgedTo {
		// This compaction removed tombstones or transaction markers below the offset purged. Persist
		// that offset before the segments are replaced, so that a crash cannot lose it.
		l.state.purgedTo = purged
		if err := l.trySaveState(true); err != nil {
			return err
		}
	}
	if err := l.omitFromInventory(g); err != nil {
		return err
	}
	swapped := l.swapName(fresh.base, g.next)
	if err := l.m.fs.Rename(l.cleanedName(fresh.base, logSuffix), swapped); err != nil {
		return l.markFailed(storageError("rename", swapped, err))
	}
	if err := l.syncDir(); err != nil {
		return l.markFailed(err)
	}
	fresh.next, fresh.synced = g.next, true
	l.m.cache.adopt(fresh.log, w.file)
	w.file = nil
	l.publishCompacted(at, g, fresh)
	if err := l.installCompacted(g, fresh, swapped); err != nil {
		// Return without releasing the new segment's file, so that it stays open. It may still have its
		// temporary name, in which case readers could not reopen it.
		return l.markFailed(err)
	}
	l.m.cache.release(fresh.log, false)
	return nil
}

// publishCompacted makes the new segment visible to readers. Its indexes are served from memory
// until the files are renamed.
func (l *segmentLog) publishCompacted(at int, g segmentGroup, fresh *segment) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.version++
	l.segs = slices.Replace(slices.Clone(l.segs), at, at+len(g.segs), fresh)
	l.updateTotals()
}

// installCompacted deletes the old segments and gives the new files their final names. The caller
// holds flushMu.
func (l *segmentLog) installCompacted(g segmentGroup, fresh *segment, swapped string) error {
	for _, s := range g.segs {
		for _, cf := range s.files() {
			l.m.cache.drop(cf)
		}
	}
	if err := l.removeSegments(g.segs[1:]); err != nil {
		return err
	}
	if len(g.segs) > 1 {
		if err := l.syncDir(); err != nil {
			return err
		}
	}
	for _, ix := range fresh.indexes() {
		if err := l.m.fs.Rename(l.cleanedName(fresh.base, ix.cf.suffix), ix.cf.path()); err != nil {
			return storageError("rename", ix.cf.path(), err)
		}
	}
	if err := l.syncDir(); err != nil {
		return err
	}
	if err := l.m.fs.Rename(swapped, fresh.log.path()); err != nil {
		return storageError("rename", swapped, err)
	}
	if err := l.syncDir(); err != nil {
		return err
	}
	l.mu.Lock()
	for _, ix := range fresh.indexes() {
		ix.count, ix.pending = ix.entryCount(), nil
	}
	l.mu.Unlock()
	return nil
}

// finishSwaps completes the replacement of segments with their compacted version, if a crash
// interrupted it and left a .swap file in list. It updates r.bases accordingly.
func (r *recovery) finishSwaps(list []FileInfo) error {
	for _, e := range list {
		base, next, ok := parseSwapName(e.Name)
		if !ok {
			continue
		}
		r.l.logger().Info("finishing an interrupted replacement of segments with their compacted version", zap.Int64("start_offset", base), zap.Int64("end_offset", next))
		if err := r.finishSwap(e.Name, base, next, list); err != nil {
			return fmt.Errorf("finish %s: %w", e.Name, err)
		}
	}
	return nil
}

func (r *recovery) finishSwap(swapped string, base, next int64, list []FileInfo) error {
	l := r.l
	r.bases = slices.DeleteFunc(r.bases, func(b int64) bool { return b >= base && b < next })
	r.bases = append(r.bases, base)
	for _, e := range list {
		digits, suffix, _ := strings.Cut(e.Name, ".")
		b, ok := parseSegmentName(digits, "")
		isSegment := slices.Contains([]string{logSuffix, indexSuffix, timeSuffix, txnSuffix, snapshotSuffix}, "."+suffix)
		if ok && b > base && b < next && isSegment {
			if err := r.remove(e.Name); err != nil {
				return err
			}
		}
	}
	if err := l.syncDir(); err != nil {
		return err
	}
	for _, suffix := range []string{indexSuffix, timeSuffix, txnSuffix} {
		to := filepath.Join(l.dir, segmentName(base, suffix))
		if err := l.m.fs.Rename(l.cleanedName(base, suffix), to); err != nil && !isNotExist(err) {
			return storageError("rename", to, err)
		}
	}
	if err := l.syncDir(); err != nil {
		return err
	}
	to := filepath.Join(l.dir, segmentName(base, logSuffix))
	if err := l.m.fs.Rename(filepath.Join(l.dir, swapped), to); err != nil {
		return storageError("rename", to, err)
	}
	return l.syncDir()
}
