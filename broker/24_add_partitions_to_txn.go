package broker

// AddPartitionsToTxn: served versions 0-5.
//
// Producers use v0-3. Brokers use v4-5, which batch transactions, can verify without adding
// (KIP-890) and require CLUSTER_ACTION.
//
// If one partition is rejected, the others return OPERATION_NOT_ATTEMPTED. Partitions of a mirror
// topic are rejected until the topic is stopped. So are those of a fenced topic, whose log would
// otherwise get a marker for every attempt of a producer.

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

// First versions that support PRODUCER_FENCED and batched transactions.
const (
	addPartitionsFenced  = 2
	addPartitionsBatched = 4
)

func (s *Server) handleAddPartitionsToTxn(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AddPartitionsToTxnRequest)
	resp := req.ResponseKind().(*kmsg.AddPartitionsToTxnResponse)
	if req.Version >= addPartitionsBatched {
		if !s.allowedCluster(r, OpClusterAction) {
			resp.ErrorCode = r.errorCode(messages.ErrClusterNotAuthorized)
			return respond(resp)
		}
		for _, t := range req.Transactions {
			rt := kmsg.NewAddPartitionsToTxnResponseTransaction()
			rt.TransactionalID = t.TransactionalID
			add := txns.Add{
				Txn:        txns.Txn(t.TransactionalID),
				Producer:   txns.Producer{ID: t.ProducerID, Epoch: t.ProducerEpoch},
				Version:    txns.V2,
				VerifyOnly: t.VerifyOnly,
			}
			for i := range t.Topics {
				add.Partitions = appendPartitions(add.Partitions, t.Topics[i].Topic, t.Topics[i].Partitions)
			}
			codes := s.addPartitionsToTxn(ctx, r, add)
			for i := range t.Topics {
				out := kmsg.NewAddPartitionsToTxnResponseTransactionTopic()
				out.Topic = t.Topics[i].Topic
				for n, p := range t.Topics[i].Partitions {
					out.Partitions = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTransactionTopicPartition{
						Partition: p,
						ErrorCode: codes[n],
					})
				}
				codes = codes[len(t.Topics[i].Partitions):]
				rt.Topics = append(rt.Topics, out)
			}
			resp.Transactions = append(resp.Transactions, rt)
		}
		return respond(resp)
	}
	add := txns.Add{
		Txn:      txns.Txn(req.TransactionalID),
		Producer: txns.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch},
	}
	for i := range req.Topics {
		add.Partitions = appendPartitions(add.Partitions, req.Topics[i].Topic, req.Topics[i].Partitions)
	}
	codes := s.addPartitionsToTxn(ctx, r, add)
	for i := range req.Topics {
		out := kmsg.NewAddPartitionsToTxnResponseTopic()
		out.Topic = req.Topics[i].Topic
		for n, p := range req.Topics[i].Partitions {
			out.Partitions = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{
				Partition: p,
				ErrorCode: codes[n],
			})
		}
		codes = codes[len(req.Topics[i].Partitions):]
		resp.Topics = append(resp.Topics, out)
	}
	return respond(resp)
}

func appendPartitions(dst []messages.TopicPartition, topic string, partitions []int32) []messages.TopicPartition {
	for _, p := range partitions {
		dst = append(dst, messages.TopicPartition{Topic: topic, Partition: p})
	}
	return dst
}

// addPartitionsToTxn validates the partitions, passes them to the transaction coordinator, and
// returns one error code per partition.
func (s *Server) addPartitionsToTxn(ctx context.Context, r *request, add txns.Add) []int16 {
	codes := make([]int16, len(add.Partitions))
	all := func(err error) []int16 {
		code := txnErrorCode(r, err, addPartitionsFenced, addPartitionsBatched)
		for i := range codes {
			codes[i] = code
		}
		return codes
	}
	client := r.version < addPartitionsBatched
	if client && !s.allowed(r, OpWrite, KindTxn, add.TransactionalID()) {
		return all(messages.ErrTxnNotAuthorized)
	}
	img := s.image()
	for i, p := range add.Partitions {
		codes[i] = r.errorCode(s.checkTxnPartition(r, img, p, client))
	}
	if slices.ContainsFunc(codes, func(code int16) bool { return code != 0 }) {
		for i := range codes {
			if codes[i] == 0 {
				codes[i] = kerr.OperationNotAttempted.Code
			}
		}
		return codes
	}
	if s.resignedCoordinator(messages.TransactionStateTopic, add.TransactionalID()) {
		return all(messages.ErrNotCoordinator)
	}
	handled := s.deps.Transactions.Handle(ctx, add)
	out, ok := handled.(*txns.Added)
	switch {
	case !ok:
		return all(errCoordinatorResponse)
	case out.Err != nil:
		return all(out.Err)
	}
	for i, err := range out.Partitions {
		codes[i] = txnErrorCode(r, err, addPartitionsFenced, addPartitionsBatched)
	}
	return codes
}

// checkTxnPartition returns an error if the partition may not be added to a transaction.
func (s *Server) checkTxnPartition(r *request, img *metadata.Image, tp messages.TopicPartition, client bool) error {
	if client && !s.allowed(r, OpWrite, KindTopic, tp.Topic) {
		return messages.ErrTopicNotAuthorized
	}
	t := img.Topic(tp.Topic)
	if t == nil {
		return messages.ErrUnknownTopicOrPartition
	}
	if _, ok := t.Partition(tp.Partition); !ok {
		return messages.ErrUnknownTopicOrPartition
	}
	if t.Mirror != "" && t.Desired != messages.DesiredStopped {
		return s.readOnlyError(t, tp.Partition)
	}
	return checkWriteFence(t)
}
