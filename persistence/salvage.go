package persistence

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/batch"
)

// OfflineLog is a log in the data directory of a stopped node. Unlike crash recovery, reading it
// never changes a file, so it also works on a read-only or damaged disk.
type OfflineLog struct {
	Info
	Dir      string
	LogStart int64
	Flushed  int64 // the recovery point: the log was synced to disk at least up to this offset
	// HasManifest is false if the log's manifest is lost. LogStart may then be only the base offset of the
	// first surviving segment.
	HasManifest bool
	Unlisted    []string // names of the segment files that are not part of the log, and that Scan ignores

	layout *layout
	tails  []FileInfo // files with saved copies of the log's last batches (see Tails), newest first
}

// CheckStopped returns ErrLocked if a node is using the data directory.
func CheckStopped(dir string) error {
	lock, err := OSFS{}.Lock(filepath.Join(dir, lockFile))
	switch {
	case err == nil:
		return lock.Close()
	case errors.Is(err, ErrLocked):
		return fmt.Errorf("%s: %w", dir, err)
	default:
		// The lock file cannot be opened, as on a read-only disk, so assume that no node is running.
		return nil
	}
}

// ListOfflineLogs returns the logs in a data directory. The error names those that are unreadable.
func ListOfflineLogs(dir string) ([]*OfflineLog, error) {
	entries, err := os.ReadDir(dir)
	b, _ := os.ReadFile(filepath.Join(dir, cleanShutdownFile)) // ignore the error: the file is only a cache
	clean := map[messages.TopicPartition]*logSummary{}
	for _, encoded := range decodeSummaries(b) {
		if s := decodeSummary(encoded); s != nil {
			clean[s.TopicPartition] = s
		}
	}
	var logs []*OfflineLog
	for _, e := range entries {
		tp, ok := parseLogDirName(e.Name())
		if !ok || !e.IsDir() {
			continue
		}
		info, failed := readInfo(OSFS{}, dir, tp)
		l := &OfflineLog{Info: info, Dir: filepath.Join(dir, e.Name())}
		if failed = cmp.Or(failed, l.read(clean[info.TopicPartition])); failed == nil {
			logs = append(logs, l)
		}
		err = errors.Join(err, failed)
	}
	return logs, err
}

// OpenOfflineLog returns one log of a data directory.
func OpenOfflineLog(dir string, tp messages.TopicPartition) (*OfflineLog, error) {
	info, err := readInfo(OSFS{}, dir, tp)
	l := &OfflineLog{Info: info, Dir: filepath.Join(dir, tp.String())}
	return l, cmp.Or(err, l.read(nil))
}

func (l *OfflineLog) read(clean *logSummary) (err error) {
	if l.layout, err = readLayout(OSFS{}, l.Dir, l.Key, clean); err != nil {
		return err
	}
	l.LogStart = l.layout.logStart
	l.Flushed = l.layout.recoveryPoint
	l.HasManifest = l.layout.lost == nil
	for _, base := range l.layout.unlisted() {
		if st, err := os.Stat(filepath.Join(l.Dir, segmentName(base, logSuffix))); err == nil && st.Size() > 0 {
			l.Unlisted = append(l.Unlisted, st.Name())
		}
	}
	for _, name := range l.layout.names {
		if strings.HasSuffix(name, TailSuffix) && l.layout.unfinished.kind != cleanupRestart {
			info, failed := OSFS{}.Stat(filepath.Join(l.Dir, name))
			l.tails = append(l.tails, info)
			err = errors.Join(err, failed)
		}
	}
	slices.SortFunc(l.tails, func(a, b FileInfo) int { return cmp.Compare(b.ModMillis, a.ModMillis) })
	return err
}

// Scan calls visit with each intact batch that ends above the offset from, until visit returns
// false. The bytes are valid only during the call. After the segments, Scan reads any saved copies
// of later batches (see [Tails]). Scan never skips lost data: it stops at the first lost batch and
// returns the reason.
func (l *OfflineLog) Scan(from int64, visit func(batch.Header, []byte) bool) error {
	s := offlineScan{log: l, from: from, end: from, visit: visit, last: batch.Header{LeaderEpoch: messages.NoEpoch}}
	err := s.readSegments()
	for i := 0; i < len(l.tails) && !s.stopped; i++ {
		before := s.end
		s.readTail(l.tails[i].Name)
		if s.end > before {
			// This file extended the scanned range. Start over with the first file, because a file that
			// was skipped earlier may have the batches that come next.
			i = -1
		}
	}
	if err == nil && !s.stopped && max(s.end, s.covered) < l.Flushed {
		err = s.corrupt(l.Dir, -1, "the end of the log is missing")
	}
	return err
}

type offlineScan struct {
	log       *OfflineLog
	from, end int64
	covered   int64        // end offset of the last complete segment, which compaction can leave above end
	last      batch.Header // header of the last visited batch
	visit     func(batch.Header, []byte) bool
	stopped   bool // visit returned false
	buffer    []byte
}

// corrupt returns the error for damage at the offset that the scan has reached.
func (s *offlineScan) corrupt(file string, pos int64, reason string) error {
	return &CorruptError{File: file, Pos: pos, Offset: s.end, Reason: reason}
}

