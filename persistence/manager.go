package persistence

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"kagami/internal/clock"
	"kagami/internal/parallel"
	"kagami/messages"
)

// Options configures a [Manager].
type Options struct {
	// ClusterID and NodeID are written to meta.properties in a new directory. In an existing
	// directory, Open fails unless they equal the values in that file. An empty ClusterID is neither
	// checked nor written.
	ClusterID string
	NodeID    messages.NodeID
	// Clock schedules the background flush. The default is the wall clock.
	Clock clock.Clock
	// Logger defaults to a no-op logger.
	Logger *zap.Logger
	// FS defaults to [OSFS].
	FS FS
	// OpenFilesMax limits the number of cached open files. Files that are in use may exceed it.
	// The default is 4096.
	OpenFilesMax int
	// FlushInterval is the period of the background flush. The default is one second, and a
	// negative value disables it.
	FlushInterval time.Duration
	// FlushBytesMin is how many bytes must be appended to a log before that makes the background flush include it.
	// If it is above 0, the caller flushes the smaller appends.
	FlushBytesMin int
	// FlushParallel is how many logs are flushed or closed concurrently. The default of 256 is high
	// because many concurrent flushes can be served by one syncfs call.
	FlushParallel int
}

func (o Options) withDefaults() Options {
	o.Clock = cmp.Or[clock.Clock](o.Clock, clock.Wall{})
	o.Logger = cmp.Or(o.Logger, zap.NewNop())
	o.FS = cmp.Or[FS](o.FS, OSFS{})
	o.OpenFilesMax = cmp.Or(max(o.OpenFilesMax, 0), 4096)
	o.FlushInterval = cmp.Or(o.FlushInterval, time.Second)
	o.FlushParallel = cmp.Or(max(o.FlushParallel, 0), 256)
	return o
}

// Manager owns a data directory and the logs in it. It is safe for concurrent use, but calls for
// the same partition must not overlap.
type Manager struct {
	dir   string
	opts  Options
	fs    FS
	cache *fileCache
	log   *zap.Logger
	group *groupSync // combines concurrent syncs into one syncfs call; nil if syncfs is not used
	lock  io.Closer
	scrub scrubState

	mu      sync.Mutex
	entries map[messages.TopicPartition]*entry
	closed  bool

	dirSync dataDirSync
	flushes flushQueue

	stop context.CancelFunc
	wait sync.WaitGroup
	sem  chan struct{} // limits how many directories of deleted logs are removed at once
}

// entry describes a log in the data directory, which may or may not be open. It is guarded by
// Manager.mu.
type entry struct {
	key messages.PartitionKey
	// summary is the encoded logSummary if the log was closed cleanly. It is nil if the log is open or
	// needs recovery.
	summary []byte
	unclean bool // set if the previous process did not close the log cleanly
	log     *segmentLog
	busy    bool // set while the log is being opened, created or deleted
}

// Open locks a data directory, lists its logs without opening them, and starts the background
// flush. It returns ErrLocked if another process uses the directory, and ErrForeignDir if it
// belongs to another cluster or node. The caller must close the manager.
func Open(ctx context.Context, dir string, opts Options) (*Manager, error) {
	opts = opts.withDefaults()
	m := &Manager{
		dir: dir, opts: opts, fs: opts.FS,
		log: opts.Logger.Named("persistence"), entries: make(map[messages.TopicPartition]*entry),
		flushes: flushQueue{bytesMin: opts.FlushBytesMin},
		sem:     make(chan struct{}, 4), // four concurrent removals keep a disk busy
	}
	if err := m.makeDir(); err != nil {
		return nil, err
	}
	if _, isOS := opts.FS.(OSFS); isOS {
		if group := newGroupFS(dir); group != nil {
			m.fs = group
			m.group = group.g
		}
	}
	m.cache = newFileCache(m.fs, opts.OpenFilesMax, m.group)
	lock, err := m.fs.Lock(filepath.Join(dir, lockFile))
	if err != nil {
		m.group.close()
		if errors.Is(err, ErrLocked) {
			return nil, fmt.Errorf("open %s: %w", dir, err)
		}
		return nil, storageError("lock", dir, err)
	}
	m.lock = lock
	if err := m.loadDataDir(ctx); err != nil {
		m.group.close()
		return nil, errors.Join(err, lock.Close())
	}
	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	m.stop = cancel
	if opts.FlushInterval > 0 {
		m.wait.Go(func() { m.flushLoop(run) })
	}
	return m, nil
}

