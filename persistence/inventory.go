package persistence

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

// The inventory is an on-disk list of each flushed segment's size, offset range and checksums.
// Without it, a lost segment would look like a compaction gap. Damage to a batch's base offset or
// leader epoch would also go unnoticed, because the batch's CRC does not include them.
//
// The active segment's record is part of the state file. The records of earlier segments are in
// inventoryFile, which is synced before the state file names a later active segment. Readers of
// inventoryFile ignore records below the log start or beyond the active segment's base, so
// truncation and retention need not rewrite that file. A record consists of big-endian int64 values
// and their CRC32C:
//
//	base | size | next | flags | offsets | headers | aborted | max timestamp | its offset | CRC
const (
	inventoryFile     = "kagami.segments"
	segmentRecordSize = 9*8 + 4

	flagDigestKnown    = 1
	flagTimestampKnown = 2
)

// digest summarizes the content of a segment. Its fields are sums over the batches, so that a
// truncation can subtract the removed batches without reading the remaining ones.
type digest struct {
	// known is false while the other fields are unset: no digest was stored on disk, and the batch
	// headers have not been scanned yet.
	known   bool
	offsets int64 // number of offsets that the batches span, excluding gaps between them
	headers int64 // sum of the hashes of the batch headers
	aborted int64 // sum of the hashes of the transaction index entries
}

// hashFields returns a hash that always changes if exactly one field does.
func hashFields(fields ...int64) int64 {
	const multiplier = 0x9e3779b97f4a7c15 // an odd multiplier maps different inputs to different results
	h := uint64(1)
	for _, f := range fields {
		h = (h ^ uint64(f)) * multiplier
		h ^= h >> 32
	}
	return int64(h)
}

func (d *digest) addBatch(h batch.Header) {
	d.offsets += int64(h.LastOffsetDelta) + 1
	d.headers += hashFields(h.BaseOffset, int64(h.Length), int64(h.LeaderEpoch), int64(h.CRC), int64(h.Attributes), int64(h.LastOffsetDelta),
		h.MaxTimestamp, h.ProducerID, int64(h.ProducerEpoch), int64(h.BaseSequence))
}

func hashAborted(txns ...AbortedTxn) (sum int64) {
	for _, t := range txns {
		sum += hashFields(t.ProducerID, t.FirstOffset, t.LastOffset, t.LastStableOffset)
	}
	return sum
}

func (d digest) minus(o digest) digest {
	return digest{d.known, d.offsets - o.offsets, d.headers - o.headers, d.aborted - o.aborted}
}

// segmentRecord describes the first size bytes of a segment. It is stored on disk (in the
// inventory) to detect later damage. The zero value means that nothing is recorded.
type segmentRecord struct {
	base, size, next   int64
	digest             digest
	tsKnown            bool
	maxTS, maxTSOffset int64
}

func (s *segment) record() segmentRecord {
	return segmentRecord{s.base, s.size, s.next, s.digest, s.tsKnown, s.maxTS, s.maxTSOffset}
}

func (r segmentRecord) appendTo(b []byte) []byte {
	start, flags := len(b), int64(0)
	if r.digest.known {
		flags |= flagDigestKnown
	}
	if r.tsKnown {
		flags |= flagTimestampKnown
	}
	for _, v := range []int64{r.base, r.size, r.next, flags, r.digest.offsets, r.digest.headers, r.digest.aborted, r.maxTS, r.maxTSOffset} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b[start:], castagnoli))
}

// decodeSegmentRecord returns the zero record unless b starts with a valid one.
func decodeSegmentRecord(b []byte) segmentRecord {
	const body = segmentRecordSize - 4
	if len(b) < segmentRecordSize || crc32.Checksum(b[:body], castagnoli) != binary.BigEndian.Uint32(b[body:]) {
		return segmentRecord{}
	}
	f := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
	return segmentRecord{f(0), f(1), f(2), digest{f(3)&flagDigestKnown != 0, f(4), f(5), f(6)}, f(3)&flagTimestampKnown != 0, f(7), f(8)}
}

// readInventory returns the stored sizes and checksums of a log's segments, by base offset. It
// skips records that are corrupt or that describe segments no longer in the log.
func readInventory(fsys FS, dir string, st logState) (map[int64]segmentRecord, error) {
	b, err := fsys.ReadFile(filepath.Join(dir, inventoryFile))
	if err != nil && !isNotExist(err) {
		return nil, storageError("read the inventory of", dir, err)
	}
	records := make(map[int64]segmentRecord)
	for encoded := range slices.Chunk(b, segmentRecordSize) {
		if r := decodeSegmentRecord(encoded); r.next > st.logStart && r.next <= st.active.base {
			records[r.base] = r
		}
	}
	if st.active.next > st.logStart {
		records[st.active.base] = st.active
	}
	return records, nil
}

// writeInventory durably replaces the inventory file with the sizes and checksums of the given
// inactive segments, which must be synced. The caller holds flushMu.
func (l *segmentLog) writeInventory(segs []*segment) error {
	var b []byte
	l.inventoryStale.Store(false)
	l.mu.RLock()
	for _, s := range segs {
		b = s.record().appendTo(b)
	}
	l.mu.RUnlock()
	if err := writeFileAtomic(l.m.fs, filepath.Join(l.dir, inventoryFile), b, true); err != nil {
		l.inventoryStale.Store(true)
		return l.failUnlessRetriable(storageError("write the inventory of", l.dir, err))
	}
	return nil
}

