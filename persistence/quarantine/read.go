package quarantine

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// pageBytes is the number of scanned bytes after which Read ends a page at the next batch
// boundary.
const pageBytes = 1 << 20

// Cursor is a read position in one node's copy of a quarantine entry. To start reading, set Offset
// to any offset of the entry and leave Position zero.
type Cursor struct {
	Offset   int64 // reading continues in the quarantined segment that contains this offset
	Position int64 // bytes of that segment already read
}

// Page is the result of [Store.Read]. Its batches may include records outside the offsets [From,
// To), which the caller must skip.
type Page struct {
	Batches  []byte
	From, To int64
	Next     Cursor
}

// Read returns about 1 MiB of batches from a quarantine entry, starting at the given cursor. With
// committedOnly it omits control batches and aborted or open transactions, so the result may be
// empty. If the entry or that part of it is gone, the error wraps messages.ErrResourceNotFound.
func (s *Store) Read(topic, id string, at Cursor, committedOnly bool) (_ Page, err error) {
	defer s.lockEntry(id)()
	m, ok := s.getEntry(id)
	exists := ok && m.Topic == topic
	if !exists || at.Offset < m.StartOffset || at.Offset >= m.EndOffset {
		return Page{}, fmt.Errorf("%w: offset %d of quarantine entry %q; it may have expired or been evicted",
			messages.ErrResourceNotFound, at.Offset, id)
	}
	seg := m.Segments[slices.IndexFunc(m.Segments, func(seg segment) bool { return at.Offset < seg.To })]
	if at.Position < 0 || at.Position >= seg.Size {
		return Page{}, fmt.Errorf("%w: position %d is outside the segment", messages.ErrInvalidRequest, at.Position)
	}
	f, err := s.opts.FS.OpenFile(s.segmentPath(id, seg), false)
	if err != nil {
		return Page{}, fmt.Errorf("read quarantine entry %s: %w: %w", id, persistence.ErrStorage, err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	page := Page{From: max(seg.From, at.Offset), To: seg.To, Next: at}
	section := io.NewSectionReader(f, seg.Pos, seg.Size)
	end := seg.From // end offset of the previous batch
	for page.Next.Position < min(seg.Size, at.Position+pageBytes) {
		h, b, err := readBatch(section, page.Next.Position)
		// The CRC does not cover the base offset, so check that this batch ends before the next one
		// starts.
		if next, failed := readHeader(section, page.Next.Position+int64(len(b))); err == nil && failed == nil &&
			next.BaseOffset <= h.LastOffset() {
			err = errors.New("offsets out of order")
		}
		isOutOfRange := h.BaseOffset < 0 || (h.BaseOffset >= seg.To && end < seg.To)
		if err == nil && isOutOfRange {
			err = errors.New("offset out of range")
		}
		if err != nil {
			return Page{}, fmt.Errorf("read quarantine entry %s at byte %d of segment %d: %w: %w",
				id, page.Next.Position, seg.From, persistence.ErrStorage, err)
		}
		isInPage := h.LastOffset() >= page.From && h.BaseOffset < page.To
		if isInPage && (!committedOnly || m.isCommittedData(h)) {
			page.Batches = append(page.Batches, b...)
		}
		page.Next.Position += int64(len(b))
		end = h.LastOffset() + 1
	}
	if page.Next.Position == seg.Size {
		page.Next = Cursor{Offset: seg.To}
	}
	return page, nil
}

// Batches returns a partition's newest matching entry, or the zero value if there is none. The sequence begins
// with the batch that contains from or follows it, and stops after an error of [Store.Read].
func (s *Store) Batches(
	key messages.PartitionKey, from int64, match func(messages.QuarantineEntry) bool,
) (messages.QuarantineEntry, iter.Seq2[[]byte, error]) {
	var m messages.QuarantineEntry
	if found := s.entriesOf(key, func(m *manifest) bool { return match(m.QuarantineEntry) }); len(found) > 0 {
		m = found[len(found)-1].QuarantineEntry
	}
	return m, func(yield func([]byte, error) bool) {
		for at := (Cursor{Offset: max(from, m.StartOffset)}); at.Offset < m.EndOffset; {
			page, err := s.Read(m.Topic, m.ID, at, false)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, b, rest, err := batch.Next(page.Batches); err == nil; _, b, rest, err = batch.Next(rest) {
				if !yield(b, nil) {
					return
				}
			}
			at = page.Next
		}
	}
}

func readHeader(r *io.SectionReader, pos int64) (batch.Header, error) {
	b := make([]byte, batch.HeaderSize)
	if _, err := r.ReadAt(b, pos); err != nil {
		return batch.Header{}, err
	}
	return batch.ParseHeader(b)
}

func readBatch(r *io.SectionReader, pos int64) (batch.Header, []byte, error) {
	h, err := readHeader(r, pos)
	if err != nil {
		return h, nil, err
	}
	if int64(h.Size()) > r.Size()-pos {
		return h, nil, io.ErrUnexpectedEOF
	}
	b := make([]byte, h.Size())
	if _, err := r.ReadAt(b, pos); err != nil {
		return h, nil, err
	}
	return h, b, batch.CheckCRC(b)
}
