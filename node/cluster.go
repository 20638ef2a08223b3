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
	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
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
	stop, err := membership.ServeProbes(n.streams, n.log, n.clusterID, n.isUnregistered)
	if err != nil {
		return err
	}
	n.onStop(stop)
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

// reconcileJournalPeers starts a loop that moves the replicas of the journal's JetStream streams
// onto nodes that are currently in the cluster. The loop acts only while this node is the
// controller.
func (n *Node) reconcileJournalPeers(ctx context.Context) {
	n.runInBackground(ctx, func(ctx context.Context) {
		n.journal.BalanceStreams(ctx, max(2*n.cfg.checkpointInterval, time.Second), n.journalPeersView)
	})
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
	if n.cfg.cluster == nil {
		return nil
	}
	var err error
	peers := replica.NewPeerClient(n.peers, n.replicaPeers, n.members.IsLive)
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
	n.members.SetSource(n.heartbeat)
	n.runInBackground(ctx, func(ctx context.Context) { n.journal.RepairDamage(ctx, n.manager, peers) })
	stop, err := n.journal.ServeCopies(n.peers)
	if err != nil {
		return err
	}
	n.onStop(stop)
	if stop, err = n.journal.ServeStaging(n.peers); err != nil {
		return err
	}
	n.onStop(stop)
	// Opening a replica truncates its log to the last checkpoint, and the later records are then
	// replayed from the journal. So before any replica is opened, wait until the journal confirms
	// that it still has this node's last writes.
	defer n.logWhileWaiting(ctx, func() string {
		return "the journal has not confirmed this node's last writes: start all other nodes, and see docs/how-to/recover-a-cluster.md if they are lost or damaged"
	})()
	return n.journal.WaitVerified(ctx)
}

// heartbeat returns the state of this node's journal for its next heartbeat.
func (n *Node) heartbeat() membership.Heartbeat {
	return membership.Heartbeat{Shards: n.journal.Shards(), Rewound: n.journal.Rewound(), CatchingUp: !n.caughtUp.Load() || n.guard.CatchingUp(), Disk: n.disks.Local(), Extension: n.journal.Behind()}
}

// journalTrimView returns the cluster state that decides which old journal messages can be deleted
// (trimmed). Only the controller trims the journal.
func (n *Node) journalTrimView() shard.TrimView {
	store := n.startedStore.Load()
	if store == nil {
		return shard.TrimView{}
	}
	img := store.Image()
	v := shard.TrimView{
		IsController: img.Controller() == n.cfg.NodeID, SoleCopies: n.soleCopies,
		Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
			b, _, ok := n.members.LastHeartbeat(id)
			return b.Shards, n.members.IsLive(id), ok
		},
	}
	if len(n.disks.Reached(disk.MirrorReserve)) > 0 {
		// Messages that are kept for a dead node must not use up the reserves of the live ones.
		v.BytesMax = n.disks.Local().ProduceReserve / 2
	}
	for _, node := range img.Nodes() {
		v.Nodes = append(v.Nodes, node.ID)
	}
	for id := range n.cfg.cluster.Peers { // include configured peers that have not registered yet
		if !slices.Contains(v.Nodes, id) && !n.isUnregistered(id) {
			v.Nodes = append(v.Nodes, id)
		}
	}
	return v
}

// soleCopies returns the partitions of a journal shard (one stream of the journal) of which only
// the given nodes may have some committed records.
func (n *Node) soleCopies(ctx context.Context, nodes []messages.NodeID, shard int32) (sole []messages.PartitionKey) {
	behind := map[messages.NodeID]replica.BehindSet{}
	for _, id := range messages.NodesExcept(n.members.Live(), nodes) {
		if b, _, ok := n.members.LastHeartbeat(id); ok {
			behind[id] = replica.NewBehindSet(b.Extension, n.formed.Shards)
		}
	}
	given := func(id messages.NodeID) bool { return slices.Contains(nodes, id) }
	img, checks := n.startedStore.Load().Image(), map[messages.NodeID][]replica.SyncCheck{}
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			key := t.Key(int32(i))
			inSync := func(id messages.NodeID) bool { b, live := behind[id]; return live && !b.Has(key) }
			switch {
			case journal.ShardOf(key, n.formed.Shards) != shard, !slices.ContainsFunc(p.Holders(), given), holdAllRecords(t.Name, p, inSync):
			case !inSync(p.Leader):
				sole = append(sole, key)
			default:
				// The leader's heartbeat says that it is in sync. Ask it to confirm that it has all
				// committed records.
				checks[p.Leader] = append(checks[p.Leader], n.journal.NewSyncCheck(key, p.LeaderEpoch))
			}
		}
	}
	for leader, list := range checks {
		keys, _ := n.requestConfirmation(ctx, leader, replica.SyncRequest{MetadataOffset: img.Offset(), Checks: list}) // an error confirms nothing
		confirmed := make(map[messages.PartitionKey]bool, len(keys))
		for _, key := range keys {
			confirmed[key] = true
		}
		for _, c := range list {
			if !confirmed[c.Key] {
				sole = append(sole, c.Key)
			}
		}
	}
	return sole
}

