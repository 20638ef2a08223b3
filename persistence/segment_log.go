package persistence

import (
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"kagami/messages"
	"kagami/messages/batch"
)

// segmentLog implements [Log] with segment files. Its locks are taken in this order:
//
//	compactMu  serializes compactions
//	writeMu    serializes appends, truncations, rolls and Close
//	flushMu    serializes syncs and writes of the manifest
//	mu         guards in-memory state; not held while batches are written or synced
//
// Each lock guards the fields that follow it. The offsets are atomic, so that reading them takes no
// lock. A cleanly closed log is loaded on first use. Until then, only its offsets and the summary
// saved at shutdown are in memory.
type segmentLog struct {
	m *Manager
	logFiles
	logContents
	logReader
	tails Tails

	compactMu sync.Mutex

	writeMu sync.Mutex
	headers []batch.Header // scratch buffer for Append

	flushMu       sync.Mutex
	set           *segmentSet // nil until the log is loaded
	flushDeferred bool        // the last background flush failed with a retriable error
	// checkpointPos is the byte position in the active segment up to which the indexes and the
	// producer state were last persisted.
	checkpointPos int64
	// identitySynced is set once the log's directory, its partition.metadata file and its manifest
	// have been synced to disk.
	identitySynced bool
	// unfinished is a truncation that ran out of disk space. While it is set, l.failure is set
	// too, so the log rejects writes. Changing it requires writeMu too.
	unfinished     *truncation
	creationNumber uint64 // position in the order in which the manager created logs; 0 for a reopened log

	// staged locates the batches that are written after the log end but not yet committed (see
	// Stager). Changing it requires both writeMu and mu.
	staged []segmentWrite
	// summary is the encoded logSummary of a cleanly closed log, until the log is loaded.
	summary []byte

	loaded   atomic.Bool
	dirty    atomic.Bool // set while the log is queued for the background flush
	modified atomic.Bool // set once the log has changed since it was opened, so that Close flushes it
}

func (m *Manager) newLog(info Info, logDir string, cfg Config) *segmentLog {
	l := &segmentLog{m: m}
	l.logFiles = logFiles{fs: m.fs, cache: m.cache, scrub: &m.scrub, log: m.log, dir: filepath.Join(m.dir, logDir), info: info}
	l.logContents = logContents{files: &l.logFiles, cfg: cfg.withDefaults()}
	l.logReader = logReader{files: &l.logFiles, contents: &l.logContents}
	l.tails = Tails{files: &l.logFiles, log: l}
	l.latestEpoch.Store(messages.NoEpoch)
	return l
}

// ensureLoaded loads the log on first use.
func (l *segmentLog) ensureLoaded() error {
	if l.loaded.Load() {
		return nil
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	return l.ensureLoadedLocked()
}

// ensureLoadedLocked is like ensureLoaded, but the caller holds writeMu.
func (l *segmentLog) ensureLoadedLocked() error {
	if l.loaded.Load() {
		return nil
	}
	if err := l.checkOpen(); err != nil {
		return err
	}
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	err := l.load()
	if isDamage(err) || exists(l.fs, filepath.Join(l.dir, preservedDir)) {
		l.m.scrub.suspects.Store(l.info.TopicPartition, nil)
	}
	if err != nil {
		l.dropFiles(l.segs...)
		return fmt.Errorf("load %s: %w", l.info.TopicPartition, err)
	}
	l.loaded.Store(true)
	return nil
}

func (c Config) withDefaults() Config {
	def := func(v *int, d int) {
		if *v <= 0 {
			*v = d
		}
	}
	def(&c.SegmentBytes, 1<<30)
	def(&c.IndexBytesMax, 10<<20)
	def(&c.IndexIntervalBytes, 4096)
	if c.SegmentMillis <= 0 {
		c.SegmentMillis = 7 * 24 * 3600 * 1000
	}
	if c.ProducerExpiryMs <= 0 {
		c.ProducerExpiryMs = 24 * 3600 * 1000
	}
	return c
}

func (l *segmentLog) LogStart() int64 { return l.start.Load() }

func (l *segmentLog) End() int64 { return l.end.Load() }

func (l *segmentLog) RecoveryPoint() int64 { return l.recoveryPoint.Load() }

func (l *segmentLog) SizeBytes() int64 { return l.size.Load() }

func (l *segmentLog) LatestEpoch() int32 { return l.latestEpoch.Load() }

// readLock returns the log's contents with their lock held for reading. The contents are empty if the
// log cannot be loaded.
func (l *segmentLog) readLock() *logContents {
	c := &l.logContents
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
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.producers.validateBatch(h)
}

func (l *segmentLog) SetConfig(c Config) {
	l.mu.Lock()
	l.cfg = c.withDefaults()
	l.mu.Unlock()
}

func (l *segmentLog) Tails() *Tails { return &l.tails }
