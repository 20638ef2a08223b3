package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages"
	"kagami/messages/txns"
)

// Transactions gives access to the transaction coordinators. Only Join reaches other nodes.
type Transactions interface {
	// Handle sends req to the local coordinator of its transactional ID and returns the matching
	// response type. Errors such as ErrNotCoordinator are returned inside the response.
	Handle(ctx context.Context, req txns.Request) txns.Response
	// Join adds partitions to a transaction, or verifies that they are in it, wherever
	// its coordinator is.
	Join(ctx context.Context, req txns.Add) *txns.Added
	// List returns the transactions that this node coordinates, in any order.
	List(ctx context.Context) ([]txns.Listed, error)
	// WriteMarkers appends markers to partitions that this node leads. It returns one error per
	// partition, in order.
	WriteMarkers(ctx context.Context, markers []txns.Marker) []error
}

// callTxnCoordinator authorizes op on the transactional ID and sends req to its coordinator. A is
// the response type that matches req.
func callTxnCoordinator[A txns.Response](
	ctx context.Context, s *Server, r *request, op Operation, req txns.Request,
) (A, error) {
	var a txns.Response
	switch {
	case !s.allowed(r, op, KindTxn, req.TransactionalID()):
		a = txns.ErrorResponse(req, r.denied(op, KindTxn, req.TransactionalID()))
	case s.resignedCoordinator(messages.TransactionStateTopic, req.TransactionalID()):
		a = txns.ErrorResponse(req, messages.ErrNotCoordinator)
	default:
		a = s.deps.Transactions.Handle(ctx, req)
	}
	out, ok := a.(A)
	if !ok {
		return out, fmt.Errorf("%w: %T for %T", errCoordinatorResponse, a, req)
	}
	return out, nil
}

// txnErrorCode returns the Kafka error code for err, replacing codes that the client does not
// know. Request versions below fencedSince get INVALID_PRODUCER_EPOCH instead of PRODUCER_FENCED,
// and those below abortableSince get INVALID_TXN_STATE instead of TRANSACTION_ABORTABLE.
func txnErrorCode(r *request, err error, fencedSince, abortableSince int16) int16 {
	switch code := r.errorCode(err); {
	case code == kerr.ProducerFenced.Code && r.version < fencedSince:
		return kerr.InvalidProducerEpoch.Code
	case code == kerr.TransactionAbortable.Code && r.version < abortableSince:
		return kerr.InvalidTxnState.Code
	default:
		return code
	}
}

// isTransientTxnError reports whether err is a temporary transaction coordinator error, which the
// caller must replace with an error that producers retry. CONCURRENT_TRANSACTIONS is excluded for
// KIP-890 clients, because they retry it by themselves.
func isTransientTxnError(err error, v txns.Version) bool {
	isUnavailable := errors.Is(err, messages.ErrNotCoordinator) || errors.Is(err, messages.ErrCoordinatorLoading) ||
		errors.Is(err, messages.ErrCoordinatorNotAvailable) || errors.Is(err, messages.ErrTimedOut)
	return isUnavailable || (errors.Is(err, messages.ErrConcurrentTransactions) && !v.Bumps())
}