// holdAllRecords reports whether so many replicas are in sync that at least one of them must have
// all committed records. For a user topic, the in-sync replicas must overlap every majority of the
// replicas, and no reassignment may be in progress. The check needs no leader.
func holdAllRecords(topic string, p metadata.Partition, inSync func(messages.NodeID) bool) bool {
	count := 0
	for _, id := range p.Established() {
		if inSync(id) {
			count++
		}
	}
	// Batches of internal topics always travel through the journal, so any one in-sync replica has
	// all of them.
	if messages.IsInternalTopic(topic) {
		return count > 0
	}
	return !p.Moving() && journal.OverlapsEveryMajority(count, len(p.Replicas))
}

// replicaPeers returns the other nodes that host a partition, leader first.
func (n *Node) replicaPeers(key messages.PartitionKey) []messages.NodeID {
	self := n.cfg.NodeID
	if key.TopicID == replica.MetadataTopicID {
		return slices.DeleteFunc(n.members.Live(), func(id messages.NodeID) bool { return id == self })
	}
	store := n.startedStore.Load()
	if store == nil {
		return nil
	}
	t := store.Image().TopicByID(key.TopicID)
	if t == nil {
		return nil
	}
	p, ok := t.Partition(key.Partition)
	if !ok {
		return nil
	}
	out := make([]messages.NodeID, 0, len(p.Replicas))
	for _, id := range append([]messages.NodeID{p.Leader}, p.Holders()...) {
		if id != self && !slices.Contains(out, id) {
			out = append(out, id)
		}
	}
	return out
}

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
	if err != nil {
		return errors.Join(err, n.metaReplica.Close())
	}
	stop, err := n.journal.ServeSnapshots(n.bus, n.currentImage)
	if err != nil {
		return errors.Join(err, n.metaReplica.Close())
	}
	n.onStop(stop)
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
	return func(ctx context.Context) error {
		return n.journal.FetchSnapshot(ctx, n.bus, func() []messages.NodeID {
			return slices.DeleteFunc(n.members.Live(), func(id messages.NodeID) bool { return id == n.cfg.NodeID })
		}, dir)
	}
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

// reconcileInterval is how often the controller calls reconcileLeaders.
const reconcileInterval = 250 * time.Millisecond

// controllerPeers returns the callbacks through which the controller reaches the rest of the
// cluster. It returns nil in a single-node cluster.
func (n *Node) controllerPeers() *controller.Peers {
	if n.journal == nil {
		return nil
	}
	return &controller.Peers{
		Candidate: n.mayBeController, WaitFor: n.store.WaitFor, Interval: reconcileInterval,
		Remote: func(ctx context.Context, to messages.NodeID, f messages.ForwardedCommand) messages.Outcome {
			return controller.RequestCommand(ctx, func(ctx context.Context, payload []byte) ([]byte, error) {
				response, err := n.bus.Request(ctx, n.bus.ControllerCommand(to), payload)
				if errors.Is(err, bus.ErrNoResponders) {
					err = fmt.Errorf("%w: %w", messages.ErrNotController, err) // the command was not delivered, so a retry is safe
				}
				return response, err
			}, f)
		},
		Reconcile: n.reconcileLeaders,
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
		Silence: n.journal.Silence(journal.MetadataShard, awaited), DeadAfter: n.cfg.cluster.DeadAfter, IncumbentLeaving: n.members.Leaving(incumbent), Live: n.activeNodes(),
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
		b := n.heartbeat()
		b.Extension = replica.AppendOpened(b.Extension, opened)
		return b
	})
	stop, err := n.bus.Serve(n.bus.ControllerCommand(n.cfg.NodeID), n.controller.HandleCommand)
	if err != nil {
		return err
	}
	n.onStop(stop)
	n.reconcileJournalPeers(ctx)
	n.watchLag(ctx)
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
