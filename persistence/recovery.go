package persistence

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"go.uber.org/zap"
)

const (
	epochFile     = "leader-epoch-checkpoint"
	partitionFile = "partition.metadata"
)

// load builds the log's in-memory state, by crash recovery unless the log is as a clean shutdown left
// it. The caller holds writer.mu and flusher.mu.
func (l *segmentLog) load() error {
	clean := decodeSummary(l.summary)
	l.summary = nil
	found, err := readLayout(l.files.fs, l.files.dir, l.files.info.Key, clean)
	if err != nil {
		return err
	}
	if found.has(givenUpFile) {
		l.files.loadGivenUp()
	}
	if err := l.loadLayout(found, clean); err != nil {
		return err
	}
	l.reader.verifyMarked(found.names)
	return nil
}

func (l *segmentLog) loadLayout(found *layout, clean *logSummary) (err error) {
	r := newRecovery(&l.reader, found)
	if found.isAsClosed(clean) {
		if err = r.resume(clean); err == nil {
			l.flusher.set = r.set
			l.flusher.identitySynced = !r.set.unsynced
			l.flusher.checkpointPos = clean.activeSize
			return nil
		}
		l.files.logger().Warn("cannot load the log from the state saved at shutdown; running crash recovery on it",
			zap.Error(err))
	}
	if err := r.run(); err != nil {
		return err
	}
	l.flusher.set = r.set
	if !r.changed {
		l.flusher.checkpointPos = l.contents.activeSegment().size
		return nil
	}
	defer l.writer.markModified()
	if !l.contents.config().FlushAlways || l.End() <= l.RecoveryPoint() {
		return nil
	}
	// With Config.FlushAlways, readers see only durable batches. The previous process may have been
	// killed between its last write and the fsync.
	if err := l.files.syncCached(l.contents.activeSegment().log); err != nil {
		return err
	}
	return l.flusher.syncIdentity()
}

// recovery fills the contents of a log from its files. Nobody else uses those contents meanwhile.
type recovery struct {
	files  *logFiles
	log    *logContents
	reader *logReader
	found  *layout // the directory before recovery changed it
	set    *segmentSet

	changed      bool         // batches were replayed or files changed, so the log needs a flush
	storedEpochs []EpochEntry // entries of the epoch checkpoint file, oldest first
	// batchEnd is the offset after the last replayed batch, or the offset at which replay began.
	// Compaction can leave it below the next segment's base offset.
	batchEnd int64
	// renew is set if Log.Renew started this recovery after a disk failure. Recovery then also
	// rewrites the batches above the recovery point, and drops those from endMax on, because they
	// belong to an append that failed.
	renew  bool
	endMax int64
}

func newRecovery(reader *logReader, found *layout) *recovery {
	set := &segmentSet{files: reader.files, manifest: found.manifest, file: found.file, unsynced: true}
	return &recovery{
		files:  reader.files,
		log:    reader.contents,
		reader: reader,
		found:  found,
		set:    set,
		endMax: math.MaxInt64,
	}
}

// resume loads a cleanly closed log without reading its segments.
func (r *recovery) resume(clean *logSummary) error {
	var segs []*segment
	for _, rec := range r.set.segments() {
		segs = append(segs, rec.segment(r.files.dir))
	}
	a := segs[len(segs)-1]
	a.firstTS = clean.firstTS
	a.lastIndexedTS = clean.lastIndexedTS
	a.synced = false
	if err := r.loadActiveSegment(a); err != nil {
		return err
	}
	var producers producerState
	if clean.flags&summaryHasProducers != 0 {
		var err error
		if producers, err = r.files.loadSnapshot(clean.end); err != nil {
			return err
		}
	}
	r.set.unsynced = clean.flags&summaryDurable == 0
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.segs = segs
	r.log.producers = producers
	r.log.epochs = epochCache{entries: clean.epochs}
	r.log.epochsDirty = !r.found.has(epochFile)
	return nil
}

// run restores a log after a crash. It keeps all flushed batches, and later ones as far as they are
// valid:
//
//  1. Finish the manifest's last edit, delete temporary files and set unlisted segments aside.
//  2. Compare the listed segments with their files.
//  3. Rebuild indexes, epochs and producer state from the index checkpoint,
//     and verify CRCs from the recovery point.
//  4. Truncate the log at the first invalid batch above the recovery point.
func (r *recovery) run() error {
	if err := r.tidyDirectory(); err != nil {
		return err
	}
	var from int64
	var at boundary
	for again := true; again; {
		err := r.openSegments()
		if err == nil {
			from, at, err = r.findReplayStart()
		}
		if err == nil {
			again, err = r.checkFlushed(from, at)
		}
		if err != nil {
			return err
		}
		r.changed = r.changed || again
	}
	if err := r.loadEpochs(from); err != nil {
		return err
	}
	producers, err := r.files.readSnapshot(from)
	if err != nil {
		return err
	}
	r.log.mu.Lock()
	r.log.producers = producers
	r.log.mu.Unlock()
	if err := r.replay(from, at); err != nil {
		return err
	}
	return r.finish(from)
}

