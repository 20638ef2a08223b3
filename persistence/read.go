package persistence

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"kagami/messages/batch"
)

// logReader finds batches and verifies them before they are served. It takes no lock other than that
// of the contents, so the log can change during a call. segmentLog.readConsistently then repeats it.
//
// A method that returns a segment with an error returns the one in which the error occurred.
type logReader struct {
	files    *logFiles
	contents *logContents
	hints    [hintSlots]atomic.Pointer[hint]
	// newDigest is set when verification has given a segment a digest that the manifest does not have yet.
	newDigest atomic.Bool
}

// hint caches the file position at which a read ended, so that a sequential consumer needs no
// index lookup.
type hint struct {
	seg     *segment
	version uint64
	offset  int64
	pos     int64
}

const hintSlots = 4

// visit calls use with a view of each segment in turn, until use returns an error or errStopScan.
func (r *logReader) visit(segs []*segment, use func(segView) error) (*segment, error) {
	for _, s := range segs {
		v, err := r.contents.view(s)
		if err == nil {
			err = use(v)
		}
		if errors.Is(err, errStopScan) {
			break
		}
		if err != nil {
			return s, err
		}
	}
	return nil, nil
}

// read implements [Log.Read].
func (r *logReader) read(log logView, offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, *segment, error) {
	c := Chunk{FirstOffset: offset, NextOffset: offset}
	switch {
	case offset < log.start || offset > log.end:
		return Chunk{}, nil, fmt.Errorf("read %s at %d: %w [%d, %d]",
			r.files.info.TopicPartition, offset, ErrOffsetOutOfRange, log.start, log.end)
	case offset == log.end || offset >= upTo:
		return c, nil, nil
	}
	s, err := r.visit(log.from(offset), func(v segView) error {
		if v.next <= max(offset, v.base) {
			return nil
		}
		found, err := r.readSegment(v, offset, maxBytes, upTo, minOne)
		if errors.Is(err, io.EOF) {
			return nil // compaction removed the rest of this segment, so try the next one
		}
		c = found
		return cmp.Or(err, errStopScan)
	})
	return c, s, err
}

// readSegment performs a Read within one segment. It returns io.EOF if the segment has no batch at
// or above offset.
func (r *logReader) readSegment(v segView, offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, error) {
	f, err := r.files.cache.acquire(v.log, false)
	if err != nil {
		return Chunk{}, storageError("open", v.log.path(), err)
	}
	defer r.files.cache.release(v.log, false)
	if err := r.verifyGaps(v, offset); err != nil {
		return Chunk{}, err
	}
	var first batch.Header
	pos := int64(0)
	hit := false
	h := r.hints[offset%hintSlots].Load()
	isHintCurrent := h != nil && h.seg == v.seg && h.version == v.version
	if isHintCurrent && h.offset == offset {
		pos = h.pos
		first, err = headerAt(f, v.log.path(), pos, v.size)
		hit = err == nil && v.checkOffsets(first, boundary{next: offset}) == nil
	}
	if !hit {
		if first, pos, err = v.findBatch(f, offset); err != nil {
			return Chunk{}, err
		}
	}
	empty := Chunk{FirstOffset: offset, NextOffset: offset}
	if first.LastOffset() >= upTo || (first.Size() > maxBytes && !minOne) {
		return empty, nil
	}
	endPos := pos + int64(first.Size())
	next := first.LastOffset() + 1
	if limit := min(pos+int64(maxBytes), v.size); limit > endPos {
		// Add the following batches to the read, up to maxBytes. If they are damaged, return only the
		// first batch instead of failing.
		if p, n, err := v.extendRead(f, endPos, next, limit, upTo); err == nil {
			endPos = p
			next = n
		} else if !IsDamage(err) && !v.seg.damaged.Load() {
			return Chunk{}, err
		}
	}
	c := Chunk{Pos: pos, Len: int(endPos - pos), FirstOffset: first.BaseOffset, NextOffset: next}
	if c, err = r.verifyChunk(v, c); err != nil {
		return Chunk{}, err
	}
	r.hints[c.NextOffset%hintSlots].Store(&hint{v.seg, v.version, c.NextOffset, c.Pos + int64(c.Len)})
	return r.attachChunkData(v, c)
}

// extendRead extends a read that so far ends at byte endPos, before nextOffset. It adds every batch
// that ends at or before byte maxPos and below offsetLimit, and returns the new endPos and
// nextOffset.
func (v segView) extendRead(f File, endPos, nextOffset, maxPos, offsetLimit int64) (int64, int64, error) {
	if maxPos == v.size && offsetLimit >= v.next {
		return v.size, v.next, nil
	}
	n, err := v.off.search(func(b []byte) bool {
		e := decodeOffsetEntry(v.base, b)
		return e.pos <= maxPos && e.offset < offsetLimit
	})
	if err != nil {
		return 0, 0, err
	}
	from := endPos
	// n index entries lie within the limits. Start scanning at the second-to-last of them, because
	// the batch of the last one may end beyond maxPos.
	if n >= 2 {
		e, err := v.readOffsetEntry(f, n-2)
		if err != nil {
			return 0, 0, err
		}
		if e.pos > maxPos || e.offset >= offsetLimit {
			return 0, 0, errBadIndex
		}
		from = max(from, e.pos)
	}
	err = newLookupScanner(f, v.log.path(), from, v.size).each(false, func(h batch.Header, pos int64) error {
		if pos += int64(h.Size()); pos > maxPos || h.LastOffset() >= offsetLimit {
			return errStopScan
		}
		endPos = pos
		nextOffset = h.LastOffset() + 1
		return nil
	})
	return endPos, nextOffset, err
}

// attachChunkData attaches the segment file to the chunk, or reads the batches into memory.
func (r *logReader) attachChunkData(v segView, c Chunk) (Chunk, error) {
	f, err := r.files.cache.acquireChunk(v.log, c.Pos+int64(c.Len))
	if err != nil {
		return Chunk{}, storageError("open", v.log.path(), err)
	}
	release := func() { r.files.cache.releaseChunk(v.log) }
	// Return the file itself, for sendfile, unless too many files are open. In that case the batches
	// are copied into memory below. A returned file stays open until it has been sent, and one Fetch
	// can include more partitions than the file descriptor limit allows.
	if of := f.OS(); of != nil && r.files.cache.openFiles() <= r.files.cache.max {
		c.File = of
		return NewChunk(c, release), nil
	}
	defer release()
	c.Bytes = make([]byte, c.Len)
	if _, err := f.ReadAt(c.Bytes, c.Pos); err != nil {
		return Chunk{}, storageError("read", v.log.path(), err)
	}
	c.Pos = 0
	return c, nil
}
