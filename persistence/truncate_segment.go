package persistence

import (
	"errors"
	"io"
	"slices"

	"kagami/messages/batch"
)

// boundary is a position between two batches of a segment.
type boundary struct {
	pos      int64
	next     int64 // offset after the last batch below pos; the segment's base if there is none
	badIndex bool
}

// copyPrefix replaces the segment file with a copy of its first size bytes. Readers that have the
// old file open are not affected.
func (c *logContents) copyPrefix(s *segment, size int64) error {
	name := s.log.path()
	src, err := c.files.cache.acquire(s.log, false)
	if err != nil {
		return storageError("open", name, err)
	}
	defer c.files.cache.release(s.log, false)
	err = writeFile(c.files.fs, name+truncateSuffix, true, func(w io.Writer) error {
		_, err := io.CopyN(w, io.NewSectionReader(src, 0, size), size)
		return err
	})
	if err != nil {
		return storageError("copy", name, &retriableWriteError{err})
	}
	if err := c.files.fs.Rename(name+truncateSuffix, name); err != nil {
		return storageError("copy", name, err)
	}
	c.files.cache.drop(s.log)
	c.mu.Lock()
	s.log = &cachedFile{dir: c.files.dir, base: s.base, suffix: logSuffix}
	c.mu.Unlock()
	return nil
}

// findBatchBoundary finds the first batch in s whose last offset is at or above offset.
func (c *logContents) findBatchBoundary(s *segment, offset int64) (boundary, error) {
	b := boundary{next: s.base}
	if offset <= s.base || s.size == 0 {
		return b, nil
	}
	f, err := c.files.cache.acquire(s.log, false)
	if err != nil {
		return b, storageError("open", s.log.path(), err)
	}
	defer c.files.cache.release(s.log, false)
	if err := c.statIndexes(s); err != nil {
		return b, err
	}
	c.mu.RLock()
	v := s.view(c.files.cache)
	c.mu.RUnlock()
	b.pos, err = v.floorPosition(f, offset-1)
	if errors.Is(err, errBadIndex) || (v.off.entryCount() == 0 && s.size > scanBufferBytes) {
		b.pos = 0
		b.badIndex = true
		err = nil
	}
	if err != nil {
		return b, err
	}
	err = newScanner(f, s.log.path(), b.pos, s.size).each(false, func(h batch.Header, pos int64) error {
		if h.LastOffset() >= offset {
			return errStopScan
		}
		b.pos = pos + int64(h.Size())
		b.next = h.LastOffset() + 1
		return nil
	})
	return b, err
}

func (c *logContents) statIndexes(s *segment) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return s.loadIndexSizes(c.files.cache)
}

// truncateIndexes drops the index entries of s for the batches after at.
func (c *logContents) truncateIndexes(s *segment, at boundary) error {
	if err := c.statIndexes(s); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	below := [3]func(b []byte) bool{
		func(b []byte) bool {
			e := decodeOffsetEntry(s.base, b)
			return e.pos < at.pos && e.offset < at.next
		},
		func(b []byte) bool { return decodeTimeEntry(s.base, b).offset < at.next },
		txnEndsBelow(at.next),
	}
	for i, ix := range s.indexes() {
		if err := c.truncateIndex(ix, below[i]); err != nil {
			return err
		}
	}
	s.sinceIndex = 0
	return c.reloadTimestamps(s)
}

func txnEndsBelow(offset int64) func(b []byte) bool {
	return func(b []byte) bool {
		t, err := decodeTxnEntry(b)
		return err == nil && t.LastOffset < offset
	}
}

// truncateIndex drops the index entries starting with the first one for which keep returns false.
// The caller holds mu.
func (c *logContents) truncateIndex(ix *indexFile, keep func(b []byte) bool) error {
	n, err := indexView{c.files.cache, ix, ix.count, ix.pending}.search(keep)
	if err != nil {
		return err
	}
	if n >= ix.count {
		ix.pending = slices.Clip(ix.pending[:(n-ix.count)*int64(ix.entrySize)])
		return nil
	}
	ix.pending = nil
	if err := c.files.truncateAndSync(&ix.cf, n*int64(ix.entrySize)); err != nil {
		return err
	}
	ix.count = n
	return nil
}

// reloadTimestamps recomputes the timestamp fields of the active segment from disk. The caller holds
// mu.
func (c *logContents) reloadTimestamps(s *segment) error {
	s.maxTS = noTimestamp
	s.maxTSOffset = s.base
	s.firstTS = noTimestamp
	s.lastIndexedTS = noTimestamp
	s.tsKnown = false
	if err := s.loadStats(c.files.cache); err != nil {
		return err
	}
	tv := s.view(c.files.cache).time
	if n := tv.entryCount(); n > 0 {
		b, err := tv.read(n-1, n)
		if err != nil {
			return err
		}
		s.lastIndexedTS = decodeTimeEntry(s.base, b).ts
	}
	ts, err := c.files.firstBatchTimestamp(s.view(c.files.cache))
	if errors.Is(err, ErrCorrupt) {
		return nil // ignore the damage: the first timestamp only decides when the segment is rolled
	}
	s.firstTS = ts
	return err
}
