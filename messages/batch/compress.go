package batch

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// DefaultLevel returns Kafka's default compression level of a codec.
func DefaultLevel(codec Codec) int {
	switch codec {
	case CodecGzip:
		return -1
	case CodecLZ4:
		return 9
	case CodecZstd:
		return 3
	case CodecNone, CodecSnappy:
	}
	return 0
}

// Recompress returns a copy of the valid batch b with another codec and level. The encoded records
// do not change. limit is the maximum decompressed size in bytes.
func Recompress(b []byte, h Header, codec Codec, level, limit int) ([]byte, error) {
	plain, err := Decompress(h.Codec(), b[HeaderSize:], limit)
	if err != nil {
		return nil, err
	}
	return assembleBatch(b[:HeaderSize], plain, codec, level)
}

// assembleBatch compresses the encoded records, prepends header, and sets the length, codec and CRC.
func assembleBatch(header, plain []byte, codec Codec, level int) ([]byte, error) {
	out := bytes.NewBuffer(make([]byte, 0, HeaderSize+len(plain)/2))
	out.Write(header)
	if err := compressInto(out, plain, codec, level); err != nil {
		return nil, fmt.Errorf("compress with %s: %w", codec, err)
	}
	b := out.Bytes()
	be := binary.BigEndian
	be.PutUint32(b[8:], uint32(len(b)-Overhead))
	be.PutUint16(b[21:], be.Uint16(b[21:])&^AttrCompressionMask|uint16(codec))
	be.PutUint32(b[17:], crc32.Checksum(b[21:], castagnoli))
	return b, nil
}

// encoder is a compressor that can be reused.
type encoder interface {
	io.WriteCloser
	Reset(dst io.Writer)
}

// encoderPools maps a codec and level to a *sync.Pool of encoders. A new gzip or zstd encoder
// allocates far more memory than a typical batch has.
var encoderPools sync.Map

func compressInto(dst *bytes.Buffer, plain []byte, codec Codec, level int) (err error) {
	if codec == CodecNone {
		dst.Write(plain)
		return nil
	}
	if codec == CodecSnappy {
		compressSnappy(dst, plain)
		return nil
	}
	entry, _ := encoderPools.LoadOrStore([2]int{int(codec), level}, new(sync.Pool))
	pool := entry.(*sync.Pool)
	w, ok := pool.Get().(encoder)
	if ok {
		w.Reset(dst)
	} else if w, err = newEncoder(dst, codec, level); err != nil {
		return err
	}
	if _, err := w.Write(plain); err != nil {
		_ = w.Close()
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	if codec != CodecLZ4 { // the lz4 library pools its buffers itself
		pool.Put(w)
	}
	return nil
}

func newEncoder(dst io.Writer, codec Codec, level int) (encoder, error) {
	switch codec {
	case CodecGzip:
		return gzip.NewWriterLevel(dst, level)
	case CodecLZ4:
		w := lz4.NewWriter(dst)
		return w, w.Apply(lz4.BlockSizeOption(lz4.Block64Kb), lz4.CompressionLevelOption(lz4Level(level)),
			lz4.ConcurrencyOption(1))
	case CodecZstd:
		return zstd.NewWriter(dst, zstd.WithEncoderLevel(zstd.EncoderLevelFromZstd(level)),
			zstd.WithEncoderConcurrency(1))
	case CodecNone, CodecSnappy:
	}
	return nil, fmt.Errorf("unknown codec %d", codec)
}

// lz4Level maps Kafka's levels 1 to 17 to those of the lz4 library.
func lz4Level(level int) lz4.CompressionLevel {
	levels := []lz4.CompressionLevel{
		lz4.Fast, lz4.Level1, lz4.Level2, lz4.Level3, lz4.Level4, lz4.Level5, lz4.Level6, lz4.Level7,
		lz4.Level8, lz4.Level9,
	}
	return levels[max(0, min((level-1)/2, len(levels)-1))]
}

// compressSnappy compresses in blocks of 32 KiB with the xerial framing that Java clients use:
//
//	0x82 "SNAPPY" 0x00 | version int32 = 1 | compatible int32 = 1 | (length int32 | block)*
func compressSnappy(dst *bytes.Buffer, plain []byte) {
	const block = 32 << 10
	dst.Write(xerialMagic)
	dst.WriteString("\x00\x00\x00\x01\x00\x00\x00\x01")
	var buf []byte
	for len(plain) > 0 {
		part := plain[:min(block, len(plain))]
		plain = plain[len(part):]
		buf = s2.EncodeSnappy(buf[:cap(buf)], part)
		_ = binary.Write(dst, binary.BigEndian, int32(len(buf)))
		dst.Write(buf)
	}
}
