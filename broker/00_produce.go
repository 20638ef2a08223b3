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
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"kagami/internal/config"
	"kagami/internal/wakeup"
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

// produceAppendsMax limits how many partitions of one group of requests are appended concurrently.
const produceAppendsMax = 64

// produceHeldBytesMax is the size of a partition's validated batches at which they are appended.
const produceHeldBytesMax = 1 << 20

const (
	acksNone   = 0
	acksLeader = 1
	acksAll    = -1
)

// handleProduce handles r and the requests that follow it in its group.
func (s *Server) handleProduce(ctx context.Context, r *request) reply {
	ctx, cancel := context.WithTimeoutCause(ctx, clampTimeout(millis(r.body.(*kmsg.ProduceRequest).TimeoutMillis)),
		messages.ErrTimedOut)
	defer cancel()
	first := &call{request: r}
	group := append([]*call{first}, r.following...)
	targets := make([][]*produceTarget, len(group))
	for i, p := range group {
		req := p.body.(*kmsg.ProduceRequest)
		resp := req.ResponseKind().(*kmsg.ProduceResponse)
		p.reply = respond(resp)
		tx := s.prepareTxnProduce(ctx, p.request, req)
		defer tx.releaseGuards()
		targets[i] = s.produceTargets(p.request, req, resp, tx)
	}
	if err := s.produceAll(ctx, r, slices.Concat(targets...)); err != nil {
		return reply{drop: err}
	}
	for i, p := range group {
		p.reply = s.produceReply(p.request, p.reply.resp.(*kmsg.ProduceResponse), targets[i])
	}
	return first.reply
}

