package persistence

import (
	"fmt"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
)

// segmentLog implements [Log] with segment files. Its locks are taken in this order:
//
//	compactMu  serializes compactions
//	writeMu    serializes appends, truncations, rolls and Close
//	flushMu    serializes syncs and writes of the state file
//	mu         guards in-memory state; not held while batches are written or synced
//
// Each lock guards the fields that follow it. The offsets are atomic, so that reading them takes no
// lock. A cleanly closed log is loaded on first use. Until then, only its offsets and the summary
// saved at shutdown (manifestEntry) are in memory.
type segmentLog struct {
	m    *Manager
	dir  string
	info Info

	compactMu sync.Mutex

	writeMu sync.Mutex
	headers []batch.Header // scratch buffer for Append

	flushMu            sync.Mutex
	state              logState
	savedRecoveryPoint int64 // recovery point in the state file
	startUnsynced      bool  // the log start offset in the state file is not synced yet
	savedSize          int64 // log size when the state file was last written
	flushDeferred      bool  // the last background flush failed with a retriable error
	// checkpointPos is the byte position in the active segment up to which the indexes and the
	// producer state were last persisted.
	checkpointPos int64
	// identitySynced is set once the log's directory, its partition.metadata file and its state file
	// have been synced to disk.
	identitySynced bool
	// unfinished is a truncation that ran out of disk space. While it is set, l.failure is set
	// too, so the log rejects writes.
	unfinished     *pendingTruncation
	creationNumber uint64 // position in the order in which the manager created logs; 0 for a reopened log

	mu   sync.RWMutex
	cfg  Config
	segs []*segment // copy-on-write; never empty once loaded
	// staged locates the batches that are written after the log end but not yet committed (see
	// Stager). Changing it requires both writeMu and mu.
	staged      []segmentWrite
	tails       *Tails
	epochs      epochCache
	epochsDirty bool
	dirDirty    bool // files were created or removed since the last directory sync
	producers   producerState
	version     uint64 // incremented when batches are removed, so that concurrent reads retry
	truncations uint64 // counts truncations, so that a concurrent compaction can detect one
	failure     error
	closed      bool
	// manifestEntry is the summary of segments and offsets that was saved when the log was last
	// closed cleanly. The log is loaded from it on first use, after which it is nil.
	manifestEntry []byte

	loaded        atomic.Bool
	dirty         atomic.Bool // set while the log is queued for the background flush
	start         atomic.Int64
	end           atomic.Int64
	recoveryPoint atomic.Int64
	size          atomic.Int64
	latestEpoch   atomic.Int32
	modified      atomic.Bool // set once the log has changed since it was opened, so that Close flushes it

	// compactedAtLoad is logState.compactedTo as of the load. Only loaded segments can lack a digest.
	compactedAtLoad atomic.Int64

	inventoryStale atomic.Bool // the next flush must rewrite the file of segment sizes and checksums

	hints [hintSlots]atomic.Pointer[hint]
}

func (l *segmentLog) logger() *zap.Logger {
	return l.m.log.With(zap.String("topic", l.info.TopicPartition.Topic), zap.Int32("partition", l.info.TopicPartition.Partition))
}

// markFailed records a disk failure, after which the log rejects writes. It returns err.
func (l *segmentLog) markFailed(err error) error {
	l.mu.Lock()
	if l.failure == nil {
		l.failure = err
	}
	l.mu.Unlock()
	return err
}

// failUnlessRetriable is like markFailed, but a retriableWriteError leaves the log writable.
func (l *segmentLog) failUnlessRetriable(err error) error {
	if isRetriableWrite(err) {
		return err
	}
	return l.markFailed(err)
}

// checkWritable returns an error if the log is closed or has failed. The caller holds writeMu or
// flushMu.
func (l *segmentLog) checkWritable() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	switch {
	case l.closed:
		return fmt.Errorf("%s: %w", l.info.TopicPartition, ErrClosed)
	case l.failure != nil:
		return fmt.Errorf("%s is read-only after an earlier failure: %w", l.info.TopicPartition, l.failure)
	}
	return nil
}

