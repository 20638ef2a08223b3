package stub

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"

	"kagami/messages/batch"
	"kagami/test/testkit"
)

// Record is a record for [Build]. A nil Key or Value is encoded as null.
type Record struct {
	OffsetDelta int32 // offset within the batch; if zero in all records, Build numbers them from 0
	Key, Value  []byte
	Headers     []Header
}

// Header is a record header. A nil Value is encoded as null.
type Header struct {
	Key   string
	Value []byte
}

// Spec describes a record batch. The producer fields are ignored unless Producer is set.
type Spec struct {
	Base            int64
	Epoch           int32
	Codec           int16  // 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd
	Payload         []byte // encoded and possibly compressed records; if nil, Records is used
	Records         []Record
	Count           int32 // number of records in Payload
	LastOffsetDelta int32 // if not positive, it is derived from Records
	Producer        bool
	ProducerID      int64
	ProducerEpoch   int16
	BaseSequence    int32
	Transactional   bool
	Control         bool
	LogAppendTime   bool
	Timestamp       int64 // of every record, in milliseconds since the Unix epoch; 0 selects [testkit.Timestamp]
}

// Build encodes a batch with a valid CRC, without using the encoder under test.
func Build(s Spec) []byte {
	payload := s.Payload
	count := s.Count
	last := s.LastOffsetDelta
	if payload == nil {
		count = int32(len(s.Records))
		numbered := false
		for _, r := range s.Records {
			numbered = numbered || r.OffsetDelta != 0
		}
		for i, r := range s.Records {
			if !numbered {
				r.OffsetDelta = int32(i)
			}
			payload = appendRecord(payload, r)
			if s.LastOffsetDelta <= 0 {
				last = max(last, r.OffsetDelta)
			}
		}
	}
	attributes := s.Codec
	set := func(on bool, bit int16) {
		if on {
			attributes |= bit
		}
	}
	set(s.LogAppendTime, batch.AttrLogAppendTime)
	set(s.Transactional, batch.AttrTransactional)
	set(s.Control, batch.AttrControl)
	pid := int64(-1)
	pepoch := int16(-1)
	seq := int32(-1)
	if s.Producer {
		pid = s.ProducerID
		pepoch = s.ProducerEpoch
		seq = s.BaseSequence
	}
	timestamp := cmp.Or(s.Timestamp, testkit.Timestamp())
	be := binary.BigEndian
	b := make([]byte, 0, batch.HeaderSize+len(payload))
	b = be.AppendUint64(b, uint64(s.Base))
	b = be.AppendUint32(b, uint32(batch.HeaderSize-batch.Overhead+len(payload)))
	b = be.AppendUint32(b, uint32(s.Epoch))
	b = append(b, 2)
	b = be.AppendUint32(b, 0)
	b = be.AppendUint16(b, uint16(attributes))
	b = be.AppendUint32(b, uint32(max(last, 0)))
	b = be.AppendUint64(b, uint64(timestamp))
	b = be.AppendUint64(b, uint64(timestamp))
	b = be.AppendUint64(b, uint64(pid))
	b = be.AppendUint16(b, uint16(pepoch))
	b = be.AppendUint32(b, uint32(seq))
	b = be.AppendUint32(b, uint32(count))
	b = append(b, payload...)
	return Seal(b)
}

// Seal updates the CRC of a batch in place.
func Seal(b []byte) []byte {
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// EndMarker returns a COMMIT or ABORT control batch.
func EndMarker(base int64, epoch int32, producerID int64, producerEpoch int16, commit bool) []byte {
	key := []byte{0, 0, 0, 0}
	if commit {
		key[3] = 1
	}
	return Build(Spec{
		Base: base, Epoch: epoch, Producer: true, ProducerID: producerID,
		ProducerEpoch: producerEpoch, BaseSequence: -1,
		Transactional: true, Control: true, Records: []Record{{Key: key, Value: []byte{0, 0, 0, 0, 0, 0}}},
	})
}

func appendRecord(dst []byte, r Record) []byte {
	var body []byte
	body = append(body, 0)
	body = binary.AppendVarint(body, 0)
	body = binary.AppendVarint(body, int64(r.OffsetDelta))
	body = appendBytes(body, r.Key)
	body = appendBytes(body, r.Value)
	body = binary.AppendVarint(body, int64(len(r.Headers)))
	for _, h := range r.Headers {
		body = binary.AppendVarint(body, int64(len(h.Key)))
		body = append(body, h.Key...)
		body = appendBytes(body, h.Value)
	}
	dst = binary.AppendVarint(dst, int64(len(body)))
	return append(dst, body...)
}

func appendBytes(dst, b []byte) []byte {
	if b == nil {
		return binary.AppendVarint(dst, -1)
	}
	dst = binary.AppendVarint(dst, int64(len(b)))
	return append(dst, b...)
}
