package broker

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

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
	recordBytesMax int           // limit for one decompressed record, in bytes
	before, after  int64         // how far a timestamp may be from now, in milliseconds
	compress       *compression  // nil keeps the producer's codec
	invalidRecords *atomic.Int64 // how many the request has had so far
}

func (s *Server) produceRules(t *metadata.Topic, r *request) produceRules {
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
		version:        r.body.GetVersion(),
		invalidRecords: &r.invalidRecords,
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
			return nil, kafkaError(kerr.MessageTooLarge,
				fmt.Sprintf("the request decompresses to more than %d bytes; send fewer batches at once",
					decompressedBytesRequest))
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
		return nil, kafkaError(kerr.MessageTooLarge,
			fmt.Sprintf("record batch of %d bytes as %s, max.message.bytes is %d",
				len(out), p.compress.codec, p.maxBytes))
	}
	return out, err
}

// checkBatch validates a batch's framing, CRC and header, but not its records.
func (p produceRules) checkBatch(b []byte) (batch.Header, error) {
	if len(b) < batch.HeaderSize {
		return batch.Header{}, kafkaError(kerr.InvalidRecord,
			fmt.Sprintf("%d bytes are too few for a record batch", len(b)))
	}
	switch magic := b[16]; {
	case magic < 2:
		return batch.Header{}, kafkaError(kerr.InvalidRecord,
			fmt.Sprintf("record batch of magic %d, only 2 is accepted", magic))
	case magic > 2:
		return batch.Header{}, kafkaError(kerr.CorruptMessage,
			fmt.Sprintf("record batch of magic %d, only 2 is known", magic))
	}
	h, err := batch.ParseHeader(b)
	switch {
	case err != nil:
		return h, kafkaError(kerr.CorruptMessage, err.Error())
	case h.Size() > len(b):
		return h, kafkaError(kerr.InvalidRecord,
			fmt.Sprintf("record batch of %d bytes is truncated at %d", h.Size(), len(b)))
	case h.Size() < len(b):
		return h, kafkaError(kerr.InvalidRecord, "more than one record batch for a partition")
	case h.Size() > p.maxBytes:
		return h, kafkaError(kerr.MessageTooLarge, fmt.Sprintf("record batch of %d bytes, max.message.bytes is %d",
			h.Size(), p.maxBytes))
	}
	if err := batch.CheckCRC(b); err != nil {
		return h, kafkaError(kerr.CorruptMessage, err.Error())
	}
	if err := p.checkHeader(h); err != nil {
		return h, &recordError{err: err}
	}
	return h, nil
}

// recordError reports invalid batch contents. As in Kafka, the response then includes the log
// start offset and names each invalid record.
type recordError struct {
	err     error
	records []kmsg.ProduceResponseTopicPartitionErrorRecord // empty if the batch is invalid as a whole
}

// invalidRecordsMax limits the invalid records that a response names, apart from the first of each batch. It is
// librdkafka's default limit for the records of a batch.
const invalidRecordsMax = 10_000

// add names an invalid record. As in Kafka, an invalid timestamp decides the error code of the batch.
func (e *recordError) add(index int32, err error) {
	if e.err == nil ||
		(errorCode(err) == kerr.InvalidTimestamp.Code && errorCode(e.err) != kerr.InvalidTimestamp.Code) {
		e.err = err
	}
	e.records = append(e.records, kmsg.ProduceResponseTopicPartitionErrorRecord{
		RelativeOffset: index,
		ErrorMessage:   errorText(err),
	})
}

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
	index := int32(0)
	size := 0
	valid := false
	defer func() {
		if !valid && h.Codec() != batch.CodecNone {
			size = limit // how much was decompressed before the error is not known
		}
		total.Add(int64(size))
	}()
	var invalid *recordError
	for rec, err := range batch.DecompressRecords(b, limit) {
		if err != nil {
			return &recordError{err: fmt.Errorf("%w: %w", kafkaError(kerr.CorruptMessage, "invalid record batch"), err)}
		}
		if err := p.checkRecord(&rec, h.Codec(), index); err != nil {
			if invalid == nil {
				invalid = &recordError{}
			}
			invalid.add(index, err)
			if p.invalidRecords.Add(1) >= invalidRecordsMax {
				break
			}
		}
		index = index + 1
		size = size + rec.Size
	}
	if invalid != nil {
		return invalid
	}
	valid = true
	return nil
}

// checkRecord validates the record at an index of a batch with the base offset 0.
func (p produceRules) checkRecord(rec *batch.Record, codec batch.Codec, index int32) error {
	isOutOfRange := p.now-rec.Timestamp > p.before || rec.Timestamp-p.now > p.after
	switch {
	case rec.Offset != int64(index):
		return kafkaError(kerr.InvalidRecord, fmt.Sprintf("record %d has offset delta %d", index, rec.Offset))
	case codec != batch.CodecNone && len(rec.Key)+len(rec.Value) > p.recordBytesMax:
		return kafkaError(kerr.InvalidRecord, fmt.Sprintf("record %d exceeds max.decompressed.message.bytes (%d)",
			index, p.recordBytesMax))
	case p.compacted && rec.Key == nil:
		return kafkaError(kerr.InvalidRecord, "compacted topic cannot accept a record without key")
	case !p.logAppendTime && isOutOfRange && rec.Timestamp != -1:
		return kafkaError(kerr.InvalidTimestamp,
			fmt.Sprintf("timestamp %d of record %d is outside the allowed range around %d",
				rec.Timestamp, index, p.now))
	default:
		return nil
	}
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
