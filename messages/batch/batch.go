package batch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
)

// Layout of a record batch, magic 2 (KIP-98):
//
//	0  baseOffset int64
//	8  batchLength int32         bytes after this field
//	12 partitionLeaderEpoch int32   not covered by the CRC
//	16 magic int8
//	17 crc uint32                CRC32C of all that follows
//	21 attributes int16
//	23 lastOffsetDelta int32
//	27 baseTimestamp int64
//	35 maxTimestamp int64
//	43 producerId int64
//	51 producerEpoch int16
//	53 baseSequence int32
//	57 record count int32
//	61 records
const (
	// Overhead is the size of the offset and length fields, which Length does not include.
	Overhead = 12
	// HeaderSize is the number of bytes before the first record.
	HeaderSize = 61
)

// Attribute bits of a batch.
const (
	AttrCompressionMask = 0x07
	AttrLogAppendTime   = 0x08
	AttrTransactional   = 0x10
	AttrControl         = 0x20
	AttrDeleteHorizon   = 0x40
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Header is the fixed part of a batch.
type Header struct {
	BaseOffset      int64
	Length          int32 // as on the wire: bytes after the length field
	LeaderEpoch     int32
	Magic           int8
	CRC             uint32
	Attributes      int16
	LastOffsetDelta int32
	BaseTimestamp   int64
	MaxTimestamp    int64
	ProducerID      int64
	ProducerEpoch   int16
	BaseSequence    int32
	Records         int32
}

// Size returns the size of the batch in bytes, including the header.
func (h Header) Size() int { return int(h.Length) + Overhead }

// LastOffset returns the offset of the batch's last record, even if compaction has removed that
// record.
func (h Header) LastOffset() int64 { return h.BaseOffset + int64(h.LastOffsetDelta) }

// LastSequence returns the last record's sequence number, which wraps after math.MaxInt32, or -1
// if there is none.
func (h Header) LastSequence() int32 {
	if h.BaseSequence < 0 {
		return -1
	}
	return int32((int64(h.BaseSequence) + int64(h.LastOffsetDelta)) % (1 << 31))
}

// IsControl reports whether the batch holds a control record, such as a transaction marker.
func (h Header) IsControl() bool { return h.Attributes&AttrControl != 0 }

// IsTransactional reports whether the batch is part of a transaction.
func (h Header) IsTransactional() bool { return h.Attributes&AttrTransactional != 0 }

// ParseHeader decodes the header at the start of b, which need not contain the records. It checks
// the magic byte and the ranges of the length, offsets and record count, but not the CRC. Errors
// wrap [ErrCorrupt].
func ParseHeader(b []byte) (Header, error) {
	if len(b) < HeaderSize {
		return Header{}, fmt.Errorf("%w: %d bytes are too few for a batch header", ErrCorrupt, len(b))
	}
	be := binary.BigEndian
	h := Header{
		BaseOffset:      int64(be.Uint64(b)),
		Length:          int32(be.Uint32(b[8:])),
		LeaderEpoch:     int32(be.Uint32(b[12:])),
		Magic:           int8(b[16]),
		CRC:             be.Uint32(b[17:]),
		Attributes:      int16(be.Uint16(b[21:])),
		LastOffsetDelta: int32(be.Uint32(b[23:])),
		BaseTimestamp:   int64(be.Uint64(b[27:])),
		MaxTimestamp:    int64(be.Uint64(b[35:])),
		ProducerID:      int64(be.Uint64(b[43:])),
		ProducerEpoch:   int16(be.Uint16(b[51:])),
		BaseSequence:    int32(be.Uint32(b[53:])),
		Records:         int32(be.Uint32(b[57:])),
	}
	switch {
	case h.Magic != 2:
		return h, fmt.Errorf("%w: magic %d at offset %d, only 2 is supported", ErrCorrupt, h.Magic, h.BaseOffset)
	case h.Length < HeaderSize-Overhead:
		return h, fmt.Errorf("%w: batch length %d at offset %d", ErrCorrupt, h.Length, h.BaseOffset)
	case h.BaseOffset < 0 || h.LastOffsetDelta < 0 || h.Records < 0:
		return h, fmt.Errorf("%w: base offset %d, last offset delta %d, %d records",
			ErrCorrupt, h.BaseOffset, h.LastOffsetDelta, h.Records)
	}
	return h, nil
}

// CheckCRC verifies the CRC of the batch at the start of b.
func CheckCRC(b []byte) error {
	h, _, _, err := Next(b)
	if err != nil {
		return err
	}
	if got := crc32.Checksum(b[21:h.Size()], castagnoli); got != h.CRC {
		return fmt.Errorf("%w: CRC of batch at offset %d is %08x, header says %08x",
			ErrCorrupt, h.BaseOffset, got, h.CRC)
	}
	return nil
}

// SetOffsetAndEpoch writes base offset and partition leader epoch into the batch at the start of b,
// in place. The CRC stays valid, because it does not include these two fields.
func SetOffsetAndEpoch(b []byte, base int64, epoch int32) {
	binary.BigEndian.PutUint64(b, uint64(base))
	binary.BigEndian.PutUint32(b[12:], uint32(epoch))
}

// SetLogAppendTime sets the timestamp type and max timestamp of the batch at the start of b, and
// updates its CRC.
func SetLogAppendTime(b []byte, millis int64) {
	be := binary.BigEndian
	be.PutUint16(b[21:], be.Uint16(b[21:])|AttrLogAppendTime)
	be.PutUint64(b[35:], uint64(millis))
	size := int(int32(be.Uint32(b[8:]))) + Overhead
	be.PutUint32(b[17:], crc32.Checksum(b[21:size], castagnoli))
}

// SetProducerID sets the producer ID of the batch at the start of b, and updates its CRC.
func SetProducerID(b []byte, id int64) {
	be := binary.BigEndian
	be.PutUint64(b[43:], uint64(id))
	size := int(int32(be.Uint32(b[8:]))) + Overhead
	be.PutUint32(b[17:], crc32.Checksum(b[21:size], castagnoli))
}

// RetiredID returns the negative number that stands for a producer ID from before a failover. Kafka and Kagami
// treat a batch with any negative ID as one without a producer, so it opens no sequence that later batches must
// continue. Kagami only uses it to recognize a retry. The result is NoProducer if id has no such number.
func RetiredID(id int64) int64 {
	if id < 0 || id == math.MaxInt64 {
		return NoProducer
	}
	return NoProducer - 1 - id
}

// WithRetiredProducer returns a copy of one batch whose producer ID, if it has one, is replaced by its [RetiredID].
func WithRetiredProducer(b []byte) []byte {
	b = slices.Clone(b)
	if h, err := ParseHeader(b); err == nil && h.ProducerID >= 0 {
		SetProducerID(b, RetiredID(h.ProducerID))
	}
	return b
}

// Split divides a sequence of batches into a head of at most bytesMax bytes and the rest. The head
// always contains the first batch, even if that batch exceeds bytesMax. If a batch header cannot be
// parsed, all input is returned as the head, and the log rejects it later.
func Split(batches []byte, bytesMax int) (head, rest []byte) {
	if len(batches) <= bytesMax {
		return batches, nil
	}
	for n := 0; n < len(batches); {
		h, err := ParseHeader(batches[n:])
		if err != nil {
			break
		}
		if n > 0 && n+h.Size() > bytesMax {
			return batches[:n:n], batches[n:]
		}
		n += h.Size()
	}
	return batches, nil
}
