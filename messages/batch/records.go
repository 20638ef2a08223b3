package batch

import (
	"encoding/binary"
	"fmt"
	"iter"
)

// Record is one record of a batch. Key, Value and header values are nil for
// null, and point into the batch (or into the decompressed bytes).
type Record struct {
	Offset    int64
	Timestamp int64 // Unix milliseconds; with LogAppendTime, the batch's max timestamp
	Sequence  int32 // -1 if the batch has no sequence numbers
	Key       []byte
	Value     []byte
	Headers   []RecordHeader
	Size      int // encoded size without the length prefix; ignored when encoding
}

// RecordHeader is a record header. A nil Value is encoded as null.
type RecordHeader struct {
	Key   string
	Value []byte
}

// Header returns the value of the first header called key.
func (r Record) Header(key string) (value []byte, ok bool) {
	for _, h := range r.Headers {
		if h.Key == key {
			return h.Value, true
		}
	}
	return nil, false
}

// Next splits b after its first batch, without checking the CRC. The error wraps [ErrCorrupt] if
// the batch is incomplete or malformed.
func Next(b []byte) (h Header, first, rest []byte, err error) {
	h, err = ParseHeader(b)
	if err != nil {
		return h, nil, nil, err
	}
	if len(b) < h.Size() {
		return h, nil, nil, fmt.Errorf("%w: batch at offset %d is incomplete: %d of %d bytes",
			ErrCorrupt, h.BaseOffset, len(b), h.Size())
	}
	return h, b[:h.Size():h.Size()], b[h.Size():], nil
}

// Records walks the records of one uncompressed batch. It stops after its
// first error, which wraps [ErrCorrupt], or [ErrCompressed] for a compressed
// batch. The CRC isn't checked.
func Records(b []byte) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		h, first, _, err := Next(b)
		if err == nil && h.Codec() != CodecNone {
			err = fmt.Errorf("%w: batch at offset %d with %s", ErrCompressed, h.BaseOffset, h.Codec())
		}
		if err != nil {
			yield(Record{}, err)
			return
		}
		yieldRecords(h, first[HeaderSize:], yield)
	}
}

func yieldRecords(h Header, payload []byte, yield func(Record, error) bool) {
	p := parser{src: payload}
	for i := range h.Records {
		r := p.readRecord(h)
		if p.bad {
			yield(Record{}, fmt.Errorf("%w: record %d of %d in batch at offset %d",
				ErrCorrupt, i, h.Records, h.BaseOffset))
			return
		}
		if !yield(r, nil) {
			return
		}
	}
	if len(p.src) > 0 {
		yield(Record{}, fmt.Errorf("%w: %d bytes after the last record of batch at offset %d",
			ErrCorrupt, len(p.src), h.BaseOffset))
	}
}

// parser reads records:
//
//	length varint | attributes int8 | timestamp delta varint | offset delta varint |
//	key length varint, key | value length varint, value |
//	header count varint | (key length, key, value length, value)*
type parser struct {
	src []byte
	bad bool
}

func (p *parser) readVarint() int64 {
	v, n := binary.Varint(p.src)
	if n <= 0 {
		p.bad = true
		p.src = nil
		return 0
	}
	p.src = p.src[n:]
	return v
}

func (p *parser) readBytes(n int64) []byte {
	if n < 0 || n > int64(len(p.src)) {
		p.bad = true
		p.src = nil
		return nil
	}
	b := p.src[:n:n]
	p.src = p.src[n:]
	return b
}

// readNullableBytes reads length-prefixed bytes. A length of -1 yields nil.
func (p *parser) readNullableBytes() []byte {
	n := p.readVarint()
	if n == -1 {
		return nil
	}
	return p.readBytes(n)
}

// headersMax limits the headers of one record, because a decoded header takes 20 times its encoded
// size. An uncompressed batch of the default maximum size cannot hold more.
const headersMax = 1 << 19

func (p *parser) readRecord(h Header) Record {
	body := parser{src: p.readBytes(p.readVarint())}
	if p.bad {
		return Record{}
	}
	r := Record{Size: len(body.src), Sequence: -1}
	body.readBytes(1) // skip the record's attributes byte, which Kafka does not use
	r.Timestamp = h.BaseTimestamp + body.readVarint()
	if h.Attributes&AttrLogAppendTime != 0 {
		r.Timestamp = h.MaxTimestamp
	}
	delta := body.readVarint()
	r.Offset = h.BaseOffset + delta
	if h.BaseSequence >= 0 {
		r.Sequence = int32((int64(h.BaseSequence) + delta) % (1 << 31))
	}
	r.Key = body.readNullableBytes()
	r.Value = body.readNullableBytes()
	count := body.readVarint()
	// Each header takes at least two bytes, so a larger count cannot be valid.
	if count < 0 || count > min(int64(len(body.src))/2, headersMax) {
		body.bad = true
	} else if count > 0 {
		r.Headers = make([]RecordHeader, 0, count)
		for range count {
			r.Headers = append(r.Headers, RecordHeader{
				Key:   string(body.readBytes(body.readVarint())),
				Value: body.readNullableBytes(),
			})
		}
	}
	isInBatch := delta >= 0 && delta <= int64(h.LastOffsetDelta)
	p.bad = body.bad || len(body.src) > 0 || !isInBatch
	return r
}
