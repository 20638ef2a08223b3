package batch

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"iter"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// Codec is the compression of a batch, bits 0 to 2 of its attributes.
type Codec int8

// Kafka's codecs.
const (
	CodecNone   Codec = 0
	CodecGzip   Codec = 1
	CodecSnappy Codec = 2
	CodecLZ4    Codec = 3
	CodecZstd   Codec = 4
)

// String returns Kafka's name of the codec.
func (c Codec) String() string {
	switch c {
	case CodecNone:
		return "none"
	case CodecGzip:
		return "gzip"
	case CodecSnappy:
		return "snappy"
	case CodecLZ4:
		return "lz4"
	case CodecZstd:
		return "zstd"
	default:
		return fmt.Sprintf("Codec(%d)", int8(c))
	}
}

// Codec returns the batch's compression.
func (h Header) Codec() Codec { return Codec(h.Attributes & AttrCompressionMask) }

// DecompressRecords is like [Records], but also accepts compressed batches. It fails if a batch
// decompresses to more than limit bytes.
func DecompressRecords(b []byte, limit int) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		h, first, _, err := Next(b)
		if err != nil {
			yield(Record{}, err)
			return
		}
		payload := first[HeaderSize:]
		if h.Codec() != CodecNone {
			if payload, err = Decompress(h.Codec(), payload, limit); err != nil {
				yield(Record{}, fmt.Errorf("batch at offset %d: %w", h.BaseOffset, err))
				return
			}
		}
		yieldRecords(h, payload, yield)
	}
}

// Decompress decompresses the records section of a batch. The error wraps [ErrCorrupt] for
// malformed data, an unknown codec, or a result of more than limit bytes, which is also [ErrTooLarge].
func Decompress(codec Codec, payload []byte, limit int) ([]byte, error) {
	var out []byte
	var err error
	switch codec {
	case CodecNone:
		return payload, nil
	case CodecGzip:
		var r *gzip.Reader
		if r, err = gzip.NewReader(bytes.NewReader(payload)); err == nil {
			out, err = readLimited(r, limit)
		}
	case CodecSnappy:
		out, err = decompressSnappy(payload, limit)
	case CodecLZ4:
		out, err = readLimited(lz4.NewReader(bytes.NewReader(payload)), limit)
	case CodecZstd:
		var r *zstd.Decoder
		r, err = zstd.NewReader(bytes.NewReader(payload), zstd.WithDecoderConcurrency(1),
			zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(1<<27))
		if err == nil {
			out, err = readLimited(r, limit)
			r.Close()
		}
	default:
		return nil, fmt.Errorf("%w: unknown codec %d", ErrCorrupt, codec)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: decompress %s: %w", ErrCorrupt, codec, err)
	}
	return out, nil
}

func readLimited(r io.Reader, limit int) ([]byte, error) {
	out, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err == nil && len(out) > limit {
		return nil, tooLargeError(limit)
	}
	return out, err
}

func tooLargeError(limit int) error { return fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit) }

// Java clients frame snappy as the xerial library does:
//
//	0x82 "SNAPPY" 0x00 | version int32 | compatible version int32 | (length int32 | block)*
var xerialMagic = []byte{0x82, 'S', 'N', 'A', 'P', 'P', 'Y', 0}

const xerialHeader = 16

func decompressSnappy(payload []byte, limit int) ([]byte, error) {
	if len(payload) < xerialHeader || !bytes.HasPrefix(payload, xerialMagic) {
		return decompressSnappyBlock(nil, payload, limit)
	}
	var out []byte
	for rest := payload[xerialHeader:]; len(rest) > 0; {
		if len(rest) < 4 {
			return nil, io.ErrUnexpectedEOF
		}
		size := int64(binary.BigEndian.Uint32(rest))
		if size > int64(len(rest)-4) {
			return nil, io.ErrUnexpectedEOF
		}
		var err error
		if out, err = decompressSnappyBlock(out, rest[4:4+size], limit); err != nil {
			return nil, err
		}
		rest = rest[4+size:]
	}
	return out, nil
}

func decompressSnappyBlock(dst, block []byte, limit int) ([]byte, error) {
	n, err := s2.DecodedLen(block)
	if err != nil {
		return nil, err
	}
	if n > limit-len(dst) {
		return nil, tooLargeError(limit)
	}
	if int64(n) > 64*int64(len(block))+64 {
		// Valid snappy data never expands this much, so reject the block before allocating the size
		// that it claims.
		return nil, s2.ErrCorrupt
	}
	plain, err := s2.Decode(nil, block)
	if err != nil {
		return nil, err
	}
	if dst == nil {
		return plain, nil
	}
	return append(dst, plain...), nil
}
