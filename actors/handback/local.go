package handback

// This file has the work that needs a local replica or coordinator, and so may run on another node
// than the handback.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kagami/actors/guest"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
)

// settleRequest asks for the log end and the open transactions of a local partition that rejects
// writes. Unless End is NoOffset, the request fails if the log ends before End or has records other
// than markers from End on.
type settleRequest struct {
	guest.PartitionRequest
	End int64
}

type settled struct {
	End           int64
	OpenProducers []int64 // producers with an open transaction
}

func settle(ctx context.Context, r *replica.Replica, _ *kraft.Cluster, req settleRequest) (settled, error) {
	if err := r.ConfirmWriteFence(ctx); err != nil {
		return settled{}, err
	}
	// Read the transactions before the log end. If none is open, the end then includes their markers.
	var state settled
	for _, open := range r.Log().OpenTransactions() {
		state.OpenProducers = append(state.OpenProducers, open.ProducerID)
	}
	state.End = r.Log().End()
	if req.End > state.End {
		return state, fmt.Errorf("%s has lost records on this cluster since it was copied; abort the handback", req.TopicPartition)
	}
	// Only transaction markers may follow req.End. They end transactions whose records this partition
	// has rejected.
	for offset := req.End; offset >= 0 && offset < state.End; {
		b, err := persistence.ReadBatches(r.Log(), offset, 1, state.End)
		h, invalid := batch.ParseHeader(b)
		if err = cmp.Or(err, invalid); err != nil {
			return state, err
		}
		if !h.IsControl() {
			return state, fmt.Errorf("%s accepted records on this cluster after its write fence was removed; abort the handback", req.TopicPartition)
		}
		offset = h.LastOffset() + 1
	}
	return state, nil
}

// abortTransactions aborts the open transactions of the given producers that this node coordinates.
// It fences each producer as a new instance of its application would. The coordinator then aborts the
// transaction in all of its partitions, including those outside the handback.
func (s *Service) abortTransactions(ctx context.Context, producers []int64) (struct{}, error) {
	listed, err := s.Transactions.List(ctx)
	for _, t := range listed {
		if t.Status == txns.Ongoing && slices.Contains(producers, t.ProducerID) {
			// Ignore the response, which is CONCURRENT_TRANSACTIONS until the markers are written. The
			// caller polls the partitions until their transactions have ended.
			s.Transactions.Handle(ctx, txns.Init{Txn: txns.Txn(t.ID), TimeoutMillis: 1000, Producer: txns.None()})
		}
	}
	return struct{}{}, err
}
