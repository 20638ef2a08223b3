package membership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/messages"
)

// MetadataJournal names the metadata log's stream. A cluster exists once this stream does.
const MetadataJournal = "meta"

const (
	statusSubject = "kagami.form" // has no cluster ID prefix, because the ID is not known yet
	// Keys of the metadata stored with the stream.
	metaClusterID = "kagami.cluster.id"
	metaCreator   = "kagami.cluster.creator"
	metaOrigin    = "kagami.cluster.founded"
	metaShards    = "kagami.cluster.shards"
)

// Origin describes what a cluster was bootstrapped from.
type Origin string

const (
	// OriginSingleNode means that a single-node cluster grew. That node supplies the initial
	// metadata.
	OriginSingleNode Origin = "data"
	// OriginEmpty means that all nodes were empty, so any of them can write the initial metadata.
	OriginEmpty Origin = "nothing"
)

// BootstrapOptions configures Bootstrap. Streams and Logger are required.
type BootstrapOptions struct {
	Streams *stream.Client
	// Stored is the cluster ID in the data directory, or "" if the directory is empty.
	Stored string
	// Configured is the cluster ID in the configuration, or "" to accept any.
	Configured string
	// HadJournal is true if this node has read the cluster's journal before. It then never creates
	// the cluster, because a new, empty journal would lack the operations that its logs already
	// contain.
	HadJournal bool
	// Replicas is the replication factor of the metadata stream. Default 3, capped at the number
	// of nodes.
	Replicas int
	// Interval is the time between attempts. Default 200 ms.
	Interval time.Duration
	// OnWait is called whenever the reason for waiting changes. It must not block.
	OnWait func(reason string)
	Clock  clock.Clock // default clock.Wall
	Logger *zap.Logger
}

// BootstrapResult describes the cluster that the node has joined or created.
type BootstrapResult struct {
	ClusterID string
	Creator   messages.NodeID
	Created   bool // true if this call created the cluster
	Origin    Origin
	Shards    int32 // number of journal streams for partition data before the first split; a power of two
}

// parseCluster decodes the cluster's ID, creator, origin and shard count from the key-value
// metadata of the metadata log's stream.
func parseCluster(stored map[string]string) (BootstrapResult, error) {
	if stored[metaClusterID] == "" {
		return BootstrapResult{}, fmt.Errorf("%w: stream %s has no cluster id and was not created by Kagami",
			cluster.ErrBadOption, MetadataJournal)
	}
	creator, err := strconv.ParseInt(stored[metaCreator], 10, 32)
	if err != nil {
		return BootstrapResult{}, fmt.Errorf("read creator of stream %s: %w", MetadataJournal, err)
	}
	shards, err := strconv.ParseInt(stored[metaShards], 10, 32)
	isValidCount := shards >= 1 && shards <= journal.ShardsMax && shards&(shards-1) == 0
	if err != nil || !isValidCount {
		return BootstrapResult{}, fmt.Errorf("%w: stream %s has the shard count %q, which is not a power of two up "+
			"to 64; mirror the cluster into a new one with its previous build",
			cluster.ErrBadOption, MetadataJournal, stored[metaShards])
	}
	return BootstrapResult{
		ClusterID: stored[metaClusterID],
		Creator:   messages.NodeID(creator),
		Origin:    Origin(stored[metaOrigin]),
		Shards:    int32(shards),
	}, nil
}

