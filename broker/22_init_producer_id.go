package broker

// InitProducerId: served versions 0-5.
//
// v3 adds the producer's current ID and epoch (KIP-360), and v4 PRODUCER_FENCED. v6 (KIP-939) is
// unreleased in Kafka and not supported.
//
// Requests with a transactional ID go to the transaction coordinator. All others get a new
// producer ID with epoch 0.

import (
	"context"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/txns"
)

// producerIDBlock is the number of IDs that a node reserves at a time, as in Kafka.
const producerIDBlock = 1000

// producerIDs is this node's reserved block of producer IDs. mu is held while the node reserves the
// next block, so that concurrent requests share one new block.
type producerIDs struct {
	mu   sync.Mutex
	next int64
	end  int64
}

func (s *Server) handleInitProducerID(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.InitProducerIDRequest)
	resp := req.ResponseKind().(*kmsg.InitProducerIDResponse)
	if req.TransactionalID != nil {
		p, err := s.initTxn(ctx, r, req)
		resp.ErrorCode = txnErrorCode(r, err, initProducerFenced, 0)
		resp.ProducerID = p.ID
		resp.ProducerEpoch = p.Epoch
		return respond(resp)
	}
	id, err := s.newProducerID(ctx, r)
	if err != nil {
		resp.ErrorCode = r.errorCode(err)
		resp.ProducerID = -1
		resp.ProducerEpoch = -1
		return respond(resp)
	}
	resp.ProducerID = id
	resp.ProducerEpoch = 0
	return respond(resp)
}

func (s *Server) initTxn(ctx context.Context, r *request, req *kmsg.InitProducerIDRequest) (txns.Producer, error) {
	p := txns.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}
	switch {
	case !s.allowed(r, OpWrite, KindTxn, *req.TransactionalID):
		return txns.None(), messages.ErrTxnNotAuthorized
	case *req.TransactionalID == "":
		return txns.None(), fmt.Errorf("%w: empty transactional id", messages.ErrInvalidRequest)
	case (p.ID == txns.NoProducer) != (p.Epoch == txns.NoEpoch):
		return txns.None(), fmt.Errorf("%w: producer %d with epoch %d", messages.ErrInvalidRequest, p.ID, p.Epoch)
	}
	out, err := callTxnCoordinator[*txns.Initialized](ctx, s, r, OpWrite, txns.Init{
		Txn:           txns.Txn(*req.TransactionalID),
		TimeoutMillis: req.TransactionTimeoutMillis,
		Producer:      p,
	})
	if err == nil {
		err = out.Err
	}
	if err != nil {
		return txns.None(), err
	}
	return out.Producer, nil
}

// initProducerFenced is the first version that supports PRODUCER_FENCED.
const initProducerFenced = 4

func (s *Server) newProducerID(ctx context.Context, r *request) (int64, error) {
	if !s.allowedCluster(r, OpIdempotentWrite) && !s.allowedAny(r, OpWrite, KindTopic) {
		return 0, messages.ErrClusterNotAuthorized
	}
	s.pids.mu.Lock()
	defer s.pids.mu.Unlock()
	if s.pids.next == s.pids.end {
		out := s.submitToController(ctx, r, 0, messages.AllocateProducerIDs{Count: producerIDBlock})
		switch {
		case out.Err != nil:
			// Kafka sends this error while it has no block. Many Java producers fail on the controller's own errors.
			r.errorCode(out.Err)
			return 0, fmt.Errorf("%w: no producer id is available", messages.ErrCoordinatorLoading)
		case len(out.Items) != 1:
			return 0, fmt.Errorf("allocate producer ids: controller returned %d items", len(out.Items))
		case out.Items[0].Err != nil:
			return 0, out.Items[0].Err
		case out.Items[0].Count <= 0:
			return 0, fmt.Errorf("allocate producer ids: invalid block size %d", out.Items[0].Count)
		}
		s.pids.next = out.Items[0].FirstProducerID
		s.pids.end = s.pids.next + int64(out.Items[0].Count)
	}
	id := s.pids.next
	s.pids.next++
	return id, nil
}
