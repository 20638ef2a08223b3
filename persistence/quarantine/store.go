package quarantine

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
)

const (
	manifestFile  = "manifest.json"
	deletedSuffix = ".deleted"
	formatVersion = 1
)

// Options configures a Store. All fields are required.
type Options struct {
	FS      persistence.FS
	DataDir string
	// Shortage returns how many bytes the disk lacks. Evictable entries go to make up for needed, and for wanted only
	// if they can make up for all of it.
	Shortage func() (needed, wanted int64)
	Clock    clock.Clock
	Logger   *zap.Logger
}

// Limits defines how long and how much data a Store keeps.
type Limits struct {
	// RetentionMillis is how long quarantined records are kept. Zero disables the quarantine.
	RetentionMillis int64
	// DeletedBytesMax limits the total size of the records that are quarantined because the source
	// deleted them. -1 means no limit.
	DeletedBytesMax int64
}

// Store keeps the records that mirroring removed from this node's logs. It is safe for concurrent
// use.
type Store struct {
	opts Options
	dir  string
	// damaged has the IDs of the quarantine entries whose manifest (the file that lists their
	// segments) is missing or invalid. It does not change after Open.
	damaged map[string]bool
	limits  atomic.Pointer[Limits]
	// isDirSynced means that this process has made the name of dir durable.
	isDirSynced atomic.Bool
	// stripes are locks, selected by a hash of the entry ID, that serialize the file operations on
	// an entry. Lock a stripe before mu.
	stripes stripes
	// noticeLocks do the same for notices. Lock one after the stripe of an entry.
	noticeLocks stripes
	noticed     chan struct{}
	saving      sync.Mutex // serializes SavePolicies

	mu sync.Mutex
	// entries maps the ID of each quarantine entry to its description. A description and its slices
	// are never modified in place, so a copy can be read without holding mu.
	entries       map[string]*manifest
	byKey         map[messages.PartitionKey][]string // the IDs of each partition's entries
	evicted       map[messages.RemovalReason]int64
	policies      map[string]policyHistory
	policiesDirty bool
	notices       map[string]Notice // by file name
	version       int64             // see [Inventory]
	completeFrom  int64             // the version at the start, or after the last deletion
}

// manifest describes one quarantine entry: its partition, segments and uncommitted transactions.
// It is stored as manifest.json.
type manifest struct {
	Version int `json:"version"`
	messages.QuarantineEntry
	Key      messages.PartitionKey `json:"key"`
	Lineage  int64                 `json:"lineage"`
	Segments []segment             `json:"segments"`
	// And those that are committed in the log again.
	Aborted []transaction `json:"abortedTransactions,omitempty"`
	Open    []transaction `json:"openTransactions,omitempty"`
	// Reopened has the transactions that a truncation has left without their COMMIT marker, until the log with
	// the lineage NextLineage has ended them again.
	Reopened    []transaction `json:"reopenedTransactions,omitempty"`
	NextLineage int64         `json:"nextLineage,omitempty"`
	// Interrupted means that mirroring stopped before the log was seen to have the records again.
	Interrupted bool `json:"interrupted,omitempty"`
	// Audit describes the removal. It is zero if the audit does not record that.
	Audit Notice `json:"audit,omitzero"`

	changedIn int64 // the store's version after the last change
}

// segment is the byte range of a quarantined file that holds the offsets [From, To).
type segment struct {
	From int64 `json:"startOffset"`
	To   int64 `json:"endOffset"`
	Pos  int64 `json:"position"`
	Size int64 `json:"bytes"`
}

// Open loads the quarantine of a data directory. No entry expires until SetLimits is called.
func Open(opts Options) (*Store, error) {
	s := &Store{
		opts: opts, dir: filepath.Join(opts.DataDir, "quarantine"), entries: map[string]*manifest{},
		byKey:   map[messages.PartitionKey][]string{},
		damaged: map[string]bool{}, evicted: map[messages.RemovalReason]int64{}, policies: map[string]policyHistory{},
		version: opts.Clock.Now().UnixNano(), notices: map[string]Notice{}, noticed: make(chan struct{}, 1),
	}
	s.completeFrom = s.version
	s.SetLimits(Limits{RetentionMillis: 1<<63 - 1, DeletedBytesMax: -1})
	files, err := opts.FS.ReadDir(s.dir)
	if err == nil { // a killed process may have published an entry without a sync
		err = opts.FS.SyncDir(s.dir)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("open quarantine: %w", err)
	}
	for _, f := range files {
		var err error
		if f.Dir {
			if err = s.loadEntry(f.Name); err != nil {
				s.damaged[f.Name] = true
			}
		} else if f.Name == policiesFile {
			err = s.readJSON(filepath.Join(s.dir, f.Name), &s.policies)
		} else if filepath.Ext(f.Name) == noticeSuffix {
			err = s.loadNotice(f.Name)
		}
		if err != nil {
			opts.Logger.Error("quarantine data is unreadable; inspect and delete it by hand",
				zap.String("path", filepath.Join(s.dir, f.Name)), zap.Error(err))
		}
	}
	return s, nil
}