// Bootstrap joins the peers' cluster or creates it. It waits for the nodes that it needs until ctx
// is cancelled. Permanent errors wrap ErrForeignCluster or cluster.ErrNodeIDTaken.
//
// The caller must store the cluster ID in its data directory before it writes anything else there.
func Bootstrap(ctx context.Context, o BootstrapOptions) (BootstrapResult, error) {
	f := newBootstrapper(o)
	id, err := ChooseClusterID(o.Stored, o.Configured)
	if err != nil {
		return BootstrapResult{}, fmt.Errorf("bootstrap cluster: %w: %w", ErrForeignCluster, err)
	}
	f.newID = id
	sub, err := o.Streams.Conn().Subscribe(statusSubject, f.receiveStatus)
	if err != nil {
		return BootstrapResult{}, fmt.Errorf("bootstrap cluster: subscribe to node statuses: %w", err)
	}
	stopProbes, err := serveProbes(o.Streams, f.log, f.status, func(messages.NodeID) bool { return false })
	if err != nil {
		return BootstrapResult{}, fmt.Errorf("bootstrap cluster: %w", err)
	}
	defer stopProbes()
	broadcasting, stop := context.WithCancel(ctx)
	var work sync.WaitGroup
	work.Go(func() { f.broadcastStatus(broadcasting) })
	out, err := f.run(ctx)
	stop()
	work.Wait()
	if unsubscribe := sub.Unsubscribe(); err == nil && unsubscribe != nil {
		err = unsubscribe
	}
	if err != nil {
		return BootstrapResult{}, fmt.Errorf("bootstrap cluster: %w", err)
	}
	return out, nil
}

// bootstrapper holds the state of one Bootstrap call.
type bootstrapper struct {
	opts       BootstrapOptions
	log        *zap.Logger
	streams    *stream.Client
	status     nodeStatus
	peers      []messages.NodeID
	newID      string // cluster ID to use if this node creates the cluster
	waitReason string // last reason passed to OnWait

	mu         sync.Mutex
	statuses   map[messages.NodeID]nodeStatus
	duplicates int // statuses received from other processes with this node's ID
}

func newBootstrapper(o BootstrapOptions) *bootstrapper {
	srv := o.Streams.Server()
	peers := srv.Peers()
	o.Interval = cmp.Or(o.Interval, 200*time.Millisecond)
	o.Replicas = cmp.Or(o.Replicas, min(3, len(peers)+1))
	if o.OnWait == nil {
		o.OnWait = func(string) {}
	}
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	return &bootstrapper{
		opts: o, log: o.Logger.Named("formation"), streams: o.Streams, peers: peers,
		status: nodeStatus{
			Version:    statusVersion,
			Node:       srv.Node(),
			Process:    messages.NewTopicID().String(),
			Stored:     o.Stored,
			Configured: o.Configured,
		},
		statuses: make(map[messages.NodeID]nodeStatus),
	}
}

// broadcastStatus publishes this node's status repeatedly, so that peers that start later receive
// it too.
func (b *bootstrapper) broadcastStatus(ctx context.Context) {
	payload, err := json.Marshal(b.status)
	if err != nil {
		b.log.Error("encoding the bootstrap status failed", zap.Error(err))
		return
	}
	for {
		if err := b.streams.Conn().Publish(statusSubject, payload); err != nil {
			b.log.Warn("publishing the bootstrap status failed", zap.Error(err))
		}
		if b.opts.Clock.Sleep(ctx, b.opts.Interval) != nil {
			return
		}
	}
}

func (b *bootstrapper) receiveStatus(m *nats.Msg) {
	var s nodeStatus
	if err := json.Unmarshal(m.Data, &s); err != nil || s.Version != statusVersion {
		b.log.Warn("ignoring an unreadable bootstrap status; the peer may run a newer version",
			zap.Int("version", s.Version), zap.Error(err))
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case s.Node != b.status.Node:
		b.statuses[s.Node] = s
	case s.Process != b.status.Process:
		b.duplicates++
	}
}

