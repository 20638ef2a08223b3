package persistence

import (
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

const (
	epochFile     = "leader-epoch-checkpoint"
	partitionFile = "partition.metadata"
)

// load builds the log's in-memory state from the summary saved at a clean shutdown, or else by
// crash recovery. The caller holds writeMu and flushMu.
func (l *segmentLog) load() error {
	if l.lossAccepted() {
		l.manifestEntry = nil
	}
	if l.manifestEntry != nil {
		err := l.loadFromManifest()
		if err == nil {
			l.manifestEntry = nil
			return nil
		}
		l.logger().Warn("cannot load the log from the state saved at shutdown; running crash recovery on it", zap.Error(err))
		l.manifestEntry = nil
	}
	if err := l.recover(); err != nil {
		return err
	}
	return l.syncRecovered()
}

// syncRecovered keeps the guarantee of Config.FlushAlways that readers see only durable batches. The
// previous process may have been killed between its last write and the fsync.
func (l *segmentLog) syncRecovered() error {
	if !l.config().FlushAlways || l.end.Load() <= l.recoveryPoint.Load() {
		return nil
	}
	active := l.lockAndGetActiveSegment()
	if err := l.m.cache.sync(active.log); err != nil {
		return storageError("sync", active.log.path(), err)
	}
	return l.syncIdentity() // also syncs the directory, which may have a new segment
}

// loadFromManifest loads the log from the summary saved at a clean shutdown and from its last
// producer snapshot.
func (l *segmentLog) loadFromManifest() error {
	e, err := decodeManifestLog(l.manifestEntry)
	if err != nil {
		return err
	}
	segs := e.segments(l.dir)
	for _, ix := range segs[len(segs)-1].indexes() {
		if err := ix.loadEntryCount(l.m.cache); err != nil {
			return err
		}
	}
	l.compactedAtLoad.Store(e.state(l.info.Key).compactedTo())
	active, err := l.loadDigests(segs)
	if err != nil {
		return err
	}
	l.m.rememberLog(l.dir)
	var prod producerState
	if e.hasProducers {
		name := l.snapshotName(e.end)
		b, err := l.m.fs.ReadFile(name)
		if err != nil {
			return storageError("read", name, err)
		}
		if prod, err = decodeProducers(name, b); err != nil {
			return err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.segs, l.producers, l.epochs = segs, prod, epochCache{entries: e.epochs}
	// Assume that the directory and metadata files are durable (identitySynced) only if the log end
	// is above 0. Close does not sync a log that was never written to.
	l.state, l.identitySynced = e.state(l.info.Key), e.end > 0
	l.state.active = active
	l.savedRecoveryPoint, l.savedSize = l.state.recoveryPoint, l.size.Load()
	l.checkpointPos = segs[len(segs)-1].size
	return nil
}

// recovery holds the state of one log recovery.
type recovery struct {
	l        *segmentLog
	bases    []int64
	records  map[int64]segmentRecord // stored size and checksums of each flushed segment, by base offset
	state    logState
	hasState bool // an intact state file, with the log start and recovery point, was found
	// epochsChanged means that the epoch checkpoint file must be rewritten.
	epochsChanged bool
	storedEpochs  []EpochEntry // entries of the epoch checkpoint file, oldest first
	dirDirty      bool         // files were created or removed, so the directory needs a sync
	truncateTo    int64        // offset of a truncation that a crash interrupted, or MaxInt64 if none
	// batchEnd is the offset after the last replayed batch, or the offset at which replay began.
	// Compaction can leave it below the next segment's base offset.
	batchEnd int64
	// renew is set if Log.Renew started this recovery after a disk failure. Recovery then also
	// rewrites the batches above the recovery point, and truncates the log to endMax, the log end
	// offset at the time of the failure.
	renew  bool
	endMax int64
}

// recover restores a log after a crash. It keeps all flushed batches, and later ones as far as
// they are valid:
//
//  1. Complete any interrupted RestartAt, truncation or segment swap.
//  2. Delete the segments below the log start offset.
//  3. Rebuild indexes, epochs and producer state from the index checkpoint,
//     and verify CRCs from the recovery point.
//  4. Truncate the log at the first invalid batch above the recovery point.
//
// The caller holds writeMu and flushMu.
func (l *segmentLog) recover() error {
	return (&recovery{l: l, truncateTo: math.MaxInt64}).run()
}

func (r *recovery) run() error {
	l := r.l
	if err := r.readDir(); err != nil {
		return err
	}
	if err := r.addMissingSegments(); err != nil {
		return err
	}
	if err := r.openSegments(); err != nil {
		return err
	}
	l.mu.Lock()
	start := max(r.state.logStart, l.segs[0].base)
	l.start.Store(start)
	l.mu.Unlock()
	from, at, err := r.findReplayStart()
	if err != nil {
		return err
	}
	if retry, err := r.checkFlushed(from, at); err != nil {
		return err
	} else if retry {
		l.dropFiles(l.segs...)
		return (&recovery{l: l, truncateTo: math.MaxInt64, renew: r.renew, endMax: r.endMax}).run()
	}
	if err := r.loadEpochs(from); err != nil {
		return err
	}
	prod, err := l.readSnapshot(from)
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.producers = prod
	l.mu.Unlock()
	if err := r.replay(from, at); err != nil {
		return err
	}
	return r.finish(from)
}

// boundary is a position between two batches of a segment.
type boundary struct {
	pos      int64
	next     int64 // offset after the last batch below pos; the segment's base if there is none
	badIndex bool
}

// findReplayStart returns the offset and file position from which recovery rereads batches to
// rebuild indexes and producer state. That is the offset of the newest producer snapshot up to
// which the indexes are synced (the index checkpoint) and the batches have survived.
func (r *recovery) findReplayStart() (int64, boundary, error) {
	l := r.l
	limit := min(r.state.indexCheckpoint, r.truncateTo)
	for {
		from, err := l.pickSnapshot(limit, l.segs[0].base)
		if err != nil {
			return 0, boundary{}, err
		}
		s := l.segs[segmentIndexFor(l.segs, from)]
		at, err := l.findBatchBoundary(s, from)
		if _, damaged := asCorrupt(err); err != nil && !damaged {
			return 0, at, err
		}
		if from <= s.base || (err == nil && max(at.next, l.start.Load()) >= from) {
			return from, at, nil
		}
		limit = min(from-1, at.next)
	}
}

// findBatchBoundary finds the first batch in s whose last offset is at or above offset.
func (l *segmentLog) findBatchBoundary(s *segment, offset int64) (boundary, error) {
	b := boundary{next: s.base}
	if offset <= s.base || s.size == 0 {
		return b, nil
	}
	f, err := l.m.cache.acquire(s.log, false)
	if err != nil {
		return b, storageError("open", s.log.path(), err)
	}
	defer l.m.cache.release(s.log, false)
	if err := l.statIndexes(s); err != nil {
		return b, err
	}
	l.mu.RLock()
	v := s.view(l.m.cache)
	l.mu.RUnlock()
	b.pos, err = v.floorPosition(f, offset-1)
	if errors.Is(err, errBadIndex) || (v.off.entryCount() == 0 && s.size > scanBufferBytes) {
		b.pos, b.badIndex, err = 0, true, nil
	}
	if err != nil {
		return b, err
	}
	sc := newScanner(f, s.log.path(), b.pos, s.size)
	defer sc.close()
	for {
		h, _, err := sc.next(false)
		if errors.Is(err, io.EOF) || (err == nil && h.LastOffset() >= offset) {
			return b, nil
		}
		if err != nil {
			return b, err
		}
		b.pos, b.next = sc.pos, h.LastOffset()+1
	}
}

func (l *segmentLog) statIndexes(s *segment) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ix := range s.indexes() {
		if err := ix.loadEntryCount(l.m.cache); err != nil {
			return err
		}
	}
	return nil
}

// readDir reads the state file, lists the segments and cleans up after interrupted operations.
func (r *recovery) readDir() error {
	l := r.l
	st, ok, err := readState(l.m.fs, l.dir)
	if err != nil {
		return err
	}
	if !ok {
		st = newLogState(l.info.Key, 0)
		l.logger().Warn("log has no valid state file; recovery will scan all its segments")
	}
	r.state, r.hasState = st, ok
	l.compactedAtLoad.Store(st.compactedTo())
	list, err := l.m.fs.ReadDir(l.dir)
	if err != nil {
		return storageError("list", l.dir, err)
	}
	for _, e := range list {
		if base, ok := parseSegmentName(e.Name, logSuffix); ok {
			r.bases = append(r.bases, base)
			continue
		}
		if strings.HasSuffix(e.Name, ".tmp") || strings.HasSuffix(e.Name, truncateSuffix) {
			if err := r.remove(e.Name); err != nil {
				return err
			}
		}
	}
	if st.restartAt < 0 {
		if err := r.finishSwaps(list); err != nil {
			return err
		}
	}
	if err := l.removeCleanedFiles(); err != nil {
		return err
	}
	slices.Sort(r.bases)
	if st.restartAt >= 0 {
		return r.finishRestart(list)
	}
	if !ok && len(r.bases) > 0 {
		if err := r.inferState(); err != nil {
			return err
		}
	}
	if st.truncateTo >= 0 {
		r.truncateTo = st.truncateTo
	}
	if r.renew {
		// The log is being reopened after a disk failure. Drop any batches above its previous end
		// offset, because they belong to an append that failed.
		r.truncateTo = min(r.truncateTo, r.endMax)
	}
	return nil
}

func (r *recovery) remove(name string) error {
	r.dirDirty = true
	name = filepath.Join(r.l.dir, name)
	if err := r.l.m.fs.Remove(name); err != nil && !isNotExist(err) {
		return storageError("remove", name, err)
	}
	return nil
}

func (r *recovery) finishRestart(list []FileInfo) error {
	at := r.state.restartAt
	for _, e := range list {
		digits, suffix, _ := strings.Cut(e.Name, ".")
		if _, ok := parseSegmentName(digits, ""); !ok || suffix == "" {
			continue
		}
		if err := r.remove(e.Name); err != nil {
			return err
		}
	}
	r.bases = nil
	if err := r.remove(epochFile); err != nil {
		return err
	}
	n := r.state.sequence
	r.state = newLogState(r.state.key, at)
	r.state.sequence = n
	return nil
}

// openSegments builds the segment list, and creates a segment if there is none.
func (r *recovery) openSegments() error {
	l := r.l
	for len(r.bases) > 1 && r.bases[1] <= r.state.logStart {
		if err := r.dropSegment(r.bases[0]); err != nil {
			return err
		}
		r.bases = r.bases[1:]
	}
	if r.hasState && len(r.bases) > 0 && r.bases[0] > max(r.state.logStart, r.state.recoveryPoint) {
		// The crash lost the unsynced first segment. Delete the later segments too, because the
		// log would otherwise silently skip the lost records.
		for _, base := range r.bases {
			if err := r.dropSegment(base); err != nil {
				return err
			}
		}
		r.bases = nil
	}
	var segs []*segment
	for i, base := range r.bases {
		s := newSegment(l.dir, base)
		st, err := l.m.fs.Stat(s.log.path())
		if err != nil {
			return storageError("stat", s.log.path(), err)
		}
		s.size, s.synced = st.Size, true
		if i+1 < len(r.bases) {
			s.next = r.bases[i+1]
		}
		r.applyRecord(s)
		segs = append(segs, s)
	}
	if len(segs) == 0 {
		s := newEmptySegment(l.dir, r.state.logStart)
		if err := l.createSegmentFile(s); err != nil {
			return err
		}
		r.dirDirty = true
		segs = []*segment{s}
	}
	l.mu.Lock()
	l.segs = segs
	l.mu.Unlock()
	return nil
}

func (r *recovery) dropSegment(base int64) error {
	for _, suffix := range []string{logSuffix, indexSuffix, timeSuffix, txnSuffix, snapshotSuffix} {
		if err := r.remove(segmentName(base, suffix)); err != nil {
			return err
		}
	}
	return nil
}

// loadEpochs reads the leader epochs that start below replayOffset from the checkpoint file. If
// the file is missing or contradicts the batches, it rebuilds the epochs from the batch headers.
func (r *recovery) loadEpochs(replayOffset int64) error {
	l := r.l
	name := filepath.Join(l.dir, epochFile)
	b, err := l.m.fs.ReadFile(name)
	if err != nil && !isNotExist(err) {
		return storageError("read", name, err)
	}
	var entries []EpochEntry
	if err == nil {
		entries, err = decodeEpochs(name, b)
	}
	r.storedEpochs = entries
	c := epochCache{entries: slices.Clone(entries)}
	// Keep the stored entry of the epoch that contains the log start offset. That epoch's batches may
	// have been deleted, so scanning the segments could not restore the entry.
	c.truncateStart(l.start.Load())
	c.truncateEnd(max(replayOffset, l.start.Load()+1))
	if err == nil {
		if err = r.checkEpochs(c.entries, replayOffset); err != nil && r.hasDamagedHeaders() {
			err = nil
		}
	}
	if err != nil && replayOffset > l.segs[0].base {
		l.logger().Warn("rebuilding missing or corrupt leader epoch checkpoint", zap.Error(err))
		if c, err = r.epochsFromBatches(replayOffset); err != nil {
			return err
		}
	} else if err != nil {
		c = epochCache{}
	}
	r.epochsChanged = !slices.Equal(c.entries, entries)
	l.mu.Lock()
	l.epochs = c
	l.mu.Unlock()
	return nil
}

// checkEpochs verifies that each leader epoch entry agrees with the epochs of the batches just
// before and at its start offset.
func (r *recovery) checkEpochs(entries []EpochEntry, replayOffset int64) error {
	l := r.l
	bad := func(e EpochEntry) error {
		return &CorruptError{File: epochFile, Pos: -1, Offset: e.StartOffset, Reason: fmt.Sprintf("epoch %d does not start at this offset", e.Epoch)}
	}
	first := l.segs[0].base
	if len(entries) == 0 {
		if replayOffset > first {
			if h, ok, err := l.batchAt(first); err == nil && ok && h.BaseOffset < replayOffset && h.LeaderEpoch >= 0 {
				return bad(EpochEntry{h.LeaderEpoch, first})
			}
		}
		return nil
	}
	last := entries[len(entries)-1]
	if h, ok, _ := l.batchAt(replayOffset - 1); ok && h.LastOffset() == replayOffset-1 && h.LeaderEpoch > last.Epoch {
		return bad(EpochEntry{h.LeaderEpoch, h.BaseOffset})
	}
	if e := entries[0]; e.StartOffset > l.start.Load() {
		h, ok, err := l.batchAt(l.start.Load())
		if err != nil {
			return err
		}
		if ok && h.BaseOffset < e.StartOffset && h.LeaderEpoch >= 0 {
			return bad(e)
		}
	}
	for i, e := range entries {
		h, ok, err := l.batchAt(e.StartOffset)
		if err != nil {
			return err
		}
		inside := i == 0 && e.StartOffset <= l.start.Load()
		next := replayOffset
		if i+1 < len(entries) {
			next = entries[i+1].StartOffset
		}
		if ok && h.BaseOffset >= next || !ok && e.StartOffset < r.state.cleanedTo {
			continue // compaction removed all batches of this epoch
		}
		if !ok && inside && len(entries) == 1 {
			return nil // the log is empty, and only the epoch at its start remains
		}
		if !ok || h.LeaderEpoch != e.Epoch || (h.BaseOffset < e.StartOffset && !inside) {
			return bad(e)
		}
		if i > 0 && e.StartOffset > l.segs[0].base {
			before, ok, err := l.batchAt(e.StartOffset - 1)
			if err != nil {
				return err
			}
			if ok && before.LastOffset() < e.StartOffset && before.LeaderEpoch != entries[i-1].Epoch {
				return bad(e)
			}
		}
	}
	return nil
}

// batchAt returns the header of the first batch with a last offset at or above offset.
func (l *segmentLog) batchAt(offset int64) (batch.Header, bool, error) {
	for _, s := range l.segs[segmentIndexFor(l.segs, offset):] {
		if s.size == 0 {
			continue
		}
		h, err := l.findBatchHeader(s, offset)
		if errors.Is(err, io.EOF) {
			continue
		}
		return h, err == nil, err
	}
	return batch.Header{}, false, nil
}

func (l *segmentLog) findBatchHeader(s *segment, offset int64) (batch.Header, error) {
	v, err := l.view(s)
	if err != nil {
		return batch.Header{}, err
	}
	f, err := l.m.cache.acquire(s.log, false)
	if err != nil {
		return batch.Header{}, storageError("open", s.log.path(), err)
	}
	defer l.m.cache.release(s.log, false)
	h, _, err := v.findBatch(f, offset)
	if errors.Is(err, errBadIndex) {
		v.off.count, v.off.pending = 0, nil // retry without the index
		h, _, err = v.findBatch(f, offset)
	}
	return h, err
}

func (r *recovery) epochsFromBatches(from int64) (epochCache, error) {
	var c epochCache
	for _, s := range r.l.segs {
		if s.base >= from {
			break
		}
		err := r.l.scan(s, 0, s.size, false, func(h batch.Header, _ int64, _ *scanner) error {
			if h.BaseOffset >= from {
				return io.EOF
			}
			c.assign(h.LeaderEpoch, h.BaseOffset)
			return nil
		})
		var damaged *CorruptError
		if err != nil && !errors.Is(err, io.EOF) && !errors.As(err, &damaged) {
			return c, err
		}
	}
	c.truncateStart(r.l.start.Load())
	return c, nil
}