// produceReply completes resp with the errors of its targets.
func (s *Server) produceReply(r *request, resp *kmsg.ProduceResponse, targets []*produceTarget) reply {
	req := r.body.(*kmsg.ProduceRequest)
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
		if bad, ok := errors.AsType[*recordError](t.err); ok {
			t.resp.ErrorRecords = bad.records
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
	from  *request
	name  string          // the topic name in the request, which is empty if it uses topic IDs
	topic *metadata.Topic // nil if the topic is unknown
	req   *kmsg.ProduceRequestTopicPartition
	resp  *kmsg.ProduceResponseTopicPartition
	write persistence.ClientAppend
	err   error
}

// produceTargets looks up the topic of each partition in req, and adds an entry for the partition
// to resp. A target's err is set if the lookup or the transaction check in tx failed.
func (s *Server) produceTargets(
	r *request, req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse, tx *txnProduce,
) []*produceTarget {
	img := s.image()
	byID := req.Version >= produceTopicIDs
	var targets []*produceTarget
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewProduceResponseTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		rt.Partitions = make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		for j := range t.Partitions {
			p := &t.Partitions[j]
			rp := &rt.Partitions[j]
			at := [2]int{i, j}
			rp.Default()
			rp.Partition = p.Partition
			rp.BaseOffset = messages.NoOffset
			topic, err := lookUpTopic(img, newPartitionRef(t.Topic, t.TopicID, p.Partition, byID), byID)
			switch {
			case tx.unauthorized:
				err = messages.ErrTxnNotAuthorized
			case err != nil:
				err = s.missingTopicError(r, OpWrite, t.Topic, err)
			default:
				err = tx.errs[at]
			}
			targets = append(targets, &produceTarget{
				from:  r,
				name:  t.Topic,
				topic: topic,
				req:   p,
				resp:  rp,
				write: persistence.ClientAppend{Txn: tx.guards[at]},
				err:   err,
			})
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
func (s *Server) produceAll(ctx context.Context, r *request, targets []*produceTarget) (err error) {
	defer r.recoverPanic(&err)
	if len(targets) == 1 || !s.isCluster() {
		for i := range targets {
			s.producePartition(ctx, targets[i:i+1])
		}
		return nil
	}
	byPartition := make(map[messages.PartitionKey][]*produceTarget)
	for _, t := range targets {
		if t.err == nil {
			key := t.topic.Key(t.req.Partition)
			byPartition[key] = append(byPartition[key], t)
		}
	}
	var appends errgroup.Group
	appends.SetLimit(produceAppendsMax)
	for _, same := range byPartition {
		appends.Go(func() (err error) {
			defer r.recoverPanic(&err)
			s.producePartition(ctx, same)
			return nil
		})
	}
	return appends.Wait()
}

func (s *Server) isCluster() bool { return len(s.image().Nodes()) > 1 }

// producePartition validates the batches of one partition's targets, and appends the valid ones together.
// Recompression can enlarge them, so it keeps only about produceHeldBytesMax at a time.
func (s *Server) producePartition(ctx context.Context, targets []*produceTarget) {
	for len(targets) > 0 {
		var part Partition
		var valid []*produceTarget
		var appends []*persistence.ClientAppend
		for size := 0; len(targets) > 0 && size < produceHeldBytesMax; targets = targets[1:] {
			t := targets[0]
			if t.err != nil {
				continue
			}
			var p Partition
			if p, t.err = s.prepareAppend(ctx, t); t.err == nil {
				part = p
				valid = append(valid, t)
				appends = append(appends, &t.write)
				size = size + len(t.write.Batches)
			}
		}
		if part != nil {
			part.AppendClient(ctx, appends...)
		}
		for _, t := range valid {
			t.err = s.finishAppend(t, part)
			t.write.Batches = nil
		}
	}
}

// prepareAppend validates a target's batch, fills in target.write and returns the replica to append it to.
func (s *Server) prepareAppend(ctx context.Context, target *produceTarget) (Partition, error) {
	r := target.from
	t := target.topic
	p := target.req
	a := &target.write
	req := r.body.(*kmsg.ProduceRequest)
	part, err := s.writableReplica(ctx, r, req, t, p.Partition)
	if err != nil {
		return nil, err
	}
	rules := s.produceRules(t, r)
	records, err := rules.validateAndRecompress(p.Records, s.decompression, &r.decompressedBytes)
	if err != nil {
		if _, ok := errors.AsType[*recordError](err); ok {
			target.resp.LogStartOffset = part.State().LogStart
		}
		return nil, err
	}
	if limit := s.topicConfigInt(t, config.SegmentBytes); len(records) > limit {
		return nil, kafkaError(kerr.RecordListTooLarge, fmt.Sprintf("record batch of %d bytes, segment.bytes is %d",
			len(records), limit))
	}
	if req.Acks == acksAll {
		a.MinReplicas = s.topicConfigInt(t, config.MinInsyncReplicas)
		if mp, ok := t.Partition(p.Partition); ok && len(mp.ISR) < a.MinReplicas {
			return nil, kafkaError(kerr.NotEnoughReplicas, "")
		}
	}
	a.Batches = records
	a.LeaderEpoch = messages.NoEpoch
	a.LogAppendTime = rules.logAppendTime
	a.NowMillis = rules.now
	return part, nil
}

// finishAppend puts the result of target.write into the response, or returns the error for the client.
func (s *Server) finishAppend(target *produceTarget, part Partition) error {
	t := target.topic
	partition := target.req.Partition
	rp := target.resp
	a := &target.write
	appendTime := int64(-1)
	if a.LogAppendTime {
		appendTime = a.NowMillis
	}
	var dup *persistence.DuplicateError
	switch err := a.Err; {
	case errors.As(err, &dup):
		// For a duplicate, Kafka returns the original timestamp regardless of message.timestamp.type.
		a.FirstOffset = dup.FirstOffset
		appendTime = dup.Timestamp
	case errors.Is(err, messages.ErrReadOnlyTopic) && s.leadershipMoving(t, partition):
		return fmt.Errorf("leadership of %s partition %d is moving: %w", t.Name, partition, messages.ErrNotLeader)
	case errors.Is(err, messages.ErrReadOnlyTopic):
		return s.readOnlyError(t, partition)
	case errors.Is(err, persistence.ErrOutOfOrderSequence), errors.Is(err, persistence.ErrInvalidProducerEpoch),
		errors.Is(err, persistence.ErrInvalidTxnState):
		rp.LogStartOffset = part.State().LogStart
		return err
	case err != nil:
		return err
	}
	rp.BaseOffset = a.FirstOffset
	rp.LogAppendTime = appendTime
	rp.LogStartOffset = part.State().LogStart
	return nil
}

// writableReplica returns the leader replica of a partition if the client may write to it.
func (s *Server) writableReplica(
	ctx context.Context, r *request, req *kmsg.ProduceRequest, t *metadata.Topic, partition int32,
) (Partition, error) {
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
		return kafkaError(kerr.UnsupportedForMessageFormat,
			"Produce version 3 or later with record batch magic 2 is required")
	case messages.IsInternalTopic(t.Name):
		return kafkaError(kerr.InvalidTopicException, "clients may not write to internal topic "+t.Name)
	default:
		return checkWriteFence(t)
	}
}

// checkWriteFence returns an error if a switchover has fenced the topic, or it has moved to a target.
func checkWriteFence(t *metadata.Topic) error {
	switch {
	case !t.Move.IsZero():
		return fmt.Errorf("%w: topic %s has moved to the target cluster %s; write to it there",
			messages.ErrReadOnlyTopic, t.Name, t.Move.ClusterID)
	case t.IsWriteFenced():
		return fmt.Errorf("%w: topic %s is fenced (%s); deleting its config %s allows writes, but this cluster lacks "+
			"what was written elsewhere meanwhile",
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
	cancel := part.Watch(func() { wakeup.Send(changed) })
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
			return fmt.Errorf("the state of %s partition %d in mirror %s has not been loaded yet: %w",
				t.Name, partition, t.Mirror, context.Cause(ctx))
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
	return fmt.Errorf("%w: topic %s partition %d belongs to mirror %s and is %s; write to the mirror's source, "+
		"or fail over and wait until it is %s",
		messages.ErrReadOnlyTopic, t.Name, partition, t.Mirror, state, messages.StateStopped)
}

func addProduceLeaderHint(rp *kmsg.ProduceResponseTopicPartition, t *metadata.Topic, hints map[messages.NodeID]bool) {
	if t == nil || rp.ErrorCode != kerr.NotLeaderForPartition.Code {
		return
	}
	if p, ok := t.Partition(rp.Partition); ok {
		rp.CurrentLeader.LeaderID = int32(p.Leader)
		rp.CurrentLeader.LeaderEpoch = p.LeaderEpoch
		hints[p.Leader] = true
	}
}

func (s *Server) addLeaderHintNodes(r *request, resp *kmsg.ProduceResponse, hints map[messages.NodeID]bool) {
	if resp.Version < produceLeaderHints {
		return
	}
	for id := range hints {
		if address, ok := s.addressOf(s.image().Node(id), r.listener); ok {
			resp.Brokers = append(resp.Brokers, kmsg.ProduceResponseBroker(address))
		}
	}
}
