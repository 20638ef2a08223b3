package broker

// AddOffsetsToTxn: served versions 0-4.
//
// It adds the group's partition of __consumer_offsets to the transaction.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

// First versions that support PRODUCER_FENCED and TRANSACTION_ABORTABLE.
const (
	addOffsetsFenced    = 2
	addOffsetsAbortable = 4
)

func (s *Server) handleAddOffsetsToTxn(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AddOffsetsToTxnRequest)
	resp := req.ResponseKind().(*kmsg.AddOffsetsToTxnResponse)
	resp.ErrorCode = txnErrorCode(r, s.addOffsetsToTxn(ctx, r, req), addOffsetsFenced, addOffsetsAbortable)
	return respond(resp)
}

func (s *Server) addOffsetsToTxn(ctx context.Context, r *request, req *kmsg.AddOffsetsToTxnRequest) error {
	if !s.allowed(r, OpWrite, KindTxn, req.TransactionalID) {
		return messages.ErrTxnNotAuthorized
	}
	if !s.allowed(r, OpRead, KindGroup, req.Group) {
		return messages.ErrGroupNotAuthorized
	}
	tp, err := offsetsPartition(s.image(), req.Group)
	if err != nil {
		// The producer retries without looking for the group's coordinator, which would create the topic.
		s.createInternalTopic(ctx, r, messages.ConsumerOffsetsTopic, config.OffsetsTopicPartitions)
		return err
	}
	out, err := callTxnCoordinator[*txns.Added](ctx, s, r, OpWrite, txns.Add{
		Txn: txns.Txn(req.TransactionalID), Producer: txns.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch},
		Partitions: []messages.TopicPartition{tp},
	})
	if err != nil {
		return err
	}
	return out.Err
}

// offsetsPartition returns the __consumer_offsets partition of a group.
func offsetsPartition(img *metadata.Image, group string) (messages.TopicPartition, error) {
	t := img.Topic(messages.ConsumerOffsetsTopic)
	if t == nil || len(t.Partitions) == 0 {
		return messages.TopicPartition{}, fmt.Errorf("%w: %s doesn't exist yet",
			messages.ErrCoordinatorNotAvailable, messages.ConsumerOffsetsTopic)
	}
	return messages.TopicPartition{
		Topic:     t.Name,
		Partition: messages.CoordinatorShard(group, int32(len(t.Partitions))),
	}, nil
}
