package persistence

import (
	"errors"
	"io"
)

// Extent is a run of whole batches in one segment file. Its first and last batch may also
// contain records outside the offset range [From, To).
type Extent struct {
	Path      string
	Pos, Size int64
	From, To  int64
}

func (l *segmentLog) WithExtents(from, to int64, use func([]Extent) error) error {
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	l.freeze()
	defer l.thaw()
	if err := l.contents.checkWritable(); err != nil {
		return err
	}
	from = max(from, l.LogStart())
	to = min(to, l.End())
	var extents []Extent
	for i := segmentIndexFor(l.contents.segs, from); from < to; i++ {
		s := l.contents.segs[i]
		next := l.End()
		if i+1 < len(l.contents.segs) {
			next = l.contents.segs[i+1].base
		}
		e := Extent{Path: s.log.path(), Size: s.size, From: from, To: min(to, next)}
		if e.From > s.base || e.To < next {
			// The range includes only a part of this segment, so narrow the extent to that part. If the
			// segment is corrupt, keep the entire file as the extent instead of failing, so that the
			// caller can still save a copy of the records before it removes them.
			if err := l.reader.narrowExtent(s, &e); err != nil && !errors.Is(err, ErrCorrupt) &&
				!errors.Is(err, errBadIndex) {
				return err
			}
		}
		extents = append(extents, e)
		from = next
	}
	return use(extents)
}

// narrowExtent reduces an extent from the whole segment to the batches in its offset range.
func (r *logReader) narrowExtent(s *segment, e *Extent) error {
	v, err := r.contents.view(s)
	if err != nil {
		return err
	}
	f, err := r.files.cache.acquire(v.log, false)
	if err != nil {
		return storageError("open", e.Path, err)
	}
	defer r.files.cache.release(v.log, false)
	_, start, err := v.findBatch(f, e.From)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	last, end, err := v.findBatch(f, e.To)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if err == nil && last.BaseOffset < e.To {
		end += int64(last.Size())
	}
	e.Pos = start
	e.Size = end - start
	return nil
}
