package quarantine

import (
	"errors"
	"fmt"
	"path/filepath"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence"
)

// Disk space is low when less than both of these is free.
const (
	lowDiskPercent = 5
	lowDiskBytes   = 4 << 30
)

// Drop durably deletes an entry of a topic. It does nothing if there is no such entry.
func (s *Store) Drop(topic, id, principal string) error {
	return s.deleteWhere("dropped by "+principal, func(m manifest) bool { return m.ID == id && m.Topic == topic })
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
	return s.deleteWhere("topic deleted", func(m manifest) bool { return deleted(m.Key) })
}

// Sweep deletes expired entries, then evicts the oldest segments while the byte bound is
// exceeded or disk space is low. It never evicts a truncated tail.
func (s *Store) Sweep() error {
	err := s.deleteWhere("expired", func(m manifest) bool { return s.expired(m.Time) })
	if limit := s.limits.Load().DeletedBytesMax; limit >= 0 {
		excess := s.Stats()[messages.RemovalSourceDeleted].Bytes - limit
		err = errors.Join(err, s.evict("kagami.quarantine.max.bytes exceeded", excess, messages.RemovalSourceDeleted))
	}
	if total, free := s.opts.Disk(); total > 0 {
		missing := min(total/100*lowDiskPercent, lowDiskBytes) - free
		err = errors.Join(err, s.evict("low disk space", missing, messages.RemovalSourceDeleted, messages.RemovalSourceGap, messages.RemovalReplicaRepair))
	}
	return err
}

func (s *Store) deleteWhere(cause string, match func(manifest) bool) (err error) {
	for _, candidate := range s.matching(match) {
		unlock := s.lock(candidate.ID)
		if m, ok := s.get(candidate.ID); ok && match(m) {
			s.logger(m).Info("deleting quarantine entry", zap.String("cause", cause))
			err = errors.Join(err, s.deleteLocked(m.ID))
		}
		unlock()
	}
	return err
}

// deleteLocked removes the manifest first, so that Open finishes an interrupted deletion.
func (s *Store) deleteLocked(id string) error {
	fsys, dir := s.opts.FS, filepath.Join(s.dir, id)
	if err := errors.Join(fsys.RemoveAll(filepath.Join(dir, manifestFile)), fsys.RemoveAll(dir), fsys.SyncDir(s.dir)); err != nil {
		return fmt.Errorf("delete quarantine entry %s: %w: %w", id, persistence.ErrStorage, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.entries, id)
	return nil
}

// evict frees bytes from entries with the given reasons, in that order.
func (s *Store) evict(cause string, bytes int64, reasons ...messages.RemovalReason) error {
	for _, reason := range reasons {
		for _, m := range s.matching(func(m manifest) bool { return bytes > 0 && m.Reason == reason }) {
			freed, err := s.shrink(m.ID, bytes)
			s.mu.Lock()
			s.evicted[reason] += freed
			s.mu.Unlock()
			s.logger(m).Warn("quarantined records evicted", zap.String("cause", cause), zap.Int64("evicted_bytes", freed))
			if bytes -= freed; bytes <= 0 || err != nil {
				return err
			}
		}
	}
	return nil
}

// shrink deletes the first segments of an entry until bytes are freed. The files go before
// the manifest is rewritten, because the disk may be too full for that.
func (s *Store) shrink(id string, bytes int64) (freed int64, _ error) {
	defer s.lock(id)()
	m, _ := s.get(id)
	for ; freed < bytes && len(m.Segments) > 0; m.Segments = m.Segments[1:] {
		if err := s.opts.FS.RemoveAll(s.path(id, m.Segments[0])); err != nil {
			return freed, err
		}
		freed += m.Segments[0].Size
	}
	if len(m.Segments) == 0 {
		return freed, s.deleteLocked(id)
	}
	return freed, s.save(&m)
}
