package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/messages"
	"kagami/persistence"
)

// openReplicatedMetadataLog opens the replicated metadata log and waits until it has caught up with the
// journal.
func (n *Node) openReplicatedMetadataLog(ctx context.Context) error {
	var err error
	if n.metaReplica, err = n.journal.OpenMetadataReplica(ctx, n.manager); err != nil {
		return err
	}
	n.journal.StartMetadata(n.metaReplica)
	stopLogging := n.logWhileWaiting(ctx, func() string { return n.formed.MetadataWaitReason(n.members) })
	err = n.journal.WaitCaughtUp(ctx, journal.MetadataShard)
	stopLogging()
	dir := filepath.Join(n.cfg.DataDir, n.metaReplica.TopicPartition().String())
	if err == nil {
		n.awaitMetadataRepair(ctx)
		// A repair may still be copying the log from a peer, so wait again.
		err = n.journal.WaitCaughtUp(ctx, journal.MetadataShard)
	}
	if err == nil {
		err = n.snapshotFetcher(dir)(ctx)
	}
	if err == nil {
		err = n.serve(n.journal.ServeSnapshots(n.peers, n.currentImage))
	}
	if err != nil {
		return errors.Join(err, n.metaReplica.Close())
	}
	return nil
}

// snapshotFetcher returns a function that downloads a peer's metadata snapshot into dir if the
// metadata log starts after the newest local snapshot. It returns nil in a single-node cluster.
func (n *Node) snapshotFetcher(dir string) func(ctx context.Context) error {
	if n.journal == nil {
		return nil
	}
	return func(ctx context.Context) error { return n.journal.FetchSnapshot(ctx, n.peers, n.members.Others, dir) }
}

// metadataRepairWait limits how long startup waits for peers to repair the metadata log. The node
// then tries to start anyway, because the damaged records may be older than its snapshot, in which
// case they are never read.
const (
	metadataRepairWait = 30 * time.Second
	metadataRepairPoll = 50 * time.Millisecond
)

// awaitMetadataRepair checks the metadata log for corruption before it is replayed. If the log is
// damaged, it waits up to metadataRepairWait for a repair from the peers.
func (n *Node) awaitMetadataRepair(ctx context.Context) {
	tp := n.metaReplica.TopicPartition()
	// Ignore the error, because Scrub logs any damage that it finds.
	_ = n.manager.Scrub(tp, func(int) error { return ctx.Err() })
	for range metadataRepairWait / metadataRepairPoll {
		if !slices.Contains(n.manager.Damaged(), tp) || n.clock.Sleep(ctx, metadataRepairPoll) != nil {
			return
		}
	}
}

// waitForController waits until a controller has been elected and has initialized the cluster
// metadata.
func (n *Node) waitForController(ctx context.Context) error {
	if err := n.serve(n.bus.Handle(n.controller.Route())); err != nil {
		return err
	}
	n.runInBackground(ctx, func(ctx context.Context) {
		n.journal.BalanceStreams(ctx, max(2*n.cfg.checkpointInterval, time.Second), n.upkeep.PeersView)
	})
	n.runInBackground(ctx, n.health.WatchLag)
	defer n.logWhileWaiting(ctx, func() string { return n.formed.ControllerWaitReason(n.members) })()
	for {
		if err := n.checkBootstrapData(); err != nil {
			return err
		}
		img := n.store.Image()
		if img.Controller() != messages.NoNode && img.ClusterID() != "" {
			if img.ClusterID() != n.ClusterID() {
				return fmt.Errorf("the metadata belongs to cluster %s, but this is cluster %s: %w",
					img.ClusterID(), n.clusterID, persistence.ErrForeignDir)
			}
			return n.waitMetadataCaughtUp(ctx)
		}
		waiting, cancel := context.WithTimeout(ctx, time.Second)
		err := n.store.WaitFor(waiting, min(img.Offset(), math.MaxInt64-1)+1)
		cancel()
		if ctx.Err() != nil {
			return fmt.Errorf("wait for a controller: %w", context.Cause(ctx))
		}
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
}

// waitMetadataCaughtUp waits until the metadata image reflects the whole metadata log. Waiting only
// until the image names a controller is not enough: the log may still be replaying, and clients
// would find topics missing.
func (n *Node) waitMetadataCaughtUp(ctx context.Context) error {
	if err := n.journal.WaitCaughtUp(ctx, journal.MetadataShard); err != nil {
		return err
	}
	return n.store.WaitFor(ctx, n.metaReplica.State().End-1)
}

func (n *Node) checkBootstrapData() error {
	convertedHere := n.formed.Origin == membership.OriginSingleNode && n.formed.Creator == n.cfg.NodeID
	if !convertedHere || n.metaReplica.Log().End() > 0 || n.store.Image().Controller() != messages.NoNode {
		return nil
	}
	return fmt.Errorf("%w (cluster %s, directory %s)", membership.ErrBootstrapDataMissing, n.clusterID, n.cfg.DataDir)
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
