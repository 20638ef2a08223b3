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
	// HasState is true if the file that stores the log start offset and the recovery point is intact.
	// Otherwise LogStart is the base offset of the first surviving segment.
	HasState bool

	limit     int64 // offset of a truncation that a crash interrupted, or MaxInt64 if none
	compacted int64 // see logState.compactedTo
	segments  []offlineSegment
	tails     []FileInfo // files with saved copies of the log's last batches (see Tails), newest first
	inventory map[int64]segmentRecord
}

type offlineSegment struct {
	name string
	base int64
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
	var logs []*OfflineLog
	for _, e := range entries {
		tp, shortened, ok := parseLogDirName(e.Name())
		if !ok || !e.IsDir() {
			continue
		}
		info, failed := readInfo(OSFS{}, dir, tp, shortened)
		l := &OfflineLog{Info: info, Dir: filepath.Join(dir, e.Name()), limit: math.MaxInt64}
		if failed = cmp.Or(failed, l.listFiles(), l.readOffsets()); failed == nil {
			logs = append(logs, l)
		}
		err = errors.Join(err, failed)
	}
	return logs, err
}

func (l *OfflineLog) listFiles() error {
	// The entries are sorted by name, so a compacted segment that was not yet renamed into place (a
	// .swap file) precedes the segments that it replaces.
	entries, err := os.ReadDir(l.Dir)
	var replacedTo int64
	for _, e := range entries {
		if base, next, ok := parseSwapName(e.Name()); ok {
			l.segments, replacedTo = append(l.segments, offlineSegment{e.Name(), base}), next
		} else if base, ok := parseSegmentName(e.Name(), logSuffix); ok && base >= replacedTo {
			l.segments = append(l.segments, offlineSegment{e.Name(), base})
		} else if strings.HasSuffix(e.Name(), TailSuffix) {
			info, failed := OSFS{}.Stat(filepath.Join(l.Dir, e.Name()))
			l.tails, err = append(l.tails, info), errors.Join(err, failed)
		}
	}
	slices.SortFunc(l.tails, func(a, b FileInfo) int { return cmp.Compare(b.ModMillis, a.ModMillis) })
	return err
}

func (l *OfflineLog) readOffsets() error {
	state, ok, err := readState(OSFS{}, l.Dir)
	l.HasState, l.compacted = ok, state.compactedTo()
	switch {
	case !ok && len(l.segments) > 0:
		l.LogStart = l.segments[0].base
		state.logStart, state.active = l.LogStart, segmentRecord{base: l.segments[len(l.segments)-1].base}
		l.inventory, _ = readInventory(OSFS{}, l.Dir, state) // ignore the error, as below
	case !ok:
	case state.restartAt >= 0:
		l.LogStart, l.segments, l.tails = state.restartAt, nil, nil
	case state.truncateTo >= 0:
		l.LogStart, l.limit = state.logStart, state.truncateTo
	default:
		l.LogStart, l.Flushed = state.logStart, state.recoveryPoint
		// Ignore the error. The inventory only lists the segments' sizes and checksums, and the batches
		// can be read without it.
		l.inventory, _ = readInventory(OSFS{}, l.Dir, state)
	}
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
		if s.readTail(l.tails[i].Name); s.end > before {
			// This file extended the scanned range. Start over with the first file, because a file that
			// was skipped earlier may have the batches that come next.
			i = -1
		}
	}
	if err == nil && !s.stopped && s.end < l.Flushed {
		err = &CorruptError{File: l.Dir, Pos: -1, Offset: s.end, Reason: "the end of the log is missing"}
	}
	return err
}

type offlineScan struct {
	log       *OfflineLog
	from, end int64
	last      batch.Header // header of the last visited batch
	visit     func(batch.Header, []byte) bool
	stopped   bool // visit returned false
	buffer    []byte
}

