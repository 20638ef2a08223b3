package persistence

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"kagami/messages"
)

// layout is a log's manifest together with the files in its directory. Loading, recovery, the scrub
// and OfflineLog all learn from it which segments a log has.
type layout struct {
	manifest
	file  manifestFile // zero unless the manifest was read from its file
	names []string     // the directory's entries, sorted
	// lost is set if the manifest is missing or damaged. The manifest field then lists the segment files
	// that survive, which may not be all.
	lost error
	// adopted is set if those files may be taken for the whole log: they have the size that the log had
	// at a clean shutdown, or the operator has accepted a loss.
	adopted bool
}

// readLayout changes no file. clean is the log's summary if it was closed cleanly, and otherwise nil.
func readLayout(fsys FS, dir string, key messages.PartitionKey, clean *logSummary) (*layout, error) {
	names, err := listNames(fsys, dir)
	if err != nil {
		return nil, err
	}
	l := &layout{names: names}
	if l.manifest, l.file, err = readManifest(fsys, dir); errors.Is(err, ErrCorrupt) {
		err = l.listSurvivors(fsys, dir, clean, err)
	}
	l.key = key
	return l, err
}

// listSurvivors builds a manifest from the segment files, because the stored one is unreadable.
func (l *layout) listSurvivors(fsys FS, dir string, clean *logSummary, cause error) error {
	l.manifest = newManifest(l.key, 0)
	if l.neverFlushed() && (clean == nil || clean.end == 0) {
		return nil
	}
	l.lost = cause
	l.adopted = l.has(acceptLossFile)
	bases := l.bases()
	if len(bases) == 0 {
		return nil
	}
	l.manifest = newManifest(l.key, bases[0])
	var flushed, unflushed []segmentRecord
	for i, base := range bases {
		st, err := fsys.Stat(filepath.Join(dir, segmentName(base, logSuffix)))
		if err != nil {
			return storageError("stat a segment in", dir, err)
		}
		flushed = append(flushed, segmentRecord{base: base, size: st.Size, next: bases[min(i+1, len(bases)-1)]})
		unflushed = append(unflushed, unflushedRecord(base))
	}
	l.setSegments(flushed)
	switch {
	case clean != nil && clean.describes(&l.manifest):
		l.adopted = true
		l.logStart = clean.start
		l.recoveryPoint = clean.end
		l.active.next = clean.end
	case l.adopted:
		l.recoveryPoint = l.active.base
		l.active = unflushedRecord(l.active.base)
	default:
		l.setSegments(unflushed)
	}
	return nil
}

// neverFlushed reports whether the directory has only what a new log has before its first flush.
// Manager.Create syncs nothing, so a power loss can take any file of such a log, and that is not damage.
// The epoch checkpoint, producer snapshots and further segments are written only once the manifest and
// the first segment are durable.
func (l *layout) neverFlushed() bool {
	return l.recoveryPoint == 0 && len(l.sealed) == 0 && !slices.ContainsFunc(l.names, func(name string) bool {
		offset, suffix, ok := parseSegmentFileName(name)
		isLaterFile := ok && (offset > 0 || suffix == snapshotSuffix)
		return name == epochFile || isLaterFile
	})
}

func (l *layout) has(name string) bool {
	_, found := slices.BinarySearch(l.names, name)
	return found
}

// bases returns the base offsets of the segment files in the directory, in ascending order.
func (l *layout) bases() (bases []int64) {
	for _, name := range l.names {
		if base, ok := parseSegmentName(name, logSuffix); ok {
			bases = append(bases, base)
		}
	}
	return bases
}

// unlisted returns the base offsets of the segment files that the manifest neither lists nor retires.
func (l *layout) unlisted() []int64 {
	return slices.DeleteFunc(l.bases(), func(base int64) bool { return l.lists(base) || l.retires(base) })
}

// fileName returns the name of the file that holds a listed segment before finishEdit has run.
func (l *layout) fileName(base int64) string {
	name := segmentName(base, logSuffix)
	if l.unfinished.kind == cleanupSwap && l.unfinished.from == base && l.has(name+cleanedSuffix) {
		return name + cleanedSuffix
	}
	return name
}

// isAsClosed reports whether the log is still as a clean shutdown left it, so that it needs no recovery.
func (l *layout) isAsClosed(clean *logSummary) bool {
	matchesSummary := clean != nil && l.file.sequence > 0 && clean.describes(&l.manifest) && l.logStart == clean.start
	return matchesSummary && l.unfinished.kind == 0 && len(l.unlisted()) == 0 && !l.has(acceptLossFile)
}

// parseSegmentFileName splits the name of a segment, an index or a producer snapshot.
func parseSegmentFileName(name string) (offset int64, suffix string, ok bool) {
	suffix = filepath.Ext(name)
	offset, ok = parseSegmentName(name, suffix)
	return offset, suffix, ok &&
		slices.Contains([]string{logSuffix, indexSuffix, timeSuffix, txnSuffix, snapshotSuffix}, suffix)
}

// isTemporary reports whether a file holds nothing that the log needs once the last edit is finished.
func isTemporary(name string) bool {
	return strings.HasSuffix(name, tmpSuffix) || strings.HasSuffix(name, truncateSuffix) ||
		strings.HasSuffix(name, cleanedSuffix)
}
