package persistence

import (
	"cmp"
	"math"
	"path/filepath"
	"slices"
)

// segmentSet owns a log's manifest, and is the only code that adds or deletes its segment files. Every
// change to the set has the same three steps:
//
//  1. Prepare. New files are made durable. They are empty or have temporary names.
//  2. Commit. One synced edit of the manifest lists the new set of segments, and names the cleanup
//     that the files still need.
//  3. Finish. finishEdit performs that cleanup, and then clears it in the manifest.
//
// After a crash before the commit, the log has its old segments, and recovery deletes the prepared
// files. After a crash later on, the log has its new segments, and recovery calls finishEdit again.
//
//	edit         prepare                  cleanup
//	roll         create the empty file    none
//	swap         write *.cleaned          put *.cleaned in place, delete the other replaced segments
//	truncate     -                        shorten the last segment, delete the later ones
//	restart      -                        delete all segments, create an empty one
//	retire...    -                        delete the segments
//
// The caller serializes all calls. A retriable error leaves the set unchanged. After any other error,
// an edit may or may not be on disk, so the log must be recovered before it is changed again.
type segmentSet struct {
	files *logFiles
	manifest
	file manifestFile
	// unsynced is set if a power loss could still undo more than the progress of flushes: a new log
	// start offset, or an edit that was read at startup and that its writer may not have synced.
	unsynced bool
	noted    bool  // the last edit was made by note
	failure  error // a write whose outcome is unknown; it fails all later ones
}

// cleanup describes the file operations that remain after an edit has been committed.
type cleanup struct {
	kind cleanupKind // 0 if nothing remains
	// The edit has retired the unlisted segments and producer snapshots with offsets in [from, to).
	from, to int64
}

type cleanupKind int64

// These values are stored in the manifest.
const (
	cleanupRetire   cleanupKind = iota + 1
	cleanupSwap                 // the segment that starts at cleanup.from may still be in its .cleaned files
	cleanupTruncate             // the last segment's file may still be longer than its record says
	cleanupRestart              // the last segment's file may be missing, or may be a retired one with the same name
)

// retires reports whether the last edit allows the files at the given offset to be deleted.
func (m *manifest) retires(offset int64) bool {
	c := m.unfinished
	isInRange := c.from <= offset && offset < c.to
	return c.kind == cleanupRestart || (isInRange && !m.lists(offset))
}

// commit durably applies edit to the manifest.
func (s *segmentSet) commit(edit func(*manifest)) error { return s.save(edit, true) }

// note is like commit for progress that a power loss may undo, such as a higher recovery point.
func (s *segmentSet) note(edit func(*manifest)) error { return s.save(edit, false) }

// sync makes the manifest durable if s.unsynced is set. It writes the headers again, because the kernel
// does not retry a write whose sync has failed.
func (s *segmentSet) sync() error {
	if !s.unsynced {
		return nil
	}
	return s.commit(func(*manifest) {})
}

func (s *segmentSet) save(edit func(*manifest), sync bool) error {
	if s.failure != nil {
		return s.failure
	}
	next := s.manifest
	edit(&next)
	if !slices.Equal(s.sealed, next.sealed) {
		// The new list may overwrite the one before the current list, so no header on disk must need that.
		if err := s.sync(); err != nil {
			return err
		}
	}
	synced, err := s.file.save(s.files.fs, s.files.dir, &s.manifest, &next, sync)
	if err == nil {
		s.manifest = next
		s.unsynced = s.unsynced && !synced
		s.noted = !synced
	} else if !isRetriableWrite(err) {
		s.failure = err
	}
	return err
}

// commitEdit commits a change to the set of segments. The caller must then call finishEdit.
func (s *segmentSet) commitEdit(c cleanup, edit func(*manifest)) error {
	if err := s.finishEdit(); err != nil {
		return err
	}
	return s.commit(func(m *manifest) {
		edit(m)
		m.unfinished = c
	})
}

