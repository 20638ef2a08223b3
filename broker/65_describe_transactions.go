package broker

// DescribeTransactions: served version 0 (KIP-664).
//
// The request must be sent to the transaction's coordinator. Topics that the client may not
// describe are omitted.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/txns"
)

func (s *Server) handleDescribeTransactions(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeTransactionsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeTransactionsResponse)
	for _, id := range limitRepeats(req.TransactionalIDs) {
		state := kmsg.NewDescribeTransactionsResponseTransactionState()
		state.TransactionalID = id
		out, err := s.lookUpTxn(ctx, r, id)
		state.ErrorCode = r.errorCode(err)
		if err == nil {
			s.describeTxn(r, &state, out)
		}
		resp.TransactionStates = append(resp.TransactionStates, state)
	}
	return respond(resp)
}

func (s *Server) lookUpTxn(ctx context.Context, r *request, id string) (*txns.Described, error) {
	if id == "" && s.allowed(r, OpDescribe, KindTxn, id) {
		return nil, fmt.Errorf("%w: no transactional id", messages.ErrInvalidRequest)
	}
	out, err := callTxnCoordinator[*txns.Described](ctx, s, r, OpDescribe, txns.Describe{Txn: txns.Txn(id)})
	if err == nil {
		err = out.Err
	}
	return out, err
}

func (s *Server) describeTxn(
	r *request, state *kmsg.DescribeTransactionsResponseTransactionState, out *txns.Described,
) {
	state.State = out.Status.String()
	state.TimeoutMillis = out.TimeoutMillis
	state.StartTimestamp = out.StartedMillis
	state.ProducerID = out.Producer.ID
	state.ProducerEpoch = out.Epoch
	for _, p := range out.Partitions {
		if !s.allowed(r, OpDescribe, KindTopic, p.Topic) {
			continue
		}
		if n := len(state.Topics); n == 0 || state.Topics[n-1].Topic != p.Topic {
			t := kmsg.NewDescribeTransactionsResponseTransactionStateTopic()
			t.Topic = p.Topic
			state.Topics = append(state.Topics, t)
		}
		t := &state.Topics[len(state.Topics)-1]
		t.Partitions = append(t.Partitions, p.Partition)
	}
}
