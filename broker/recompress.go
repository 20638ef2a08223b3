package broker

import "kagami/messages/batch"

// codecOf returns the codec for a compression.type value. ok is false for "producer".
func codecOf(compressionType string) (c batch.Codec, ok bool) {
	switch compressionType {
	case "uncompressed":
		return batch.CodecNone, true
	case "gzip":
		return batch.CodecGzip, true
	case "snappy":
		return batch.CodecSnappy, true
	case "lz4":
		return batch.CodecLZ4, true
	case "zstd":
		return batch.CodecZstd, true
	default:
		return 0, false
	}
}

type compression struct {
	codec batch.Codec
	level int
}

// recompress returns the validated batch b compressed with another codec.
func recompress(b []byte, h batch.Header, to compression) ([]byte, error) {
	return batch.Recompress(b, h, to.codec, to.level, decompressedBytesMax)
}
