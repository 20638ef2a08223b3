package mirrorservice

import (
	"context"
	"time"

	"go.uber.org/zap"

	"kagami/actors/partition"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// trackProgress loads the saved table of how far each mirror partition has been copied. It then
// periodically merges in the other nodes' tables, saves the result and logs stalled mirrors. The
// returned function saves one last time and ends the tracking.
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
			peers := n.collectPeerProgress(ctx, interval)
			err := n.Partitions.SaveProgress(n.config.ProgressFile, n.config.Store.Image(), peers)
			if err != nil && !failing {
				n.config.Log.Warn("cannot save the mirror progress file; lag and RPO may be outdated after a restart",
					zap.String("file", n.config.ProgressFile), zap.Error(err))
			}
			failing = err != nil
			if last {
				return
			}
			stalled = n.logStalls(stalled)
			// If ctx is canceled, the next iteration saves one last time and exits.
			_ = n.config.Clock.Sleep(ctx, interval)
		}
	}()
	return func() { cancel(); <-done }
}

// collectPeerProgress requests the mirror progress tables of the other nodes and merges those that
// arrive within the timeout.
func (n *Node) collectPeerProgress(ctx context.Context, timeout time.Duration) partition.ProgressTable {
	t := partition.ProgressTable{}
	image := n.config.Store.Image()
	for _, peer := range image.Nodes() {
		if peer.ID == n.config.Node || len(image.Mirrors()) == 0 || ctx.Err() != nil {
			continue
		}
		request, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
		err := n.mergePeerProgress(request, peer.ID, t)
		cancel()
		if err != nil {
			n.config.Log.Debug("cannot get another node's mirror progress, skipping that node in this round",
				zap.Int32("peer", int32(peer.ID)), zap.Error(err))
		}
	}
	return t
}

// mergePeerProgress adds another node's table to t.
func (n *Node) mergePeerProgress(ctx context.Context, peer messages.NodeID, t partition.ProgressTable) error {
	partitions := 0
	for _, topic := range n.config.Store.Image().Topics() {
		partitions += len(topic.Partitions)
	}
	for _, part := range partition.ProgressParts(partitions) {
		progress, err := readProgress.Call(ctx, n.config.Bus, peer, &pb.ProgressQuery{
			Part:  part.Index,
			Parts: part.Count,
		})
		if err != nil {
			return err
		}
		if err := t.Merge(progress.GetTable()); err != nil {
			return err
		}
	}
	return nil
}
