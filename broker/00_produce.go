package broker

// Produce: served versions 3-13. Versions 0-2 are advertised but return an error for each
// partition, because librdkafka disables compression if the minimum version is not 0 (KAFKA-18659).
//
// v5 adds the log start offset, v7 zstd, v8 error messages, v10 leader hints (KIP-951), v11
// TRANSACTION_ABORTABLE, v12 implicit AddPartitionsToTxn (KIP-890), v13 topic IDs (KIP-516).
//
// Every acks setting waits until the append is committed to the journal, Kagami's replication log.
// With acks=0 there is no response, so an error closes the connection.
//
// Each partition must carry exactly one batch, which produce_validation.go checks. A mirror
// partition that is not STOPPED returns POLICY_VIOLATION with a message that starts with
// READ_ONLY_TOPIC.

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// First Produce versions that support each feature.
const (
	produceBatchV2     = 3
	produceZstd        = 7
	produceLeaderHints = 10
	produceTopicIDs    = 13
)

// produceAppendsMax limits how many partitions of one request are appended concurrently.
const produceAppendsMax = 64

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
	tx := s.prepareTxnProduce(ctx, r, req)
	defer tx.releaseGuards()
	targets := s.produceTargets(r, req, resp, tx)
	if err := s.produceAll(ctx, r, req, targets); err != nil {
		return reply{drop: err}
	}
	hints := map[messages.NodeID]bool{}
	var failed error
	for _, t := range targets {
		if t.err == nil {
			continue
		}
		if failed == nil {
			failed = fmt.Errorf("topic %.249q partition %d: %w", t.name, t.req.Partition, t.err)
		}
		t.resp.ErrorCode, t.resp.ErrorMessage = r.errorCode(t.err), errorText(t.err)
		if bad, ok := errors.AsType[*recordError](t.err); ok && bad.index >= 0 {
			t.resp.ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{{RelativeOffset: bad.index, ErrorMessage: errorText(bad.err)}}
		}
		addProduceLeaderHint(t.resp, t.topic, hints)
	}
	s.traffic.recordProduce(req, resp)
	if req.Acks == acksNone {
		if failed != nil {
			return reply{drop: failed}
		}
		return reply{silent: true}
	}
	s.addLeaderHintNodes(r, resp, hints)
	return respond(resp)
}

// produceTarget is one partition entry of a Produce request, with its result.
type produceTarget struct {
	name  string          // the topic name in the request, which is empty if it uses topic IDs
	topic *metadata.Topic // nil if the topic is unknown
	req   *kmsg.ProduceRequestTopicPartition
	resp  *kmsg.ProduceResponseTopicPartition
	guard *persistence.TxnGuard
	err   error
}

// produceTargets looks up the topic of each partition in req, and adds an entry for the partition
// to resp. A target's err is set if the lookup or the transaction check in tx failed.
func (s *Server) produceTargets(r *request, req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse, tx *txnProduce) []*produceTarget {
	img, byID := s.image(), req.Version >= produceTopicIDs
	var targets []*produceTarget
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewProduceResponseTopic()
		rt.Topic, rt.TopicID = t.Topic, t.TopicID
		rt.Partitions = make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		for j := range t.Partitions {
			p, rp, at := &t.Partitions[j], &rt.Partitions[j], [2]int{i, j}
			rp.Default()
			rp.Partition, rp.BaseOffset = p.Partition, messages.NoOffset
			topic, err := lookUpTopic(img, newPartitionRef(t.Topic, t.TopicID, p.Partition, byID), byID)
			switch {
			case tx.unauthorized:
				err = messages.ErrTxnNotAuthorized
			case err != nil:
				err = s.missingTopicError(r, OpWrite, t.Topic, err)
			default:
				err = tx.errs[at]
			}
			targets = append(targets, &produceTarget{name: t.Topic, topic: topic, req: p, resp: rp, guard: tx.guards[at], err: err})
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return targets
}

// produceAll appends the batch of each target that has no error yet, and stores the result in that
// target. It returns an error only if an append panicked.
//
// In a multi-node cluster an append mostly waits for replication, so different partitions are
// appended concurrently. On a single node they are appended one by one, because starting goroutines
// would cost more than it saves.
func (s *Server) produceAll(ctx context.Context, r *request, req *kmsg.ProduceRequest, targets []*produceTarget) error {
	inOrder := func(targets []*produceTarget) (err error) {
		defer r.recoverPanic(&err)
		for _, t := range targets {
			if t.err == nil {
				t.err = s.producePartition(ctx, r, req, t)
			}
		}
		return nil
	}
	if len(targets) == 1 || len(s.image().Nodes()) == 1 {
		return inOrder(targets)
	}
	byPartition := make(map[messages.TopicPartition][]*produceTarget) // a request may repeat a partition
	for _, t := range targets {
		if t.err == nil {
			tp := messages.TopicPartition{Topic: t.topic.Name, Partition: t.req.Partition}
			byPartition[tp] = append(byPartition[tp], t)
		}
	}
	var appends errgroup.Group
	appends.SetLimit(produceAppendsMax)
	for _, same := range byPartition {
		appends.Go(func() error { return inOrder(same) })
	}
	return appends.Wait()
}

// producePartition validates and appends the batch for one partition.
func (s *Server) producePartition(ctx context.Context, r *request, req *kmsg.ProduceRequest, target *produceTarget) error {
	t, p, rp := target.topic, target.req, target.resp
	part, err := s.writableReplica(ctx, r, req, t, p.Partition)
	if err != nil {
		return err
	}
	rules := s.produceRules(t, req.Version)
	records, err := rules.validateAndRecompress(p.Records, s.decompression, &r.decompressedBytes)
	if err != nil {
		if _, ok := errors.AsType[*recordError](err); ok {
			rp.LogStartOffset = part.State().LogStart
		}
		return err
	}
	if len(records) > s.topicConfigInt(t, config.SegmentBytes) {
		return kafkaError(kerr.RecordListTooLarge, fmt.Sprintf("record batch of %d bytes, segment.bytes is %d", len(records), s.topicConfigInt(t, config.SegmentBytes)))
	}
	opts := persistence.ClientAppend{LeaderEpoch: messages.NoEpoch, LogAppendTime: rules.logAppendTime, NowMillis: rules.now, Txn: target.guard}
	if req.Acks == acksAll {
		opts.MinReplicas = s.topicConfigInt(t, config.MinInsyncReplicas)
		if mp, ok := t.Partition(p.Partition); ok && len(mp.ISR) < opts.MinReplicas {
			return kafkaError(kerr.NotEnoughReplicas, "")
		}
	}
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
		rp.LogAppendTime = dup.Timestamp // for a duplicate, Kafka returns the original timestamp regardless of message.timestamp.type
	}
	return nil
}