// makeDir creates the data directory. It syncs the parent even if the directory exists, because an
// earlier process may have crashed before that sync.
func (m *Manager) makeDir() error {
	if err := m.fs.MkdirAll(m.dir); err != nil {
		return storageError("create", m.dir, err)
	}
	return syncDir(m.fs, filepath.Dir(m.dir))
}

func (m *Manager) loadDataDir(ctx context.Context) error {
	if err := checkMeta(m.fs, m.dir, Meta{ClusterID: m.opts.ClusterID, NodeID: m.opts.NodeID}); err != nil {
		return err
	}
	list, err := m.fs.ReadDir(m.dir)
	if err != nil {
		return storageError("list", m.dir, err)
	}
	dirs := make(map[string]bool, len(list))
	for _, f := range list {
		switch {
		case f.Dir && isScratchName(f.Name):
			m.removeLater(filepath.Join(m.dir, f.Name))
		case f.Dir:
			dirs[f.Name] = true
		}
	}
	if err := m.readCleanShutdown(dirs); err != nil {
		return err
	}
	return m.readLogDirs(ctx, dirs)
}

// readCleanShutdown registers the logs that were closed cleanly, and removes their directory names from
// the dirs set. It then deletes the file that lists them, which would become stale as soon as a log
// changes.
func (m *Manager) readCleanShutdown(dirs map[string]bool) error {
	name := filepath.Join(m.dir, cleanShutdownFile)
	b, err := m.fs.ReadFile(name)
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return storageError("read", name, err)
	}
	topic := ""
	for _, encoded := range decodeSummaries(b) {
		s := decodeSummary(encoded)
		if s == nil {
			continue
		}
		if s.TopicPartition.Topic != topic { // share one string among the partitions of a topic
			topic = s.TopicPartition.Topic
		}
		tp := messages.TopicPartition{Topic: topic, Partition: s.Key.Partition}
		if dir := logDirName(tp); dirs[dir] {
			delete(dirs, dir)
			m.entries[tp] = &entry{key: s.Key, summary: encoded}
		}
	}
	if err := m.fs.Remove(name); err != nil {
		return storageError("remove", name, err)
	}
	return syncDir(m.fs, m.dir)
}

// readLogDirs registers the logs that were not closed cleanly, by reading their topic IDs from
// their directories.
func (m *Manager) readLogDirs(ctx context.Context, dirs map[string]bool) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(8) // enough concurrent reads to keep a disk busy
	for name := range dirs {
		tp, ok := parseLogDirName(name)
		if !ok {
			continue
		}
		g.Go(func() error {
			if err := context.Cause(ctx); err != nil {
				return err
			}
			info, err := readInfo(m.fs, m.dir, tp)
			if err != nil {
				m.log.Error("skipping unreadable log directory", zap.String("directory", name), zap.Error(err))
				return nil // one bad log must not block the others
			}
			m.mu.Lock()
			m.entries[info.TopicPartition] = &entry{key: info.Key, unclean: true}
			m.mu.Unlock()
			return nil
		})
	}
	return g.Wait()
}

// FS returns the file system of the logs, which combines concurrent syncs. It is valid until Close.
func (m *Manager) FS() FS { return m.fs }

// Dir returns the path of the data directory.
func (m *Manager) Dir() string { return m.dir }

// Infos lists all logs, open or not, in no particular order. The topic ID is zero if the directory
// does not record it, for example after a crash during creation.
func (m *Manager) Infos() []Info {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]Info, 0, len(m.entries))
	for tp, e := range m.entries {
		out = append(out, Info{TopicPartition: tp, Key: e.key})
	}
	return out
}

// Stats counts the logs and open files of a data directory.
type Stats struct {
	Logs      int // all logs in the directory, including those that are not open
	OpenLogs  int
	OpenFiles int
}

// Stats counts logs and open files.
func (m *Manager) Stats() Stats {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := Stats{Logs: len(m.entries), OpenFiles: m.cache.openFiles()}
	for _, e := range m.entries {
		if e.log != nil {
			s.OpenLogs++
		}
	}
	return s
}

// markBusy reserves tp's entry, so that no other call can open, create or delete that log
// meanwhile. With create, it adds the entry, which must not exist yet.
func (m *Manager) markBusy(tp messages.TopicPartition, create bool) (*entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.entries[tp]
	switch {
	case m.closed:
		return nil, ErrClosed
	case e != nil && (e.busy || create):
		return nil, ErrExists
	case e == nil && !create:
		return nil, ErrNotFound
	case e == nil:
		e = &entry{}
		m.entries[tp] = e
	}
	e.busy = true
	return e, nil
}

