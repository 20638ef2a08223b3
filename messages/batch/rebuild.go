package batch

import (
	"encoding/binary"
	"hash/crc32"
)

// NoHorizon stands for a batch without a delete horizon.
const NoHorizon int64 = -1

// DeleteHorizon returns the Unix time in milliseconds after which compaction may remove the
// batch's tombstones or marker. KIP-534 stores it in the base timestamp field.
func (h Header) DeleteHorizon() (millis int64, ok bool) {
	if h.Attributes&AttrDeleteHorizon == 0 {
		return NoHorizon, false
	}
	return h.BaseTimestamp, true
}

// Rebuild re-encodes a batch with the given non-empty subset of its records, for compaction. It
// preserves the offset range, producer fields, leader epoch and codec, and sets the delete horizon
// unless that is NoHorizon. As in Kafka, the max timestamp is recomputed unless the batch uses
// LogAppendTime.
func Rebuild(h Header, records []Record, horizon int64) ([]byte, error) {
	base := records[0].Timestamp
	latest := records[0].Timestamp
	if horizon != NoHorizon {
		base = horizon
	}
	var plain, body []byte
	for _, r := range records {
		latest = max(latest, r.Timestamp)
		body = appendRecord(body[:0], r, r.Timestamp-base, r.Offset-h.BaseOffset)
		plain = binary.AppendVarint(plain, int64(len(body)))
		plain = append(plain, body...)
	}
	if h.Attributes&AttrLogAppendTime != 0 {
		latest = h.MaxTimestamp
	}
	h.Attributes &^= AttrDeleteHorizon
	if horizon != NoHorizon {
		h.Attributes |= AttrDeleteHorizon
	}
	h.BaseTimestamp = base
	h.MaxTimestamp = latest
	h.Records = int32(len(records))
	return assembleBatch(h.encode(), plain, h.Codec(), DefaultLevel(h.Codec()))
}

// Emptied returns a batch without records that preserves the offset range, producer fields and max
// timestamp of h.
func Emptied(h Header) []byte {
	h.Attributes &^= AttrDeleteHorizon | AttrCompressionMask
	h.BaseTimestamp = h.MaxTimestamp
	h.Records = 0
	h.Length = HeaderSize - Overhead
	b := h.encode()
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], castagnoli))
	return b
}

// Filler returns an empty batch that occupies the offsets [base, last].
func Filler(base, last int64, epoch int32, millis int64) []byte {
	return Emptied(Header{
		BaseOffset: base, LastOffsetDelta: int32(last - base), LeaderEpoch: epoch, Magic: 2, MaxTimestamp: millis,
		ProducerID: NoProducer, ProducerEpoch: -1, BaseSequence: -1,
	})
}

// LacksRecords reports whether records were removed from the batch, usually by compaction.
func (h Header) LacksRecords() bool { return h.Records <= h.LastOffsetDelta && !h.BeginsJump() }

// encode serializes the header without recomputing its length or CRC.
func (h Header) encode() []byte {
	b := make([]byte, HeaderSize)
	be := binary.BigEndian
	be.PutUint64(b, uint64(h.BaseOffset))
	be.PutUint32(b[8:], uint32(h.Length))
	be.PutUint32(b[12:], uint32(h.LeaderEpoch))
	b[16] = byte(h.Magic)
	be.PutUint32(b[17:], h.CRC)
	be.PutUint16(b[21:], uint16(h.Attributes))
	be.PutUint32(b[23:], uint32(h.LastOffsetDelta))
	be.PutUint64(b[27:], uint64(h.BaseTimestamp))
	be.PutUint64(b[35:], uint64(h.MaxTimestamp))
	be.PutUint64(b[43:], uint64(h.ProducerID))
	be.PutUint16(b[51:], uint16(h.ProducerEpoch))
	be.PutUint32(b[53:], uint32(h.BaseSequence))
	be.PutUint32(b[57:], uint32(h.Records))
	return b
}