// roll adds the empty segment seg after the last one. With afterGap, the last segment must be flushed,
// and the offsets between the two are recorded as unused.
func (s *segmentSet) roll(seg *segment, afterGap bool) error {
	if err := s.finishEdit(); err != nil {
		return err
	}
	err := s.files.createSegmentFile(seg)
	if err != nil && !IsDamage(err) {
		return &retriableWriteError{err}
	}
	if err = cmp.Or(err, s.files.syncDir()); err == nil {
		err = s.commit(func(m *manifest) {
			if afterGap {
				m.active.next = seg.base
				m.recoveryPoint = seg.base
			}
			m.sealed = m.segments()
			m.active = unflushedRecord(seg.base)
		})
	}
	if err != nil {
		s.files.dropFiles(seg)
	}
	if isRetriableWrite(err) {
		_ = s.files.fs.Remove(seg.log.path()) // ignore the error: recovery deletes an empty, unlisted file too
	}
	return err
}

// swap replaces the segments in [r.base, r.next) with the compacted segment r, whose .cleaned files must
// be durable. Compaction has removed tombstones or transaction markers below the offset purgedTo.
func (s *segmentSet) swap(r segmentRecord, purgedTo int64) error {
	return s.commitEdit(cleanup{cleanupSwap, r.base, r.next}, func(m *manifest) {
		m.sealed = slices.Replace(slices.Clone(m.sealed), m.countBelow(r.base), m.countBelow(r.next), r)
		m.purgedTo = max(m.purgedTo, purgedTo)
	})
}

// truncate makes r, a prefix of one of the segments, the end of the log. indexCheckpoint is the offset of a
// producer snapshot at or below that end.
func (s *segmentSet) truncate(r segmentRecord, indexCheckpoint int64) error {
	return s.commitEdit(cleanup{cleanupTruncate, r.base + 1, math.MaxInt64}, func(m *manifest) {
		m.sealed = m.sealed[:m.countBelow(r.base)]
		m.active = r
		m.indexCheckpoint = min(m.indexCheckpoint, indexCheckpoint)
		for _, offset := range []*int64{&m.logStart, &m.recoveryPoint, &m.cleanedTo, &m.purgedTo, &m.cleaningTo} {
			*offset = min(*offset, r.next)
		}
	})
}

// restart replaces all segments with an empty one that starts at offset.
func (s *segmentSet) restart(offset int64) error {
	return s.commitEdit(cleanup{kind: cleanupRestart}, func(m *manifest) { *m = newManifest(m.key, offset) })
}

// raiseLogStart raises the log start offset within the first segment. The next sync makes that durable.
func (s *segmentSet) raiseLogStart(offset int64) error {
	err := s.note(func(m *manifest) { m.logStart = offset })
	s.unsynced = s.unsynced || err == nil
	return err
}

// retireBelow raises the log start offset, and removes the segments before the one at firstBase.
func (s *segmentSet) retireBelow(logStart, firstBase int64) error {
	return s.commitEdit(cleanup{cleanupRetire, 0, firstBase}, func(m *manifest) {
		m.logStart = logStart
		m.sealed = m.sealed[m.countBelow(firstBase):]
	})
}

// discardFrom removes and deletes the segments that start at or above base, which are not flushed.
func (s *segmentSet) discardFrom(base int64) error {
	if base > s.active.base {
		return nil
	}
	err := s.commitEdit(cleanup{cleanupRetire, base, math.MaxInt64}, func(m *manifest) {
		m.setSegments(m.sealed[:m.countBelow(base)])
	})
	if err != nil {
		return err
	}
	return s.finishEdit()
}

// finishEdit performs the cleanup of the last edit, if there is any. It can be repeated after a crash
// or an error at any point.
func (s *segmentSet) finishEdit() error {
	if s.unfinished.kind == 0 {
		return nil
	}
	err := s.sync()
	if err == nil && s.unfinished.kind == cleanupSwap {
		err = s.installCleaned(s.unfinished.from)
	}
	if err == nil {
		err = s.deleteRetired()
	}
	if err != nil {
		return err
	}
	switch s.unfinished.kind {
	case cleanupRetire, cleanupSwap:
	case cleanupTruncate:
		if err = s.shortenLast(); err == nil {
			err = s.shortenEpochs()
		}
	case cleanupRestart:
		if err := createFile(s.files.fs, s.files.path(s.active.base, logSuffix), nil); err != nil {
			return &retriableWriteError{err}
		}
		// The epoch checkpoint is emptied rather than deleted. See layout.neverFlushed.
		err = s.files.writeEpochs(nil)
	}
	if err != nil {
		return err
	}
	if err := s.files.syncDir(); err != nil {
		return err
	}
	return s.commit(func(m *manifest) { m.unfinished = cleanup{} })
}