// Create creates and opens an empty log that starts at offset 0. The log becomes durable with its
// first flush. The error wraps ErrExists if the partition already has a log.
func (m *Manager) Create(ctx context.Context, info Info, cfg Config) (Log, error) {
	tp := info.TopicPartition
	info.Key.Partition = tp.Partition
	if err := errors.Join(context.Cause(ctx), messages.CheckTopicName(tp.Topic)); err != nil {
		return nil, fmt.Errorf("create log %s: %w", tp, err)
	}
	e, err := m.markBusy(tp, true)
	if err != nil {
		return nil, fmt.Errorf("create log %s: %w", tp, err)
	}
	l := m.newLog(info, logDirName(tp), cfg)
	err = m.create(l)
	m.mu.Lock()
	defer m.mu.Unlock()
	e.busy = false
	if err != nil {
		delete(m.entries, tp)
		return nil, fmt.Errorf("create log %s: %w", tp, err)
	}
	e.key = info.Key
	e.log = l
	return l, nil
}

// create builds the log directory under a temporary name, so that a process crash cannot leave a
// half-created log. It syncs nothing; see layout.neverFlushed.
func (m *Manager) create(l *segmentLog) error {
	dir := filepath.Join(m.dir, scratchName(filepath.Base(l.files.dir), newSuffix))
	if err := m.fs.MkdirAll(dir); err != nil {
		return storageError("create", dir, err)
	}
	l.flusher.set = &segmentSet{files: &l.files, manifest: newManifest(l.files.info.Key, 0)}
	_, err := l.flusher.set.file.save(m.fs, dir, &l.flusher.set.manifest, &l.flusher.set.manifest, false)
	err = cmp.Or(err, createFile(m.fs, filepath.Join(dir, segmentName(0, logSuffix)), nil),
		createFile(m.fs, filepath.Join(dir, partitionFile), encodePartitionMetadata(l.files.info.Key.TopicID)))
	if err == nil && filepath.Base(l.files.dir) != l.files.info.TopicPartition.String() {
		err = createFile(m.fs, filepath.Join(dir, topicFile), []byte(l.files.info.TopicPartition.Topic))
	}
	if err == nil {
		err = storageError("rename", dir, m.fs.Rename(dir, l.files.dir))
	}
	if err != nil {
		return errors.Join(err, m.fs.RemoveAll(dir))
	}
	l.contents.segs = []*segment{newEmptySegment(l.files.dir, 0)}
	l.contents.dirDirty = true
	l.contents.epochsDirty = true
	l.flusher.creationNumber = m.dirSync.created.Add(1)
	l.loaded.Store(true)
	return nil
}

// Open opens an existing log, and recovers it unless it was closed cleanly. The error wraps
// ErrNotFound if there is no such log, and ErrExists if it is already open.
func (m *Manager) Open(ctx context.Context, tp messages.TopicPartition, cfg Config) (Log, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, fmt.Errorf("open log %s: %w", tp, err)
	}
	e, err := m.markBusy(tp, false)
	if errors.Is(err, ErrNotFound) && cfg.MustExist {
		m.scrub.suspects.Store(tp, nil)
		remedy := "restore it, or create it empty to start the log again at offset 0, and restart the node"
		if tp.Topic == messages.ClusterMetadataTopic {
			remedy = LostMetadataRemedy
		}
		err = corruptFileError(filepath.Join(m.dir, logDirName(tp)), "the directory is missing; "+remedy)
	}
	if err != nil {
		return nil, fmt.Errorf("open log %s: %w", tp, err)
	}
	m.mu.Lock()
	isOpen := e.log != nil
	encoded := e.summary
	key := e.key
	m.mu.Unlock()
	var l *segmentLog
	if isOpen {
		err = fmt.Errorf("%w and is open", ErrExists)
	} else {
		l = m.newLog(Info{tp, key}, logDirName(tp), cfg)
		err = l.open(encoded)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	e.busy = false
	if err != nil {
		return nil, fmt.Errorf("open log %s: %w", tp, err)
	}
	e.log = l
	e.summary = nil
	e.unclean = e.unclean || (encoded != nil && l.summary == nil)
	return l, nil
}

