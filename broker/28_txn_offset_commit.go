package broker

// TxnOffsetCommit: served versions 0-6.
//
// v2 adds leader epochs, v3 the member and generation (KIP-447), v4 TRANSACTION_ABORTABLE, v5
// implicit AddOffsetsToTxn (KIP-890), v6 topic IDs.
//
// The offsets are stored immediately and become visible when the transaction commits.

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
)

const (
	txnCommitAbortable = 4
	txnCommitJoins     = 5
	txnCommitTopicIDs  = 6
)

func (s *Server) handleTxnOffsetCommit(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.TxnOffsetCommitRequest)
	resp := req.ResponseKind().(*kmsg.TxnOffsetCommitResponse)
	producer := txns.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}
	commit := groups.Commit{
		Sender: groups.Sender{
			Group:      req.Group,
			Generation: req.Generation,
			Member:     req.MemberID,
			Instance:   stringOrEmpty(req.InstanceID),
		},
		RetentionMillis: -1, Txn: &producer,
	}
	img := s.image()
	errs := map[[2]int]error{} // errors found so far, keyed by {topic index, partition index} in req
	for i := range req.Topics {
		t := &req.Topics[i]
		topic := s.resolveTopic(r, img, OpRead, t.Topic, t.TopicID, req.Version >= txnCommitTopicIDs)
		for n, p := range t.Partitions {
			if topic.err != nil {
				errs[[2]int{i, n}] = topic.err
				continue
			}
			commit.Positions = append(commit.Positions, groups.Position{
				Topic: topic.name, Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch,
				Metadata: stringOrEmpty(p.Metadata),
			})
		}
	}
	out, err := s.commitTxnOffsets(ctx, r, req, commit)
	stored := 0
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewTxnOffsetCommitResponseTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		for n, p := range t.Partitions {
			rejected, ok := errs[[2]int{i, n}]
			switch {
			case err != nil:
				rejected = err
			case !ok:
				rejected = out.Positions[stored]
				stored++
			}
			if errors.Is(rejected, messages.ErrStaleMemberEpoch) {
				// Report ILLEGAL_GENERATION, because producers do not understand
				// STALE_MEMBER_EPOCH.
				rejected = fmt.Errorf("%w: %w", messages.ErrIllegalGeneration, rejected)
			}
			rp := kmsg.NewTxnOffsetCommitResponseTopicPartition()
			rp.Partition = p.Partition
			rp.ErrorCode = txnErrorCode(r, rejected, 0, txnCommitAbortable)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

// commitTxnOffsets confirms with the transaction coordinator that the group's offsets partition is in the
// transaction, and then passes the commit to the group coordinator.
func (s *Server) commitTxnOffsets(
	ctx context.Context, r *request, req *kmsg.TxnOffsetCommitRequest, commit groups.Commit,
) (*groups.Committed, error) {
	if !s.allowed(r, OpWrite, KindTxn, req.TransactionalID) {
		return nil, messages.ErrTxnNotAuthorized
	}
	if !s.allowed(r, OpRead, KindGroup, req.Group) {
		return nil, messages.ErrGroupNotAuthorized
	}
	switch {
	case req.Group == "":
		return nil, fmt.Errorf("%w: empty group ID", messages.ErrInvalidGroupID)
	case len(commit.Positions) == 0:
		return &groups.Committed{}, nil
	}
	img := s.image()
	tp, err := offsetsPartition(img, req.Group)
	if err != nil {
		return nil, err
	}
	part, err := s.leaderReplica(img.Topic(tp.Topic), tp.Partition, messages.NoEpoch)
	if err != nil {
		return nil, messages.ErrNotCoordinator
	}
	add := txns.Add{
		Txn:        txns.Txn(req.TransactionalID),
		Producer:   *commit.Txn,
		Version:    txns.V2,
		Partitions: []messages.TopicPartition{tp},
	}
	add.VerifyOnly = req.Version < txnCommitJoins
	if add.VerifyOnly {
		add.Version = txns.V0
	}
	guard := part.GuardTxn(add.Producer, add.Version, 0)
	defer part.ReleaseTxn(add.Producer.ID, guard)
	commit.TxnValid = func() bool { return part.HoldsTxn(add.Producer, guard) }
	if guard != nil && !(add.VerifyOnly && s.brokerConfig(config.TransactionVerification) == "false") {
		joined := s.addToTxnWithRetry(ctx, add)
		err := joined.Err
		if err == nil && len(joined.Partitions) > 0 {
			err = joined.Partitions[0]
		}
		if err != nil {
			return nil, txnOffsetCommitError(err, add.Version)
		}
	}
	out, err := callGroupCoordinator[*groups.Committed](ctx, s, r, OpRead, commit)
	if err == nil {
		err = out.Err
	}
	if err == nil && len(out.Positions) != len(commit.Positions) {
		err = errCoordinatorResponse
	}
	return out, err
}

// txnOffsetCommitError translates a transaction coordinator's error for TxnOffsetCommit. Transient
// errors become COORDINATOR_LOAD_IN_PROGRESS, which producers retry without rediscovering the
// group coordinator.
func txnOffsetCommitError(err error, v txns.Version) error {
	if isTransientTxnError(err, v) {
		return messages.ErrCoordinatorLoading
	}
	return txnProduceError(err, true, v)
}