func (s *offlineScan) readSegments() error {
	m := s.log.layout
	if m.unfinished.kind == cleanupRestart {
		return nil
	}
	for _, rec := range m.segments()[max(m.countBelow(s.from+1)-1, 0):] {
		if s.stopped {
			break
		}
		if rec.base > max(s.end, s.covered) {
			return s.corrupt(s.log.Dir, -1, "records are missing before segment "+m.fileName(rec.base))
		}
		if err := s.readSegment(rec); err != nil {
			return err
		}
	}
	return nil
}

func (s *offlineScan) readSegment(rec segmentRecord) error {
	m := s.log.layout
	next := int64(math.MaxInt64)
	if rec.base < m.active.base {
		next = m.find(rec.base + 1).base
	}
	name := m.fileName(rec.base)
	epochs := s.expectedEpochs(rec)
	size := int64(0)
	err := s.readFile(name, func(sc *scanner, h batch.Header, pos int64) error {
		if m.unfinished.kind == cleanupTruncate && rec.base == m.active.base && pos >= rec.size {
			return errStopScan
		}
		size = pos + int64(h.Size())
		if h.BaseOffset < rec.base {
			return s.corrupt(sc.name, pos, "offsets out of order")
		}
		if h.LastOffset() < s.from && s.end == s.from {
			return nil
		}
		if want := epochs.forOffset(h.LastOffset()); want != messages.NoEpoch && want != h.LeaderEpoch {
			return s.corrupt(sc.name, pos, "wrong leader epoch")
		}
		return s.accept(sc, h, pos, next)
	})
	switch complete := m.isComplete(rec); {
	case isNotExist(err) && m.neverFlushed():
	case isNotExist(err):
		return s.corrupt(filepath.Join(s.log.Dir, name), -1, "the file is missing")
	case err != nil || s.stopped || !complete:
		return err
	case size != rec.size:
		return s.corrupt(filepath.Join(s.log.Dir, name), size, fmt.Sprintf("the file should have %d bytes", rec.size))
	}
	s.covered = rec.next
	return nil
}

// expectedEpochs returns the leader epochs from the checkpoint file if a segment's batch headers
// are readable but differ from the checksum stored for them. Those epochs help to locate a batch
// with a corrupt epoch, a field that the CRC does not cover. In all other cases it returns no
// epochs, because the checkpoint file has no checksum and may be outdated.
func (s *offlineScan) expectedEpochs(want segmentRecord) (epochs epochCache) {
	var have digest
	_ = s.readFile(s.log.layout.fileName(want.base), func(_ *scanner, h batch.Header, pos int64) error {
		// Ignore the error: the caller reads the file again and reports it.
		if pos < want.size {
			have.addBatch(h, want.base)
		}
		return nil
	})
	if want.digest.known && have.offsets == want.digest.offsets && have.headers != want.digest.headers {
		// Ignore errors. Without the leader epoch file, batches are checked only by their CRCs.
		epochs.entries, _ = readEpochs(OSFS{}, s.log.Dir)
	}
	return epochs
}

// readTail continues the scan with a tail file. That file holds batches that crash recovery removed
// from the log temporarily, and that may have been committed (see [Tails]). The file is used only if
// it contains the last scanned batch, or starts at the scan's end offset without an older leader epoch.
func (s *offlineScan) readTail(name string) {
	joined := false
	_ = s.readFile(name, func(sc *scanner, h batch.Header, pos int64) error {
		// Ignore the error: the batches before any damage are still usable.
		continuesScan := pos == 0 && h.BaseOffset == s.end && h.LeaderEpoch >= s.last.LeaderEpoch
		joined = joined || continuesScan
		if joined {
			return s.accept(sc, h, pos, math.MaxInt64)
		}
		joined = h == s.last
		return nil
	})
}

func (s *offlineScan) readFile(name string, each func(*scanner, batch.Header, int64) error) error {
	f, err := os.Open(filepath.Join(s.log.Dir, name))
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // the file was only read
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	sc := newScanner(f, f.Name(), 0, size)
	return sc.each(false, func(h batch.Header, pos int64) error {
		if err := each(sc, h, pos); err != nil || !s.stopped {
			return err
		}
		return errStopScan
	})
}

// accept checks the offsets and the CRC of the batch at pos, and passes it to s.visit. nextSegment
// is the base offset of the following segment.
func (s *offlineScan) accept(sc *scanner, h batch.Header, pos, nextSegment int64) error {
	// The CRC does not cover the base offset. So if the batch starts after an offset gap, check
	// that it ends before the next batch or segment starts.
	bound := nextSegment
	if h.BaseOffset > s.end {
		if next, err := headerAt(sc.f, sc.name, sc.pos, sc.end); err == nil {
			bound = next.BaseOffset
		} else if s.end < s.log.Flushed {
			bound = min(bound, s.log.Flushed)
		}
	}
	if (h.BaseOffset < s.end && s.end > s.from) || h.LastOffset() >= bound {
		return s.corrupt(sc.name, pos, "offsets out of order")
	}
	s.buffer = slices.Grow(s.buffer[:0], h.Size())[:h.Size()]
	if _, err := sc.f.ReadAt(s.buffer, pos); err != nil {
		return storageError("read", sc.name, err)
	}
	if batch.CheckCRC(s.buffer) != nil {
		return s.corrupt(sc.name, pos, "CRC mismatch")
	}
	s.stopped = !s.visit(h, s.buffer)
	s.last = h
	s.end = h.LastOffset() + 1
	return nil
}