// Freeing the blocks of a large file can take a second, which would stall replication. The kernel
// frees a deleted file when it is last closed. Files of at least slowDeleteBytes are therefore kept
// open while they are deleted, up to slowDeletesMax of them, and closed in the background.
const (
	slowDeleteBytes = 32 << 20
	slowDeletesMax  = 16
)

func (s *segmentSet) deleteRetired() error {
	var large []File
	defer func() { s.files.cache.closeInBackground(large) }()
	return s.files.removeWhere(func(name string) bool {
		offset, suffix, ok := parseSegmentFileName(name)
		// A truncation keeps the producer snapshots inside the part of the segment that remains.
		isKeptSnapshot := suffix == snapshotSuffix && s.unfinished.kind == cleanupTruncate && offset <= s.active.next
		if !ok || !s.retires(offset) || isKeptSnapshot {
			return false
		}
		path := filepath.Join(s.files.dir, name)
		if st, err := s.files.fs.Stat(path); err == nil && st.Size >= slowDeleteBytes && len(large) < slowDeletesMax {
			if f, err := s.files.fs.OpenFile(path, false); err == nil {
				large = append(large, f)
			}
		}
		return true
	})
}

// installCleaned gives the files of a compacted segment their final names. They keep their .cleaned
// names too until the final ones are durable, so that even a torn rename cannot lose them. A .cleaned
// file that is missing has therefore been installed.
func (s *segmentSet) installCleaned(base int64) error {
	d := s.files
	for _, suffix := range []string{indexSuffix, timeSuffix, txnSuffix, logSuffix} {
		cleaned := d.path(base, suffix+cleanedSuffix)
		final := d.path(base, suffix)
		if !exists(d.fs, cleaned) || d.fs.SameFile(cleaned, final) {
			continue
		}
		link := final + tmpSuffix
		if err := d.remove(filepath.Base(link)); err != nil {
			return err
		}
		if d.fs.Link(cleaned, link) != nil {
			link = cleaned // the file system has no hard links, so rely on its rename
		}
		if err := d.fs.Rename(link, final); err != nil {
			return storageError("rename", link, err)
		}
	}
	if err := d.syncDir(); err != nil {
		return err
	}
	return d.removeCleanedFiles()
}

// shortenLast durably truncates the last segment's file to its recorded size. It leaves a file that is
// missing or too short as it is, so that the damage is noticed.
func (s *segmentSet) shortenLast() error {
	cf := &cachedFile{dir: s.files.dir, base: s.active.base, suffix: logSuffix, dropped: true}
	switch st, err := s.files.fs.Stat(cf.path()); {
	case isNotExist(err), err == nil && st.Size < s.active.size:
		return nil
	case err != nil:
		return storageError("stat", cf.path(), err)
	}
	return s.files.truncateAndSync(cf, s.active.size)
}

// shortenEpochs removes the leader epochs of truncated batches from the epoch checkpoint. Recovery could not
// tell one that starts at the log start offset from an epoch whose batches retention has deleted.
func (s *segmentSet) shortenEpochs() error {
	entries, _ := readEpochs(s.files.fs, s.files.dir) // ignore the error: recovery rebuilds an unreadable file
	if epochs := (epochCache{entries: entries}); epochs.truncateEnd(s.active.next) {
		return s.files.writeEpochs(epochs.entries)
	}
	return nil
}

// repair writes the manifest again if the file no longer holds it.
func (s *segmentSet) repair() error {
	switch _, stored, err := readManifest(s.files.fs, s.files.dir); {
	case err != nil && !IsDamage(err):
		return err
	case stored.sequence != s.file.sequence:
	case stored.badHeader == 0:
		return nil
	default: // a torn write can cause this too, so it is not reported
		s.file = stored
		return s.commit(func(*manifest) {})
	}
	s.files.scrub.found.Add(1)
	s.files.logger().Warn("the log's manifest is missing or damaged; writing it again")
	return s.rewrite()
}

// rewrite durably stores the whole manifest in a file that is missing or damaged.
func (s *segmentSet) rewrite() error {
	s.file = manifestFile{sequence: s.file.sequence}
	if err := s.commit(func(*manifest) {}); err != nil {
		return err
	}
	return s.files.syncDir()
}
