package soak

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"kagami/messages/batch"
)

// compareLogs compares the batches in the offset range [from, to) of several partition directories,
// whose segment boundaries may differ. It returns the offset up to which the logs are equal and the
// total size of the equal batches. Both results are valid even if err is not nil. The servers may
// be running.
func compareLogs(dirs []string, from, to int64) (next, size int64, err error) {
	readers := make([]logReader, len(dirs))
	for i, dir := range dirs {
		readers[i].dir = dir
		defer readers[i].close()
	}
	for next = from; next < to; {
		first := &readers[0]
		for i := range readers {
			r := &readers[i]
			if err := r.read(next); err != nil {
				return next, size, fmt.Errorf("read offset %d in %s: %w", next, r.dir, err)
			}
			if !bytes.Equal(first.batch, r.batch) {
				return next, size, fmt.Errorf("offset %d differs: %s has %+v, and %s has %+v",
					next, first.dir, first.header, r.dir, r.header)
			}
		}
		next = first.header.LastOffset() + 1
		size = size + int64(len(first.batch))
	}
	return next, size, nil
}

// logReader reads the segment files of a partition directory in offset order. Its header and batch
// fields contain the batch that was read last.
type logReader struct {
	dir      string
	segment  *os.File
	position int64
	header   batch.Header
	batch    []byte
}

// read loads the batch that contains offset.
func (r *logReader) read(offset int64) error {
	if r.segment != nil && r.scan(offset) == nil {
		return nil
	}
	r.close()
	files, err := filepath.Glob(filepath.Join(r.dir, "*.log"))
	if err != nil {
		return err
	}
	later, _ := slices.BinarySearch(files, filepath.Join(r.dir, fmt.Sprintf("%020d.log", offset+1)))
	if later == 0 {
		return os.ErrNotExist
	}
	if r.segment, err = os.Open(files[later-1]); err != nil {
		return err
	}
	return r.scan(offset)
}

// scan searches the rest of the open segment for the batch that contains offset.
func (r *logReader) scan(offset int64) (err error) {
	var header [batch.HeaderSize]byte
	for {
		start := r.position
		if _, err := r.segment.ReadAt(header[:], start); err != nil {
			return err
		}
		if r.header, err = batch.ParseHeader(header[:]); err != nil {
			return err
		}
		if r.header.BaseOffset > offset {
			return fmt.Errorf("the log skips to offset %d", r.header.BaseOffset)
		}
		r.position += int64(r.header.Size())
		if r.header.LastOffset() >= offset {
			r.batch = slices.Grow(r.batch[:0], r.header.Size())[:r.header.Size()]
			_, err := r.segment.ReadAt(r.batch, start)
			return err
		}
	}
}

func (r *logReader) close() {
	if r.segment != nil {
		r.segment.Close()
	}
	r.segment = nil
	r.position = 0
}
