package persistence

import (
	"fmt"
	"slices"

	"go.uber.org/zap"
)

type flushKind int

const (
	// flushData is like flushAll for a caller that has already synced the active segment. It writes
	// the manifest only occasionally.
	flushData flushKind = iota + 1
	flushAll            // sync all segments and write the manifest
)

const (
	// manifestEveryBytes is how many bytes a log with Config.FlushAlways appends between writes of the
	// manifest, which stores the recovery point. It limits how much recovery has to verify.
	manifestEveryBytes = 8 << 20
	// checkpointEveryBytes is how many bytes are appended before the indexes and the producer state
	// are synced again (an index checkpoint). It limits how much recovery has to scan.
	checkpointEveryBytes = 64 << 20
)

func (l *segmentLog) Flush() error {
	if !l.loaded.Load() {
		return l.checkOpen()
	}
	if err := l.flush(nil); err != nil {
		return fmt.Errorf("flush %s: %w", l.info.TopicPartition, err)
	}
	return nil
}

// Sync does not write the epoch checkpoint or the recovery point. Both can wait for the next flush,
// because recovery can derive both from the batches.
func (l *segmentLog) Sync() error {
	if !l.loaded.Load() {
		return l.checkOpen()
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	err := l.checkWritable()
	if err == nil {
		err = l.syncLocked()
	}
	if err != nil {
		return fmt.Errorf("sync %s: %w", l.info.TopicPartition, err)
	}
	return nil
}

func (l *segmentLog) syncLocked() error {
	l.mu.RLock()
	n := len(l.segs)
	active := l.segs[n-1]
	dirDirty, pending := l.dirDirty, active.size > 0 && l.end.Load() > l.recoveryPoint.Load()
	staged, rolled := l.staged != nil, n > 1 && !l.segs[n-2].synced
	l.mu.RUnlock()
	// Syncing the active segment is not enough if the log's directory, its metadata files or an older
	// segment have unsynced changes. Do a full flush in that case.
	if !l.identitySynced || dirDirty || l.set.unsynced || rolled {
		if err := l.flushLocked(flushAll, nil); err != nil || !staged {
			return err
		}
	}
	if !pending && !staged {
		return nil
	}
	if err := l.m.cache.sync(active.log); err != nil {
		return l.markFailed(storageError("sync", active.log.path(), err))
	}
	return nil
}

// indexCheckpoint is a position in the log together with the producer state at that position. Once
// a flush has persisted it, crash recovery needs to scan only the batches after it.
type indexCheckpoint struct {
	seg       *segment // the active segment
	end, size int64
	version   uint64
	producers []byte
}

// prepareCheckpoint writes the buffered index entries and returns the current log end and producer
// state, for a later flush to persist. The caller holds writeMu, but may release it before that
// flush.
func (l *segmentLog) prepareCheckpoint() (*indexCheckpoint, error) {
	if err := l.checkWritable(); err != nil {
		return nil, err
	}
	l.mu.RLock()
	active := l.activeSegment()
	l.mu.RUnlock()
	if err := l.writeIndexes(active, 0); err != nil {
		return nil, l.failUnlessRetriable(err)
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return &indexCheckpoint{seg: active, end: l.end.Load(), size: active.size, version: l.version, producers: l.producers.encode()}, nil
}

// flush syncs segments, directory entries and leader epochs, and only then writes the new recovery
// point to the manifest. The recovery point is therefore never ahead of the synced data. If
// checkpoint is not nil, flush also persists the indexes and the producer state that checkpoint
// describes, unless the log was truncated or rolled after it was captured.
func (l *segmentLog) flush(checkpoint *indexCheckpoint) error {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if err := l.checkWritable(); err != nil {
		return err
	}
	return l.flushLocked(flushAll, checkpoint)
}

// flushLocked is like flush, but the caller holds flushMu.
func (l *segmentLog) flushLocked(kind flushKind, checkpoint *indexCheckpoint) error {
	l.mu.RLock()
	segs, end, version := l.segs, l.end.Load(), l.version
	active := segs[len(segs)-1]
	flushed := active.record()
	l.mu.RUnlock()
	rp := l.recoveryPoint.Load()
	if checkpoint != nil && (checkpoint.version != version || checkpoint.seg != active || checkpoint.end < l.start.Load()) {
		checkpoint = nil
	}
	if err := l.syncIdentity(); err != nil {
		return err
	}
	sealed, err := l.syncInactiveSegments(segs[:len(segs)-1])
	if err != nil {
		return l.failUnlessRetriable(err)
	}
	if kind != flushData && (end > rp || sealed) && flushed.size > 0 {
		if err := l.m.cache.sync(active.log); err != nil {
			return l.markFailed(storageError("sync", active.log.path(), err))
		}
	}
	if checkpoint != nil {
		if err := l.syncCheckpoint(checkpoint); err != nil {
			return l.failUnlessRetriable(err)
		}
	}
	// Persist a new log start offset before writing the leader epoch file, which omits the epochs below
	// that offset.
	if err := l.set.sync(); err != nil {
		return l.failUnlessRetriable(err)
	}
	if err := l.syncDirAndEpochs(end); err != nil {
		return l.failUnlessRetriable(err)
	}
	l.recoveryPoint.Store(max(end, rp))
	saved := l.set.indexCheckpoint
	indexed := max(saved, active.base)
	if checkpoint != nil {
		indexed, l.checkpointPos = checkpoint.end, checkpoint.size
	}
	if indexed != saved && !l.set.lists(saved) { // a newer producer snapshot has replaced this one
		if err := l.remove(segmentName(saved, snapshotSuffix)); err != nil {
			return l.markFailed(err)
		}
	}
	if kind == flushData && indexed == saved && end-l.set.recoveryPoint < 1<<16 && flushed.size-l.set.active.size < manifestEveryBytes {
		return nil
	}
	return l.failUnlessRetriable(l.set.note(func(m *manifest) {
		l.recordFlushed(m, segs, flushed)
		m.recoveryPoint, m.indexCheckpoint = max(end, rp), indexed
	}))
}

// recordFlushed updates the records in m after segs have been synced. last describes the last of them as
// it was before that sync. The manifest lists further segments while an append is starting them.
func (c *logContents) recordFlushed(m *manifest, segs []*segment, last segmentRecord) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	copied := false
	for i, s := range segs {
		r := last
		if i+1 < len(segs) {
			r = s.record()
			r.next = segs[i+1].base
		}
		switch {
		case i == len(m.sealed):
			m.active = r
		case m.sealed[i] != r:
			if !copied {
				m.sealed, copied = slices.Clone(m.sealed), true
			}
			m.sealed[i] = r
		}
	}
}

// markModified schedules a flush, which also stores new digests in the manifest.
func (l *segmentLog) markModified() {
	l.modified.Store(true)
	l.m.markDirty(l)
}

// syncIdentity makes the log's directory, partition.metadata and manifest durable, unless an earlier
// call has done so. Until then, a power loss could remove the whole log, including synced batches. The
// log fails on any error.
func (l *segmentLog) syncIdentity() error {
	if l.identitySynced {
		return nil
	}
	for _, name := range []string{partitionFile, manifestName} {
		if err := syncFile(l.fs, l.dir+"/"+name); err != nil {
			return l.markFailed(storageError("sync", l.dir, err))
		}
	}
	err := l.syncDir()
	if err == nil {
		err = l.m.syncDataDir(l.creationNumber)
	}
	l.identitySynced = err == nil
	return l.markFailed(err)
}

func syncFile(fsys FS, name string) error {
	f, err := fsys.OpenFile(name, true)
	if err != nil {
		return err
	}
	err = f.Sync()
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return err
}

// syncInactiveSegments syncs the unsynced inactive segments with their indexes and producer
// snapshots. It reports whether there were any.
func (l *segmentLog) syncInactiveSegments(segs []*segment) (bool, error) {
	n := len(segs)
	for n > 0 && !segs[n-1].synced {
		n--
	}
	for _, s := range segs[n:] {
		if err := l.writeIndexes(s, 0); err != nil {
			return false, err
		}
		if err := l.syncSegment(s); err != nil {
			return false, err
		}
		if err := l.syncSnapshot(s.next); err != nil {
			return false, err
		}
		s.synced = true
	}
	return n < len(segs), nil
}

func (l *segmentLog) syncSegment(s *segment) error {
	if err := l.m.cache.sync(s.log); err != nil {
		return storageError("sync", s.log.path(), err)
	}
	return l.syncIndexes(s)
}

func (l *segmentLog) syncIndexes(s *segment) error {
	var files []*cachedFile
	l.mu.RLock()
	for _, ix := range s.indexes() {
		if ix.count > 0 {
			files = append(files, &ix.cf)
		}
	}
	l.mu.RUnlock()
	for _, cf := range files {
		if err := l.m.cache.sync(cf); err != nil {
			return storageError("sync", cf.path(), err)
		}
	}
	return nil
}

// syncSnapshot syncs the producer snapshot at offset. A missing snapshot only slows down recovery,
// so it is not an error.
func (l *segmentLog) syncSnapshot(offset int64) error {
	name := l.snapshotName(offset)
	if _, err := l.m.fs.Stat(name); isNotExist(err) {
		return nil
	}
	if err := syncFile(l.m.fs, name); err != nil {
		return storageError("sync", name, err)
	}
	return nil
}

// syncCheckpoint makes the indexes and the captured producer state durable. The batches must
// already be synced. Index entries from concurrent appends are harmless, because recovery rebuilds
// everything after the checkpoint.
func (l *segmentLog) syncCheckpoint(checkpoint *indexCheckpoint) error {
	if err := l.syncIndexes(checkpoint.seg); err != nil {
		return err
	}
	name := l.snapshotName(checkpoint.end)
	if err := writeFileAtomic(l.m.fs, name, checkpoint.producers, true); err != nil {
		return storageError("write", name, err)
	}
	return nil
}

// syncDirAndEpochs makes the directory entries and the leader epochs that start below endOffset
// durable. It leaves out later epochs, because their batches may be unsynced.
func (c *logContents) syncDirAndEpochs(endOffset int64) error {
	c.mu.Lock()
	dirDirty, dirty, epochs := c.dirDirty, c.epochsDirty, epochCache{entries: c.epochs.clone()}
	c.dirDirty = false
	c.epochsDirty = epochs.truncateEnd(max(endOffset, c.start.Load()+1))
	c.mu.Unlock()
	if dirty {
		name := c.files.dir + "/" + epochFile
		if err := writeFileAtomic(c.files.fs, name, encodeEpochs(epochs.entries), true); err != nil {
			c.mu.Lock()
			c.epochsDirty, c.dirDirty = true, c.dirDirty || dirDirty
			c.mu.Unlock()
			return storageError("write", name, err)
		}
		return nil // writeFileAtomic also synced the directory
	}
	if dirDirty {
		return c.files.syncDir()
	}
	return nil
}

// flushAppended completes an append to a log with Config.FlushAlways, after the batches have been
// synced. If the disk is too full to write the manifest, the append
// is still durable, because recovery scans forward from the old recovery point.
func (l *segmentLog) flushAppended() error {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if err := l.checkWritable(); err != nil {
		return err
	}
	if err := l.flushLocked(flushData, nil); !isRetriableWrite(err) {
		return err
	}
	return nil
}

// flushAndCheckpoint flushes the log. If checkpointEveryBytes have been appended since the last
// index checkpoint, it also persists the indexes and the producer state. Appends are blocked only
// while that state is captured, never during a sync.
func (l *segmentLog) flushAndCheckpoint() error {
	if !l.checkpointDue() {
		return l.flush(nil)
	}
	l.writeMu.Lock()
	at, err := l.prepareCheckpoint()
	l.writeMu.Unlock()
	if flushErr := l.flush(at); flushErr != nil {
		return flushErr
	}
	return err
}

// backgroundFlush is called by the manager once per flush interval while the log is dirty.
func (l *segmentLog) backgroundFlush() {
	l.dirty.Store(false)
	err := l.flushAndCheckpoint()
	if l.checkOpen() != nil {
		return
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	retry := isRetriableWrite(err)
	switch {
	case retry && !l.flushDeferred:
		l.logger().Warn("cannot flush log, the disk may be full; will retry", zap.Error(err))
	case err != nil && !retry && l.checkWritable() != nil:
		l.logger().Error("flush failed; the log rejects writes until it is recovered", zap.Error(err))
	case err == nil && l.flushDeferred:
		l.logger().Info("flush succeeded after earlier failures")
	}
	l.flushDeferred = retry
	if retry {
		l.m.markDirty(l)
	}
}

func (l *segmentLog) checkpointDue() bool {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	l.mu.RLock()
	defer l.mu.RUnlock()
	a := l.activeSegment()
	from := int64(0)
	if l.set.indexCheckpoint > a.base {
		from = l.checkpointPos
	}
	return a.size-from >= checkpointEveryBytes
}
