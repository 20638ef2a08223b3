package broker

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/internal/config"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// produceRules holds the topic configs, request version and time used to validate a produced batch.
type produceRules struct {
	version        int16
	maxBytes       int
	now            int64
	logAppendTime  bool
	compacted      bool
	recordBytesMax int          // limit for one decompressed record, in bytes
	before, after  int64        // how far a timestamp may be from now, in milliseconds
	compress       *compression // nil keeps the producer's codec
}

func (s *Server) produceRules(t *metadata.Topic, version int16) produceRules {
	var to *compression
	if kind := s.topicConfig(t, config.CompressionType); kind != "producer" {
		if codec, ok := codecOf(kind); ok {
			to = &compression{codec: codec}
			if level := "compression." + kind + ".level"; config.Topic().Lookup(level) != nil {
				to.level = s.topicConfigInt(t, level)
			}
		}
	}
	return produceRules{
		compress:       to,
		version:        version,
		maxBytes:       s.topicConfigInt(t, config.MaxMessageBytes),
		recordBytesMax: s.topicConfigInt(t, config.MaxDecompressedBytes),
		now:            s.clock.Now().UnixMilli(),
		logAppendTime:  s.topicConfig(t, config.MessageTimestampType) == "LogAppendTime",
		compacted:      strings.Contains(s.topicConfig(t, config.CleanupPolicy), "compact"),
		before:         int64(s.topicConfigInt(t, config.MessageTimestampBefore)),
		after:          int64(s.topicConfigInt(t, config.MessageTimestampAfter)),
	}
}

// Limits on decompressed data, in bytes.
const (
	decompressedBytesSmall   = 8 << 20   // a batch that may be decompressed in parallel with others
	decompressedBytesMax     = 128 << 20 // any batch
	decompressedBytesRequest = 1 << 30   // a request, which may exceed this by the batches in progress
)

// decompression holds the semaphores that limit the batches being decompressed: one per CPU, of which
// only one may exceed decompressedBytesSmall.
type decompression struct{ small, large chan struct{} }

func newDecompression() decompression {
	return decompression{small: make(chan struct{}, runtime.GOMAXPROCS(0)), large: make(chan struct{}, 1)}
}

// validateAndRecompress validates that b is exactly one well-formed batch and returns it,
// recompressed if compression.type requires that. It adds the bytes that it decompresses to total,
// which counts them for the request.
func (p produceRules) validateAndRecompress(b []byte, slots decompression, total *atomic.Int64) ([]byte, error) {
	h, err := p.checkBatch(b)
	if err != nil {
		return nil, err
	}
	change := p.compress != nil && p.compress.codec != h.Codec()
	if h.Codec() == batch.CodecNone && !change {
		return b, p.checkRecords(b, h, len(b), total)
	}
	attempt := func(slot chan struct{}, limit int) ([]byte, error) {
		slot <- struct{}{}
		defer func() { <-slot }()
		if total.Load() >= decompressedBytesRequest {
			return nil, kafkaError(kerr.MessageTooLarge, fmt.Sprintf("the request decompresses to more than %d bytes; send fewer batches at once", decompressedBytesRequest))
		}
		if err := p.checkRecords(b, h, limit, total); err != nil || !change {
			return b, err
		}
		return p.recompressChecked(b, h)
	}
	out, err := attempt(slots.small, decompressedBytesSmall)
	if errors.Is(err, batch.ErrTooLarge) {
		out, err = attempt(slots.large, decompressedBytesMax)
	}
	return out, err
}

// recompressChecked recompresses a valid batch with the topic's codec.
func (p produceRules) recompressChecked(b []byte, h batch.Header) ([]byte, error) {
	out, err := recompress(b, h, *p.compress)
	if err == nil && len(out) > p.maxBytes { // like Kafka, check the size again after recompression
		return nil, kafkaError(kerr.MessageTooLarge, fmt.Sprintf("record batch of %d bytes as %s, max.message.bytes is %d", len(out), p.compress.codec, p.maxBytes))
	}
	return out, err
}

// checkBatch validates a batch's framing, CRC and header, but not its records.
func (p produceRules) checkBatch(b []byte) (batch.Header, error) {
	if len(b) < batch.HeaderSize {
		return batch.Header{}, kafkaError(kerr.InvalidRecord, fmt.Sprintf("%d bytes are too few for a record batch", len(b)))
	}
	switch magic := b[16]; {
	case magic < 2:
		return batch.Header{}, kafkaError(kerr.InvalidRecord, fmt.Sprintf("record batch of magic %d, only 2 is accepted", magic))
	case magic > 2:
		return batch.Header{}, kafkaError(kerr.CorruptMessage, fmt.Sprintf("record batch of magic %d, only 2 is known", magic))
	}
	h, err := batch.ParseHeader(b)
	switch {
	case err != nil:
		return h, kafkaError(kerr.CorruptMessage, err.Error())
	case h.Size() > len(b):
		return h, kafkaError(kerr.InvalidRecord, fmt.Sprintf("record batch of %d bytes is truncated at %d", h.Size(), len(b)))
	case h.Size() < len(b):
		return h, kafkaError(kerr.InvalidRecord, "more than one record batch for a partition")
	case h.Size() > p.maxBytes:
		return h, kafkaError(kerr.MessageTooLarge, fmt.Sprintf("record batch of %d bytes, max.message.bytes is %d", h.Size(), p.maxBytes))
	}
	if err := batch.CheckCRC(b); err != nil {
		return h, kafkaError(kerr.CorruptMessage, err.Error())
	}
	if err := p.checkHeader(h); err != nil {
		return h, &recordError{err: err, index: wholeBatch}
	}
	return h, nil
}

