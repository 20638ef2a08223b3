package persistence

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sort"

	"kagami/messages/batch"
)

// Entry sizes of Kafka's index files:
//
//	.index      relative offset int32 | position int32
//	.timeindex  timestamp int64 | relative offset int32
//	.txnindex   version int16 = 0 | producer ID, first, last and last stable offset, int64 each
//
// An offset index entry maps the last offset of a batch to the batch's position. A time index
// entry holds the largest timestamp up to its offset. Both indexes are strictly increasing.
const (
	offsetEntrySize = 8
	timeEntrySize   = 12
	txnEntrySize    = 34
)

// indexFile is one index of a segment: count entries on disk, followed by the pending entries in
// memory. It is guarded by logContents.mu. The bytes of pending are never overwritten, so existing
// views stay valid.
type indexFile struct {
	cf        cachedFile
	entrySize int
	count     int64 // number of entries in the file; -1 until segment.loadIndexSizes has run
	pending   []byte
}

// indexView is a snapshot of an index that can be read without the log's lock.
type indexView struct {
	cache   *fileCache
	ix      *indexFile
	count   int64
	pending []byte
}

func newIndexFile(dir string, base int64, suffix string, entry int) *indexFile {
	return &indexFile{cf: cachedFile{dir: dir, base: base, suffix: suffix}, entrySize: entry, count: -1}
}

func (ix *indexFile) entryCount() int64 {
	return max(ix.count, 0) + int64(len(ix.pending)/ix.entrySize)
}

// writePending writes the pending entries to the file. The caller then updates the indexFile under
// the log's lock.
func (v indexView) writePending() error {
	f, err := v.cache.acquire(&v.ix.cf, true)
	if err != nil {
		return storageError("open", v.ix.cf.path(), &retriableWriteError{err})
	}
	_, err = f.WriteAt(v.pending, v.count*int64(v.ix.entrySize))
	v.cache.release(&v.ix.cf, true)
	if err != nil {
		return storageError("write", v.ix.cf.path(), &retriableWriteError{err})
	}
	return nil
}

func (v indexView) entryCount() int64 { return v.count + int64(len(v.pending)/v.ix.entrySize) }

// read returns entries [from, to), which must exist.
func (v indexView) read(from, to int64) ([]byte, error) {
	size := int64(v.ix.entrySize)
	if from >= v.count {
		return v.pending[(from-v.count)*size : (to-v.count)*size], nil
	}
	b := make([]byte, (to-from)*size)
	inFile := min(to, v.count)
	f, err := v.cache.acquire(&v.ix.cf, false)
	if err != nil {
		return nil, v.readError(err)
	}
	_, err = f.ReadAt(b[:(inFile-from)*size], from*size)
	v.cache.release(&v.ix.cf, false)
	if err != nil {
		return nil, v.readError(err)
	}
	if to > inFile {
		copy(b[(inFile-from)*size:], v.pending[:(to-inFile)*size])
	}
	return b, nil
}

// readError wraps an error from reading the index. A deleted or truncated file becomes errBadIndex,
// which causes the index to be rebuilt.
func (v indexView) readError(err error) error {
	if isNotExist(err) || errors.Is(err, io.EOF) {
		err = errBadIndex
	}
	return storageError("read", v.ix.cf.path(), err)
}

// indexBlock is the number of remaining entries at which a binary search stops reading single
// entries and reads all of them in one call.
const indexBlock = 512

// search returns the number of leading entries for which less is true, using binary search.
func (v indexView) search(less func(entry []byte) bool) (int64, error) {
	size := v.ix.entrySize
	lo := int64(0)
	hi := v.entryCount()
	if k := v.count; k < hi && len(v.pending) > 0 {
		if less(v.pending[:size]) {
			lo = k
		} else {
			hi = k
		}
	}
	for hi-lo > indexBlock && lo < v.count {
		mid := (lo + hi) / 2
		b, err := v.read(mid, mid+1)
		if err != nil {
			return 0, err
		}
		if less(b) {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	if lo == hi {
		return lo, nil
	}
	b, err := v.read(lo, hi)
	if err != nil {
		return 0, err
	}
	n := sort.Search(int(hi-lo), func(i int) bool { return !less(b[i*size : (i+1)*size]) })
	return lo + int64(n), nil
}

type offsetEntry struct {
	offset int64 // absolute offset; the file stores it relative to the segment's base offset
	pos    int64
}

func decodeOffsetEntry(base int64, b []byte) offsetEntry {
	return offsetEntry{base + int64(binary.BigEndian.Uint32(b)), int64(binary.BigEndian.Uint32(b[4:]))}
}

func appendOffsetEntry(b []byte, base int64, e offsetEntry) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(e.offset-base))
	return binary.BigEndian.AppendUint32(b, uint32(e.pos))
}

