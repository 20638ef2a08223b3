package node

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// leaveTimeout bounds the leadership handover at shutdown. After it, the peers take over as they
// would after a crash.
const leaveTimeout = 4 * time.Second

// leavePollInterval is the longest pause between two checks of the handover's progress.
const leavePollInterval = 100 * time.Millisecond

// activeNodes returns the live nodes that are not shutting down.
func (n *Node) activeNodes() []messages.NodeID {
	return slices.DeleteFunc(n.members.Live(), n.members.Leaving)
}

// announceReady makes this node eligible for leadership. It is the last startup step, so that
// leave is the first step of Close.
func (n *Node) announceReady(context.Context) error {
	n.members.Serve()
	n.onClose(n.leave)
	return nil
}

// leave performs a controlled shutdown. The node announces it in its heartbeats and keeps serving
// until the controller role and its leaderships have moved. Clients are thus redirected without
// waiting for a heartbeat timeout.
func (n *Node) leave(ctx context.Context) error {
	if n.journal == nil || len(n.activeNodes()) < 2 {
		return nil
	}
	began := n.clock.Now()
	n.members.Leave()
	ctx, cancel := context.WithTimeoutCause(ctx, leaveTimeout, messages.ErrTimedOut)
	defer cancel()
	for {
		img := n.store.Image()
		left := transferableLeaders(img, n.cfg.NodeID, n.activeNodes(), n.inSync()())
		if len(n.activeNodes()) == 0 {
			return nil // the whole cluster is shutting down
		}
		if left == 0 && img.Controller() != n.cfg.NodeID {
			n.log.Info("handed over leadership to other nodes", zap.Duration("duration", n.clock.Now().Sub(began)))
			return nil
		}
		waiting, stop := context.WithTimeout(ctx, leavePollInterval)
		_ = n.store.WaitFor(waiting, img.Offset()+1) // a timeout only leads to the next check
		stop()
		if ctx.Err() != nil {
			n.log.Warn("leadership handover timed out, shutting down anyway", zap.Int("partitions", left), zap.Duration("duration", n.clock.Now().Sub(began)))
			return nil
		}
	}
}

// transferableLeaders counts the partitions led by node that have an in-sync replica on one of
// others.
func transferableLeaders(img *metadata.Image, node messages.NodeID, others []messages.NodeID, inSync func(messages.NodeID, messages.PartitionKey) bool) int {
	count := 0
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			if p.Leader != node {
				continue
			}
			if slices.ContainsFunc(p.Replicas, func(id messages.NodeID) bool {
				return id != node && slices.Contains(others, id) && inSync(id, t.Key(int32(i)))
			}) {
				count++
			}
		}
	}
	return count
}