// recordFlushed updates the inventory, the on-disk list of segment sizes and digests, after a
// flush. The caller holds flushMu and then writes the state file.
func (l *segmentLog) recordFlushed(inactive []*segment, active segmentRecord) error {
	if active.base != l.state.active.base || l.inventoryStale.Load() {
		if err := l.writeInventory(inactive); err != nil {
			return err
		}
	}
	l.state.active = active
	return nil
}

// omitFromInventory removes the segments that compaction is about to replace from the inventory,
// the on-disk list of segment sizes and checksums. Otherwise recovery would mistake a crash during
// the replacement for damage. The caller holds flushMu.
func (l *segmentLog) omitFromInventory(g segmentGroup) error {
	defer l.markInventoryStale()
	l.mu.RLock()
	segs := slices.DeleteFunc(slices.Clone(l.segs), func(s *segment) bool {
		return s.base >= g.base && s.base < g.next || s.base >= l.state.active.base
	})
	l.mu.RUnlock()
	return l.writeInventory(segs)
}

// markInventoryStale schedules a flush that rewrites the inventory, the on-disk list of segment
// sizes and checksums.
func (l *segmentLog) markInventoryStale() {
	l.inventoryStale.Store(true)
	l.modified.Store(true)
	l.m.markDirty(l)
}

// loadDigests gives each segment of a cleanly closed log the digest (content checksum) that the
// inventory has for it. It returns the active segment's inventory entry, which is in the state
// file.
func (l *segmentLog) loadDigests(segs []*segment) (segmentRecord, error) {
	st, _, stateErr := readState(l.m.fs, l.dir)
	records, err := readInventory(l.m.fs, l.dir, st)
	for _, s := range segs {
		if r := records[s.base]; r.size == s.size {
			s.digest = r.digest
		}
		s.digest.known = s.digest.known || s.next == s.base
	}
	return st.active, cmp.Or(stateErr, err)
}

// recordAfterTruncation returns the size, end offset and checksums that the active segment will
// have after a truncation at p.
func (l *segmentLog) recordAfterTruncation(p truncationPoint) (segmentRecord, error) {
	v, err := l.view(l.segs[p.keep-1])
	r := segmentRecord{base: v.base, size: p.pos, next: p.end, digest: digest{known: true}}
	if err != nil || p.pos == 0 {
		return r, err
	}
	// Ignore the error. If the transaction index is corrupt, a later checksum comparison detects that
	// and the index is rebuilt.
	txns, _ := v.readAbortedTxns()
	removed := digest{aborted: hashAborted(slices.DeleteFunc(txns, func(t AbortedTxn) bool { return t.LastOffset < p.end })...)}
	err = l.scan(v.seg, p.pos, v.size, false, func(h batch.Header, _ int64, _ *scanner) error {
		removed.addBatch(h)
		return nil
	})
	r.digest = v.digest.minus(removed)
	if isDamage(err) {
		r.digest.known, err = false, nil
	}
	return r, err
}

// knownLogsDir holds an empty file for each log whose directory is durable; the file reveals if
// that directory is lost later. See Options.TrackLogs.
const knownLogsDir = "kagami-logs"

func (m *Manager) knownLogPath(logDir string) string {
	return filepath.Join(m.dir, knownLogsDir, filepath.Base(logDir))
}

// rememberLog creates the marker file that records a log's existence. It does not sync, because
// losing the file only disables the check for a missing log.
func (m *Manager) rememberLog(logDir string) {
	if !m.opts.TrackLogs {
		return
	}
	if err := cmp.Or(m.fs.MkdirAll(filepath.Join(m.dir, knownLogsDir)), m.createFile(m.knownLogPath(logDir), nil)); err != nil {
		m.log.Warn("cannot add a log to this node's list of logs; a later loss of the log's directory would not be detected", zap.Error(err))
	}
}

func (m *Manager) forgetLog(logDir string) error {
	if !m.exists(m.knownLogPath(logDir)) {
		return nil
	}
	err := m.fs.Remove(m.knownLogPath(logDir))
	if err == nil {
		err = m.fs.SyncDir(filepath.Join(m.dir, knownLogsDir))
	}
	if err != nil {
		return storageError("remove", m.knownLogPath(logDir), err)
	}
	return nil
}

// checkNeverExisted returns a CorruptError if a marker file shows that the log existed before. A log
// whose directory was lost would otherwise silently start again at offset 0.
func (m *Manager) checkNeverExisted(logDir string) error {
	if !m.opts.TrackLogs || !m.exists(m.knownLogPath(logDir)) {
		return nil
	}
	return &CorruptError{File: logDir, Pos: -1, Offset: -1,
		Reason: "the directory is missing; restore it and restart the node, or delete " + m.knownLogPath(logDir) + " to continue with an empty log"}
}

func (m *Manager) exists(name string) bool {
	_, err := m.fs.Stat(name)
	return err == nil
}
