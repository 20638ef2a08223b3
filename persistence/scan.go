package persistence

import (
	"errors"
	"hash/crc32"
	"io"
	"sync"

	"kagami/messages/batch"
)

// scanner iterates over the batches of a segment file between the bytes pos and end.
type scanner struct {
	f    io.ReaderAt
	name string // file name, for error messages
	pos  int64
	end  int64

	ahead  int    // bytes to read at once
	buf    []byte // file content starting at bufPos
	bufPos int64
	space  *[scanBufferBytes]byte
	last   int // size of the previous batch
}

const (
	scanBufferBytes      = 64 << 10
	lookupReadAheadBytes = 8 << 10 // read-ahead for lookups: twice the default index interval
	scanHopBytes         = 4 << 10 // read-ahead when skipping over batches that exceed the buffer
)

var scanBuffers = sync.Pool{New: func() any { return new([scanBufferBytes]byte) }}

// newScanner returns a scanner for long sequential reads. The caller must close it.
func newScanner(f io.ReaderAt, name string, pos, end int64) *scanner {
	return &scanner{f: f, name: name, pos: pos, end: end, ahead: scanBufferBytes}
}

// newLookupScanner returns a scanner with a small read-ahead, for lookups.
func newLookupScanner(f io.ReaderAt, name string, pos, end int64) *scanner {
	return &scanner{f: f, name: name, pos: pos, end: end, ahead: lookupReadAheadBytes}
}

func (s *scanner) close() {
	if s.space != nil {
		scanBuffers.Put(s.space)
		s.space = nil
		s.buf = nil
	}
}

func (s *scanner) corruptError(offset int64, reason string) error {
	return &CorruptError{File: s.name, Pos: s.pos, Offset: offset, Reason: reason}
}

// next returns the header and position of the next batch, or io.EOF at the end. It returns a
// [CorruptError] if the batch is incomplete or invalid. The CRC is verified only if crc is set.
func (s *scanner) next(crc bool) (batch.Header, int64, error) {
	if s.pos >= s.end {
		return batch.Header{}, s.pos, io.EOF
	}
	if s.end-s.pos < batch.HeaderSize {
		return batch.Header{}, s.pos, s.corruptError(-1, "the file ends inside a batch header")
	}
	b, err := s.peek(s.pos, batch.HeaderSize)
	if err != nil {
		return batch.Header{}, s.pos, err
	}
	h, err := batch.ParseHeader(b)
	if err != nil {
		return h, s.pos, s.corruptError(h.BaseOffset, err.Error())
	}
	if s.pos+int64(h.Size()) > s.end {
		return h, s.pos, s.corruptError(h.BaseOffset, "the file ends inside the batch")
	}
	if crc {
		if err := s.checkCRC(h); err != nil {
			return h, s.pos, err
		}
	}
	at := s.pos
	s.pos += int64(h.Size())
	s.last = h.Size()
	return h, at, nil
}

// errStopScan is returned by a function that visits batches to end the scan without an error.
var errStopScan = errors.New("stop scanning")

// each calls visit with the header and position of each remaining batch, and then closes the scanner.
func (s *scanner) each(crc bool, visit func(h batch.Header, pos int64) error) (err error) {
	defer s.close()
	for err == nil && s.pos < s.end {
		var h batch.Header
		pos := s.pos
		if h, _, err = s.next(crc); err == nil {
			err = visit(h, pos)
		}
	}
	if errors.Is(err, errStopScan) {
		return nil
	}
	return err
}

// peek returns n bytes at file position pos without advancing the scanner. n must not exceed
// scanBufferBytes.
func (s *scanner) peek(pos int64, n int) ([]byte, error) {
	if off := pos - s.bufPos; off >= 0 && off+int64(n) <= int64(len(s.buf)) {
		return s.buf[off : off+int64(n)], nil
	}
	if s.space == nil {
		s.space, _ = scanBuffers.Get().(*[scanBufferBytes]byte)
	}
	want := max(s.ahead, n)
	if s.last > want && n < scanHopBytes {
		want = scanHopBytes
	}
	want = int(min(int64(want), s.end-pos))
	s.buf = s.space[:want]
	s.bufPos = pos
	m, err := s.f.ReadAt(s.buf, pos)
	if m < n {
		s.buf = nil
		if err == nil || errors.Is(err, io.EOF) {
			return nil, s.corruptError(-1, "the file is shorter than expected")
		}
		return nil, storageError("read", s.name, err)
	}
	s.buf = s.buf[:m]
	return s.buf[:n], nil
}

func (s *scanner) checkCRC(h batch.Header) error {
	const skip = 21 // the CRC covers the bytes from the attributes field to the end
	sum := uint32(0)
	pos := s.pos + skip
	left := int64(h.Size() - skip)
	s.last = 0
	s.ahead = scanBufferBytes
	for left > 0 {
		n := min(left, scanBufferBytes/2)
		b, err := s.peek(pos, int(n))
		if err != nil {
			return err
		}
		sum = crc32.Update(sum, castagnoli, b)
		pos = pos + n
		left = left - n
	}
	if sum != h.CRC {
		return s.corruptError(h.BaseOffset, "CRC mismatch")
	}
	return nil
}

func (s *scanner) readBatch(pos int64, size int) ([]byte, error) {
	b := make([]byte, size)
	if _, err := s.f.ReadAt(b, pos); errors.Is(err, io.EOF) {
		return nil, s.corruptError(-1, "the file is shorter than expected")
	} else if err != nil {
		return nil, storageError("read", s.name, err)
	}
	return b, nil
}

// headerAt reads the header of the batch at pos, without reading ahead.
func headerAt(f io.ReaderAt, name string, pos, end int64) (batch.Header, error) {
	s := newScanner(f, name, pos, end)
	s.ahead = batch.HeaderSize
	defer s.close()
	h, _, err := s.next(false)
	return h, err
}

// scan calls visit with the header and file position of each batch in the byte range [startPos,
// endPos) of s. It does not verify CRCs.
func (c *logContents) scan(s *segment, startPos, endPos int64, visit func(batch.Header, int64, *scanner) error) error {
	c.mu.RLock()
	cf := s.log
	c.mu.RUnlock()
	return c.files.scanFile(cf, startPos, endPos, false, visit)
}

func (d *logFiles) scanFile(
	cf *cachedFile, startPos, endPos int64, crc bool, visit func(batch.Header, int64, *scanner) error,
) error {
	f, err := d.cache.acquire(cf, false)
	if err != nil {
		return storageError("open", cf.path(), err)
	}
	defer d.cache.release(cf, false)
	sc := newScanner(f, cf.path(), startPos, endPos)
	return sc.each(crc, func(h batch.Header, pos int64) error { return visit(h, pos, sc) })
}
