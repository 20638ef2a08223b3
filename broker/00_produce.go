package broker

// Produce: served versions 3-13. Versions 0-2 are advertised but return an error for each
// partition, because librdkafka disables compression if the minimum version is not 0
// (KAFKA-18659).
//
// v5 adds the log start offset, v7 zstd, v8 error messages, v10 leader hints (KIP-951), v11
// TRANSACTION_ABORTABLE, v12 implicit AddPartitionsToTxn (KIP-890), v13 topic IDs (KIP-516).
//
// Every acks setting waits until the append is committed to the journal. With acks=0 there is no
// response, so an error closes the connection.
//
// Each partition must carry exactly one batch, which produce_validation.go checks. A mirror
// partition that is not STOPPED returns POLICY_VIOLATION with a message that starts with
// READ_ONLY_TOPIC.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// First Produce versions that support each feature.
const (
	produceBatchV2     = 3
	produceZstd        = 7
	produceFlexible    = 9
	produceLeaderHints = 10
	produceTopicIDs    = 13
)

// produceItemsMax limits the total number of topics and partitions in a request.
const produceItemsMax = 200_000

const (
	acksNone   = 0
	acksLeader = 1
	acksAll    = -1
)

func (s *Server) handleProduce(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ProduceRequest)
	ctx, cancel := context.WithTimeoutCause(ctx, clampTimeout(millis(req.TimeoutMillis)), messages.ErrTimedOut)
	defer cancel()
	resp := kmsg.NewPtrProduceResponse()
	resp.Version = req.Version
	img := s.image()
	hints := map[messages.NodeID]bool{}
	var failed error
	tx := s.joinTxn(ctx, r, req)
	defer tx.release()
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewProduceResponseTopic()
		rt.Topic, rt.TopicID = t.Topic, t.TopicID
		for j := range t.Partitions {
			p := &t.Partitions[j]
			rp := kmsg.NewProduceResponseTopicPartition()
			rp.Partition, rp.BaseOffset = p.Partition, messages.NoOffset
			topic, err := topicOf(img, keyOf(t.Topic, t.TopicID, p.Partition, req.Version >= produceTopicIDs), req.Version >= produceTopicIDs)
			at := [2]int{i, j}
			switch {
			case tx.forbidden:
				err = messages.ErrTxnNotAuthorized
			case err != nil:
				err = s.missingTopicError(r, OpWrite, t.Topic, err)
			default:
				err = tx.errs[at]
			}
			if err == nil {
				err = s.produceOne(ctx, r, req, topic, p, tx.guards[at], &rp)
			}
			if err != nil {
				failed = fmt.Errorf("topic %q partition %d: %w", t.Topic, p.Partition, err)
				rp.ErrorCode, rp.ErrorMessage = r.code(err), errorText(err)
				if bad, ok := errors.AsType[*recordError](err); ok && bad.index >= 0 {
					rp.ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{{RelativeOffset: bad.index, ErrorMessage: errorText(bad.err)}}
				}
				hintLeader(&rp, topic, hints)
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	s.traffic.recordProduce(req, resp)
	if req.Acks == acksNone {
		if failed != nil {
			return reply{drop: failed}
		}
		return reply{silent: true}
	}
	s.addHintNodes(r, resp, hints)
	return respond(resp)
}

// produceOne validates and appends the batch for one partition.
func (s *Server) produceOne(ctx context.Context, r *request, req *kmsg.ProduceRequest, t *metadata.Topic, p *kmsg.ProduceRequestTopicPartition, guard *persistence.TxnGuard, rp *kmsg.ProduceResponseTopicPartition) error {
	if err := s.checkProduce(r, req, t); err != nil {
		return err
	}
	part, err := s.checkPartition(t, p.Partition, messages.NoEpoch)
	if err != nil {
		return err
	}
	if err := s.awaitWritable(ctx, t, p.Partition, part); err != nil {
		return err
	}
	rules := s.produceRules(t, req.Version)
	records, err := rules.check(p.Records, s.decompressSlots)
	if err != nil {
		if _, ok := errors.AsType[*recordError](err); ok {
			rp.LogStartOffset = part.State().LogStart
		}
		return err
	}
	if len(records) > s.topicConfigInt(t, config.SegmentBytes) {
		return kafkaError(kerr.RecordListTooLarge, fmt.Sprintf("record batch of %d bytes, segment.bytes is %d", len(records), s.topicConfigInt(t, config.SegmentBytes)))
	}
	if req.Acks == acksAll {
		if mp, ok := t.Partition(p.Partition); ok && len(mp.ISR) < s.topicConfigInt(t, configMinISR) {
			return kafkaError(kerr.NotEnoughReplicas, "")
		}
	}
	opts := persistence.ClientAppend{LeaderEpoch: messages.NoEpoch, LogAppendTime: rules.logAppendTime, NowMillis: rules.now, Txn: guard}
	info, err := part.AppendClient(ctx, records, opts)
	var dup *persistence.DuplicateError
	switch {
	case errors.As(err, &dup):
		info.FirstOffset = dup.FirstOffset
	case errors.Is(err, messages.ErrReadOnlyTopic) && s.leadershipMoving(t, p.Partition):
		return fmt.Errorf("leadership of %s partition %d is moving: %w", t.Name, p.Partition, messages.ErrNotLeader)
	case errors.Is(err, messages.ErrReadOnlyTopic):
		return s.readOnlyError(t, p.Partition)
	case errors.Is(err, persistence.ErrOutOfOrderSequence), errors.Is(err, persistence.ErrInvalidProducerEpoch), errors.Is(err, persistence.ErrInvalidTxnState):
		rp.LogStartOffset = part.State().LogStart
		return err
	case err != nil:
		return err
	}
	rp.BaseOffset, rp.LogAppendTime, rp.LogStartOffset = info.FirstOffset, -1, part.State().LogStart
	if rules.logAppendTime {
		rp.LogAppendTime = rules.now
	}
	if dup != nil {
		rp.LogAppendTime = dup.Timestamp // Kafka does this regardless of message.timestamp.type
	}
	return nil
}

func (s *Server) checkProduce(r *request, req *kmsg.ProduceRequest, t *metadata.Topic) error {
	switch {
	case !s.allowed(r, OpWrite, KindTopic, t.Name):
		return messages.ErrTopicNotAuthorized
	case req.Acks < acksAll || req.Acks > acksLeader:
		return kafkaError(kerr.InvalidRequiredAcks, "")
	case req.Version < produceBatchV2:
		return kafkaError(kerr.UnsupportedForMessageFormat, "Produce version 3 or later with record batch magic 2 is required")
	case messages.IsInternalTopic(t.Name):
		return kafkaError(kerr.InvalidTopicException, "clients may not write to internal topic "+t.Name)
	default:
		return nil
	}
}

// awaitWritable returns nil once the partition accepts client writes.
//
// During a leadership change, even a stopped mirror partition is briefly read-only. Producers
// treat the read-only error as fatal, so in that case the request waits instead. If it times out,
// the producer retries.
func (s *Server) awaitWritable(ctx context.Context, t *metadata.Topic, partition int32, part Partition) error {
	if !part.State().ReadOnly {
		return nil
	}
	changed := make(chan struct{}, 1)
	cancel := part.Watch(func() {
		select {
		case changed <- struct{}{}:
		default:
		}
	})
	defer cancel()
	for part.State().ReadOnly {
		if !s.leadershipMoving(t, partition) {
			return s.readOnlyError(t, partition)
		}
		if _, err := s.checkPartition(t, partition, messages.NoEpoch); err != nil {
			return err // this node lost leadership while waiting
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("the state of %s partition %d in mirror %s has not been loaded yet: %w", t.Name, partition, t.Mirror, context.Cause(ctx))
		}
	}
	return nil
}

// leadershipMoving reports whether a partition is read-only merely because this node is gaining or
// losing its leadership.
func (s *Server) leadershipMoving(t *metadata.Topic, partition int32) bool {
	if t.Desired != messages.DesiredStopped {
		return t.Desired == messages.DesiredNone
	}
	state := s.deps.Mirrors.State(messages.TopicPartition{Topic: t.Name, Partition: partition})
	return state == messages.StateUnknown || state == messages.StateStopped
}

// readOnlyError returns the error for a client's attempt to modify a mirror partition.
func (s *Server) readOnlyError(t *metadata.Topic, partition int32) error {
	state := s.deps.Mirrors.State(messages.TopicPartition{Topic: t.Name, Partition: partition})
	return fmt.Errorf("%w: topic %s partition %d belongs to mirror %s and is %s; it can be written when the mirror topic is stopped and its state is %s",
		messages.ErrReadOnlyTopic, t.Name, partition, t.Mirror, state, messages.StateStopped)
}

func hintLeader(rp *kmsg.ProduceResponseTopicPartition, t *metadata.Topic, hints map[messages.NodeID]bool) {
	if t == nil || rp.ErrorCode != kerr.NotLeaderForPartition.Code {
		return
	}
	if p, ok := t.Partition(rp.Partition); ok {
		rp.CurrentLeader.LeaderID, rp.CurrentLeader.LeaderEpoch = int32(p.Leader), p.LeaderEpoch
		hints[p.Leader] = true
	}
}

func (s *Server) addHintNodes(r *request, resp *kmsg.ProduceResponse, hints map[messages.NodeID]bool) {
	if resp.Version < produceLeaderHints {
		return
	}
	for id := range hints {
		n := s.image().Node(id)
		if e, ok := s.endpointOf(n, r.listener); ok {
			resp.Brokers = append(resp.Brokers, kmsg.ProduceResponseBroker{NodeID: int32(id), Host: e.Host, Port: e.Port, Rack: rackOf(n)})
		}
	}
}

// produceRules holds the topic configs that a produced batch is validated against.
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
	if kind := s.topicConfig(t, configCompression); kind != "producer" {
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
		maxBytes:       s.topicConfigInt(t, configMaxMessageBytes),
		recordBytesMax: s.topicConfigInt(t, config.MaxDecompressedBytes),
		now:            s.clock.Now().UnixMilli(),
		logAppendTime:  s.topicConfig(t, configTimestampType) == "LogAppendTime",
		compacted:      strings.Contains(s.topicConfig(t, configCleanupPolicy), "compact"),
		before:         int64(s.topicConfigInt(t, configTimestampBefore)),
		after:          int64(s.topicConfigInt(t, configTimestampAfter)),
	}
}