func (l *segmentLog) checkOpen() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return fmt.Errorf("%s: %w", l.info.TopicPartition, ErrClosed)
	}
	return nil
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
	if isDamage(err) || l.m.exists(filepath.Join(l.dir, preservedDir)) {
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

func (l *segmentLog) EpochEndOffset(epoch int32) (int32, int64, bool) {
	if l.ensureLoaded() != nil {
		return messages.NoEpoch, messages.NoOffset, false
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.epochs.endOffset(epoch, l.end.Load())
}

func (l *segmentLog) EpochForOffset(offset int64) int32 {
	if l.ensureLoaded() != nil {
		return messages.NoEpoch
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.epochs.forOffset(offset)
}

func (l *segmentLog) Epochs() []EpochEntry {
	if l.ensureLoaded() != nil {
		return nil
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.epochs.clone()
}

func (l *segmentLog) FirstUnstable() (int64, bool) {
	if l.ensureLoaded() != nil {
		return messages.NoOffset, false
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.producers.firstUnstable(l.start.Load())
}

func (l *segmentLog) OpenTransactions() []OpenTransaction {
	if l.ensureLoaded() != nil {
		return nil
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.producers.openTransactions()
}

func (l *segmentLog) Producers() []ProducerEntry {
	if l.ensureLoaded() != nil {
		return nil
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.producers.list()
}

func (l *segmentLog) Producer(id int64) (ProducerEntry, bool) {
	if l.ensureLoaded() != nil {
		return ProducerEntry{}, false
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.producers.entry(id)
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

// segmentIndexFor returns the index of the last segment that starts at or below offset, or 0 if
// none does.
func segmentIndexFor(segs []*segment, offset int64) int {
	i := sort.Search(len(segs), func(i int) bool { return segs[i].base > offset })
	return max(i-1, 0)
}

func (l *segmentLog) snapshotName(offset int64) string {
	return filepath.Join(l.dir, segmentName(offset, snapshotSuffix))
}

// view returns a snapshot of s. It first loads the segment's index sizes and timestamps if
// necessary.
func (l *segmentLog) view(s *segment) (segView, error) {
	l.mu.RLock()
	if s.statsLoaded() {
		v := l.viewLocked(s)
		l.mu.RUnlock()
		return v, nil
	}
	l.mu.RUnlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := s.loadStats(l.m.cache); err != nil {
		return segView{}, err
	}
	return l.viewLocked(s), nil
}

func (l *segmentLog) viewLocked(s *segment) segView {
	v := s.view(l.m.cache)
	v.version, v.epochs, v.logStart = l.version, l.epochs, l.start.Load()
	return v
}

// lockAndGetActiveSegment is like activeSegment for callers that hold only writeMu. It takes mu
// because compaction may replace the segment list.
func (l *segmentLog) lockAndGetActiveSegment() *segment {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.activeSegment()
}

// updateTotals recomputes the log size and the latest epoch. The caller holds mu.
func (l *segmentLog) updateTotals() {
	total := int64(0)
	for _, s := range l.segs {
		total += s.size
	}
	l.size.Store(total)
	l.latestEpoch.Store(l.epochs.latest())
}

// hasSegment reports whether s is one of the log's segments now.
func (l *segmentLog) hasSegment(s *segment) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return slices.Contains(l.segs, s)
}

// activeSegment returns the last segment; the caller holds mu, or writeMu and flushMu.
func (l *segmentLog) activeSegment() *segment { return l.segs[len(l.segs)-1] }

// removeSegments deletes the files and producer snapshots of segments that are no longer in
// l.segs.
func (l *segmentLog) removeSegments(segs []*segment) error {
	var large []File
	defer func() { l.m.closeInBackground(large) }()
	for _, s := range segs {
		if s.size >= slowDeleteBytes && len(large) < slowDeletesMax {
			if f, err := l.m.fs.OpenFile(s.log.path(), false); err == nil {
				large = append(large, f)
			}
		}
		for _, cf := range s.files() {
			l.m.cache.drop(cf)
			if err := l.m.fs.Remove(cf.path()); err != nil && !isNotExist(err) {
				return storageError("remove", cf.path(), err)
			}
		}
		if err := l.m.fs.Remove(l.snapshotName(s.base)); err != nil && !isNotExist(err) {
			return storageError("remove", l.snapshotName(s.base), err)
		}
	}
	return nil
}

// Freeing the blocks of a large file can take a second, which would stall replication. The kernel
// frees a deleted file when it is last closed. Files of at least slowDeleteBytes are therefore kept
// open while they are deleted, up to slowDeletesMax of them, and closed in the background.
const (
	slowDeleteBytes = 32 << 20
	slowDeletesMax  = 16
)

func (m *Manager) closeInBackground(files []File) {
	if len(files) == 0 {
		return
	}
	closeAll := func() {
		for _, f := range files {
			_ = f.Close() // nothing was written through this handle
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		closeAll()
		return
	}
	m.wait.Go(closeAll)
}

// listSnapshotOffsets returns the offsets of the producer snapshots on disk, in ascending order.
func (l *segmentLog) listSnapshotOffsets() ([]int64, error) {
	list, err := l.m.fs.ReadDir(l.dir)
	if err != nil {
		return nil, storageError("list", l.dir, err)
	}
	var out []int64
	for _, e := range list {
		if off, ok := parseSegmentName(e.Name, snapshotSuffix); ok {
			out = append(out, off)
		}
	}
	slices.Sort(out)
	return out, nil
}

func (l *segmentLog) removeSnapshots(which func(offset int64) bool) error {
	list, err := l.listSnapshotOffsets()
	if err != nil {
		return err
	}
	for _, off := range list {
		if !which(off) {
			continue
		}
		if err := l.m.fs.Remove(l.snapshotName(off)); err != nil && !isNotExist(err) {
			return storageError("remove", l.snapshotName(off), err)
		}
	}
	return nil
}

// parseSegmentName reads the offset out of "00000000000000000012.log".
func parseSegmentName(name, suffix string) (int64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok || len(digits) != 20 {
		return 0, false
	}
	v := int64(0)
	for _, c := range digits {
		if c < '0' || c > '9' || v > (1<<63-1-9)/10 {
			return 0, false
		}
		v = v*10 + int64(c-'0')
	}
	return v, true
}
