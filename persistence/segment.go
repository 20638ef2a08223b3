package persistence

import (
	"errors"
	"io"
	"sync/atomic"

	"kagami/messages/batch"
)

const (
	noTimestamp = -1

	logSuffix      = ".log"
	indexSuffix    = ".index"
	timeSuffix     = ".timeindex"
	txnSuffix      = ".txnindex"
	snapshotSuffix = ".snapshot"
	tmpSuffix      = ".tmp"
	truncateSuffix = ".cut" // temporary copy of a segment that is being truncated
)

// segment is a .log file with its indexes. All fields except synced and the atomic ones are
// guarded by logContents.mu.
type segment struct {
	segmentRecord // describes all batches, including those that are not flushed
	log           *cachedFile
	firstTS       int64 // largest timestamp of the first batch

	off, time, txn *indexFile
	sinceIndex     int   // bytes since the last offset index entry
	lastIndexedTS  int64 // timestamp of the last time index entry

	damaged atomic.Bool // set from the detection of damage until its repair
	// headersVerified is set if the last scan of the batch headers produced the checksum that is
	// stored for the segment.
	headersVerified atomic.Bool
	// irregularEpochs is set if the batches' leader epochs disagree with the log's leader epoch cache
	// although the batches are intact. The disagreement is then not treated as damage.
	irregularEpochs atomic.Bool

	synced bool // set once the segment has been rolled and synced with its indexes; guarded by flusher.mu
}

func newSegment(dir string, base int64) *segment {
	return &segment{
		segmentRecord: segmentRecord{base: base, next: base, maxTS: noTimestamp, maxTSOffset: base},
		log:           &cachedFile{dir: dir, base: base, suffix: logSuffix}, firstTS: noTimestamp,
		lastIndexedTS: noTimestamp,
		off:           newIndexFile(dir, base, indexSuffix, offsetEntrySize),
		time:          newIndexFile(dir, base, timeSuffix, timeEntrySize),
		txn:           newIndexFile(dir, base, txnSuffix, txnEntrySize),
	}
}

// newEmptySegment returns a segment whose files don't exist yet.
func newEmptySegment(dir string, base int64) *segment {
	s := newSegment(dir, base)
	s.tsKnown = true
	s.digest.known = true
	s.off.count, s.time.count, s.txn.count = 0, 0, 0
	return s
}

func (s *segment) files() [4]*cachedFile {
	return [4]*cachedFile{s.log, &s.off.cf, &s.time.cf, &s.txn.cf}
}

func (s *segment) indexes() [3]*indexFile { return [3]*indexFile{s.off, s.time, s.txn} }

// trackBatch updates the size, timestamps and indexes for a batch at the segment's end, like Kafka's
// LogSegment.append.
func (s *segment) trackBatch(h batch.Header, interval int) {
	if s.size == 0 || s.firstTS < 0 { // a batch without a timestamp must not keep the segment from rolling
		s.firstTS = h.MaxTimestamp
	}
	s.trackTimestamp(h)
	if s.sinceIndex > interval {
		s.off.pending = appendOffsetEntry(s.off.pending, s.base, offsetEntry{h.LastOffset(), s.size})
		s.indexMaxTimestamp()
		s.sinceIndex = 0
	}
	s.size += int64(h.Size())
	s.sinceIndex += h.Size()
	s.next = h.LastOffset() + 1
	s.digest.addBatch(h, s.base)
}

func (s *segment) trackTimestamp(h batch.Header) {
	if h.MaxTimestamp > s.maxTS {
		s.maxTS, s.maxTSOffset = h.MaxTimestamp, h.LastOffset()
	}
}

// trackAborted adds a transaction index entry.
func (s *segment) trackAborted(t AbortedTxn) {
	s.txn.pending = appendTxnEntry(s.txn.pending, t)
	s.digest.aborted += hashAborted(t)
}

// indexMaxTimestamp appends a time index entry if the largest timestamp has increased.
func (s *segment) indexMaxTimestamp() {
	if s.maxTS > s.lastIndexedTS {
		s.time.pending = appendTimeEntry(s.time.pending, s.base, timeEntry{s.maxTS, s.maxTSOffset})
		s.lastIndexedTS = s.maxTS
	}
}

// segView is a snapshot of a segment that can be read without the log's lock.
type segView struct {
	segmentRecord
	seg            *segment
	log            *cachedFile
	version        uint64 // the log's version counter at the time of the snapshot; it changes when batches are removed
	off, time, txn indexView
	epochs         epochCache
	logStart       int64
}

func (s *segment) view(c *fileCache) segView {
	return segView{
		segmentRecord: s.segmentRecord, seg: s, log: s.log,
		off:  indexView{c, s.off, s.off.count, s.off.pending},
		time: indexView{c, s.time, s.time.count, s.time.pending},
		txn:  indexView{c, s.txn, s.txn.count, s.txn.pending},
	}
}