// writableReplica returns the leader replica of a partition if the client may write to it.
func (s *Server) writableReplica(ctx context.Context, r *request, req *kmsg.ProduceRequest, t *metadata.Topic, partition int32) (Partition, error) {
	if err := s.checkProduce(r, req, t); err != nil {
		return nil, err
	}
	part, err := s.leaderReplica(t, partition, messages.NoEpoch)
	if err != nil {
		return nil, err
	}
	return part, s.awaitWritable(ctx, t, partition, part)
}

func (s *Server) checkProduce(r *request, req *kmsg.ProduceRequest, t *metadata.Topic) error {
	switch {
	case !s.allowed(r, OpWrite, KindTopic, t.Name):
		// Leave the topic's name out of the error, because a client that sent only the topic ID is
		// not authorized to learn the name.
		if !s.allowed(r, OpDescribe, KindTopic, t.Name) {
			return messages.ErrTopicNotAuthorized
		}
		return r.denied(OpWrite, KindTopic, t.Name)
	case req.Acks < acksAll || req.Acks > acksLeader:
		return kafkaError(kerr.InvalidRequiredAcks, "")
	case req.Version < produceBatchV2:
		return kafkaError(kerr.UnsupportedForMessageFormat, "Produce version 3 or later with record batch magic 2 is required")
	case messages.IsInternalTopic(t.Name):
		return kafkaError(kerr.InvalidTopicException, "clients may not write to internal topic "+t.Name)
	case t.Configs[config.MirrorWriteFence] != "":
		return fmt.Errorf("%w: topic %s is fenced (%s); delete its config %s to allow writes",
			messages.ErrReadOnlyTopic, t.Name, t.Configs[config.MirrorWriteFence], config.MirrorWriteFence)
	default:
		return nil
	}
}

// awaitWritable returns nil once the partition accepts client writes.
//
// During a leadership change, even a stopped (failed-over) mirror partition is briefly read-only.
// Producers treat the read-only error as fatal, so the request waits for the change to finish. If
// the wait times out, the producer gets a retriable error.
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
		if _, err := s.leaderReplica(t, partition, messages.NoEpoch); err != nil {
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

// leadershipMoving reports whether a read-only partition should be writable, because its topic is
// not mirrored or has been stopped (failed over). In that case the partition is read-only merely
// because this node is gaining or losing its leadership.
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

func addProduceLeaderHint(rp *kmsg.ProduceResponseTopicPartition, t *metadata.Topic, hints map[messages.NodeID]bool) {
	if t == nil || rp.ErrorCode != kerr.NotLeaderForPartition.Code {
		return
	}
	if p, ok := t.Partition(rp.Partition); ok {
		rp.CurrentLeader.LeaderID, rp.CurrentLeader.LeaderEpoch = int32(p.Leader), p.LeaderEpoch
		hints[p.Leader] = true
	}
}

func (s *Server) addLeaderHintNodes(r *request, resp *kmsg.ProduceResponse, hints map[messages.NodeID]bool) {
	if resp.Version < produceLeaderHints {
		return
	}
	for id := range hints {
		n := s.image().Node(id)
		if e, ok := s.endpointOf(n, r.listener); ok {
			resp.Brokers = append(resp.Brokers, kmsg.ProduceResponseBroker{NodeID: int32(id), Host: e.Host, Port: e.Port, Rack: nilIfEmpty(n.Rack)})
		}
	}
}
