package persistence

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
)

const (
	// scrubStartDelay postpones the first pass of the scrub (the background verification of all
	// logs), so that it does not compete with node startup.
	scrubStartDelay = 5 * time.Second
	// scrubStepBytes is how many bytes the scrub, the background check of all segments for damage,
	// reads between two pauses.
	scrubStepBytes = 256 << 10
	// scrubLogBytes is counted for each log in addition to the bytes read, so that the rate limit
	// also slows the scrub of many small logs.
	scrubLogBytes = 64 << 10
)

// scrubState holds a manager's list of possibly damaged logs and the counters for ScrubStats.
type scrubState struct {
	listing                        sync.Mutex // serializes calls of Damaged
	suspects                       sync.Map   // its keys are the partitions that may need a Repair
	bytes, passes, found, repaired atomic.Int64
}

// ScrubStats describes the verification and repair of a data directory since it was opened.
type ScrubStats struct {
	Bytes       int64 // bytes verified by the background scrub
	Passes      int64 // completed passes over all logs
	Found       int64 // damaged segments found by the scrub, reads or recovery
	Repaired    int64 // segments repaired in place
	DamagedLogs int64 // logs that are damaged now
}

// ScrubStats returns the current counts.
func (m *Manager) ScrubStats() ScrubStats {
	s := &m.scrub
	return ScrubStats{s.bytes.Load(), s.passes.Load(), s.found.Load(), s.repaired.Load(), int64(len(m.Damaged()))}
}

// Damaged lists the logs that have damaged segments, that cannot be opened because of damage, or
// that still keep backup segments from a repair (see Preserve).
func (m *Manager) Damaged() (damaged []messages.TopicPartition) {
	m.scrub.listing.Lock()
	defer m.scrub.listing.Unlock()
	var suspects []messages.TopicPartition
	for key := range m.scrub.suspects.Range {
		suspects = append(suspects, key.(messages.TopicPartition))
	}
	for _, tp := range suspects {
		m.scrub.suspects.Delete(tp) // delete before checking, so that damage reported during the check is not lost
		l := m.openLog(tp)
		isLoaded := l != nil && l.loaded.Load()
		if !isLoaded || exists(m.fs, filepath.Join(l.files.dir, preservedDir)) || l.Damaged() {
			m.scrub.suspects.Store(tp, nil)
			damaged = append(damaged, tp)
		}
	}
	return damaged
}

func (l *segmentLog) Damaged() bool {
	return l.loaded.Load() && slices.ContainsFunc(l.contents.segments(), func(s *segment) bool {
		return s.damaged.Load()
	})
}

// openLog returns the partition's log if it is already open, or else nil.
func (m *Manager) openLog(tp messages.TopicPartition) *segmentLog {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.entries[tp]; e != nil {
		return e.log
	}
	return nil
}

// RunScrub verifies all open logs at a limited rate, and repeats that after each interval until
// ctx is cancelled. The order is random, so frequent restarts do not always skip the same logs.
func (m *Manager) RunScrub(ctx context.Context, interval time.Duration, bytesPerSecond int64) {
	unpaced := 0
	pace := func(bytes int) error {
		if unpaced += bytes; unpaced < scrubStepBytes {
			return nil
		}
		pause := time.Duration(unpaced) * time.Second / time.Duration(bytesPerSecond)
		unpaced = 0
		return m.opts.Clock.Sleep(ctx, pause)
	}
	for wait := min(scrubStartDelay, interval); m.opts.Clock.Sleep(ctx, wait) == nil; wait = interval {
		for _, info := range m.Infos() {
			err := m.Scrub(info.TopicPartition, pace)
			if ctx.Err() != nil {
				return
			}
			if err != nil && !errors.Is(err, ErrClosed) {
				m.log.Warn("the periodic integrity check of a log failed",
					zap.Stringer("log", info.TopicPartition), zap.Error(err))
			}
		}
		m.scrub.passes.Add(1)
	}
}

