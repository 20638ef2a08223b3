package fetch

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"kagami/messages"
	"kagami/messages/batch"
)

// recordBytesMin is the smallest record: one byte each for length, attributes,
// timestamp delta, offset delta, key length, value length and header count.
const recordBytesMin = 7

// Scanned is the result of validating the batches of a partition's response.
type Scanned struct {
	Good     []byte // the leading complete, valid batches; a subslice of the input
	Batches  int
	Next     int64 // offset after the last valid batch, or the fetch offset if there is none
	MaxEpoch int32 // highest leader epoch in Good, or NoEpoch
	MinEpoch int32 // lowest leader epoch in Good, or NoEpoch
	// Below is the base offset of the first batch if that batch starts below the fetch offset, and
	// NoOffset otherwise. This happens when DeleteRecords has moved the source's log start into a
	// batch.
	Below int64
	// Partial is the declared size in bytes of an incomplete last batch, which is not an error. It
	// is 0 if there is no such batch, and -1 if even its length is missing.
	Partial int
	// Err is set if the batch that follows Good is corrupt.
	Err *CorruptError
}

// Scan validates the batches in b without copying them. Each must have magic 2, a correct CRC and
// a consistent header. Offsets must increase, starting at fetchOffset, but may have gaps caused by
// compaction. A declared length above batchBytesMax counts as corruption, because such a batch
// could never be fetched completely.
//
// The scan ends before an offset jump that is not first. The response may lack the jump's marker, and the next one
// then begins with both batches.
func Scan(tp messages.TopicPartition, b []byte, fetchOffset int64, batchBytesMax int) Scanned {
	s := emptyScan(fetchOffset)
	pos := 0
	for pos < len(b) {
		h, n, err := validateBatch(b[pos:], s.Next, batchBytesMax, s.Batches == 0)
		if err != nil {
			s.Err = &CorruptError{
				TopicPartition: tp,
				Offset:         max(s.Next, h.BaseOffset),
				Reason:         err.Error(),
				cause:          err,
			}
			break
		}
		if n <= 0 {
			s.Partial = -n
			if n == 0 {
				s.Partial = -1
			}
			break
		}
		if s.Batches > 0 && h.BeginsJump() {
			break
		}
		if s.Batches == 0 || h.LeaderEpoch < s.MinEpoch {
			s.MinEpoch = h.LeaderEpoch
		}
		if h.BaseOffset < s.Next {
			s.Below = h.BaseOffset
		}
		s.MaxEpoch = max(s.MaxEpoch, h.LeaderEpoch)
		s.Batches++
		s.Next = h.LastOffset() + 1
		pos += n
	}
	s.Good = b[:pos:pos]
	return s
}

func emptyScan(fetchOffset int64) Scanned {
	return Scanned{
		Next:     fetchOffset,
		MaxEpoch: messages.NoEpoch,
		MinEpoch: messages.NoEpoch,
		Below:    messages.NoOffset,
	}
}

// validateBatch checks the batch at the start of b and returns its header and size. The size is
// zero or negative if the batch is incomplete; see peekHeader.
func validateBatch(b []byte, fetchOffset int64, batchBytesMax int, first bool) (batch.Header, int, error) {
	h, n, err := peekHeader(b, batchBytesMax)
	if err != nil || n <= 0 {
		return h, n, err
	}
	// The CRC covers neither the base offset nor the leader epoch.
	if err := cmp.Or(checkEpoch("batch leader epoch", h.LeaderEpoch), checkOffset("batch offset", h.BaseOffset),
		checkOffset("batch offset", h.LastOffset())); err != nil {
		return h, 0, err
	}
	switch {
	case h.BaseOffset < fetchOffset && (!first || h.LastOffset() < fetchOffset):
		return h, 0, fmt.Errorf("base offset %d is below offset %d", h.BaseOffset, fetchOffset)
	case int64(h.Records) > int64(h.LastOffsetDelta)+1:
		return h, 0, fmt.Errorf("%d records within %d offsets", h.Records, int64(h.LastOffsetDelta)+1)
	case h.Attributes&batch.AttrCompressionMask == 0 && int64(h.Records)*recordBytesMin > int64(n-batch.HeaderSize):
		return h, 0, fmt.Errorf("%d records in %d bytes", h.Records, n-batch.HeaderSize)
	}
	if err := batch.CheckCRC(b[:n]); err != nil {
		return h, 0, err
	}
	return h, n, nil
}

// peekHeader parses the batch header at the start of b and returns the batch's size. For an incomplete
// batch it returns the negated size, or 0 if even the length field is missing.
func peekHeader(b []byte, batchBytesMax int) (batch.Header, int, error) {
	if len(b) < batch.Overhead {
		return batch.Header{}, 0, nil
	}
	size := int64(int32(binary.BigEndian.Uint32(b[8:]))) + batch.Overhead
	// Reject the old message formats (magic 0 and 1). The magic is byte 16 in every format.
	if len(b) > 16 && b[16] < 2 && size >= batch.Overhead {
		return batch.Header{BaseOffset: int64(binary.BigEndian.Uint64(b))}, 0,
			fmt.Errorf("message format magic %d is not supported, only magic 2 can be mirrored", b[16])
	}
	if size < batch.HeaderSize {
		return batch.Header{}, 0, fmt.Errorf("batch length %d", size-batch.Overhead)
	}
	if size > int64(batchBytesMax) {
		return batch.Header{}, 0, fmt.Errorf("batch length %d is more than the response limit of %d bytes",
			size-batch.Overhead, batchBytesMax)
	}
	if len(b) < batch.HeaderSize {
		return batch.Header{}, -int(size), nil
	}
	h, err := batch.ParseHeader(b)
	if err != nil {
		return h, 0, err
	}
	if int64(len(b)) < size {
		return h, -int(size), nil
	}
	return h, int(size), nil
}

// nextFetchPosition returns the end offset and leader epoch of the last complete batch, without
// checking CRCs. ok is false if there is no such batch or a header is invalid. The worker must
// then not fetch ahead.
func nextFetchPosition(b []byte, fetchOffset int64, batchBytesMax int) (next int64, epoch int32, ok bool) {
	next = fetchOffset
	epoch = messages.NoEpoch
	for len(b) > 0 {
		h, n, err := peekHeader(b, batchBytesMax)
		if err != nil || (n > 0 && h.BaseOffset < next) {
			return next, epoch, false
		}
		if n <= 0 || (next > fetchOffset && h.BeginsJump()) { // as in Scan
			break
		}
		next = h.LastOffset() + 1
		epoch = h.LeaderEpoch
		b = b[n:]
	}
	return next, epoch, next > fetchOffset
}
