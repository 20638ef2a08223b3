package quarantine

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence"
)

// Request names the records [From, To) that are about to be removed from a log.
type Request struct {
	persistence.Info
	From, To int64
	Removal  messages.Removal
	// Lineage is a number that the caller changes whenever the log is truncated. As long as it stays
	// the same, an offset always refers to the same record.
	Lineage int64
	// Scope is a label chosen by the caller. Requests with the same partition, Lineage and Scope
	// add their records to the same quarantine entry.
	Scope string
	// InPlace means that the first segment file of the range will be truncated rather than
	// deleted. Its records must be copied, because a hard link would be truncated too.
	InPlace bool
	// Reopened lists the committed transactions that begin below From and lose their marker (see [Reopened]).
	// Their records are kept too. NextLineage is the log's lineage after that truncation.
	Reopened    []persistence.OpenTransaction
	NextLineage int64
	// Renew restarts the retention of an entry that already has the records.
	Renew bool
	// Mirror is the mirror whose audit records the removal. It defaults to that of the topic. For Cluster and Namesake,
	// see [messages.RemovedRecords].
	Mirror, Cluster string
	Namesake        bool
}

func (r Request) entryID() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d %d %s",
		r.Key.TopicID, r.Key.CreatedAt, r.Key.Partition, r.Lineage, r.Scope))
	return hex.EncodeToString(sum[:8])
}

// Keep durably adds the requested records to a quarantine entry. It skips offsets that the entry
// already has, so it can be repeated after a crash. It only notes the removal if the quarantine is disabled
// (Limits.RetentionMillis is 0), except for a rollback. Errors wrap persistence.ErrStorage.
func (s *Store) Keep(log persistence.Log, r Request) error {
	if s.limits.Load().RetentionMillis == 0 && r.Removal.Reason != messages.RemovalRollback {
		s.Note(s.Describe(log, r))
		return nil
	}
	// If a damaged quarantine entry already has this ID, do not overwrite it. Changing r.Scope
	// changes the ID, so the records go into a new entry.
	for s.damaged[r.entryID()] {
		r.Scope += "+"
	}
	id := r.entryID()
	defer s.lockEntry(id)()
	m, existed := s.getEntry(id)
	if !existed {
		m = manifest{Version: formatVersion, Key: r.Key, Lineage: r.Lineage, QuarantineEntry: messages.QuarantineEntry{
			ID: id, Topic: r.TopicPartition.Topic, Partition: r.TopicPartition.Partition,
			Reason: r.Removal.Reason, Principal: r.Removal.Principal, Detail: r.Removal.Detail,
			LostFrom:  r.Removal.LostFrom,
			Redundant: r.Removal.Reason == messages.RemovalStopMarkers, // no record leaves the log
		}}
		m.Audit = s.Describe(log, r)
		m.Audit.Quarantined = m.Audit.Mirror != "" && !m.Audit.IsEmpty()
	}
	r.From, r.To = max(r.From, m.EndOffset, log.LogStart()), min(r.To, log.End())
	var err error
	switch {
	case r.From < r.To && existed:
		err = s.extendEntry(&m, log, r)
	case r.From < r.To:
		err = s.createEntry(&m, log, r)
	case existed && r.Renew:
		m.Time = s.opts.Clock.Now().UTC()
		err = s.saveManifest(&m)
	case existed:
		// The records are already quarantined. Sync the directory anyway, because a crash may have left
		// it unsynced.
		err = s.opts.FS.SyncDir(filepath.Join(s.dir, id))
	}
	if err != nil {
		return fmt.Errorf("quarantine offsets %d to %d of %s: %w: %w",
			r.From, r.To, r.TopicPartition, persistence.ErrStorage, err)
	}
	if len(m.Segments) > 0 || m.Audit.IsEmpty() {
		s.Note(m.Audit)
	}
	return nil
}

// createEntry does nothing if the range has no batches.
func (s *Store) createEntry(m *manifest, log persistence.Log, r Request) (err error) {
	staged := m.ID + ".new" + deletedSuffix // after a crash, Open removes it
	defer func() { err = errors.Join(err, s.opts.FS.RemoveAll(filepath.Join(s.dir, staged))) }()
	if err := s.makeDir(staged); err != nil {
		return err
	}
	if err := s.addSegments(m, staged, log, r); err != nil || len(m.Segments) == 0 {
		return err
	}
	*m = m.withTotals()
	if err := s.publish(*m, staged); err != nil {
		return err
	}
	s.logger(*m).Warn("saved records in the quarantine before removing them from the log; "+
		"see kagami quarantine list", zap.String("principal", m.Principal), zap.String("detail", m.Detail))
	return nil
}

