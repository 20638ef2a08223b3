package target

// This file carries out the actions that raise the producer epochs of the target's transaction coordinator.

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"kagami/fsm/feed"
	"kagami/internal/parallel"
	"kagami/messages"
)

// parallelRaises limits the transactional IDs whose epochs are raised at once.
const parallelRaises = 32

func (r *run) readEpochs(ctx context.Context, a *feed.ReadEpochs) (err error) {
	cluster := r.conn.Cluster
	a.Logged, err = cluster.LoggedProducers(ctx, a.Hosts)
	if err != nil || len(a.Logged) == 0 {
		return err
	}
	a.IDs, err = cluster.TransactionalIDsOf(ctx, slices.Collect(maps.Keys(a.Logged)))
	if err == nil && len(a.IDs) < len(a.Logged) {
		a.Hidden, err = cluster.HidesTransactionalIDs(ctx, a.Hosts[0].Broker)
	}
	return err
}

// raiseEpochs outlasts ctx, because a failover does not wait for it and may end the feed meanwhile.
func (r *run) raiseEpochs(ctx context.Context, a *feed.RaiseEpochs) {
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), actionTimeout, messages.ErrTimedOut)
	defer cancel()
	a.Errs = make([]error, len(a.IDs))
	parallel.For(len(a.IDs), parallelRaises, func(i int) {
		id := a.IDs[i]
		epoch := a.Logged[id.ProducerID].Epoch
		a.Errs[i] = r.conn.Cluster.RaiseEpoch(ctx, id, epoch)
		if a.Errs[i] == nil {
			r.log.Info("raised a producer epoch that the target had lost", zap.String("transactional_id", id.Name),
				zap.Int16("from", id.Epoch), zap.Int16("to", epoch))
		}
	})
}
