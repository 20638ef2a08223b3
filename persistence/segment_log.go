package persistence

import (
	"cmp"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"kagami/messages"
	"kagami/messages/batch"
)

// segmentLog implements [Log] with segment files. It connects the parts that own the log's state; the
// package comment describes them and the order of their locks.
//
// A cleanly closed log is loaded on first use. Until then, only its offsets and the summary saved at
// shutdown are in memory.
type segmentLog struct {
	m        *Manager
	files    logFiles
	contents logContents
	reader   logReader
	flusher  logFlusher
	writer   logWriter
	tails    Tails

	compactMu sync.Mutex // serializes compactions

	loaded atomic.Bool
	// unloadable is set while damage keeps a replicated log from being loaded. Recovery would have to drop
	// batches below the offset that End has already returned, which only Renew may do.
	unloadable atomic.Bool
	// summary is the encoded logSummary of a cleanly closed log, until the log is loaded. It is guarded
	// by writer.mu.
	summary []byte
}

func (m *Manager) newLog(info Info, logDir string, cfg Config) *segmentLog {
	l := &segmentLog{m: m}
	l.files = logFiles{
		fs:    m.fs,
		cache: m.cache,
		scrub: &m.scrub,
		log:   m.log,
		dir:   filepath.Join(m.dir, logDir),
		info:  info,
	}
	l.contents = logContents{files: &l.files, cfg: cfg.withDefaults()}
	l.reader = logReader{files: &l.files, contents: &l.contents}
	l.flusher = logFlusher{files: &l.files, contents: &l.contents, dataDir: &m.dirSync}
	l.writer = logWriter{files: &l.files, contents: &l.contents, flusher: &l.flusher, queue: &m.flushes}
	l.tails = Tails{files: &l.files, log: l}
	l.contents.latestEpoch.Store(messages.NoEpoch)
	return l
}

// freeze keeps the segments and their files from changing until thaw is called. Reads continue.
func (l *segmentLog) freeze() {
	l.writer.mu.Lock()
	l.flusher.mu.Lock()
}

func (l *segmentLog) thaw() {
	l.flusher.mu.Unlock()
	l.writer.mu.Unlock()
}

// ensureLoaded loads the log on first use. The caller holds no lock.
func (l *segmentLog) ensureLoaded() error {
	if l.loaded.Load() {
		return nil
	}
	l.freeze()
	defer l.thaw()
	if err := l.contents.checkOpen(); err != nil || l.loaded.Load() {
		return err
	}
	err := l.load()
	l.unloadable.Store(IsDamage(err) && l.contents.config().Replicated)
	if IsDamage(err) || exists(l.files.fs, filepath.Join(l.files.dir, preservedDir)) {
		l.files.scrub.suspects.Store(l.files.info.TopicPartition, nil)
	}
	if err != nil {
		l.files.dropFiles(l.contents.segs...)
		return fmt.Errorf("load %s: %w", l.files.info.TopicPartition, err)
	}
	l.loaded.Store(true)
	return nil
}

// whileFrozen loads the log and calls do while it is frozen.
func (l *segmentLog) whileFrozen(do func() error) error {
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	l.freeze()
	defer l.thaw()
	return do()
}

func (c Config) withDefaults() Config {
	c.SegmentBytes = cmp.Or(max(c.SegmentBytes, 0), 1<<30)
	c.IndexBytesMax = cmp.Or(max(c.IndexBytesMax, 0), 10<<20)
	c.IndexIntervalBytes = cmp.Or(max(c.IndexIntervalBytes, 0), 4096)
	c.SegmentMillis = cmp.Or(max(c.SegmentMillis, 0), 7*24*3600*1000)
	c.ProducerExpiryMs = cmp.Or(max(c.ProducerExpiryMs, 0), 24*3600*1000)
	return c
}

func (l *segmentLog) Append(batches []byte, opts AppendOptions) (AppendInfo, error) {
	if err := l.ensureLoaded(); err != nil {
		return AppendInfo{}, err
	}
	return l.writer.append(batches, opts)
}

func (l *segmentLog) Stage(batches []byte) error {
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	return l.writer.restage(batches)
}

func (l *segmentLog) Unstage() error { return l.writer.unstage() }

func (l *segmentLog) Flush() error {
	if !l.loaded.Load() {
		return l.contents.checkOpen()
	}
	if err := l.flusher.flush(nil); err != nil {
		return fmt.Errorf("flush %s: %w", l.files.info.TopicPartition, err)
	}
	return nil
}

func (l *segmentLog) Sync() error {
	if !l.loaded.Load() {
		return l.contents.checkOpen()
	}
	if err := l.flusher.sync(l.writer.hasStaged.Load()); err != nil {
		return fmt.Errorf("sync %s: %w", l.files.info.TopicPartition, err)
	}
	return nil
}

func (l *segmentLog) LogStart() int64 { return l.contents.start.Load() }

func (l *segmentLog) End() int64 { return l.contents.end.Load() }

func (l *segmentLog) RecoveryPoint() int64 { return l.contents.recoveryPoint.Load() }

func (l *segmentLog) SizeBytes() int64 { return l.contents.size.Load() }

func (l *segmentLog) LatestEpoch() int32 { return l.contents.latestEpoch.Load() }

// readLock returns the log's contents with their lock held for reading. The contents are empty if the
// log cannot be loaded.
func (l *segmentLog) readLock() *logContents {
	c := &l.contents
	if l.ensureLoaded() != nil {
		c = new(logContents)
	}
	c.mu.RLock()
	return c
}

func (l *segmentLog) EpochEndOffset(epoch int32) (int32, int64, bool) {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.epochs.endOffset(epoch, c.end.Load())
}

func (l *segmentLog) EpochForOffset(offset int64) int32 {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.epochs.forOffset(offset)
}

func (l *segmentLog) Epochs() []EpochEntry {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.epochs.clone()
}

func (l *segmentLog) FirstUnstable() (int64, bool) {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.producers.firstUnstable(c.start.Load())
}

func (l *segmentLog) OpenTransactions() []OpenTransaction {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.producers.openTransactions()
}

func (l *segmentLog) OpenTransactionsAt(offset int64) ([]OpenTransaction, error) {
	if err := l.ensureLoaded(); err != nil {
		return nil, err
	}
	l.freeze()
	defer l.thaw()
	state, err := l.contents.producerStateAt(offset, offset)
	return state.openTransactions(), err
}

func (l *segmentLog) Producers() []ProducerEntry {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.producers.list()
}

func (l *segmentLog) Producer(id int64) (ProducerEntry, bool) {
	c := l.readLock()
	defer c.mu.RUnlock()
	return c.producers.entry(id)
}

func (l *segmentLog) CheckProducer(h batch.Header) error {
	if h.ProducerID < 0 {
		return nil
	}
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	l.contents.mu.RLock()
	defer l.contents.mu.RUnlock()
	return l.contents.producers.validateBatch(h)
}

func (l *segmentLog) SetConfig(c Config) {
	l.contents.mu.Lock()
	l.contents.cfg = c.withDefaults()
	l.contents.mu.Unlock()
}

func (l *segmentLog) Tails() *Tails { return &l.tails }