// tidyDirectory leaves a stored manifest without an unfinished edit, and no segment that it does not list.
func (r *recovery) tidyDirectory() error {
	r.changed = r.set.unfinished.kind != 0 || r.found.file.sequence == 0
	if r.found.lost != nil {
		if err := r.replaceLostManifest(); err != nil {
			return err
		}
	}
	if r.found.file.sequence == 0 {
		if err := r.set.rewrite(); err != nil {
			return err
		}
	}
	if r.set.unfinished.kind == cleanupSwap {
		if err := r.preserveReplacedIfDamaged(); err != nil {
			return err
		}
	}
	if err := r.set.finishEdit(); err != nil {
		return err
	}
	for _, base := range r.found.unlisted() {
		if err := r.setAside(base); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(r.found.names, isTemporary) {
		return r.files.removeWhere(isTemporary)
	}
	return nil
}

// openSegments builds the list of segments from the manifest.
func (r *recovery) openSegments() error {
	r.files.dropFiles(r.log.segs...)
	var segs []*segment
	for _, rec := range r.set.segments() {
		s := newSegment(r.files.dir, rec.base)
		st, err := r.files.fs.Stat(s.log.path())
		if isNotExist(err) {
			err = r.replaceMissingSegment(rec)
		} else {
			err = storageError("stat", s.log.path(), err)
		}
		if err != nil {
			return err
		}
		s.size = st.Size
		s.synced = true
		if r.set.isComplete(rec) {
			s = rec.segment(r.files.dir)
			if st.Size < rec.size {
				_ = r.reader.reportDamage(s, r.log.version, tooShort(s.log.path(), st.Size, rec.size))
			}
		}
		if len(segs) > 0 {
			segs[len(segs)-1].next = s.base
		}
		segs = append(segs, s)
	}
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.segs = segs
	r.log.start.Store(r.set.logStart)
	return nil
}

func tooShort(file string, size, want int64) error {
	return &CorruptError{
		File:   file,
		Pos:    size,
		Offset: -1,
		Reason: fmt.Sprintf("the file is missing or shorter than %d bytes", want),
	}
}

// findReplayStart returns the offset and file position from which recovery rereads batches to
// rebuild indexes and producer state. That is the offset of the newest producer snapshot up to
// which the indexes are synced (the index checkpoint) and the batches have survived.
func (r *recovery) findReplayStart() (int64, boundary, error) {
	limit := min(r.set.indexCheckpoint, r.endMax)
	for {
		from, err := r.files.pickSnapshot(limit, r.log.segs[0].base)
		if err != nil {
			return 0, boundary{}, err
		}
		s := r.log.segs[segmentIndexFor(r.log.segs, from)]
		at, err := r.log.findBatchBoundary(s, from)
		if err != nil && !errors.Is(err, ErrCorrupt) {
			return 0, at, err
		}
		if from <= s.base || (err == nil && max(at.next, r.log.start.Load()) >= from) {
			return from, at, nil
		}
		limit = min(from-1, at.next)
	}
}

// finish sets the recovered offsets, deletes stale producer snapshots and updates the manifest. from is
// the offset at which replay began.
func (r *recovery) finish(from int64) error {
	c := r.log
	c.mu.Lock()
	start := c.start.Load()
	end := max(c.activeSegment().next, start)
	flushed := min(max(r.set.recoveryPoint, start), end)
	c.end.Store(end)
	c.recoveryPoint.Store(flushed)
	c.epochs.truncateStart(start)
	r.changed = r.changed || from != end || flushed != end
	// After a process crash, an index file may exist although its directory entry is not durable yet.
	c.dirDirty = true
	c.epochsDirty = r.changed || !r.found.has(epochFile)
	c.updateTotals()
	c.mu.Unlock()
	for _, name := range r.found.names {
		if offset, ok := parseSegmentName(name, snapshotSuffix); ok && offset > from && !r.set.lists(offset) {
			if err := r.files.remove(name); err != nil {
				return err
			}
			if err := r.files.syncDir(); err != nil {
				return err
			}
		}
	}
	if err := r.loadActiveSegment(c.activeSegment()); err != nil || !r.changed {
		return err
	}
	return r.set.note(func(m *manifest) {
		m.recoveryPoint = flushed
		m.indexCheckpoint = min(from, end)
		m.cleanedTo = min(m.cleanedTo, end)
		m.purgedTo = min(m.purgedTo, end)
	})
}

// loadActiveSegment loads the index sizes and timestamps that appends to the active segment need.
func (r *recovery) loadActiveSegment(s *segment) error {
	if err := r.log.statIndexes(s); err != nil || s.tsKnown {
		return err
	}
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	return r.log.reloadTimestamps(s)
}
