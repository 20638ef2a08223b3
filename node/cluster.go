package node

import (
	"context"
	"fmt"
	"maps"
	"os"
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
	identity := membership.Identity{
		DataDir:    n.cfg.DataDir,
		Data:       meta.ClusterID,
		JournalDir: n.cfg.cluster.StoreDir,
		Configured: n.cfg.clusterID,
	}
	if identity.Journal, err = membership.ReadJournalClusterID(persistence.OSFS{}, identity.JournalDir); err != nil {
		return err
	}
	expectedID, err := identity.Expected(n.guard.Recognizes())
	if err != nil {
		return err
	}
	// Check the data directory before JetStream writes any files there. openDataDir does the same, but
	// runs too late for that.
	if err := persistence.CheckDataDir(persistence.OSFS{}, n.cfg.DataDir, n.cfg.NodeID); err != nil {
		return err
	}
	if err := n.openStreams(ctx, identity, expectedID); err != nil {
		return err
	}
	formed, err := membership.Bootstrap(ctx, membership.BootstrapOptions{
		Streams: n.streams, Stored: meta.ClusterID, Configured: expectedID, Replicas: n.journalReplicas(),
		HadJournal: n.guard.LastDelivered(membership.MetadataJournal).Sequence > 0,
		OnWait:     func(reason string) { n.log.Info("waiting for the cluster to form", zap.String("reason", reason)) },
		Clock:      n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.clusterID = formed.ClusterID
	n.formed = formed
	if err := n.serve(membership.ServeProbes(n.streams, n.log, n.clusterID, n.isUnregistered)); err != nil {
		return err
	}
	if !n.natsServer.Embedded() {
		return nil
	}
	return membership.WriteJournalClusterID(persistence.OSFS{}, n.cfg.cluster.StoreDir, n.clusterID)
}

// openStreams connects to JetStream. An embedded server starts only once the node is admitted to the journal.
func (n *Node) openStreams(ctx context.Context, identity membership.Identity, expectedID string) (err error) {
	server := bus.ServerOptions{
		Node: n.cfg.NodeID, Cluster: n.cfg.cluster, Guard: n.guard, OnNodeIDTaken: n.fail,
		Clock: n.clock, Logger: n.log,
	}
	var witness *membership.Witness
	if n.cfg.cluster.External == nil {
		if witness, err = identity.Admit(ctx, server, expectedID); err != nil {
			return err
		}
	}
	if n.natsServer, err = bus.OpenServer(ctx, server); err != nil {
		return err
	}
	n.onStop(n.natsServer.Close)
	n.streams, err = stream.Connect(ctx, n.natsServer, stream.ClientOptions{
		BytesMax: n.cfg.cluster.JournalBytesMax, DuplicateWindow: n.cfg.cluster.DuplicateWindow,
		Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.streams.Close() })
	if witness == nil {
		return nil
	}
	return n.serve(witness.Serve(ctx, n.streams.Conn(), func(err error) {
		n.abortStart(err)
		n.fail(err)
	}))
}

// openGuard opens n.guard, which records in a file how far this node has read the replication
// journal. At startup, that position is used to detect lost or damaged JetStream data.
func (n *Node) openGuard() (err error) {
	c := n.cfg.cluster
	n.guard, err = guard.Open(guard.Options{
		Dir:      c.StoreDir,
		Unsynced: c.External == nil && c.SyncInterval > 0,
		Clock:    n.clock,
		Logger:   n.log.Named("journal"),
	})
	if err == nil {
		n.onStop(n.guard.Close)
	}
	return err
}

// isUnregistered reports whether a node was removed from the cluster with UnregisterBroker.
func (n *Node) isUnregistered(id messages.NodeID) bool {
	store := n.startedStore.Load()
	return store != nil && slices.Contains(store.Image().UnregisteredNodes(), id)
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
		Roles:         func(id messages.NodeID) int { return health.RankRoles(n.currentImage(), id) },
		OnSuspended: func(d time.Duration) {
			n.log.Warn("process was paused; this node must catch up with the journal before it can lead "+
				"partitions again", zap.Duration("duration", d))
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
	options := peer.Options{
		Bus:         n.bus,
		Network:     network,
		RequestsMax: n.cfg.limits.DiskParallelism(),
		Clock:       n.clock,
		Logger:      n.log,
	}
	if n.peers, err = peer.Open(ctx, options); err != nil {
		return err
	}
	n.onStop(n.peers.Close)
	return nil
}

// openJournal opens the replicated journal. A single-node cluster has none.
func (n *Node) openJournal(ctx context.Context) error {
	checker := &health.Checker{Dir: n.cfg.DataDir, Interval: membership.CheckInterval(0), Clock: n.clock}
	n.health = &health.Monitor{
		Members: n.members,
		Checker: checker,
		Disks:   &n.disks,
		Bus:     n.bus,
		Image:   n.currentImage,
		Static:  n.cfg.static,
		Clock:   n.clock,
	}
	n.health.DNSStaleUntil = n.began.Add(n.cfg.dnsCache)
	if n.cfg.cluster == nil {
		n.runInBackground(ctx, checker.Run)
		return nil
	}
	n.health.ConfiguredNodes = slices.Collect(maps.Keys(n.cfg.cluster.Peers))
	var err error
	holders := func(key messages.PartitionKey) []messages.NodeID {
		return health.Peers(n.members, n.currentImage(), key)
	}
	peers := replica.NewPeerClient(n.peers, holders, n.members.IsLive) // a disk that fails writes may still be read
	n.journal, err = replica.NewReplicator(ctx, replica.ReplicatorOptions{
		Checkpoints: n.checkpoints, Copier: peers, Stager: replica.NewPeerClient(n.peers, holders, n.health.Stores),
		NoSync: n.cfg.cluster.SyncInterval > 0,
		// A large append is normally sent directly to the followers ("staged"). If that fails, it
		// is sent through the journal instead, so it must also fit the journal's size limits.
		StageBytesMax:      min(n.natsServer.BatchBytesMax(), int(n.cfg.cluster.JournalBytesMax/2)),
		CheckpointInterval: n.cfg.checkpointInterval,
		Options: shard.Options{
			Node: n.cfg.NodeID, Incarnation: n.members.Incarnation(), Shards: n.formed.Shards, Streams: n.streams,
			Replicas: n.journalReplicas(),
			Guard:    n.guard, RewoundNodes: n.members.Rewound,
			IsolatedAfter:     n.cfg.cluster.DeadAfter,
			HeartbeatInterval: max(n.cfg.cluster.DeadAfter/5, 100*time.Millisecond),
			Trim:              n.journalTrimView, TrimInterval: max(2*n.cfg.checkpointInterval, time.Second),
			ApplyParallel: n.cfg.limits.DiskParallelism(),
			TrimBytes:     n.cfg.cluster.JournalBytesMax / 2,
			BytesMax:      n.cfg.cluster.JournalBytesMax, Clock: n.clock, Logger: n.log,
		},
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error {
		n.journal.Close()
		return n.journal.Finish()
	})
	n.health.Journal = n.journal
	n.health.Copying = n.guard.CatchingUp
	n.upkeep = &upkeep.Keeper{Monitor: n.health, Replicas: n.journalReplicas(), Log: n.log}
	checker.Interval = membership.CheckInterval(n.cfg.cluster.DeadAfter)
	checker.JetStream = n.tendJetStream
	checker.Journal = n.health.CheckJournal
	checker.Dispensable = n.health.Dispensable
	checker.GiveUp = n.fail
	n.runInBackground(ctx, checker.Run)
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
		return "the journal has not confirmed this node's last writes: " +
			"start all other nodes, and see docs/how-to/recover-a-cluster.md if they are lost or damaged"
	})()
	return n.journal.WaitVerified(ctx)
}

// tendJetStream checks the embedded JetStream, and replaces its leaders that are on unfit nodes.
func (n *Node) tendJetStream() error {
	n.natsServer.ReplaceLeaders(slices.Collect(maps.Keys(n.members.Unfit())))
	return n.natsServer.CheckJetStream()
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

// currentImage returns the current metadata, or nil until the metadata store is open.
func (n *Node) currentImage() *metadata.Image {
	if store := n.startedStore.Load(); store != nil {
		return store.Image()
	}
	return nil
}

// rejectStaleData returns ErrUnregistered if this node was removed with UnregisterBroker and still
// has partition data, which is outdated. A node that has never registered is not rejected even if
// it has partitions, because the controller assigns replicas to any node that sends heartbeats.
func (n *Node) rejectStaleData() error {
	if n.journal == nil || !n.isUnregistered(n.cfg.NodeID) {
		return nil
	}
	for _, info := range n.manager.Infos() {
		if info.TopicPartition.Topic != messages.ClusterMetadataTopic {
			return fmt.Errorf("%w (%s)", membership.ErrUnregistered, n.cfg.DataDir)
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
	leaders := &placement.Leaders{Monitor: n.health}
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
	_, unfit := n.members.Unfit()[incumbent]
	heartbeat, _, _ := n.members.LastHeartbeat(incumbent)
	return controller.Candidacy{
		Node: n.cfg.NodeID, BootstrapNode: n.formed.Creator, Origin: n.formed.Origin,
		HasLog:    n.metaReplica.Log().End() > 0,
		Incumbent: incumbent, Isolated: n.journal.Isolated(journal.MetadataShard),
		Silence: n.journal.Silence(journal.MetadataShard, awaited), DeadAfter: n.cfg.cluster.DeadAfter,
		Live:            n.members.Fit(),
		IncumbentYields: unfit || heartbeat.Leaving, IncumbentRuns: n.members.Running(incumbent) && !heartbeat.Starting,
		Connected: n.journal.ConnectedFor(journal.MetadataShard),
	}.Eligible()
}

// connectBroker gives the broker its view of the other nodes, and serves their unclean elections. A
// single node needs neither.
func (n *Node) connectBroker(cfg *broker.Config) error {
	if n.journal == nil {
		// After a rebuild, the lost nodes are still registered.
		cfg.Live = func(id messages.NodeID) bool { return id == n.cfg.NodeID }
		return nil
	}
	elector := placement.Elector{
		Members: n.members, Local: n.journal, Bus: n.bus, Store: n.store, Controller: n.controller,
		ClampOffsets: n.mirroring.ClampOffsets, Log: n.log,
	}
	cfg.Live = n.health.Advertised
	cfg.InSync = n.health.InSync
	cfg.OutOfSync = n.health.OutOfSync
	cfg.ElectUnclean = elector.Elect
	cfg.NodeFence = n.health
	if n.holdsJournal() {
		cfg.JournalUse = n.upkeep.Use
	}
	return n.serve(n.bus.Handle(elector.Routes()...))
}

// announceReady makes this node eligible for leadership and for reassigned replicas. It must be the
// last startup step, so that Close hands over leadership before it stops any component. Close then
// disconnects the clients, because stopping the other components can hang with the disk.
func (n *Node) announceReady(ctx context.Context) error {
	n.onClose(n.broker.Close)
	if n.journal == nil {
		return nil
	}
	if err := n.serve(n.bus.Handle(n.health.Route())); err != nil {
		return err
	}
	n.runInBackground(ctx, placement.Reassigner{Monitor: n.health, Controller: n.controller, Log: n.log}.Run)
	n.members.Serve()
	n.onClose(func(ctx context.Context) error {
		placement.Handover{Monitor: n.health, Store: n.store, Log: n.log}.Run(ctx)
		return nil
	})
	return nil
}
