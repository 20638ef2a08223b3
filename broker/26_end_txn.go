package broker

// EndTxn: served versions 0-5.
//
// v2 adds PRODUCER_FENCED and v4 TRANSACTION_ABORTABLE. v5 bumps the producer epoch after every
// transaction and returns it (KIP-890).
//
// The response is sent once the decision is stored. Markers are written asynchronously.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/txns"
)

const (
	endTxnFenced    = 2
	endTxnAbortable = 4
	endTxnBumps     = 5
)

func (s *Server) handleEndTxn(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.EndTxnRequest)
	resp := req.ResponseKind().(*kmsg.EndTxnResponse)
	end := txns.End{
		Txn:      txns.Txn(req.TransactionalID),
		Producer: txns.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch},
		Commit:   req.Commit,
	}
	if req.Version >= endTxnBumps {
		end.Version = txns.V2
	}
	out, err := callTxnCoordinator[*txns.Ended](ctx, s, r, OpWrite, end)
	if err == nil {
		err = out.Err
	}
	resp.ErrorCode = txnErrorCode(r, err, endTxnFenced, endTxnAbortable)
	if err == nil {
		resp.ProducerID = out.Producer.ID
		resp.ProducerEpoch = out.Epoch
	}
	return respond(resp)
}
