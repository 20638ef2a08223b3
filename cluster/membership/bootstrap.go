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
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/messages"
)

// MetadataJournal is the name of the journal of the metadata log, whose stream
// is the proof that the cluster is formed.
const MetadataJournal = "meta"

const (
	statusSubject = "kagami.form" // not below a cluster's id, which nobody knows yet
	// Metadata of the stream.
	metaClusterID = "kagami.cluster.id"
	metaCreator   = "kagami.cluster.founder"
	metaOrigin    = "kagami.cluster.founded"
)

// FoundedOn is what a cluster's founder had.
type FoundedOn string

const (
	// FoundedOnData is that the founder was a cluster of one; the metadata begins with what it has.
	FoundedOnData FoundedOn = "data"
	// FoundedOnNothing is that all nodes were empty: any of them can begin the metadata.
	FoundedOnNothing FoundedOn = "nothing"
)

// FormationOptions of Form. Streams and Logger are required.
type FormationOptions struct {
	Streams *stream.Streams
	// Stored is the cluster id in the data folder, "" if the folder is empty.
	Stored string
	// Configured is the cluster id that the configuration demands, "" for any.
	Configured string
	// Replicas of the metadata log's stream. Default: 3, or as many as there are
	// nodes if those are fewer.
	Replicas int
	// Interval between two looks. Default 200 ms.
	Interval time.Duration
	// OnWait is told why it waits and for whom, when that changes. It must not
	// block.
	OnWait func(reason string)
	Clock  clock.Clock // default clock.Wall
	Logger *zap.Logger
}

// Formation is the cluster that a node belongs to.
type Formation struct {
	ClusterID string
	Founder   messages.NodeID
	Founded   bool      // by this call
	On        FoundedOn // "" of one that an older program founded
}

// Form finds the cluster of this node or founds it. The caller stores the id in
// its data folder before it stores anything else there. It waits until ctx ends
// for nodes that it needs; OnWait and the error say which. Errors that waiting
// doesn't help wrap ErrForeignCluster (both ids are named) or ErrNodeIDTaken.
//
// It runs in the caller's goroutine and one of its own that tells the others
// what this node's folder holds; that one ends before Form returns.
func Form(ctx context.Context, o FormationOptions) (Formation, error) {
	f := newBootstrapper(o)
	id, err := ChooseClusterID(o.Stored, o.Configured)
	if err != nil {
		return Formation{}, fmt.Errorf("form cluster: %w: %w", ErrForeignCluster, err)
	}
	f.newID = id
	sub, err := o.Streams.Conn().Subscribe(statusSubject, f.receiveStatus)
	if err != nil {
		return Formation{}, fmt.Errorf("form cluster: hear other nodes: %w", err)
	}
	stopProbes, err := serveProbes(o.Streams, f.log, f.status, func(messages.NodeID) bool { return false })
	if err != nil {
		return Formation{}, fmt.Errorf("form cluster: %w", err)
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
		return Formation{}, fmt.Errorf("form cluster: %w", err)
	}
	return out, nil
}

// bootstrapper is one Form.
type bootstrapper struct {
	opts       FormationOptions
	log        *zap.Logger
	streams    *stream.Streams
	status     nodeStatus
	peers      []messages.NodeID
	newID      string // to found with
	waitReason string // what OnWait was told

	mu         sync.Mutex
	statuses   map[messages.NodeID]nodeStatus
	duplicates int // statuses of this node's id from another process
}

func newBootstrapper(o FormationOptions) *bootstrapper {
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
		status:   nodeStatus{Version: statusVersion, Node: srv.Node(), Process: messages.NewTopicID().String(), Stored: o.Stored, Configured: o.Configured},
		statuses: make(map[messages.NodeID]nodeStatus),
	}
}

// broadcastStatus repeats what this node's folder holds: whoever comes later needs it too.
func (f *bootstrapper) broadcastStatus(ctx context.Context) {
	payload, err := json.Marshal(f.status)
	if err != nil {
		f.log.Error("encode status of this node", zap.Error(err))
		return
	}
	for {
		if err := f.streams.Conn().Publish(statusSubject, payload); err != nil {
			f.log.Warn("tell status of this node", zap.Error(err))
		}
		if f.opts.Clock.Sleep(ctx, f.opts.Interval) != nil {
			return
		}
	}
}