// check validates that b is exactly one well-formed batch and returns it, recompressed if
// compression.type requires that. slots limits concurrent decompression.
func (p produceRules) check(b []byte, slots chan struct{}) ([]byte, error) {
	h, err := p.checkBatch(b)
	if err != nil {
		return nil, err
	}
	change := p.compress != nil && p.compress.codec != h.Codec()
	if h.Codec() != batch.CodecNone || change {
		slots <- struct{}{}
		defer func() { <-slots }()
	}
	if err := p.checkRecords(b, h); err != nil || !change {
		return b, err
	}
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

// decompressedBytesMax limits the decompressed size of one batch.
const decompressedBytesMax = 128 << 20

func (p produceRules) checkRecords(b []byte, h batch.Header) error {
	next := h.BaseOffset
	for rec, err := range batch.DecompressRecords(b, decompressedBytesMax) {
		bad := func(k *kerr.Error, text string) error {
			return &recordError{err: kafkaError(k, text), index: int32(next - h.BaseOffset)}
		}
		switch {
		case err != nil:
			return &recordError{err: kafkaError(kerr.CorruptMessage, err.Error()), index: wholeBatch}
		case rec.Offset != next:
			return bad(kerr.InvalidRecord, fmt.Sprintf("record %d has offset delta %d", next-h.BaseOffset, rec.Offset-h.BaseOffset))
		case h.Codec() != batch.CodecNone && len(rec.Key)+len(rec.Value) > p.recordBytesMax:
			return bad(kerr.InvalidRecord, fmt.Sprintf("record %d exceeds max.decompressed.message.bytes (%d)", next-h.BaseOffset, p.recordBytesMax))
		case p.compacted && rec.Key == nil:
			return bad(kerr.InvalidRecord, "compacted topic cannot accept a record without key")
		case !p.logAppendTime && (p.now-rec.Timestamp > p.before || rec.Timestamp-p.now > p.after) && rec.Timestamp != -1:
			return bad(kerr.InvalidTimestamp, fmt.Sprintf("timestamp %d of record %d is outside the allowed range around %d", rec.Timestamp, next-h.BaseOffset, p.now))
		}
		next++
	}
	return nil
}

// guardProduce checks the array lengths in a Produce body before it is decoded, because kmsg
// allocates whatever length the client claims.
func guardProduce(body []byte, version int16) error {
	r := kbin.Reader{Src: body}
	flex := version >= produceFlexible
	items := 0
	count := func() int {
		n := 0
		if flex {
			n = int(r.CompactArrayLen())
		} else {
			n = int(r.ArrayLen())
		}
		items += max(n, 0)
		return n
	}
	if version >= produceBatchV2 {
		if flex {
			r.CompactNullableString()
		} else {
			r.NullableString()
		}
	}
	r.Span(2 + 4)
	for topics := count(); topics > 0 && r.Ok() && items <= produceItemsMax; topics-- {
		switch {
		case version >= produceTopicIDs:
			r.Span(16)
		case flex:
			r.CompactString()
		default:
			_ = r.String()
		}
		for parts := count(); parts > 0 && r.Ok() && items <= produceItemsMax; parts-- {
			r.Span(4)
			if flex {
				r.CompactNullableBytes()
			} else {
				r.NullableBytes()
			}
			skipTags(&r, flex)
		}
		skipTags(&r, flex)
	}
	if !r.Ok() || items > produceItemsMax {
		return fmt.Errorf("%w: %d topics and partitions", errFrameMalformed, items)
	}
	return nil
}

func skipTags(r *kbin.Reader, flex bool) {
	if !flex {
		return
	}
	for n := r.Uvarint(); n > 0 && r.Ok(); n-- {
		r.Uvarint()
		r.Span(int(r.Uvarint()))
	}
}