// publish durably turns the directory staged, which has the segments of m, into a new entry. The caller has locked it.
func (s *Store) publish(m manifest, staged string) error {
	if err := s.writeJSON(filepath.Join(s.dir, staged, manifestFile), m); err != nil {
		return err
	}
	err := s.opts.FS.Rename(filepath.Join(s.dir, staged), filepath.Join(s.dir, m.ID))
	if err = cmp.Or(err, s.opts.FS.SyncDir(s.dir)); err != nil {
		return errors.Join(err, s.removeDir(m.ID))
	}
	s.putEntry(m)
	return nil
}

func (s *Store) extendEntry(m *manifest, log persistence.Log, r Request) error {
	if err := s.addSegments(m, m.ID, log, r); err != nil {
		return err
	}
	if err := s.opts.FS.SyncDir(filepath.Join(s.dir, m.ID)); err != nil {
		return err
	}
	return s.saveManifest(m)
}

// addSegments adds the requested records to m, and their files to the named directory of the quarantine.
func (s *Store) addSegments(m *manifest, dir string, log persistence.Log, r Request) error {
	// The log's segments may be hard-linked into the quarantine. Flush them first, because a link
	// does not make unsynced writes durable.
	if err := log.Flush(); err != nil {
		return err
	}
	if err := m.addTransactions(log, r.From, r.To); err != nil {
		return err
	}
	m.Segments = slices.Clone(m.Segments)
	m.Time = s.opts.Clock.Now().UTC()
	if len(m.Segments) == 0 && len(r.Reopened) > 0 {
		if err := s.addReopened(m, dir, log, r); err != nil {
			return err
		}
	}
	return log.WithExtents(r.From, r.To, func(extents []persistence.Extent) error {
		for i, e := range extents {
			if e.Size == 0 || s.growLastSegment(m, e) {
				continue
			}
			seg, err := s.addSegment(dir, e, r.InPlace && i == 0)
			if err != nil {
				return err
			}
			m.Segments = append(m.Segments, seg)
		}
		return nil
	})
}

// growLastSegment extends the last segment of the quarantine entry m by the byte range e, and
// returns true, if the two are adjacent ranges of the same file. This avoids creating another hard
// link to the same file each time the log start advances a little.
func (s *Store) growLastSegment(m *manifest, e persistence.Extent) bool {
	if len(m.Segments) == 0 {
		return false
	}
	last := &m.Segments[len(m.Segments)-1]
	if last.To != e.From || !s.opts.FS.SameFile(e.Path, s.segmentPath(m.ID, *last)) {
		return false
	}
	last.To = e.To
	last.Size = e.Pos + e.Size - last.Pos
	return true
}

// addSegment hard-links the log segment that contains e into a quarantine entry's directory. It
// copies the bytes of e instead if mustCopy is set or the link fails.
func (s *Store) addSegment(dir string, e persistence.Extent, mustCopy bool) (_ segment, err error) {
	fsys := s.opts.FS
	seg := segment{From: e.From, To: e.To, Size: e.Size}
	path := s.segmentPath(dir, seg)
	// An interrupted attempt may have left a hard link to the log's segment at this path. Remove
	// the link, because writing through it would damage the log.
	if err := fsys.RemoveAll(path); err != nil {
		return seg, err
	}
	if !mustCopy && fsys.Link(e.Path, path) == nil {
		seg.Pos = e.Pos
		return seg, nil
	}
	src, err := fsys.OpenFile(e.Path, false)
	if err != nil {
		return seg, err
	}
	defer func() { err = errors.Join(err, src.Close()) }()
	dst, err := fsys.OpenFile(path, true)
	if err != nil {
		return seg, err
	}
	if _, err = io.CopyN(io.NewOffsetWriter(dst, 0), io.NewSectionReader(src, e.Pos, e.Size), e.Size); err == nil {
		err = dst.Sync()
	}
	return seg, errors.Join(err, dst.Close())
}
