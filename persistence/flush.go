package persistence

import (
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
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

// logFlusher makes the log durable. It owns the manifest, so mu also serializes all changes to the set
// of segments.
type logFlusher struct {
	files    *logFiles
	contents *logContents
	dataDir  *dataDirSync

	mu  sync.Mutex
	set *segmentSet // nil until the log is loaded
	// checkpointPos is the byte position in the active segment up to which the indexes and the
	// producer state were last persisted.
	checkpointPos int64
	// identitySynced is set once the log's directory, its partition.metadata file and its manifest
	// have been synced to disk.
	identitySynced bool
	creationNumber uint64 // see dataDirSync; 0 for a reopened log
}

// sync implements [Log.Sync]. staged says whether there are batches after the log end. sync does not
// write the epoch checkpoint or the recovery point. Both can wait for the next flush, because recovery
// can derive both from the batches.
func (fl *logFlusher) sync(staged bool) error {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if err := fl.contents.checkWritable(); err != nil {
		return err
	}
	fl.contents.mu.RLock()
	n := len(fl.contents.segs)
	active := fl.contents.segs[n-1]
	dirDirty := fl.contents.dirDirty
	pending := active.size > 0 && fl.contents.end.Load() > fl.contents.recoveryPoint.Load()
	rolled := n > 1 && !fl.contents.segs[n-2].synced
	fl.contents.mu.RUnlock()
	// Syncing the active segment is not enough if the log's directory, its metadata files or an older
	// segment have unsynced changes. Do a full flush in that case.
	hasUnsyncedMetadata := !fl.identitySynced || dirDirty || fl.set.unsynced
	if hasUnsyncedMetadata || rolled {
		if err := fl.flushLocked(flushAll, nil); err != nil || !staged {
			return err
		}
	}
	if !pending && !staged {
		return nil
	}
	return fl.contents.markFailed(fl.files.syncCached(active.log))
}

// indexCheckpoint is a position in the log together with the producer state at that position. Once
// a flush has persisted it, crash recovery needs to scan only the batches after it.
type indexCheckpoint struct {
	seg       *segment // the active segment
	end, size int64
	version   uint64
	producers []byte
}

// flush syncs segments, directory entries and leader epochs, and only then writes the new recovery
// point to the manifest. The recovery point is therefore never ahead of the synced data. If
// checkpoint is not nil, flush also persists the indexes and the producer state that checkpoint
// describes, unless the log was truncated or rolled after it was captured.
func (fl *logFlusher) flush(checkpoint *indexCheckpoint) error {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if err := fl.contents.checkWritable(); err != nil {
		return err
	}
	return fl.flushLocked(flushAll, checkpoint)
}

// flushLocked is like flush, but the caller holds flusher.mu.
func (fl *logFlusher) flushLocked(kind flushKind, checkpoint *indexCheckpoint) error {
	fl.contents.mu.RLock()
	segs := fl.contents.segs
	end := fl.contents.end.Load()
	version := fl.contents.version
	active := segs[len(segs)-1]
	flushed := active.segmentRecord
	fl.contents.mu.RUnlock()
	rp := fl.contents.recoveryPoint.Load()
	isOutdated := checkpoint != nil &&
		(checkpoint.version != version || checkpoint.seg != active || checkpoint.end < fl.contents.start.Load())
	if isOutdated {
		checkpoint = nil
	}
	if err := fl.syncIdentity(); err != nil {
		return err
	}
	sealed, err := fl.syncInactiveSegments(segs[:len(segs)-1])
	if err != nil {
		return fl.contents.failUnlessRetriable(err)
	}
	hasUnflushedData := (end > rp || sealed) && flushed.size > 0
	if kind != flushData && hasUnflushedData {
		if err := fl.files.syncCached(active.log); err != nil {
			return fl.contents.markFailed(err)
		}
	}
	if checkpoint != nil {
		if err := fl.syncCheckpoint(checkpoint); err != nil {
			return fl.contents.failUnlessRetriable(err)
		}
	}
	// Persist a new log start offset before writing the leader epoch file, which omits the epochs below
	// that offset.
	if err := fl.set.sync(); err != nil {
		return fl.contents.failUnlessRetriable(err)
	}
	if err := fl.contents.syncDirAndEpochs(end); err != nil {
		return fl.contents.failUnlessRetriable(err)
	}
	fl.contents.recoveryPoint.Store(max(end, rp))
	saved := fl.set.indexCheckpoint
	indexed := max(saved, active.base)
	if checkpoint != nil {
		indexed = checkpoint.end
		fl.checkpointPos = checkpoint.size
	}
	if indexed != saved && !fl.set.lists(saved) { // a newer producer snapshot has replaced this one
		if err := fl.files.remove(segmentName(saved, snapshotSuffix)); err != nil {
			return fl.contents.markFailed(err)
		}
	}
	isManifestRecent := indexed == saved && end-fl.set.recoveryPoint < 1<<16 &&
		flushed.size-fl.set.active.size < manifestEveryBytes
	if kind == flushData && isManifestRecent {
		return nil
	}
	return fl.contents.failUnlessRetriable(fl.set.note(func(m *manifest) {
		fl.contents.recordFlushed(m, segs, flushed)
		m.recoveryPoint = max(end, rp)
		m.indexCheckpoint = indexed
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
			r = s.segmentRecord
			r.next = segs[i+1].base
		}
		switch {
		case i == len(m.sealed):
			m.active = r
		case m.sealed[i] != r:
			if !copied {
				m.sealed = slices.Clone(m.sealed)
				copied = true
			}
			m.sealed[i] = r
		}
	}
}

// syncIdentity makes the log's directory, partition.metadata and manifest durable, unless an earlier
// call has done so. Until then, a power loss could remove the whole log, including synced batches. The
// log fails on any error.
func (fl *logFlusher) syncIdentity() error {
	if fl.identitySynced {
		return nil
	}
	for _, name := range []string{partitionFile, manifestName} {
		if err := syncFile(fl.files.fs, fl.files.dir+"/"+name); err != nil {
			return fl.contents.markFailed(err)
		}
	}
	err := fl.files.syncDir()
	if err == nil {
		err = fl.dataDir.sync(fl.files.fs, filepath.Dir(fl.files.dir), fl.creationNumber)
	}
	fl.identitySynced = err == nil
	return fl.contents.markFailed(err)
}

// syncInactiveSegments syncs the unsynced inactive segments with their indexes and producer
// snapshots. It reports whether there were any.
func (fl *logFlusher) syncInactiveSegments(segs []*segment) (bool, error) {
	n := len(segs)
	for n > 0 && !segs[n-1].synced {
		n--
	}
	for _, s := range segs[n:] {
		if err := fl.contents.writeIndexes(s, 0); err != nil {
			return false, err
		}
		if err := fl.files.syncCached(s.log); err != nil {
			return false, err
		}
		if err := fl.syncIndexes(s); err != nil {
			return false, err
		}
		// A missing producer snapshot only slows down recovery, so it is not an error.
		name := fl.files.snapshotName(s.next)
		if _, err := fl.files.fs.Stat(name); !isNotExist(err) {
			if err := syncFile(fl.files.fs, name); err != nil {
				return false, err
			}
		}
		s.synced = true
	}
	return n < len(segs), nil
}

func (fl *logFlusher) syncIndexes(s *segment) error {
	fl.contents.mu.RLock()
	v := s.view(fl.files.cache)
	fl.contents.mu.RUnlock()
	for _, iv := range []indexView{v.off, v.time, v.txn} {
		if iv.count > 0 {
			if err := fl.files.syncCached(&iv.ix.cf); err != nil {
				return err
			}
		}
	}
	return nil
}

// syncCheckpoint makes the indexes and the captured producer state durable. The batches must
// already be synced. Index entries from concurrent appends are harmless, because recovery rebuilds
// everything after the checkpoint.
func (fl *logFlusher) syncCheckpoint(checkpoint *indexCheckpoint) error {
	if err := fl.syncIndexes(checkpoint.seg); err != nil {
		return err
	}
	name := fl.files.snapshotName(checkpoint.end)
	return writeFileAtomic(fl.files.fs, name, checkpoint.producers, true)
}

// syncDirAndEpochs makes the directory entries and the leader epochs that start below endOffset
// durable. It leaves out later epochs, because their batches may be unsynced.
func (c *logContents) syncDirAndEpochs(endOffset int64) error {
	c.mu.Lock()
	dirDirty := c.dirDirty
	dirty := c.epochsDirty
	epochs := epochCache{entries: c.epochs.clone()}
	c.dirDirty = false
	c.epochsDirty = epochs.truncateEnd(max(endOffset, c.start.Load()+1))
	c.mu.Unlock()
	if dirty {
		err := c.files.writeEpochs(epochs.entries)
		if err != nil {
			c.mu.Lock()
			c.epochsDirty = true
			c.dirDirty = c.dirDirty || dirDirty
			c.mu.Unlock()
		}
		return err
	}
	if dirDirty {
		return c.files.syncDir()
	}
	return nil
}

// flushAppended completes an append to a log with Config.FlushAlways, after the batches have been
// synced. If the disk is too full to write the manifest, the append
// is still durable, because recovery scans forward from the old recovery point.
func (fl *logFlusher) flushAppended() error {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if err := fl.contents.checkWritable(); err != nil {
		return err
	}
	if err := fl.flushLocked(flushData, nil); !isRetriableWrite(err) {
		return err
	}
	return nil
}

func (fl *logFlusher) checkpointDue() bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.contents.mu.RLock()
	defer fl.contents.mu.RUnlock()
	a := fl.contents.activeSegment()
	from := int64(0)
	if fl.set.indexCheckpoint > a.base {
		from = fl.checkpointPos
	}
	return a.size-from >= checkpointEveryBytes
}

// listSegmentLocked creates the file of a new segment and adds it to the manifest. The caller holds
// flusher.mu.
func (fl *logFlusher) listSegmentLocked(s *segment, afterGap bool) error {
	if err := fl.contents.checkWritable(); err != nil {
		return err
	}
	if err := fl.syncIdentity(); err != nil {
		return err
	}
	return fl.contents.failUnlessRetriable(fl.set.roll(s, afterGap))
}

// dataDirSync makes the directories of new logs durable, with one sync of the data directory for all
// logs that were created before it.
type dataDirSync struct {
	created atomic.Uint64 // number of logs created so far

	mu     sync.Mutex
	synced uint64 // how many logs had been created when the data directory was last synced
}

// sync syncs the data directory dir, unless that has happened since the log with the given
// creationNumber was created. Logs are numbered from 1, and 0 forces a sync.
func (d *dataDirSync) sync(fsys FS, dir string, creationNumber uint64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.synced >= creationNumber && creationNumber > 0 {
		return nil
	}
	upTo := d.created.Load()
	if err := syncDir(fsys, dir); err != nil {
		return err
	}
	d.synced = upTo
	return nil
}
