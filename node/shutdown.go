package node

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// handoverTimeout limits how long a stopping node waits for its leaderships to move. If it
// expires, the peers take over as they would after a crash.
const handoverTimeout = 4 * time.Second

// handoverPollInterval is the longest pause between two checks of the handover's progress.
const handoverPollInterval = 100 * time.Millisecond

// activeNodes returns the live nodes that are not shutting down.
func (n *Node) activeNodes() []messages.NodeID {
	return slices.DeleteFunc(n.members.Live(), n.members.Leaving)
}

// announceReady makes this node eligible for leadership. It must be the last startup step, so that
// Close hands over leadership before it stops any component.
func (n *Node) announceReady(context.Context) error {
	n.members.Serve()
	n.onClose(n.handOverLeadership)
	return nil
}

// handOverLeadership performs a controlled shutdown. The node announces in its heartbeats that it
// is leaving. It keeps serving until the controller role and its partition leaderships have moved,
// for at most handoverTimeout. Clients are thus redirected without waiting for a heartbeat timeout.
func (n *Node) handOverLeadership(ctx context.Context) error {
	if n.journal == nil || len(n.activeNodes()) < 2 {
		return nil
	}
	began := n.clock.Now()
	n.members.Leave()
	ctx, cancel := context.WithTimeoutCause(ctx, handoverTimeout, messages.ErrTimedOut)
	defer cancel()
	for {
		img := n.store.Image()
		left := countTransferableLeaders(img, n.cfg.NodeID, n.activeNodes(), n.inSyncSnapshotter()())
		if len(n.activeNodes()) == 0 {
			return nil // all nodes are shutting down, so none can take over
		}
		if left == 0 && img.Controller() != n.cfg.NodeID {
			n.log.Info("handed over leadership to other nodes", zap.Duration("duration", n.clock.Now().Sub(began)))
			return nil
		}
		waiting, stop := context.WithTimeout(ctx, handoverPollInterval)
		_ = n.store.WaitFor(waiting, img.Offset()+1) // wait for a metadata change, but check again after a timeout too
		stop()
		if ctx.Err() != nil {
			n.log.Warn("leadership handover timed out, shutting down anyway", zap.Int("partitions_not_moved", left), zap.Duration("duration", n.clock.Now().Sub(began)))
			return nil
		}
	}
}

// countTransferableLeaders counts the partitions that leaderID leads and that have an in-sync
// replica on another node in candidates.
func countTransferableLeaders(img *metadata.Image, leaderID messages.NodeID, candidates []messages.NodeID, inSync func(messages.NodeID, messages.PartitionKey) bool) int {
	count := 0
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			if p.Leader != leaderID {
				continue
			}
			if slices.ContainsFunc(p.Replicas, func(id messages.NodeID) bool {
				return id != leaderID && slices.Contains(candidates, id) && inSync(id, t.Key(int32(i)))
			}) {
				count++
			}
		}
	}
	return count
}