func (s *Store) loadEntry(id string) error {
	if filepath.Ext(id) == deletedSuffix {
		return s.opts.FS.RemoveAll(filepath.Join(s.dir, id))
	}
	var m manifest
	switch err := s.readJSON(filepath.Join(s.dir, id, manifestFile), &m); {
	case errors.Is(err, fs.ErrNotExist):
		files, failed := s.opts.FS.ReadDir(filepath.Join(s.dir, id))
		isSegment := func(f persistence.FileInfo) bool { return filepath.Ext(f.Name) == ".log" }
		if failed != nil || slices.ContainsFunc(files, isSegment) {
			return errors.Join(err, failed)
		}
	case err != nil:
		return err
	case m.Version != formatVersion || m.ID != id:
		return fmt.Errorf("not a manifest of version %d for this directory", formatVersion)
	}
	// The oldest segments may have been deleted to free disk space just before a crash, without an
	// update of the list in m. Drop them from the list.
	for len(m.Segments) > 0 {
		if _, err := s.opts.FS.Stat(s.segmentPath(id, m.Segments[0])); !errors.Is(err, fs.ErrNotExist) ||
			!Evictable(m.Reason) {
			s.putEntry(m.withTotals())
			return nil
		}
		s.logger(m).Warn("the oldest segment of a quarantine entry is missing; " +
			"assuming that it was evicted just before a crash")
		s.evicted[m.Reason] += m.Segments[0].Size
		m.Segments = m.Segments[1:]
		if len(m.Segments) == 0 {
			s.noteFate(m, messages.EntryEvicted, messages.Requester{})
		}
	}
	return s.removeDir(id)
}

// SetLimits changes the limits. The next Sweep applies them to existing entries.
func (s *Store) SetLimits(l Limits) { s.limits.Store(&l) }

func (s *Store) expired(since time.Time) bool {
	return s.opts.Clock.Now().Sub(since).Milliseconds() >= s.limits.Load().RetentionMillis
}

// ExpiresAt returns the time from which [Store.Sweep] deletes an entry under the present limits.
func (s *Store) ExpiresAt(e messages.QuarantineEntry) time.Time {
	const longest = 100 * 365 * 24 * time.Hour
	retention := time.Duration(min(s.limits.Load().RetentionMillis, longest.Milliseconds())) * time.Millisecond
	if e.Reason == messages.RemovalRollback {
		retention = max(retention, rollbackRetentionMin)
	}
	return e.Time.Add(retention)
}

func (s *Store) lockEntry(id string) (unlock func()) { return s.stripes.lock(id) }

type stripes [64]sync.Mutex

func (s *stripes) lock(id string) (unlock func()) {
	stripe := &s[crc32.ChecksumIEEE([]byte(id))%uint32(len(s))]
	stripe.Lock()
	return stripe.Unlock
}

func (s *Store) getEntry(id string) (manifest, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m, ok := s.entries[id]; ok {
		return *m, true
	}
	return manifest{}, false
}

// matchingEntries returns the entries for which match is true, oldest first. match runs with s.mu held.
func (s *Store) matchingEntries(match func(*manifest) bool) (out []manifest) {
	s.mu.Lock()
	for _, m := range s.entries {
		if match(m) {
			out = append(out, *m)
		}
	}
	s.mu.Unlock()
	return oldestFirst(out)
}

// entriesOf is like matchingEntries, for one partition.
func (s *Store) entriesOf(key messages.PartitionKey, match func(*manifest) bool) (out []manifest) {
	s.mu.Lock()
	for _, id := range s.byKey[key] {
		if match(s.entries[id]) {
			out = append(out, *s.entries[id])
		}
	}
	s.mu.Unlock()
	return oldestFirst(out)
}

// partitionsWith returns the partitions that have an entry for which match is true. match runs with s.mu held.
func (s *Store) partitionsWith(match func(*manifest) bool) map[messages.PartitionKey]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys := map[messages.PartitionKey]bool{}
	for _, m := range s.entries {
		if match(m) {
			keys[m.Key] = true
		}
	}
	return keys
}

func oldestFirst(entries []manifest) []manifest {
	slices.SortFunc(entries, func(a, b manifest) int { return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.ID, b.ID)) })
	return entries
}

// List returns all entries, oldest first, followed by the damaged ones (see
// messages.QuarantineDamaged).
func (s *Store) List() []messages.QuarantineEntry {
	all := s.matchingEntries(func(*manifest) bool { return true })
	out := make([]messages.QuarantineEntry, 0, len(all))
	for _, m := range all {
		out = append(out, m.QuarantineEntry)
	}
	for _, id := range slices.Sorted(maps.Keys(s.damaged)) {
		if s.isDamaged(id) {
			out = append(out, messages.QuarantineEntry{ID: id, Reason: messages.QuarantineDamaged})
		}
	}
	return out
}

