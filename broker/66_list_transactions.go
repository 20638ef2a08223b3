package broker

// ListTransactions: served versions 0-2 (KIP-664).
//
// Each node lists the transactions that it coordinates. v1 adds a duration filter (KIP-994), and
// v2 an RE2 pattern for the transactional ID (KIP-1152).

import (
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/txns"
)

// listTransactionsPattern is the first version that can filter transactional IDs by a regular
// expression.
const listTransactionsPattern = 2

func (s *Server) handleListTransactions(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ListTransactionsRequest)
	resp := req.ResponseKind().(*kmsg.ListTransactionsResponse)
	states := map[txns.Status]bool{}
	ids := make(map[int64]bool)
	for _, name := range req.StateFilters {
		if status, ok := txns.StatusOf(name); ok {
			states[status] = true
		} else {
			resp.UnknownStateFilters = append(resp.UnknownStateFilters, name)
		}
	}
	for _, id := range req.ProducerIDFilters {
		ids[id] = true
	}
	matches, err := compileTxnIDFilter(req)
	var list []txns.Listed
	if err == nil {
		list, err = s.deps.Transactions.List(ctx)
	}
	resp.ErrorCode = r.errorCode(err)
	if err != nil {
		return respond(resp)
	}
	slices.SortFunc(list, func(a, b txns.Listed) int { return strings.Compare(a.ID, b.ID) })
	now := s.clock.Now().UnixMilli()
	for _, l := range list {
		long := req.DurationFilterMillis < 0 || now-l.StartedMillis > req.DurationFilterMillis
		switch {
		case len(req.StateFilters) > 0 && !states[l.Status]:
		case len(req.ProducerIDFilters) > 0 && !ids[l.ProducerID]:
		case !long, !matches(l.ID), !s.allowed(r, OpDescribe, KindTxn, l.ID):
		default:
			t := kmsg.NewListTransactionsResponseTransactionState()
			t.TransactionalID = l.ID
			t.ProducerID = l.ProducerID
			t.TransactionState = l.Status.String()
			resp.TransactionStates = append(resp.TransactionStates, t)
		}
	}
	return respond(resp)
}

func compileTxnIDFilter(req *kmsg.ListTransactionsRequest) (func(id string) bool, error) {
	text := stringOrEmpty(req.TransactionalIDPattern)
	if req.Version < listTransactionsPattern || text == "" {
		return func(string) bool { return true }, nil
	}
	p, err := messages.CompileClientPattern(text)
	if err != nil {
		return nil, err
	}
	return p.MatchString, nil
}
