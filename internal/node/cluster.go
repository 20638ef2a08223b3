package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence"
)

// journalShards is how many streams the data of a cluster goes through. It can't be
// changed once there is data.
const journalShards = 16

// joinCluster learns the cluster id: of the data folder, or of the other nodes.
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
	demanded, err := n.checkFolders(meta.ClusterID)
	if err != nil {
		return err
	}
	server := bus.ServerOptions{
		Node: n.cfg.NodeID, Cluster: n.cfg.cluster, OnNodeIDTaken: n.end, Clock: n.clock, Logger: n.log,
	}
	embedded := n.cfg.cluster.External == nil
	if demanded != "" && embedded {
		if err := n.probe(ctx, server, meta.ClusterID, demanded); err != nil {
			return err
		}
	}
	if n.natsServer, err = bus.OpenServer(ctx, server); err != nil {
		return err
	}
	n.defers(func(context.Context) error { n.natsServer.Close(); return nil })
	n.streams, err = stream.OpenStreams(ctx, n.natsServer, stream.StreamsOptions{
		BytesMax: n.cfg.cluster.JournalBytesMax, DuplicateWindow: n.cfg.cluster.DuplicateWindow, Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.defers(func(context.Context) error { return n.streams.Close() })
	formed, err := membership.Form(ctx, membership.FormationOptions{
		Streams: n.streams, Stored: meta.ClusterID, Configured: demanded, Replicas: n.journalCopies(),
		OnWait: func(why string) { n.log.Info("waiting for the cluster", zap.String("why", why)) }, Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.clusterID, n.formed = formed.ClusterID, formed
	stop, err := membership.ServeIdent(n.streams, n.log, n.clusterID, n.gone)
	if err != nil {
		return err
	}
	n.defers(func(context.Context) error { stop(); return nil })
	if !embedded {
		return nil
	}
	return membership.MarkJournal(persistence.OSFS{}, n.cfg.cluster.StoreDir, n.clusterID)
}

// probe asks the others about this node before its journal meets theirs. One that was
// taken out and comes with a folder of before is refused, whatever is in it: its server
// would vote again.
func (n *Node) probe(ctx context.Context, server bus.ServerOptions, stored, demanded string) error {
	err := membership.Probe(ctx, server, demanded)
	if !errors.Is(err, membership.ErrTakenOut) {
		return err
	}
	journal, readErr := membership.JournalID(persistence.OSFS{}, n.cfg.cluster.StoreDir)
	if readErr != nil {
		return readErr
	}
	if stored == "" && journal == "" {
		return nil // only the configuration names the cluster
	}
	return fmt.Errorf("%w (%s): %w", ErrUnregistered, n.cfg.DataDir, err)
}

// gone reports whether a node was taken out of the cluster.
func (n *Node) gone(id messages.NodeID) bool {
	store := n.opened.Load()
	return store != nil && slices.Contains(store.Image().Gone(), id)
}

// keepPeers keeps the journal's copies on the servers that are there, as long as this
// node is the controller.
func (n *Node) keepPeers(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		n.journal.KeepPeers(ctx, max(2*n.cfg.checkpointInterval, time.Second), func() replica.PeersView {
			img := n.store.Image()
			v := replica.PeersView{Turn: img.Controller() == n.cfg.NodeID, Live: n.staying(), Gone: img.Gone()}
			for _, node := range img.Nodes() {
				v.Nodes = append(v.Nodes, node.ID)
			}
			return v
		})
	}()
	n.defers(func(context.Context) error {
		cancel()
		<-ended
		return nil
	})
}

// checkFolders finds out which cluster this node's configuration and folders
// belong to, "" if they are empty. Two different ones wrap cluster.ErrForeignCluster.
func (n *Node) checkFolders(data string) (string, error) {
	dir := n.cfg.cluster.StoreDir
	journal, err := membership.JournalID(persistence.OSFS{}, dir)
	if err != nil {
		return "", err
	}
	var id, of string
	for _, has := range []struct{ id, of string }{
		{data, "the data folder " + n.cfg.DataDir}, {journal, "the journal folder " + dir}, {n.cfg.clusterID, "the configuration"},
	} {
		if id != "" && has.id != "" && has.id != id {
			return "", fmt.Errorf("%s is of cluster %s, %s of cluster %s: %w", of, id, has.of, has.id, membership.ErrForeignCluster)
		}
		if has.id != "" && id == "" {
			id, of = has.id, has.of
		}
	}
	return id, nil
}

// journalCopies is how many servers hold each journal stream.
func (n *Node) journalCopies() int {
	if n.cfg.cluster.External != nil {
		return n.cfg.natsReplicas
	}
	nodes := len(n.cfg.cluster.Peers)
	if _, self := n.cfg.cluster.Peers[n.cfg.NodeID]; !self {
		nodes++
	}
	return min(3, nodes)
}

// openMembership begins to beat and to hear the others.
func (n *Node) openMembership(ctx context.Context) error {
	if n.cfg.cluster == nil {
		n.members = membership.NewMembership(n.cfg.NodeID)
		return nil
	}
	var err error
	n.members, err = membership.OpenMembership(ctx, membership.MembershipOptions{
		Bus: n.bus, Starting: true, Interval: n.cfg.cluster.BeatInterval, DeadAfter: n.cfg.cluster.DeadAfter,
		OnNodeIDTaken: n.end,
		OnAway: func(d time.Duration) {
			n.log.Warn("this process didn't run for a while: it leads again when the journal reaches it", zap.Duration("away", d))
		},
		Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.defers(func(context.Context) error { return n.members.Close() })
	return nil
}

// openJournal opens the streams of a node of several.
func (n *Node) openJournal(ctx context.Context) error {
	if n.cfg.cluster == nil {
		return nil
	}
	var err error
	n.journal, err = replica.NewJournal(ctx, replica.JournalOptions{
		Node: n.cfg.NodeID, Incarnation: n.members.Incarnation(), Shards: journalShards, Streams: n.streams, Replicas: n.journalCopies(),
		Checkpoints: n.checkpoints, Copier: replica.NewCopier(n.bus, n.holders, n.members.IsLive),
		CheckpointInterval: n.cfg.checkpointInterval, IsolatedAfter: n.cfg.cluster.DeadAfter,
		BeatInterval: max(n.cfg.cluster.DeadAfter/5, 100*time.Millisecond),
		Trim:         n.trimView, TrimInterval: max(2*n.cfg.checkpointInterval, time.Second), TrimBytes: n.cfg.cluster.JournalBytesMax / 2, Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.defers(func(context.Context) error {
		n.journal.Close()
		return n.journal.Finish()
	})
	n.members.SetSource(func() membership.Beat {
		return membership.Beat{Shards: n.journal.Shards(), Extension: n.journal.Behind()}
	})
	stop, err := n.journal.ServeCopies(n.bus)
	if err != nil {
		return err
	}
	n.defers(func(context.Context) error { stop(); return nil })
	return nil
}

// trimView is the cluster as trimming sees it: the controller trims.
func (n *Node) trimView() replica.TrimView {
	store := n.opened.Load()
	if store == nil {
		return replica.TrimView{}
	}
	img := store.Image()
	v := replica.TrimView{
		Turn: img.Controller() == n.cfg.NodeID, Sole: n.sole,
		Beat: func(id messages.NodeID) (membership.Beat, bool, bool) {
			b, _, ok := n.members.Beat(id)
			return b, n.members.IsLive(id), ok
		},
	}
	for _, node := range img.Nodes() {
		v.Nodes = append(v.Nodes, node.ID)
	}
	for id := range n.cfg.cluster.Peers { // one that has never come yet
		if !slices.Contains(v.Nodes, id) {
			v.Nodes = append(v.Nodes, id)
		}
	}
	return v
}

// sole reports whether a dead node has a replica in a shard of which no live node has
// another one in order.
func (n *Node) sole(dead messages.NodeID, shard int32) bool {
	behind := map[messages.NodeID]replica.BehindSet{}
	for _, id := range n.members.Live() {
		if b, _, ok := n.members.Beat(id); ok {
			behind[id] = replica.NewBehindSet(b.Extension, journalShards)
		}
	}
	for _, t := range n.opened.Load().Image().Topics() {
		for i, p := range t.Partitions {
			key := t.Key(int32(i))
			if journal.ShardOf(key, journalShards) == shard && slices.Contains(p.Replicas, dead) &&
				!slices.ContainsFunc(p.Replicas, func(id messages.NodeID) bool { b, live := behind[id]; return live && !b.Has(key) }) {
				return true
			}
		}
	}
	return false
}

// holders are the other nodes that have a replica of a partition, its leader first.
func (n *Node) holders(key messages.PartitionKey) []messages.NodeID {
	self := n.cfg.NodeID
	if key.TopicID == replica.MetadataTopicID {
		return slices.DeleteFunc(n.members.Live(), func(id messages.NodeID) bool { return id == self })
	}
	store := n.opened.Load()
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
	for _, id := range append([]messages.NodeID{p.Leader}, p.Replicas...) {
		if id != self && !slices.Contains(out, id) {
			out = append(out, id)
		}
	}
	return out
}

// followMetadata opens the metadata log of a node of several and waits until it
// has what was in the journal when it began.
func (n *Node) followMetadata(ctx context.Context) error {
	var err error
	if n.metaReplica, err = n.journal.OpenMetadataReplica(ctx, n.manager); err != nil {
		return err
	}
	n.journal.StartMetadata(n.metaReplica)
	quiet := n.telling(ctx, n.missesMetadata)
	err = n.journal.WaitCaughtUp(ctx, journal.MetadataShard)
	quiet()
	dir := filepath.Join(n.cfg.DataDir, n.metaReplica.TopicPartition().String())
	if err == nil {
		err = n.missed(dir)(ctx)
	}
	if err != nil {
		return errors.Join(err, n.metaReplica.Close())
	}
	stop, err := n.journal.ServeSnapshots(n.bus, dir)
	if err != nil {
		return errors.Join(err, n.metaReplica.Close())
	}
	n.defers(func(context.Context) error { stop(); return nil })
	return nil
}

// missed has a folder get a snapshot of another node, if the metadata log begins above
// those that it has; nil in a cluster of one.
func (n *Node) missed(dir string) func(ctx context.Context) error {
	if n.journal == nil {
		return nil
	}
	return func(ctx context.Context) error {
		return n.journal.FetchSnapshot(ctx, n.bus, func() []messages.NodeID {
			return slices.DeleteFunc(n.members.Live(), func(id messages.NodeID) bool { return id == n.cfg.NodeID })
		}, dir)
	}
}

// ErrUnregistered: a node that was taken out of the cluster comes with its old folder.
var ErrUnregistered = errors.New("this node was taken out of the cluster, and its folder is of before: empty it to have the node join as a new one")

// refuseLeftovers keeps a node outside that was unregistered: what its folder has of
// partitions isn't followed since then. One that isn't registered yet may have some: the
// controller gives replicas to nodes that it hears.
func (n *Node) refuseLeftovers() error {
	if n.journal == nil || !n.gone(n.cfg.NodeID) {
		return nil
	}
	for _, info := range n.manager.Infos() {
		if info.TopicPartition.Topic != messages.ClusterMetadataTopic {
			return fmt.Errorf("%w (%s)", ErrUnregistered, n.cfg.DataDir)
		}
	}
	return nil
}

// dutyInterval is how often the controller looks what is due.
const dutyInterval = 250 * time.Millisecond

// others is what the controller needs among several nodes; nil in a cluster of one.
func (n *Node) others() *actors.ControllerOthers {
	if n.journal == nil {
		return nil
	}
	return &actors.ControllerOthers{
		Candidate: n.candidate, WaitFor: n.store.WaitFor, Interval: dutyInterval,
		Remote: func(ctx context.Context, to messages.NodeID, f messages.ForwardedCommand) messages.Outcome {
			return actors.RequestCommand(ctx, func(ctx context.Context, payload []byte) ([]byte, error) {
				answer, err := n.bus.Request(ctx, n.bus.ControllerCommand(to), payload)
				if errors.Is(err, bus.ErrNoResponders) {
					err = fmt.Errorf("%w: %w", messages.ErrNotController, err) // it has not even arrived
				}
				return answer, err
			}, f)
		},
		Duty: n.duty,
	}
}

// candidate reports whether this node may be the controller.
func (n *Node) candidate() bool {
	incumbent := n.store.Image().Controller()
	awaited := incumbent
	if incumbent == messages.NoNode {
		awaited = n.formed.Founder
	}
	return actors.ControllerView{
		Node: n.cfg.NodeID, Founder: n.formed.Founder, On: n.formed.On, HasLog: n.metaReplica.Log().End() > 0,
		Incumbent: incumbent, Isolated: n.journal.Isolated(journal.MetadataShard),
		Silence: n.journal.Silence(journal.MetadataShard, awaited), DeadAfter: n.cfg.cluster.DeadAfter, Left: n.members.Leaving(incumbent), Live: n.staying(),
	}.Turn()
}

// catchUp has the image show what the metadata log has now. The controller that was
// seen may be one of long ago, in a log that is still being replayed: of a cluster of
// one that has just grown, for one. Clients would find topics missing.
func (n *Node) catchUp(ctx context.Context) error {
	if err := n.journal.WaitCaughtUp(ctx, journal.MetadataShard); err != nil {
		return err
	}
	return n.store.WaitFor(ctx, n.metaReplica.State().End-1)
}

// waitController waits until some node is the controller and has founded the
// cluster's metadata.
func (n *Node) waitController(ctx context.Context) error {
	n.members.SetSource(func() membership.Beat { // from here on there are replicas
		opened := n.replicas.Opened()
		return membership.Beat{Shards: n.journal.Shards(), Extension: replica.AppendOpened(n.journal.Behind(), opened)}
	})
	stop, err := n.bus.Serve(n.bus.ControllerCommand(n.cfg.NodeID), n.controller.HandleCommand)
	if err != nil {
		return err
	}
	n.defers(func(context.Context) error { stop(); return nil })
	n.keepPeers(ctx)
	n.watchLag(ctx)
	defer n.telling(ctx, n.missesController)()
	for {
		if err := n.founderEmpty(); err != nil {
			return err
		}
		img := n.store.Image()
		if img.Controller() != messages.NoNode && img.ClusterID() != "" {
			if img.ClusterID() != n.clusterID {
				return fmt.Errorf("the metadata is that of cluster %s, this is cluster %s: %w", img.ClusterID(), n.clusterID, persistence.ErrForeignFolder)
			}
			return n.catchUp(ctx)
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