// isDamaged reports whether Open could not load an entry, and the operator has not deleted it since.
func (s *Store) isDamaged(id string) bool {
	if _, replaced := s.getEntry(id); replaced || !s.damaged[id] {
		return false
	}
	_, err := s.opts.FS.ReadDir(filepath.Join(s.dir, id))
	return !errors.Is(err, fs.ErrNotExist)
}

// Removals counts the offsets in a partition's entries to which the source's removals have added since a time. expireAt
// is when the first of those entries expires.
func (s *Store) Removals(key messages.PartitionKey, since time.Time) (offsets int64, expireAt time.Time) {
	for _, m := range s.entriesOf(key, func(m *manifest) bool {
		return !m.Time.Before(since) &&
			(m.Reason == messages.RemovalSourceDeleted || m.Reason == messages.RemovalSourceGap)
	}) {
		offsets = offsets + m.EndOffset - m.StartOffset
		expireAt = cmp.Or(expireAt, s.ExpiresAt(m.QuarantineEntry))
	}
	return offsets, expireAt
}

// Stats returns the number and size of the quarantine entries, grouped by why their records were
// removed.
func (s *Store) Stats() map[messages.RemovalReason]messages.QuarantineStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[messages.RemovalReason]messages.QuarantineStats{messages.RemovalSourceDeleted: {}}
	for reason, bytes := range s.evicted {
		out[reason] = messages.QuarantineStats{EvictedBytes: bytes}
	}
	for _, m := range s.entries {
		stats := out[m.Reason]
		stats.Entries++
		stats.Bytes += m.Bytes
		out[m.Reason] = stats
	}
	return out
}

func (s *Store) segmentPath(id string, seg segment) string {
	return filepath.Join(s.dir, id, fmt.Sprintf("%020d.log", seg.From))
}

func (m manifest) withTotals() manifest {
	m.StartOffset = m.Segments[0].From
	m.EndOffset = m.Segments[len(m.Segments)-1].To
	m.Bytes = 0
	for _, seg := range m.Segments {
		m.Bytes += seg.Size
	}
	return m
}

// saveManifest recomputes the totals of m and makes it durable. The caller has locked the entry.
func (s *Store) saveManifest(m *manifest) error {
	*m = m.withTotals()
	if err := s.writeJSON(filepath.Join(s.dir, m.ID, manifestFile), m); err != nil {
		return err
	}
	s.putEntry(*m)
	return nil
}

func (s *Store) putEntry(m manifest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, known := s.entries[m.ID]; !known {
		s.byKey[m.Key] = append(s.byKey[m.Key], m.ID)
	}
	s.noteChangeLocked(&m)
	m.changedIn = s.version
	s.entries[m.ID] = &m
}

// checksummed wraps the content of a JSON file.
type checksummed struct {
	CRC     uint32          `json:"crc32"`
	Content json.RawMessage `json:"content"`
}

func (s *Store) readJSON(path string, v any) error {
	b, err := s.opts.FS.ReadFile(path)
	if err != nil {
		return err
	}
	return decodeJSON(path, b, v)
}

func decodeJSON(path string, b []byte, v any) error {
	var file checksummed
	if err := json.Unmarshal(b, &file); err != nil {
		return err
	}
	if crc32.ChecksumIEEE(file.Content) != file.CRC {
		return &persistence.CorruptError{File: path, Pos: -1, Offset: -1, Reason: "CRC mismatch"}
	}
	return json.Unmarshal(file.Content, v)
}

func (s *Store) writeJSON(path string, v any) error {
	b, err := json.Marshal(v)
	if err == nil {
		b, err = json.Marshal(checksummed{crc32.ChecksumIEEE(b), b})
	}
	if err != nil {
		return err
	}
	return persistence.ReplaceFile(s.opts.FS, path, b)
}

// makeDir durably creates the quarantine directory. Unless name is empty, it also creates a directory in it, without a
// sync.
func (s *Store) makeDir(name string) error {
	if err := s.opts.FS.MkdirAll(filepath.Join(s.dir, name)); err != nil || s.isDirSynced.Load() {
		return err
	}
	err := s.opts.FS.SyncDir(s.opts.DataDir)
	s.isDirSynced.Store(err == nil)
	return err
}

func (s *Store) logger(m manifest) *zap.Logger {
	return s.opts.Logger.With(zap.String("entry_id", m.ID), zap.String(messages.FieldTopic, m.Topic),
		zap.Int32(messages.FieldPartition, m.Partition),
		zap.Int64("start_offset", m.StartOffset), zap.Int64("end_offset", m.EndOffset),
		zap.Int64("entry_bytes", m.Bytes), zap.String("quarantine_reason", string(m.Reason)))
}