// Recovered reports whether the log was found at startup without having been closed cleanly. A
// power loss may then have removed batches that were already served to readers.
func (m *Manager) Recovered(tp messages.TopicPartition) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.entries[tp]
	return e != nil && e.unclean
}

// open sets the log's offsets from encoded, the summary that was saved at a clean shutdown. It loads the
// log instead if there is no summary, or if the active segment's file no longer has the size given there.
func (l *segmentLog) open(encoded []byte) error {
	s := decodeSummary(encoded)
	if s == nil {
		return l.ensureLoaded()
	}
	if st, err := l.files.fs.Stat(l.files.path(s.activeBase, logSuffix)); err != nil || st.Size != s.activeSize {
		return l.ensureLoaded()
	}
	l.summary = encoded
	l.contents.start.Store(s.start)
	l.contents.end.Store(s.end)
	l.contents.recoveryPoint.Store(s.end)
	l.contents.size.Store(s.size)
	l.contents.latestEpoch.Store((&epochCache{entries: s.epochs}).latest())
	return nil
}

// Delete durably deletes a log, which may be open. Its files are removed in the background. The
// error wraps ErrNotFound if there is no such log.
func (m *Manager) Delete(ctx context.Context, tp messages.TopicPartition) error {
	if err := context.Cause(ctx); err != nil {
		return fmt.Errorf("delete log %s: %w", tp, err)
	}
	defer m.scrub.suspects.Delete(tp)
	if l := m.openLog(tp); l != nil {
		l.closeWithoutFlush()
	}
	e, err := m.markBusy(tp, false)
	if err != nil {
		return fmt.Errorf("delete log %s: %w", tp, err)
	}
	logDir := logDirName(tp)
	deletedDir := filepath.Join(m.dir, scratchName(logDir, deleteSuffix))
	err = m.fs.Rename(filepath.Join(m.dir, logDir), deletedDir)
	if err == nil {
		err = m.fs.SyncDir(m.dir)
	}
	m.mu.Lock()
	e.busy = false
	e.log = nil
	e.summary = nil
	if err == nil {
		delete(m.entries, tp)
	}
	m.mu.Unlock()
	if err != nil {
		return storageError("delete log", tp.String(), err)
	}
	m.removeLater(deletedDir)
	return nil
}

func (m *Manager) removeLater(dir string) {
	m.wait.Go(func() {
		m.sem <- struct{}{}
		defer func() { <-m.sem }()
		if err := m.fs.RemoveAll(dir); err != nil {
			m.log.Warn("cannot remove the directory of a deleted or half-created log; will retry at the next startup",
				zap.String("directory", dir), zap.Error(err))
		}
	})
}

func (m *Manager) flushLoop(ctx context.Context) {
	for m.opts.Clock.Sleep(ctx, m.opts.FlushInterval) == nil {
		m.flushes.flush(m.opts.FlushParallel)
	}
}

// Close closes all logs, writes the clean shutdown file and unlocks the directory. It is
// idempotent.
func (m *Manager) Close() error {
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		return nil
	}
	m.closed = true
	var logs []*segmentLog
	for _, e := range m.entries {
		if e.log != nil {
			logs = append(logs, e.log)
		}
	}
	m.mu.Unlock()
	m.stop()
	m.wait.Wait()
	errs := make([]error, len(logs))
	parallel.For(len(logs), m.opts.FlushParallel, func(i int) { errs[i] = logs[i].Close() })
	m.cache.closing.Wait()
	err := errors.Join(errors.Join(errs...), m.writeCleanShutdown())
	m.group.close()
	return errors.Join(err, m.lock.Close())
}

func (m *Manager) writeCleanShutdown() error {
	var summaries [][]byte
	m.mu.Lock()
	for _, e := range m.entries {
		if e.summary != nil && !e.busy {
			summaries = append(summaries, e.summary)
		}
	}
	m.mu.Unlock()
	slices.SortFunc(summaries, bytes.Compare) // a summary starts with its topic, so this groups the partitions
	return writeFileAtomic(m.fs, filepath.Join(m.dir, cleanShutdownFile), encodeSummaries(summaries), true)
}

// recordClosedLog marks a log as no longer open, and keeps its encoded summary for the
// file that Manager.Close writes. encoded is nil if the log needs recovery.
func (m *Manager) recordClosedLog(l *segmentLog, encoded []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.entries[l.files.info.TopicPartition]; e != nil && e.log == l {
		e.log = nil
		e.summary = encoded
	}
}
