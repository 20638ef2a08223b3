package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/controller"
	"kagami/actors/placement"
	"kagami/broker"
	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/cluster/health"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/cluster/upkeep"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// joinCluster determines the cluster ID. In a multi-node cluster it connects to NATS and then
// bootstraps or joins the cluster.
func (n *Node) joinCluster(ctx context.Context) error {
	if err := os.MkdirAll(n.cfg.DataDir, 0o700); err != nil {
		return err
	}
	meta, _, err := persistence.ReadMeta(persistence.OSFS{}, n.cfg.DataDir)
	if err != nil {
		return err
	}
	if n.cfg.cluster == nil {
		n.clusterID, err = membership.ChooseClusterID(meta.ClusterID, n.cfg.clusterID)
		return err
	}
	if err := n.openGuard(); err != nil {
		return err
	}
	expectedID, err := n.expectedClusterID(meta.ClusterID)
	if err != nil {
		return err
	}
	// Write the current on-disk format version to the data directory now, before JetStream writes
	// any files there. openDataDir does the same, but runs too late for that.
	if err := persistence.UpgradeFormat(persistence.OSFS{}, n.cfg.DataDir, n.cfg.NodeID); err != nil {
		return err
	}
	server := bus.ServerOptions{
		Node: n.cfg.NodeID, Cluster: n.cfg.cluster, Guard: n.guard, OnNodeIDTaken: n.fail, Clock: n.clock, Logger: n.log,
	}
	embedded := n.cfg.cluster.External == nil
	if expectedID != "" && embedded {
		if err := n.checkMayJoin(ctx, server, meta.ClusterID, expectedID); err != nil {
			return err
		}
	}
	if n.natsServer, err = bus.OpenServer(ctx, server); err != nil {
		return err
	}
	n.onStop(n.natsServer.Close)
	n.streams, err = stream.Connect(ctx, n.natsServer, stream.ClientOptions{
		BytesMax: n.cfg.cluster.JournalBytesMax, DuplicateWindow: n.cfg.cluster.DuplicateWindow, Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.streams.Close() })
	formed, err := membership.Bootstrap(ctx, membership.BootstrapOptions{
		Streams: n.streams, Stored: meta.ClusterID, Configured: expectedID, Shards: n.cfg.journalShards, Replicas: n.journalReplicas(),
		HadJournal: n.guard.LastDelivered(membership.MetadataJournal).Sequence > 0,
		OnWait:     func(reason string) { n.log.Info("waiting for the cluster to form", zap.String("reason", reason)) }, Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.clusterID, n.formed = formed.ClusterID, formed
	if err := n.serve(membership.ServeProbes(n.streams, n.log, n.clusterID, n.isUnregistered)); err != nil {
		return err
	}
	if !embedded {
		return nil
	}
	return membership.WriteJournalClusterID(persistence.OSFS{}, n.cfg.cluster.StoreDir, n.clusterID)
}

// openGuard opens n.guard, which records in a file how far this node has read the replication
// journal. At startup, that position is used to detect lost or damaged JetStream data.
func (n *Node) openGuard() (err error) {
	c := n.cfg.cluster
	n.guard, err = guard.Open(guard.Options{Dir: c.StoreDir, Unsynced: c.External == nil && c.SyncInterval > 0, Clock: n.clock, Logger: n.log.Named("journal")})
	if err == nil {
		n.onStop(n.guard.Close)
	}
	return err
}

// checkMayJoin checks with the peers that this node may join, before its JetStream server contacts
// theirs. A node that was removed with UnregisterBroker and returns with its old directory is
// rejected, because its JetStream server would vote in Raft elections again.
func (n *Node) checkMayJoin(ctx context.Context, server bus.ServerOptions, stored, expectedID string) error {
	journal, err := membership.ReadJournalClusterID(persistence.OSFS{}, n.cfg.cluster.StoreDir)
	if err != nil {
		return err
	}
	if err = membership.Probe(ctx, server, cmp.Or(stored, journal), expectedID); !errors.Is(err, membership.ErrNodeRemoved) {
		return err
	}
	if stored == "" && journal == "" {
		return nil // the directories are empty, so the node joins as a new one
	}
	return fmt.Errorf("%w (%s): %w", ErrUnregistered, n.cfg.DataDir, err)
}

// isUnregistered reports whether a node was removed from the cluster with UnregisterBroker.
func (n *Node) isUnregistered(id messages.NodeID) bool {
	store := n.startedStore.Load()
	return store != nil && slices.Contains(store.Image().UnregisteredNodes(), id)
}

// expectedClusterID returns the cluster ID found in the data directory, the journal directory or
// the configuration, or "" if none has one. If they disagree, it returns ErrForeignCluster.
func (n *Node) expectedClusterID(data string) (string, error) {
	dir := n.cfg.cluster.StoreDir
	journal, err := membership.ReadJournalClusterID(persistence.OSFS{}, dir)
	if err != nil {
		return "", err
	}
	if data != "" && journal != data && n.guard.Recognizes() {
		// The data directory and the journal directory have different cluster IDs, although
		// JetStream's files are known to belong to this node. One of the two stored IDs must
		// therefore be damaged. Use the data directory's ID. The other nodes reject this node if
		// that ID is wrong.
		journal = ""
	}
	var id, origin string
	for _, found := range []struct{ id, origin string }{
		{data, "the data directory " + n.cfg.DataDir}, {journal, "the journal directory " + dir}, {n.cfg.clusterID, "the configuration"},
	} {
		if found.origin == "the configuration" && found.id == membership.PublicClusterID(id) {
			continue
		}
		if id != "" && found.id != "" && found.id != id {
			return "", fmt.Errorf("%s belongs to cluster %s, but %s to cluster %s: %w", origin, id, found.origin, found.id, membership.ErrForeignCluster)
		}
		if found.id != "" && id == "" {
			id, origin = found.id, found.origin
		}
	}
	return id, nil
}

// journalReplicas returns the replication factor of the journal's streams.
func (n *Node) journalReplicas() int {
	if n.cfg.cluster.External != nil {
		return n.cfg.natsReplicas
	}
	nodes := len(n.cfg.cluster.Peers)
	if _, self := n.cfg.cluster.Peers[n.cfg.NodeID]; !self {
		nodes++
	}
	return min(3, nodes)
}

// openMembership starts exchanging heartbeats with the other nodes.
func (n *Node) openMembership(ctx context.Context) error {
	if n.cfg.cluster == nil {
		n.members = membership.NewSingleNode(n.cfg.NodeID)
		return nil
	}
	var err error
	n.members, err = membership.Open(ctx, membership.Options{
		Bus: n.bus, Starting: true, Interval: n.cfg.cluster.HeartbeatInterval, DeadAfter: n.cfg.cluster.DeadAfter,
		OnNodeIDTaken: n.fail,
		OnSuspended: func(d time.Duration) {
			n.log.Warn("process was paused; this node must catch up with the journal before it can lead partitions again", zap.Duration("duration", d))
		},
		Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.members.Close() })
	return nil
}

// openPeers opens the transport that carries record batches between nodes.
func (n *Node) openPeers(ctx context.Context) error {
	if n.cfg.cluster == nil {
		return nil
	}
	network, err := n.bus.ReplicationNetwork()
	if err != nil {
		return err
	}
	if n.peers, err = peer.Open(ctx, peer.Options{Bus: n.bus, Network: network, RequestsMax: n.cfg.limits.diskParallelism(), Clock: n.clock, Logger: n.log}); err != nil {
		return err
	}
	n.onStop(n.peers.Close)
	return nil
}

// openJournal opens the replicated journal. A single-node cluster has none.
func (n *Node) openJournal(ctx context.Context) error {
	n.health = &health.Monitor{Members: n.members, Shards: n.formed.Shards, Disks: &n.disks, Bus: n.bus, Image: n.currentImage, Static: n.cfg.static, Clock: n.clock}
	if n.cfg.cluster == nil {
		return nil
	}
	var err error
	peers := replica.NewPeerClient(n.peers, func(key messages.PartitionKey) []messages.NodeID {
		return health.Peers(n.members, n.currentImage(), key)
	}, n.members.IsLive)
	n.journal, err = replica.NewReplicator(ctx, replica.ReplicatorOptions{
		Checkpoints: n.checkpoints, Copier: peers, Stager: peers, NoSync: n.cfg.cluster.SyncInterval > 0,
		// A large append is normally sent directly to the followers ("staged"). If that fails, it
		// is sent through the journal instead, so it must also fit the journal's size limits.
		StageBytesMax:      min(n.natsServer.BatchBytesMax(), int(n.cfg.cluster.JournalBytesMax/2)),
		CheckpointInterval: n.cfg.checkpointInterval,
		Options: shard.Options{
			Node: n.cfg.NodeID, Incarnation: n.members.Incarnation(), Shards: n.formed.Shards, Streams: n.streams, Replicas: n.journalReplicas(),
			Guard: n.guard, RewoundNodes: n.members.Rewound,
			IsolatedAfter:     n.cfg.cluster.DeadAfter,
			HeartbeatInterval: max(n.cfg.cluster.DeadAfter/5, 100*time.Millisecond),
			Trim:              n.journalTrimView, TrimInterval: max(2*n.cfg.checkpointInterval, time.Second), TrimBytes: n.cfg.cluster.JournalBytesMax / 2,
			BytesMax: n.cfg.cluster.JournalBytesMax, Clock: n.clock, Logger: n.log,
		},
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error {
		n.journal.Close()
		return n.journal.Finish()
	})
	n.health.Journal, n.health.Copying = n.journal, n.guard.CatchingUp
	n.upkeep = &upkeep.Keeper{
		Journal: n.journal, Members: n.members, Health: n.health, Disks: &n.disks, Image: n.currentImage,
		Peers: n.cfg.cluster.Peers, Replicas: n.journalReplicas(), Clock: n.clock, Log: n.log,
	}
	n.members.SetSource(n.health.Heartbeat)
	n.runInBackground(ctx, func(ctx context.Context) { n.journal.RepairDamage(ctx, n.manager, peers) })
	if err := n.serve(n.journal.ServeCopies(n.peers)); err != nil {
		return err
	}
	if err := n.serve(n.journal.ServeStaging(n.peers)); err != nil {
		return err
	}
	// Opening a replica truncates its log to the last checkpoint, and the later records are then
	// replayed from the journal. So before any replica is opened, wait until the journal confirms
	// that it still has this node's last writes.
	defer n.logWhileWaiting(ctx, func() string {
		return "the journal has not confirmed this node's last writes: start all other nodes, and see docs/how-to/recover-a-cluster.md if they are lost or damaged"
	})()
	return n.journal.WaitVerified(ctx)
}

// journalTrimView is called from the moment that the journal opens. Nothing is trimmed until the
// metadata is open too.
func (n *Node) journalTrimView() shard.TrimView {
	if n.currentImage() == nil {
		return shard.TrimView{}
	}
	return n.upkeep.TrimView()
}

// holdsJournal reports whether the journal's streams are stored on the nodes themselves.
func (n *Node) holdsJournal() bool { return n.journal != nil && n.natsServer.Embedded() }

// openReplicatedMetadataLog opens the replicated metadata log and waits until it has caught up with the
// journal.
func (n *Node) openReplicatedMetadataLog(ctx context.Context) error {
	var err error
	if n.metaReplica, err = n.journal.OpenMetadataReplica(ctx, n.manager); err != nil {
		return err
	}
	n.journal.StartMetadata(n.metaReplica)
	stopLogging := n.logWhileWaiting(ctx, n.metadataWaitReason)
	err = n.journal.WaitCaughtUp(ctx, journal.MetadataShard)
	stopLogging()
	dir := filepath.Join(n.cfg.DataDir, n.metaReplica.TopicPartition().String())
	if err == nil {
		n.awaitMetadataRepair(ctx)
		err = n.journal.WaitCaughtUp(ctx, journal.MetadataShard) // a repair may still be copying the log from a peer, so wait again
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

// currentImage returns the current metadata, or nil until the metadata store is open.
func (n *Node) currentImage() *metadata.Image {
	if store := n.startedStore.Load(); store != nil {
		return store.Image()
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

// ErrUnregistered is returned by Start if the node was removed from the cluster and still has its
// old data.
var ErrUnregistered = errors.New("this node was unregistered from the cluster and its data directory is stale: move the directory aside to rejoin as a new node")

// rejectStaleData returns ErrUnregistered if this node was removed with UnregisterBroker and still
// has partition data, which is outdated. A node that has never registered is not rejected even if
// it has partitions, because the controller assigns replicas to any node that sends heartbeats.
func (n *Node) rejectStaleData() error {
	if n.journal == nil || !n.isUnregistered(n.cfg.NodeID) {
		return nil
	}
	for _, info := range n.manager.Infos() {
		if info.TopicPartition.Topic != messages.ClusterMetadataTopic {
			return fmt.Errorf("%w (%s)", ErrUnregistered, n.cfg.DataDir)
		}
	}
	return nil
}

// controllerPeers returns the callbacks through which the controller reaches the rest of the
// cluster. It returns nil in a single-node cluster.
func (n *Node) controllerPeers() *controller.Peers {
	if n.journal == nil {
		return nil
	}
	leaders := &placement.Leaders{Members: n.members, Journal: n.journal, Shards: n.formed.Shards, Disks: &n.disks, Static: n.cfg.static, Clock: n.clock}
	return &controller.Peers{
		Candidate: n.mayBeController, WaitFor: n.store.WaitFor, Interval: placement.Interval,
		Remote:    controller.Remote(n.bus),
		Reconcile: leaders.Reconcile,
	}
}

// mayBeController reports whether this node is eligible to become or remain the controller.
func (n *Node) mayBeController() bool {
	incumbent := n.store.Image().Controller()
	awaited := incumbent
	if incumbent == messages.NoNode {
		awaited = n.formed.Creator
	}
	return controller.Candidacy{
		Node: n.cfg.NodeID, BootstrapNode: n.formed.Creator, Origin: n.formed.Origin, HasLog: n.metaReplica.Log().End() > 0,
		Incumbent: incumbent, Isolated: n.journal.Isolated(journal.MetadataShard),
		Silence: n.journal.Silence(journal.MetadataShard, awaited), DeadAfter: n.cfg.cluster.DeadAfter, IncumbentLeaving: n.members.Leaving(incumbent), Live: n.members.Active(),
	}.Eligible()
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

// waitForController waits until a controller has been elected and has initialized the cluster
// metadata.
func (n *Node) waitForController(ctx context.Context) error {
	// From now on, heartbeats also carry the metadata offset up to which this node has opened its
	// replicas.
	n.members.SetSource(func() membership.Heartbeat {
		opened := n.replicas.Opened()
		b := n.health.Heartbeat()
		b.Extension = replica.AppendOpened(b.Extension, opened)
		return b
	})
	if err := n.serve(n.bus.Handle(n.controller.Route())); err != nil {
		return err
	}
	n.runInBackground(ctx, func(ctx context.Context) {
		n.journal.BalanceStreams(ctx, max(2*n.cfg.checkpointInterval, time.Second), n.upkeep.PeersView)
	})
	n.runInBackground(ctx, n.health.WatchLag)
	defer n.logWhileWaiting(ctx, n.controllerWaitReason)()
	for {
		if err := n.checkBootstrapData(); err != nil {
			return err
		}
		img := n.store.Image()
		if img.Controller() != messages.NoNode && img.ClusterID() != "" {
			if img.ClusterID() != n.ClusterID() {
				return fmt.Errorf("the metadata belongs to cluster %s, but this is cluster %s: %w", img.ClusterID(), n.clusterID, persistence.ErrForeignDir)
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

// connectBroker gives the broker its view of the other nodes, and serves their unclean elections. A
// single node needs neither.
func (n *Node) connectBroker(cfg *broker.Config) error {
	if n.journal == nil {
		return nil
	}
	elector := placement.Elector{
		Members: n.members, Local: n.journal, Bus: n.bus, Store: n.store, Controller: n.controller, ClampOffsets: n.mirroring.ClampOffsets, Log: n.log,
	}
	cfg.Live, cfg.InSync, cfg.OutOfSync, cfg.ElectUnclean = n.health.Advertised, n.health.InSync, n.health.OutOfSync, elector.Elect
	if n.holdsJournal() {
		cfg.JournalUse = n.upkeep.Use
	}
	return n.serve(n.bus.Handle(elector.Routes()...))
}

// announceReady makes this node eligible for leadership and for reassigned replicas. It must be the
// last startup step, so that Close hands over leadership before it stops any component.
func (n *Node) announceReady(ctx context.Context) error {
	if n.journal == nil {
		return nil
	}
	if err := n.serve(n.bus.Handle(n.health.Route())); err != nil {
		return err
	}
	n.runInBackground(ctx, placement.Reassigner{Members: n.members, Health: n.health, Image: n.store.Image, Controller: n.controller, Clock: n.clock, Log: n.log}.Run)
	n.members.Serve()
	n.onClose(func(ctx context.Context) error {
		placement.Handover{Members: n.members, Health: n.health, Store: n.store, Clock: n.clock, Log: n.log}.Run(ctx)
		return nil
	})
	return nil
}
