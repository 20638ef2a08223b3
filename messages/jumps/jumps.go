// Package jumps finds the offset jumps of a log, so that they are not counted as records.
//
// Apache Kafka does not know where its logs have jumps, and a target's leader epochs do not show them either. But a
// read anywhere in the hole of a jump returns the marker that ends it, which has the hole's size. A [Search] therefore
// reads one batch header every [Stride] offsets. It does no I/O itself, and so works for a local log and for any
// cluster. Its result is a [Set]. A search that ends early only misses jumps, so a count is never too low.
package jumps

import (
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

// Stride is the distance between two reads, in offsets. A jump has at least 10,000 offsets, less one for each
// transaction that its failover has ended, so a shorter range than Stride does not contain a whole jump.
const Stride = 9000

// Set holds jumps of one partition, in any order.
type Set []messages.OffsetJump

// With returns a set that also has j, unless j is empty.
func (s Set) With(j messages.OffsetJump) Set {
	overlaps := func(known messages.OffsetJump) bool { return known.From < j.To && j.From < known.To }
	if j.Size() == 0 {
		return s
	}
	return append(slices.DeleteFunc(slices.Clone(s), overlaps), j)
}

// Distance returns the number of offsets in [from, to) that belong to no jump. It is negative if from is beyond to.
// Like any lag in Kafka, it includes transaction markers and the records that compaction has removed.
func (s Set) Distance(from, to int64) int64 {
	distance := to - from
	for _, j := range s {
		distance -= to - from - j.Distance(from, to)
	}
	return distance
}

// Search chooses the offsets to read in one partition. It works from both ends of its range toward the middle, because
// after a failover the jump is near the end of the log, or near the position of a reader that has yet to resume.
type Search struct {
	Found Set // the jumps found so far

	from      int64
	low, high int64 // the range that is left to search
	downward  bool  // the next read is at the high end
	// hole has just been found. The batch before it is read next: it is the empty batch of a jump, but it has records
	// if the hole is a gap that the source deleted before it was copied.
	hole messages.OffsetJump
}

// NewSearch begins a search of the offsets [from, to), which must be within the log.
func NewSearch(from, to int64) *Search { return &Search{from: from, low: from, high: to} }

// Next returns the offset to read, or false if the search is complete.
func (s *Search) Next() (offset int64, ok bool) {
	switch {
	case s.hole.Size() > 0:
		return s.hole.From - 1, true
	case s.low == s.from: // the range may begin within a jump
		offset = s.from
	case s.downward:
		offset = (s.high - 1) / Stride * Stride
	default:
		offset = (s.low + Stride - 1) / Stride * Stride
	}
	return offset, s.low <= offset && offset < s.high
}

// Observe takes what a read at the offset from [Search.Next] has returned, of which it needs only the first header.
// batches may be empty if the batch is larger than a marker.
func (s *Search) Observe(batches []byte) {
	h, err := batch.ParseHeader(batches)
	if err != nil {
		h = batch.Header{}
	}
	offset, _ := s.Next()
	if s.hole.Size() > 0 {
		if h.BeginsJump() {
			s.Found = s.Found.With(messages.OffsetJump{From: offset, To: s.hole.To})
		}
		s.hole = messages.OffsetJump{}
		return
	}
	seen := messages.OffsetJump{From: offset, To: offset + 1}
	if h.Hole() > 0 {
		seen = messages.OffsetJump{From: h.BaseOffset - h.Hole(), To: h.BaseOffset + 1}
		s.Found = s.Found.With(seen)
		if seen.From > s.from {
			s.hole = seen
		}
	}
	if s.downward {
		s.high = min(offset, seen.From)
	} else {
		s.low = max(offset+1, seen.To)
	}
	s.downward = !s.downward
}

// Find searches the offsets [from, to) with at most readsMax reads, and stops at the first error. read returns at least
// the header of the first batch that ends at or after an offset.
func Find(from, to int64, readsMax int, read func(offset int64) ([]byte, error)) Set {
	s := NewSearch(from, to)
	for range readsMax {
		offset, ok := s.Next()
		if !ok {
			break
		}
		batches, err := read(offset)
		if err != nil {
			break
		}
		s.Observe(batches)
	}
	return s.Found
}

// ReadBytes is a size limit for the reads of a search that lets the batches of a jump pass, and few others.
const ReadBytes = 512
