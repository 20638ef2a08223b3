package mirroring

import (
	"context"
	"time"

	"go.uber.org/zap"

	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/messages"
)

// progressActor is the actor RPC name under which a node serves its table.
const progressActor = "progress"

// trackProgress loads the table. Until stop is called, it keeps the table current and
// logs stalled partitions. stop saves the table once more.
func (n *Node) trackProgress(ctx context.Context) (stop func()) {
	n.Partitions.LoadProgress(n.config.ProgressFile)
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		var stalled map[string]bool
		for failing := false; ; {
			last := ctx.Err() != nil
			interval := n.Partitions.ProgressInterval()
			peers := n.peerProgress(ctx, interval)
			err := n.Partitions.SaveProgress(n.config.ProgressFile, n.config.Store.Image(), peers)
			if err != nil && !failing {
				n.config.Log.Warn("cannot save mirror progress", zap.Error(err))
			}
			if failing = err != nil; last {
				return
			}
			stalled = n.logStalls(stalled)
			_ = n.config.Clock.Sleep(ctx, interval) // after a cancellation the loop saves once more
		}
	}()
	return func() { cancel(); <-done }
}

// peerProgress merges the tables of the peers that respond within the timeout.
func (n *Node) peerProgress(ctx context.Context, timeout time.Duration) partition.ProgressTable {
	t, image := partition.ProgressTable{}, n.config.Store.Image()
	for _, peer := range image.Nodes() {
		if peer.ID == n.config.Node || len(image.Mirrors()) == 0 || ctx.Err() != nil {
			continue
		}
		request, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
		encoded, err := bus.NewActorRPC(n.config.Bus).Request(request, peer.ID, progressActor, nil)
		cancel()
		if err == nil {
			err = t.Merge(encoded)
		}
		if err != nil {
			n.config.Log.Debug("no mirror progress from a peer", zap.Int32("peer", int32(peer.ID)), zap.Error(err))
		}
	}
	return t
}