// statsLoaded reports whether the index sizes and the largest timestamp are known.
func (s *segment) statsLoaded() bool {
	return s.tsKnown && s.off.count >= 0 && s.time.count >= 0 && s.txn.count >= 0
}

// loadIndexSizes counts the entries in the index files. The caller holds the log's lock.
func (s *segment) loadIndexSizes(c *fileCache) error {
	for _, ix := range s.indexes() {
		if ix.count >= 0 {
			continue
		}
		switch st, err := c.fs.Stat(ix.cf.path()); {
		case isNotExist(err):
			ix.count = 0
		case err != nil:
			return storageError("stat", ix.cf.path(), err)
		default:
			ix.count = st.Size / int64(ix.entrySize)
		}
	}
	return nil
}

// loadStats reads the index sizes and the largest timestamp from disk. The caller holds the log's
// lock.
func (s *segment) loadStats(c *fileCache) error {
	if err := s.loadIndexSizes(c); err != nil || s.tsKnown {
		return err
	}
	f, err := c.acquire(s.log, false)
	if err != nil {
		return storageError("open", s.log.path(), err)
	}
	defer c.release(s.log, false)
	v := s.view(c)
	from := int64(0)
	// Only batches after the last time index entry can have a larger timestamp.
	if n := v.time.entryCount(); n > 0 {
		if e, pos, ok := v.timeEntryAt(f, n-1); ok {
			s.maxTS = e.ts
			s.maxTSOffset = e.offset
			from = pos
		}
	}
	err = newScanner(f, s.log.path(), from, s.size).each(false, func(h batch.Header, _ int64) error {
		s.trackTimestamp(h)
		return nil
	})
	// Ignore a corrupt batch here, so that the batches before it stay readable.
	if err != nil && !errors.Is(err, ErrCorrupt) {
		return err
	}
	s.tsKnown = true
	return nil
}

var errBadIndex = errors.New("index does not match its segment")

// timeEntryAt returns time index entry i and the position of its batch. ok is false if the entry
// cannot be read, or if no batch has the entry's last offset and max timestamp.
func (v segView) timeEntryAt(f File, i int64) (e timeEntry, pos int64, ok bool) {
	b, err := v.time.read(i, i+1)
	if err != nil {
		return e, 0, false
	}
	e = decodeTimeEntry(v.base, b)
	h, pos, err := v.findBatch(f, e.offset)
	if err != nil || h.LastOffset() != e.offset || h.MaxTimestamp != e.ts {
		return e, 0, false
	}
	return e, pos, true
}

// floorPosition returns the position of the last indexed batch that ends at or below offset, or 0
// if there is none. It verifies the index entry against the batch.
func (v segView) floorPosition(f File, offset int64) (int64, error) {
	i, err := v.off.search(func(b []byte) bool { return decodeOffsetEntry(v.base, b).offset <= offset })
	if err != nil {
		return 0, err
	}
	if i == 0 {
		return 0, nil
	}
	e, err := v.readOffsetEntry(f, i-1)
	if err == nil && e.offset > offset {
		err = errBadIndex
	}
	return e.pos, err
}

// readOffsetEntry reads offset index entry i and checks it against its batch.
func (v segView) readOffsetEntry(f File, i int64) (offsetEntry, error) {
	b, err := v.off.read(i, i+1)
	if err != nil {
		return offsetEntry{}, err
	}
	e := decodeOffsetEntry(v.base, b)
	h, err := headerAt(f, v.log.path(), e.pos, v.size)
	if err != nil || h.LastOffset() != e.offset {
		return e, errBadIndex
	}
	return e, nil
}

// findBatch finds the first batch whose last offset is at or above offset; io.EOF
// if the segment has none.
func (v segView) findBatch(f File, offset int64) (batch.Header, int64, error) {
	pos, err := v.floorPosition(f, offset)
	if err != nil {
		return batch.Header{}, 0, err
	}
	sc := newLookupScanner(f, v.log.path(), pos, v.size)
	defer sc.close()
	for next := v.base; ; {
		h, at, err := sc.next(false)
		switch {
		case !v.dense() || (at == pos && pos > 0):
			// Do not check that this batch starts where the previous one ended. Either the segment may
			// have offset gaps, or this is the batch that the index lookup has already validated.
		case err == nil:
			err = v.checkOffsets(h, boundary{pos: at, next: next})
		case errors.Is(err, io.EOF) && next < v.next:
			err = v.corrupt(at, next, "the last batch ends too early")
		}
		if err != nil || h.LastOffset() >= offset {
			return h, at, err
		}
		next = h.LastOffset() + 1
	}
}