// Scrub verifies every batch of an open log and marks damaged segments for Repair. It reports the
// bytes that it reads to pace, which may block, or abort the scrub with an error.
func (m *Manager) Scrub(tp messages.TopicPartition, pace func(bytes int) error) error {
	l := m.openLog(tp)
	if l == nil || l.End() == l.LogStart() {
		return nil
	}
	count := func(bytes int) error {
		m.scrub.bytes.Add(int64(bytes))
		return pace(bytes)
	}
	if err := pace(scrubLogBytes); err != nil || l.isIdleAndIntact(count) {
		return err
	}
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	var damage error
	for _, s := range l.contents.segments() {
		err := l.scrubSegment(s, count)
		if err != nil && !IsDamage(err) {
			return err
		}
		damage = cmp.Or(damage, err)
	}
	if l.reader.newDigest.Swap(false) {
		l.writer.markModified()
	}
	l.flusher.mu.Lock()
	defer l.flusher.mu.Unlock()
	if l.contents.checkWritable() != nil {
		return damage
	}
	return cmp.Or(damage, l.contents.failUnlessRetriable(l.flusher.set.repair()))
}

// isIdleAndIntact reports whether the log has been unused since a clean shutdown and all its
// segments pass verification. It does not load the log into memory.
func (l *segmentLog) isIdleAndIntact(pace func(int) error) bool {
	l.writer.mu.Lock()
	clean := decodeSummary(l.summary)
	l.writer.mu.Unlock()
	if clean == nil {
		return false
	}
	found, err := readLayout(l.files.fs, l.files.dir, l.files.info.Key, clean)
	return err == nil && found.isAsClosed(clean) && !slices.ContainsFunc(found.segments(), func(r segmentRecord) bool {
		s := r.segment(l.files.dir)
		defer l.files.dropFiles(s)
		return !s.digest.known || l.reader.verifySegment(s.view(l.files.cache), pace) != nil
	})
}

func (l *segmentLog) scrubSegment(s *segment, pace func(int) error) error {
	for range readAttempts {
		if !l.contents.hasSegment(s) {
			break
		}
		err := l.restoreUnlinked(s)
		v, viewErr := l.contents.view(s)
		if err = cmp.Or(err, viewErr); err == nil {
			// Read through a separate file handle that is closed after use, so that this background check
			// does not evict other files from the cache of open files.
			v.log = &cachedFile{dir: l.files.dir, base: s.base, suffix: logSuffix, dropped: true}
			err = l.reader.verifySegment(v, pace)
		}
		if err == nil {
			l.files.markIntact(s)
			return nil
		}
		if now, _ := l.contents.view(s); now.version == v.version && l.contents.hasSegment(s) {
			return cmp.Or(l.contents.checkOpen(), l.reader.reportDamage(s, v.version, err))
		}
	}
	return nil
}

// restoreUnlinked recreates a segment file that was deleted while the log was open. If the file is
// still open, its content is intact. Otherwise the new file is empty and awaits repair.
func (l *segmentLog) restoreUnlinked(s *segment) error {
	l.freeze()
	defer l.thaw()
	old := s.log
	if _, err := l.files.fs.Stat(old.path()); !isNotExist(err) || !l.contents.hasSegment(s) ||
		l.contents.checkOpen() != nil {
		return nil
	}
	l.files.logger().Warn("recreating a segment file that was deleted", zap.String("file", old.path()))
	if err := l.files.fs.MkdirAll(l.files.dir); err != nil {
		return storageError("create", l.files.dir, err)
	}
	f, err := l.files.cache.acquire(old, true)
	if err != nil {
		return storageError("create", old.path(), err)
	}
	defer l.files.cache.release(old, false)
	size, err := f.Size()
	if err != nil {
		return storageError("stat", old.path(), err)
	}
	// Make the next flush sync the log's directory, which may have been deleted along with the
	// segment file.
	l.flusher.identitySynced = false
	l.flusher.creationNumber = 0
	l.writer.markModified()
	return cmp.Or(l.contents.copyPrefix(s, size), l.files.syncDir())
}