func (s *offlineScan) readSegments() error {
	segments := s.log.segments
	for len(segments) > 1 && segments[1].base <= s.from {
		segments = segments[1:]
	}
	covered := s.end // end offset of the last complete segment
	for i, seg := range segments {
		if s.stopped || seg.base >= s.log.limit {
			break
		}
		// A segment starts where the previous one ends, so a gap means that records are lost. The
		// exception is a gap of about 2^31 offsets or more, which rollOverOffsetGap creates on
		// purpose.
		if gap := seg.base - max(s.end, covered); gap > 0 && gap < math.MaxInt32/2 {
			return &CorruptError{File: s.log.Dir, Pos: -1, Offset: s.end, Reason: "records are missing before segment " + seg.name}
		}
		next := int64(math.MaxInt64)
		if i+1 < len(segments) {
			next = segments[i+1].base
		}
		epochs, size := s.expectedEpochs(seg), int64(0)
		err := s.readFile(seg.name, func(sc *scanner, h batch.Header, pos int64) error {
			size = pos + int64(h.Size())
			if h.BaseOffset < seg.base {
				return &CorruptError{File: sc.name, Pos: pos, Offset: s.end, Reason: "offsets out of order"}
			}
			if h.LastOffset() < s.from && s.end == s.from || h.LastOffset() >= s.log.limit {
				return nil
			}
			if want := epochs.forOffset(h.LastOffset()); want != messages.NoEpoch && want != h.LeaderEpoch {
				return &CorruptError{File: sc.name, Pos: pos, Offset: s.end, Reason: "wrong leader epoch"}
			}
			return s.accept(sc, h, pos, next)
		})
		if err != nil {
			return err
		}
		// Compaction can remove a segment's last batches. A segment that was just compacted is not in
		// the inventory yet.
		if rec, listed := s.log.inventory[seg.base]; listed && rec.size == size {
			covered = rec.next
		} else if !listed && next <= s.log.compacted {
			covered = next
			for base := range s.log.inventory { // a listed segment in between is lost, not compacted
				if base > seg.base {
					covered = min(covered, base)
				}
			}
		}
	}
	return nil
}

// expectedEpochs returns the leader epochs from the checkpoint file if a segment's batch headers
// are readable but differ from the checksum stored for them. Those epochs help to locate a batch
// with a corrupt epoch, a field that the CRC does not cover. In all other cases it returns no
// epochs, because the checkpoint file has no checksum and may be outdated.
func (s *offlineScan) expectedEpochs(seg offlineSegment) (epochs epochCache) {
	want := s.log.inventory[seg.base]
	var have digest
	_ = s.readFile(seg.name, func(_ *scanner, h batch.Header, pos int64) error { // ignore the error: the caller reads the file again and reports it
		if pos < want.size {
			have.addBatch(h)
		}
		return nil
	})
	if want.digest.known && have.offsets == want.digest.offsets && have.headers != want.digest.headers {
		// Ignore errors. Without the leader epoch file, batches are checked only by their CRCs.
		b, _ := os.ReadFile(filepath.Join(s.log.Dir, epochFile))
		epochs.entries, _ = decodeEpochs(epochFile, b)
	}
	return epochs
}

// readTail continues the scan with a tail file. That file holds batches that crash recovery removed
// from the log temporarily, and that may have been committed (see [Tails]). The file is used only if
// it contains the last scanned batch, or starts at the scan's end offset without an older leader epoch.
func (s *offlineScan) readTail(name string) {
	joined := false
	_ = s.readFile(name, func(sc *scanner, h batch.Header, pos int64) error { // ignore the error: the batches before any damage are still usable
		if joined = joined || pos == 0 && h.BaseOffset == s.end && h.LeaderEpoch >= s.last.LeaderEpoch; joined {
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
	sc := newScanner(f, f.Name(), 0, size)
	defer sc.close()
	for err == nil && sc.pos < size && !s.stopped {
		var h batch.Header
		var pos int64
		if h, pos, err = sc.next(false); err == nil {
			err = each(sc, h, pos)
		}
	}
	return err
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
	if h.BaseOffset < s.end && s.end > s.from || h.LastOffset() >= bound {
		return &CorruptError{File: sc.name, Pos: pos, Offset: s.end, Reason: "offsets out of order"}
	}
	s.buffer = slices.Grow(s.buffer[:0], h.Size())[:h.Size()]
	if _, err := sc.f.ReadAt(s.buffer, pos); err != nil {
		return storageError("read", sc.name, err)
	}
	if batch.CheckCRC(s.buffer) != nil {
		return &CorruptError{File: sc.name, Pos: pos, Offset: s.end, Reason: "CRC mismatch"}
	}
	s.last, s.end, s.stopped = h, h.LastOffset()+1, !s.visit(h, s.buffer)
	return nil
}