func (b *bootstrapper) run(ctx context.Context) (BootstrapResult, error) {
	for {
		v, existing, err := b.collectView(ctx)
		if err != nil {
			return BootstrapResult{}, err
		}
		d, err := decideBootstrap(v)
		if err != nil {
			return BootstrapResult{}, err
		}
		switch d.action {
		case actionJoin:
			b.log.Info("joined the existing cluster", zap.String("cluster", d.id),
				zap.Int32("creator", int32(existing.Creator)))
			return existing, nil
		case actionCreate:
			if b.opts.HadJournal {
				d.reason = "the journal of this node's cluster no longer exists"
				if d.reason != b.waitReason {
					b.log.Error(journal.RewoundMessage, zap.String("reason", d.reason))
				}
				break
			}
			created, reason, err := b.tryCreate(ctx, cmp.Or(d.id, b.newID))
			if err != nil {
				return BootstrapResult{}, err
			}
			if created != "" {
				b.log.Info("bootstrapped a new cluster", zap.String("cluster", created), zap.String("reason", d.reason))
				return BootstrapResult{
					ClusterID: created,
					Creator:   b.status.Node,
					Created:   true,
					Origin:    b.origin(),
					Shards:    1,
				}, nil
			}
			d.reason = reason
		case actionWait:
		}
		b.reportWaitReason(d.reason)
		if err := b.opts.Clock.Sleep(ctx, b.opts.Interval); err != nil {
			return BootstrapResult{}, fmt.Errorf("%w, while %s", err, d.reason)
		}
	}
}

func (b *bootstrapper) reportWaitReason(reason string) {
	if reason == b.waitReason {
		return
	}
	b.waitReason = reason
	b.log.Info("waiting to join or bootstrap the cluster", zap.String("reason", reason))
	b.opts.OnWait(reason)
}

// duplicateStatusesMin is how many status messages with this node's ID must arrive from another
// process before the ID counts as a duplicate. A single message could be from a process that has
// just exited.
const duplicateStatusesMin = 2

func (b *bootstrapper) origin() Origin {
	if b.status.Stored != "" {
		return OriginSingleNode
	}
	return OriginEmpty
}

// collectView gathers the input of decideBootstrap: whether the metadata stream exists, and the
// statuses received from other nodes so far. existing describes the cluster if the stream exists.
func (b *bootstrapper) collectView(ctx context.Context) (v bootstrapView, existing BootstrapResult, err error) {
	stored, err := b.streams.TryMetadata(ctx, MetadataJournal)
	switch {
	case err == nil:
		if existing, err = parseCluster(stored); err != nil {
			return v, existing, err
		}
		v.streamKnown = true
		v.streamID = existing.ClusterID
	case errors.Is(err, stream.ErrNoStream):
		v.streamKnown = true
	case !stream.Retriable(err):
		return v, existing, fmt.Errorf("look for stream %s: %w", MetadataJournal, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.duplicates >= duplicateStatusesMin {
		return v, existing, fmt.Errorf("node %d: %w", b.status.Node, cluster.ErrNodeIDTaken)
	}
	v.self = b.status
	v.peers = b.peers
	v.statuses = maps.Clone(b.statuses)
	return v, existing, nil
}

// tryCreate makes one attempt to create the metadata stream. If it returns neither a cluster ID
// nor an error, the caller must check again whether the stream exists.
func (b *bootstrapper) tryCreate(ctx context.Context, id string) (created, reason string, err error) {
	stored, err := b.streams.TryCreate(ctx, stream.Options{Name: MetadataJournal, Replicas: b.opts.Replicas,
		Metadata: map[string]string{
			metaClusterID: id, metaCreator: strconv.Itoa(int(b.status.Node)), metaOrigin: string(b.origin()),
			metaShards: "1",
		}})
	switch {
	case err == nil:
		return stored[metaClusterID], "", nil
	case errors.Is(err, stream.ErrExists):
		return "", "another node bootstrapped the cluster", nil
	case errors.Is(err, stream.ErrTooFewServers):
		return "", fmt.Sprintf("the metadata log needs %d nodes; connected: %s", b.opts.Replicas,
			nodeList(append([]messages.NodeID{b.status.Node}, b.streams.Server().Connected()...))), nil
	case stream.Retriable(err):
		return "", "the journal has no leader yet", nil
	default:
		return "", "", fmt.Errorf("create cluster %s: %w", id, err)
	}
}
