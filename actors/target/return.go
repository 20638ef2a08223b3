package target

// This file carries out the actions that only a return has.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/targets"
	"kagami/messages/txns"
	"kagami/persistence"
)

// The requests that nodes send each other to end the writes to the topics of a return.
const (
	settleCall    guest.LeaderCall[settleRequest, settled]           = "target.settle"
	pendingCall   bus.Method[guest.AfterMetadata[[]string], []int64] = "target.pending-producers"
	abortTxnsCall bus.Method[guest.AfterMetadata[[]int64], struct{}] = "target.abort-transactions"
)

// Transactions is this node's transaction coordinator.
type Transactions interface {
	List(context.Context) ([]txns.Listed, error)
	Handle(context.Context, txns.Request) txns.Response
}

// executeForReturn allows as much time as a plan has, because these actions cover all partitions, groups or ACLs.
func (r *run) executeForReturn(ctx context.Context, action feed.Action) {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	switch a := action.(type) {
	case *feed.CheckReturn:
		a.Err = r.checkReturn(ctx, a)
	case *feed.SettleLogs:
		a.Err = r.settleLogs(ctx, a)
	case *feed.CopyGroups:
		a.Err = r.copyGroups(ctx, a)
	case *feed.Inspect:
		a.Err = r.inspect(ctx, a)
	case *feed.CopyAccess:
		a.Err = r.copyAccess(ctx, a)
	}
}

// transitionOf names the fault points around an action of a return, or returns "".
func transitionOf(action feed.Action) string {
	switch a := action.(type) {
	case *feed.StoreLineages:
		return "lineage"
	case *feed.Unlock:
		return "unlock"
	case *feed.Store:
		isStaged := func(t messages.TargetTopic) bool { return t.Stage != messages.TargetFed }
		switch c := a.Change; {
		case c.Phase.Ended():
			return "restored"
		case c.Return != nil && c.Return.Fence:
			return "fence"
		case c.Return != nil && c.Return.Commits != 0:
			return "commits"
		case c.Return != nil && c.Return.Leave:
			return "leave"
		case c.Return != nil:
			return "release"
		case !slices.ContainsFunc(c.Topics, isStaged):
			return "prepared"
		}
	}
	return ""
}

// ignoreDeniedOriginals lets a return do without [messages.OriginalsGroup], which only a promotion needs.
func ignoreDeniedOriginals(t messages.Target, err error) error {
	if t.Return != nil && errors.Is(err, targets.ErrGroupDenied) {
		return nil
	}
	return err
}

func (r *run) inspect(ctx context.Context, a *feed.Inspect) error {
	var leaders []kraft.Replica
	for _, p := range a.Partitions {
		leaders = append(leaders, p.Leader)
	}
	offsets, err := r.conn.Cluster.Offsets(ctx, leaders)
	if err != nil {
		return err
	}

	errs := make([]error, len(leaders))
	parallel.For(len(leaders), parallelAdoptions, func(i int) {
		read := func(offset int64, maxBytes int32) ([]byte, error) {
			return r.conn.Cluster.Read(ctx, leaders[i], offset, maxBytes)
		}
		o := offsets[leaders[i].TopicPartition]
		errs[i] = a.Partitions[i].With(feed.HostLog{Start: o.Start, End: o.End, Read: read})
	})
	return cmp.Or(errs...)
}

func (r *run) settleLogs(ctx context.Context, a *feed.SettleLogs) error {
	if len(a.Abort) > 0 {
		_, err := guest.OnCoordinators(ctx, r.node, abortTxnsCall, messages.TransactionStateTopic, a.Abort)
		if err != nil {
			return err
		}
	}

	requests := make([]settleRequest, len(a.Partitions))
	for i, tp := range a.Partitions {
		requests[i] = settleRequest{
			PartitionRequest: guest.PartitionRequest{TopicPartition: tp},
			End:              messages.NoOffset,
		}
		if a.Earlier != nil {
			requests[i].End = a.Earlier[tp]
		}
	}

	a.Ends = map[messages.TopicPartition]int64{}
	for i, res := range guest.OnLeaders(ctx, r.node, settleCall, nil, requests) {
		if res.Err != nil {
			return res.Err
		}
		a.Ends[a.Partitions[i]] = res.Value.End
		a.Open = append(a.Open, res.Value.OpenProducers...)
	}

	// The markers of a transaction reach its partitions in any order, and it need not have records in these.
	topics := guest.Names(r.node.Store.Image().TopicsOf(r.stored()))
	pending, err := guest.OnCoordinators(ctx, r.node, pendingCall, messages.ConsumerOffsetsTopic, topics)
	a.Open = slices.Compact(slices.Sorted(slices.Values(slices.Concat(append(pending, a.Open)...))))
	return err
}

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
		return state, fmt.Errorf("%s has lost records on this cluster since it was copied; remove the return",
			req.TopicPartition)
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
			return state, fmt.Errorf("%s accepted records on this cluster after its write fence was removed; "+
				"remove the return", req.TopicPartition)
		}
		offset = h.LastOffset() + 1
	}
	return state, nil
}

// abortTransactions aborts the open transactions of the given producers that this node coordinates.
// It fences each producer as a new instance of its application would. The coordinator then aborts the
// transaction in all of its partitions, including those outside the return.
func (s *Service) abortTransactions(ctx context.Context, producers []int64) (struct{}, error) {
	listed, err := s.config.Transactions.List(ctx)
	for _, t := range listed {
		if t.Status == txns.Ongoing && slices.Contains(producers, t.ProducerID) {
			// Ignore the response, which is CONCURRENT_TRANSACTIONS until the markers are written. The
			// caller polls the partitions until their transactions have ended.
			s.config.Transactions.Handle(ctx, txns.Init{
				Txn:           txns.Txn(t.ID),
				TimeoutMillis: 1000,
				Producer:      txns.None(),
			})
		}
	}
	return struct{}{}, err
}
