package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/membership"
	"kagami/messages"
)

// ErrBootstrapDataMissing is returned by Start if this node bootstrapped the cluster from existing
// data and lost that data before it was replicated.
var ErrBootstrapDataMissing = errors.New("this node bootstrapped the cluster from existing data, but its data directory is now empty: restore it, because no other node has a copy yet. If it is lost, move the data directories of all nodes aside and start a new cluster")

func (n *Node) checkBootstrapData() error {
	if n.formed.Origin != membership.OriginSingleNode || n.formed.Creator != n.cfg.NodeID || n.metaReplica.Log().End() > 0 ||
		n.store.Image().Controller() != messages.NoNode {
		return nil
	}
	return fmt.Errorf("%w (cluster %s, directory %s)", ErrBootstrapDataMissing, n.clusterID, n.cfg.DataDir)
}

// controllerWaitReason explains to the operator why there is no controller yet.
func (n *Node) controllerWaitReason() string {
	bootstrapNode := n.formed.Creator
	switch {
	case n.formed.Origin == membership.OriginEmpty || bootstrapNode == n.cfg.NodeID:
		return "no node has initialized the cluster metadata yet"
	case slices.Contains(n.members.Live(), bootstrapNode):
		return fmt.Sprintf("node %d bootstrapped the cluster but has not initialized the metadata yet", bootstrapNode)
	}
	return fmt.Sprintf("node %d bootstrapped the cluster from data that no other node has yet, and is down: start it with its data directory. If that is lost, move the data directories of all nodes aside and start a new cluster", bootstrapNode)
}

// metadataWaitReason explains to the operator why the local metadata log is still incomplete.
func (n *Node) metadataWaitReason() string {
	bootstrapNode := n.formed.Creator
	if others := n.members.Live(); n.formed.Origin == membership.OriginSingleNode && bootstrapNode != n.cfg.NodeID && !slices.Contains(others, bootstrapNode) {
		return fmt.Sprintf("the metadata log must be copied from another node, but only nodes %v are alive: start the others, in particular node %d, which bootstrapped the cluster", others, bootstrapNode)
	}
	return fmt.Sprintf("the metadata log is being replayed, or must be copied from another node; nodes %v are alive", n.members.Live())
}

// A node whose startup is blocked first logs the reason after waitLogDelay, then every
// waitLogInterval.
const (
	waitLogDelay    = 5 * time.Second
	waitLogInterval = time.Minute
)

// logWhileWaiting periodically logs why startup is blocked, until stop is called.
func (n *Node) logWhileWaiting(ctx context.Context, reason func() string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for wait := waitLogDelay; n.clock.Sleep(ctx, wait) == nil; wait = waitLogInterval {
			n.log.Warn("waiting for the cluster metadata", zap.String("reason", reason()))
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}
