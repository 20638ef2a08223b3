package quarantine

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"

	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence"
)

// rollbackRetentionMin is how long the records of a rollback are kept whatever the limits, because the stop
// appends some of them again.
const rollbackRetentionMin = time.Hour

// evictable lists the removal reasons whose entries are evicted when disk space is low, in order of
// eviction.
var evictable = []messages.RemovalReason{
	messages.RemovalReversal, messages.RemovalTopicDeleted, messages.RemovalSourceDeleted, messages.RemovalSourceGap,
	messages.RemovalReplicaRepair,
}

// Evictable reports whether entries with the given reason may be deleted before they expire.
func Evictable(reason messages.RemovalReason) bool { return slices.Contains(evictable, reason) }

// Drop durably deletes the quarantine entry with the given id, if it belongs to topic. It does
// nothing if there is no such entry.
func (s *Store) Drop(topic, id string, by messages.Requester) error {
	return s.deleteWhere(messages.EntryDropped, by, func(m *manifest) bool { return m.ID == id && m.Topic == topic })
}

// DropDeletedTopics deletes the entries and policies of topics for which deleted is true.
func (s *Store) DropDeletedTopics(deleted func(messages.PartitionKey) bool) error {
	s.mu.Lock()
	for topic, h := range s.policies {
		if deleted(h.Key) {
			delete(s.policies, topic)
			s.policiesDirty = true
		}
	}
	s.mu.Unlock()
	return s.deleteWhere(messages.EntryDeleted, messages.Requester{}, func(m *manifest) bool { return deleted(m.Key) })
}

// Sweep deletes expired entries. It then evicts the oldest segments while Limits.DeletedBytesMax
// is exceeded or disk space is low. It never evicts records that were truncated from the end of a
// log.
func (s *Store) Sweep() error {
	err := s.deleteWhere(messages.EntryExpired, messages.Requester{}, func(m *manifest) bool {
		return !s.opts.Clock.Now().Before(s.ExpiresAt(m.QuarantineEntry))
	})
	if limit := s.limits.Load().DeletedBytesMax; limit >= 0 {
		excess := s.Stats()[messages.RemovalSourceDeleted].Bytes - limit
		err = errors.Join(err, s.evict("kagami.quarantine.max.bytes exceeded", excess, messages.RemovalSourceDeleted))
	}
	needed, wanted := s.opts.Shortage()
	var available int64
	for reason, stats := range s.Stats() {
		if Evictable(reason) {
			available += stats.Bytes
		}
	}
	if wanted <= available {
		needed = max(needed, wanted)
	}
	return errors.Join(err, s.evict("low disk space", needed, evictable...))
}

func (s *Store) deleteWhere(fate messages.EntryFate, by messages.Requester, match func(*manifest) bool) (err error) {
	for _, candidate := range s.matchingEntries(match) {
		unlock := s.lockEntry(candidate.ID)
		if m, ok := s.getEntry(candidate.ID); ok && match(&m) {
			s.logger(m).Info("deleting quarantine entry",
				zap.String("cause", string(fate)), zap.String("principal", by.Principal))
			s.noteFate(m, fate, by)
			err = errors.Join(err, s.deleteLocked(m.ID))
		}
		unlock()
	}
	return err
}

// removeDir deletes an entry's directory, if it exists. It renames the directory first, so that Open
// can tell an interrupted deletion from lost files.
func (s *Store) removeDir(id string) error {
	fsys := s.opts.FS
	dir := filepath.Join(s.dir, id)
	if _, err := fsys.ReadDir(dir); !errors.Is(err, fs.ErrNotExist) {
		if err := fsys.RemoveAll(dir + deletedSuffix); err != nil {
			return err
		}
		err := errors.Join(fsys.Rename(dir, dir+deletedSuffix), fsys.SyncDir(s.dir))
		if errors.Is(err, syscall.ENOSPC) {
			// The disk is too full for the rename, so delete the directory directly.
			err = fsys.RemoveAll(dir)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(fsys.RemoveAll(dir+deletedSuffix), fsys.SyncDir(s.dir))
}

func (s *Store) deleteLocked(id string) error {
	if err := s.removeDir(id); err != nil {
		return fmt.Errorf("delete quarantine entry %s: %w: %w", id, persistence.ErrStorage, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	key := s.entries[id].Key
	s.byKey[key] = slices.DeleteFunc(s.byKey[key], func(other string) bool { return other == id })
	if len(s.byKey[key]) == 0 {
		delete(s.byKey, key)
	}
	s.noteChangeLocked(s.entries[id])
	s.completeFrom = s.version
	delete(s.entries, id)
	wakeup.Send(s.noticed)
	return nil
}

// evict deletes quarantined segments until it has freed bytesToFree. It goes through the removal
// reasons in the given order, and through each reason's entries from oldest to newest.
func (s *Store) evict(cause string, bytesToFree int64, reasons ...messages.RemovalReason) error {
	for _, reason := range reasons {
		for _, m := range s.matchingEntries(func(m *manifest) bool { return bytesToFree > 0 && m.Reason == reason }) {
			freed, err := s.shrinkEntry(m.ID, bytesToFree)
			s.mu.Lock()
			s.evicted[reason] += freed
			s.mu.Unlock()
			if freed > 0 {
				s.logger(m).Warn("deleted the oldest records of a quarantine entry early to free space",
					zap.String("cause", cause), zap.Int64("evicted_bytes", freed))
			}
			if bytesToFree -= freed; bytesToFree <= 0 || err != nil {
				return err
			}
		}
	}
	return nil
}

// shrinkEntry deletes the oldest segments of an entry until it has freed bytesToFree. It deletes the
// files before it rewrites the manifest, because the disk may be too full to write anything.
func (s *Store) shrinkEntry(id string, bytesToFree int64) (freed int64, _ error) {
	defer s.lockEntry(id)()
	m, exists := s.getEntry(id)
	if !exists { // an operator has dropped it since it was listed
		return 0, nil
	}
	for ; freed < bytesToFree && len(m.Segments) > 0; m.Segments = m.Segments[1:] {
		if err := s.opts.FS.RemoveAll(s.segmentPath(id, m.Segments[0])); err != nil {
			return freed, err
		}
		freed += m.Segments[0].Size
	}
	if len(m.Segments) == 0 {
		s.noteFate(m, messages.EntryEvicted, messages.Requester{})
		return freed, s.deleteLocked(id)
	}
	return freed, s.saveManifest(&m)
}