// recordError reports invalid batch contents. As in Kafka, the response then includes the log
// start offset and the index of the invalid record.
type recordError struct {
	err   error
	index int32 // position of the record in the batch, or wholeBatch
}

const wholeBatch = -1

// Error implements error.
func (e *recordError) Error() string { return e.err.Error() }

// Unwrap returns the underlying validation error.
func (e *recordError) Unwrap() error { return e.err }

func (p produceRules) checkHeader(h batch.Header) error {
	invalid := func(format string, args ...any) error {
		return kafkaError(kerr.InvalidRecord, fmt.Sprintf(format, args...))
	}
	switch {
	case h.BaseOffset != 0:
		return invalid("base offset is %d, must be 0", h.BaseOffset)
	case h.IsControl():
		return invalid("clients may not write control batches")
	case h.IsTransactional() && h.ProducerID < 0:
		return invalid("transactional batch has no producer ID")
	case h.Records == 0 || int64(h.Records) != int64(h.LastOffsetDelta)+1:
		return invalid("batch has %d records but spans %d offsets", h.Records, int64(h.LastOffsetDelta)+1)
	case h.ProducerID >= 0 && (h.BaseSequence < 0 || h.ProducerEpoch < 0):
		return invalid("producer %d has invalid sequence %d or epoch %d", h.ProducerID, h.BaseSequence, h.ProducerEpoch)
	case h.Codec() > batch.CodecZstd:
		return kafkaError(kerr.UnsupportedCompressionType, fmt.Sprintf("unknown codec %d", h.Codec()))
	case h.Codec() == batch.CodecZstd && p.version < produceZstd:
		return kafkaError(kerr.UnsupportedCompressionType, "zstd needs Produce version 7")
	case h.Attributes&batch.AttrLogAppendTime != 0:
		return kafkaError(kerr.InvalidTimestamp, "clients may not set the log append time")
	default:
		return nil
	}
}

// checkRecords validates the records of a batch that decompresses to at most limit bytes, and adds
// their size to total. The error for a larger batch wraps batch.ErrTooLarge.
func (p produceRules) checkRecords(b []byte, h batch.Header, limit int, total *atomic.Int64) error {
	next, size, valid := h.BaseOffset, 0, false
	defer func() {
		if !valid && h.Codec() != batch.CodecNone {
			size = limit // how much was decompressed before the error is not known
		}
		total.Add(int64(size))
	}()
	for rec, err := range batch.DecompressRecords(b, limit) {
		bad := func(k *kerr.Error, text string) error {
			return &recordError{err: kafkaError(k, text), index: int32(next - h.BaseOffset)}
		}
		switch {
		case err != nil:
			return &recordError{err: fmt.Errorf("%w: %w", kafkaError(kerr.CorruptMessage, "invalid record batch"), err), index: wholeBatch}
		case rec.Offset != next:
			return bad(kerr.InvalidRecord, fmt.Sprintf("record %d has offset delta %d", next-h.BaseOffset, rec.Offset-h.BaseOffset))
		case h.Codec() != batch.CodecNone && len(rec.Key)+len(rec.Value) > p.recordBytesMax:
			return bad(kerr.InvalidRecord, fmt.Sprintf("record %d exceeds max.decompressed.message.bytes (%d)", next-h.BaseOffset, p.recordBytesMax))
		case p.compacted && rec.Key == nil:
			return bad(kerr.InvalidRecord, "compacted topic cannot accept a record without key")
		case !p.logAppendTime && (p.now-rec.Timestamp > p.before || rec.Timestamp-p.now > p.after) && rec.Timestamp != -1:
			return bad(kerr.InvalidTimestamp, fmt.Sprintf("timestamp %d of record %d is outside the allowed range around %d", rec.Timestamp, next-h.BaseOffset, p.now))
		}
		next, size = next+1, size+rec.Size
	}
	valid = true
	return nil
}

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

// recompress returns batch b compressed with the codec and level in to. The caller must have
// validated b.
func recompress(b []byte, h batch.Header, to compression) ([]byte, error) {
	return batch.Recompress(b, h, to.codec, to.level, decompressedBytesMax)
}