type timeEntry struct {
	ts     int64
	offset int64 // absolute offset; the file stores it relative to the segment's base offset
}

func decodeTimeEntry(base int64, b []byte) timeEntry {
	return timeEntry{int64(binary.BigEndian.Uint64(b)), base + int64(binary.BigEndian.Uint32(b[8:]))}
}

func appendTimeEntry(b []byte, base int64, e timeEntry) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(e.ts))
	return binary.BigEndian.AppendUint32(b, uint32(e.offset-base))
}

func appendTxnEntry(b []byte, t AbortedTxn) []byte {
	b = binary.BigEndian.AppendUint16(b, 0)
	for _, v := range []int64{t.ProducerID, t.FirstOffset, t.LastOffset, t.LastStableOffset} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	return b
}

func decodeTxnEntry(b []byte) (AbortedTxn, error) {
	if v := binary.BigEndian.Uint16(b); v != 0 {
		return AbortedTxn{}, fmt.Errorf("%w: transaction index version %d", ErrCorrupt, v)
	}
	i := func(at int) int64 { return int64(binary.BigEndian.Uint64(b[at:])) }
	t := AbortedTxn{ProducerID: i(2), FirstOffset: i(10), LastOffset: i(18), LastStableOffset: i(26)}
	if t.FirstOffset < 0 || t.LastOffset < t.FirstOffset {
		return t, fmt.Errorf("%w: transaction index entry from %d to %d", ErrCorrupt, t.FirstOffset, t.LastOffset)
	}
	return t, nil
}

// reindex replaces indexes of s, on disk and in memory, with ones built from its batches. Given the
// producer state at the segment's base offset, it replaces the transaction index, and otherwise the
// offset and time indexes. The caller holds writer.mu and flusher.mu.
func (c *logContents) reindex(s *segment, producers *producerState) error {
	fresh := newEmptySegment(c.files.dir, s.base)
	interval := c.config().IndexIntervalBytes
	err := c.scan(s, 0, s.size, func(h batch.Header, pos int64, sc *scanner) error {
		fresh.trackBatch(h, interval)
		if producers == nil {
			return nil
		}
		body, err := readIfControlBatch(h, pos, sc)
		for _, t := range producers.apply(h, body) {
			fresh.trackAborted(t)
		}
		return err
	})
	if err != nil {
		return err
	}
	if s != c.activeSegment() {
		fresh.indexMaxTimestamp()
	}
	old := []*indexFile{s.off, s.time}
	rebuilt := []*indexFile{fresh.off, fresh.time}
	if producers != nil {
		old, rebuilt = []*indexFile{s.txn}, []*indexFile{fresh.txn}
	}
	for _, ix := range rebuilt {
		if err := writeFileAtomic(c.files.fs, ix.cf.path(), ix.pending, true); err != nil {
			return c.failUnlessRetriable(err)
		}
		ix.count = ix.entryCount()
		ix.pending = nil
	}
	c.mu.Lock()
	if producers != nil {
		s.txn = fresh.txn
		s.digest.aborted = fresh.digest.aborted
	} else {
		s.off = fresh.off
		s.time = fresh.time
		s.sinceIndex = fresh.sinceIndex
		s.lastIndexedTS = fresh.lastIndexedTS
		s.maxTS = fresh.maxTS
		s.maxTSOffset = fresh.maxTSOffset
		s.firstTS = fresh.firstTS
		s.tsKnown = true
	}
	c.mu.Unlock()
	for _, ix := range old {
		c.files.cache.drop(&ix.cf)
	}
	return nil
}

// writeIndexes writes the buffered index entries of s to the index files. It skips an index that
// has less than minBytes buffered. The caller holds writer.mu if s is the active segment, and flusher.mu
// otherwise.
func (c *logContents) writeIndexes(s *segment, minBytes int) error {
	c.mu.RLock()
	v := s.view(c.files.cache)
	c.mu.RUnlock()
	if len(v.time.pending) > 0 && v.off.entryCount() == 0 && v.time.count == 0 {
		// kafka-dump-log needs an offset index next to a time index, even an empty one.
		if _, err := c.files.cache.acquire(&s.off.cf, true); err != nil {
			return storageError("create", s.off.cf.path(), err)
		}
		c.files.cache.release(&s.off.cf, false)
	}
	for _, iv := range []indexView{v.off, v.time, v.txn} {
		if len(iv.pending) == 0 || len(iv.pending) < minBytes {
			continue
		}
		if err := iv.writePending(); err != nil {
			return err
		}
		c.mu.Lock()
		if iv.count == 0 {
			c.dirDirty = true // the first write creates the index file, so the directory needs a sync
		}
		iv.ix.count = iv.entryCount()
		iv.ix.pending = nil
		c.mu.Unlock()
	}
	return nil
}