// receiveStatus runs in the subscription's goroutine.
func (f *bootstrapper) receiveStatus(m *nats.Msg) {
	var s nodeStatus
	if err := json.Unmarshal(m.Data, &s); err != nil || s.Version != statusVersion {
		f.log.Warn("status of a node that can't be read; its program may be newer", zap.Int("version", s.Version), zap.Error(err))
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case s.Node != f.status.Node:
		f.statuses[s.Node] = s
	case s.Process != f.status.Process:
		f.duplicates++
	}
}

func (f *bootstrapper) run(ctx context.Context) (Formation, error) {
	for {
		v, existing, err := f.view(ctx)
		if err != nil {
			return Formation{}, err
		}
		d, err := decideBootstrap(v)
		if err != nil {
			return Formation{}, err
		}
		switch d.action {
		case actionJoin:
			f.log.Info("cluster found", zap.String("cluster", d.id), zap.Int32("founder", int32(existing.Founder)))
			return existing, nil
		case actionCreate:
			created, reason, err := f.tryCreate(ctx, cmp.Or(d.id, f.newID))
			if err != nil {
				return Formation{}, err
			}
			if created != "" {
				f.log.Info("cluster founded", zap.String("cluster", created), zap.String("because", d.reason))
				return Formation{ClusterID: created, Founder: f.status.Node, Founded: true, On: f.origin()}, nil
			}
			d.reason = reason
		case actionWait:
		}
		f.wait(d.reason)
		if err := f.opts.Clock.Sleep(ctx, f.opts.Interval); err != nil {
			return Formation{}, fmt.Errorf("%w, while %s", err, d.reason)
		}
	}
}

func (f *bootstrapper) wait(reason string) {
	if reason == f.waitReason {
		return
	}
	f.waitReason = reason
	f.log.Info("waiting for the cluster", zap.String("because", reason))
	f.opts.OnWait(reason)
}

// duplicateStatusesMin statuses of another process prove that it lives.
const duplicateStatusesMin = 2

// origin is what this node founds on.
func (f *bootstrapper) origin() FoundedOn {
	if f.status.Stored != "" {
		return FoundedOnData
	}
	return FoundedOnNothing
}

// view looks at the stream, which says what cluster is there, and at what was heard.
func (f *bootstrapper) view(ctx context.Context) (v bootstrapView, existing Formation, err error) {
	stored, err := f.streams.TryMetadata(ctx, MetadataJournal)
	switch {
	case err == nil:
		v.streamKnown, v.streamID = true, stored[metaClusterID]
		if v.streamID == "" {
			return v, existing, fmt.Errorf("%w: stream %s was made by somebody else, it has no cluster id", cluster.ErrBadOption, MetadataJournal)
		}
		n, err := strconv.ParseInt(stored[metaCreator], 10, 32)
		if err != nil {
			return v, existing, fmt.Errorf("read founder of stream %s: %w", MetadataJournal, err)
		}
		existing = Formation{ClusterID: v.streamID, Founder: messages.NodeID(n), On: FoundedOn(stored[metaOrigin])}
	case errors.Is(err, stream.ErrNoStream):
		v.streamKnown = true
	case !stream.Retriable(err):
		return v, existing, fmt.Errorf("look for stream %s: %w", MetadataJournal, err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.duplicates >= duplicateStatusesMin {
		return v, existing, fmt.Errorf("node %d: %w", f.status.Node, cluster.ErrNodeIDTaken)
	}
	v.self, v.peers, v.statuses = f.status, f.peers, maps.Clone(f.statuses)
	return v, existing, nil
}

// tryCreate tries to make the stream. Without an error and an id the next look tells
// what became of it.
func (f *bootstrapper) tryCreate(ctx context.Context, id string) (created, reason string, err error) {
	stored, err := f.streams.TryCreate(ctx, stream.Options{Name: MetadataJournal, Replicas: f.opts.Replicas, Metadata: map[string]string{
		metaClusterID: id, metaCreator: strconv.Itoa(int(f.status.Node)), metaOrigin: string(f.origin()),
	}})
	switch {
	case err == nil:
		return stored[metaClusterID], "", nil
	case errors.Is(err, stream.ErrExists):
		return "", "another node founded the cluster", nil
	case errors.Is(err, stream.ErrTooFewServers):
		return "", fmt.Sprintf("the metadata log needs %d nodes, connected are %s", f.opts.Replicas,
			nodeList(append([]messages.NodeID{f.status.Node}, f.streams.Server().Connected()...))), nil
	case stream.Retriable(err):
		return "", "the journal has no leader yet", nil
	default:
		return "", "", fmt.Errorf("found cluster %s: %w", id, err)
	}
}
