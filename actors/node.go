package actors

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// NodeConfig of NewNode. All fields are required, but Report, RefreshPause and Secrets.
type NodeConfig struct {
	System     *System
	Node       messages.NodeID
	Store      *metadata.Store
	Replicas   *replica.Replicas
	Bus        *bus.Bus
	Controller *Controller
	Static     map[string]string // settings of the node's file
	Secrets    *secrets.Ring     // opens secrets of the metadata; nil: no keys
	Budget     *fetch.Budget     // bytes of fetched data that the node holds
	Random     func() float64    // in [0, 1), from many goroutines
	// Report says how a node's replica of a partition is, and whether it has applied
	// the journal up to a position; nil in a cluster of one.
	Report func(node messages.NodeID, key messages.PartitionKey, position int64) ReplicaReport
	// AppendBytesMax is [fetch.WorkerConfig.AppendBytesMax]; 0 in a cluster of one.
	AppendBytesMax int
	// DiskParallel is [PartitionsConfig.DiskParallel]; 0 for its default.
	DiskParallel int
	// ProgressFile is where the node saves the progress of mirror partitions.
	ProgressFile string
	// RefreshPause bounds how often a mirror asks its source by itself; 0: once a second.
	RefreshPause time.Duration
	Clock        clock.Clock
	Log          *zap.Logger
}

// Node is the mirroring side of a node: coordinator shards, mirrors with their
// fetchers, and partitions, all following the metadata image.
type Node struct {
	Coordinators *Coordinators
	Mirrors      *Mirrors
	Partitions   *Partitions

	config   NodeConfig
	throttle *fetch.Meter
	fetches  *fetch.Stats
	states   StateClient
	cancels  []func()
}

// NewNode starts the actors; they get to work as the replicas carry out images.
// ctx carries values only. The caller closes the node before what it was given.
func NewNode(ctx context.Context, cfg NodeConfig) *Node {
	if cfg.RefreshPause == 0 {
		cfg.RefreshPause = refreshPauseMin
	}
	n := &Node{config: cfg}
	n.fetches = fetch.NewStats(cfg.Clock)
	n.throttle = fetch.NewMeter(cfg.Clock, n.settings().Int64(config.MirrorThrottledRate))
	n.states = NewStateClient(cfg.Bus, cfg.Store.Image, cfg.Clock)
	n.Coordinators = NewCoordinators(ctx, CoordinatorsConfig{
		System: cfg.System, Node: cfg.Node, Server: cfg.Bus, Clock: cfg.Clock, Log: cfg.Log,
		Replica: func(tp messages.TopicPartition) (StateReplica, error) {
			r, err := cfg.Replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	listener := &lateListener{}
	n.Mirrors = NewMirrors(ctx, MirrorsConfig{
		System: cfg.System, Node: cfg.Node, Outside: nodeOutside{n}, Peers: bus.NewActorRPC(cfg.Bus), Settings: n.mirrorSettings, Secrets: cfg.Secrets, Clock: cfg.Clock, Log: cfg.Log,
	}, listener)
	link := n.Mirrors.Link()
	n.Partitions = NewPartitions(ctx, PartitionsConfig{
		System: cfg.System, Node: cfg.Node, Source: link, Fetchers: link, States: n.states, Bumper: nodeOutside{n},
		DiskParallel: cfg.DiskParallel, ClampOffsets: n.clampOffsets, Policy: n.retryPolicy, Random: cfg.Random, Convergence: n.convergence(), Clock: cfg.Clock, Log: cfg.Log,
		Replica: func(tp messages.TopicPartition) (PartitionReplica, error) {
			r, err := cfg.Replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	listener.Partitions = n.Partitions
	n.recoverCall().serve()
	n.planCall().serve()
	n.cancels = append(n.cancels,
		n.trackProgress(ctx),
		cfg.Replicas.Subscribe(func(a replica.AppliedImage) {
			n.Coordinators.Apply(a.Image, a.Topics)
			n.Mirrors.Apply(a.Image, a.Topics)
			n.Partitions.Apply(a.Image, a.Topics)
		}),
		cfg.Store.Subscribe(func(d metadata.Delta) {
			if !d.Brokers {
				return
			}
			n.throttle.SetLimit(config.BrokerValues(d.New.BrokerConfig(cfg.Node), cfg.Static).Int64(config.MirrorThrottledRate))
			n.Mirrors.Settled()
			n.Partitions.PolicyChanged()
		}))
	return n
}

// lateListener is the partitions, which are made after the mirrors; no mirror
// exists before the first image, which is applied after both.
type lateListener struct{ *Partitions }

// States asks the coordinators of mirrors, wherever they are.
func (n *Node) States() StateClient { return n.states }

// Fetches counts what this node's fetchers do.
func (n *Node) Fetches() *fetch.Stats { return n.fetches }

// settings are the node's effective configs now.
func (n *Node) settings() config.Values {
	return config.BrokerValues(n.config.Store.Image().BrokerConfig(n.config.Node), n.config.Static)
}

func (n *Node) retryPolicy() fsm.RetryPolicy {
	v := n.settings()
	return fsm.RetryPolicy{
		Initial:     time.Duration(v.Int64(config.MirrorFailedRetryInitial)) * time.Millisecond,
		Max:         time.Duration(v.Int64(config.MirrorFailedRetryMax)) * time.Millisecond,
		MaxAttempts: int32(v.Int64(config.MirrorFailedRetryAttempts)),
	}
}

// journalAppenders is how many partitions of a fetcher may wait for the journal of
// several nodes with a little data at a time. It gathers them, and hardly anything is
// computed meanwhile.
const journalAppenders = 128

// appenders is 0, the default, in a cluster of one.
func (n *Node) appenders() int {
	if n.config.Report == nil {
		return 0
	}
	return journalAppenders
}

func (n *Node) mirrorSettings() MirrorSettings {
	v := n.settings()
	ms := func(key string) time.Duration { return time.Duration(v.Int64(key)) * time.Millisecond }
	return MirrorSettings{
		Refresh:        max(n.config.RefreshPause, ms(config.MirrorRefreshInterval)),
		Fetchers:       int32(v.Int64(config.MirrorNumReplicaFetchers)),
		RequestTimeout: ms(config.ReplicaSocketTimeout),
		Authorizes:     v.String(config.AuthorizerClass) != "",
		Worker: fetch.WorkerConfig{
			MaxWait:           ms(config.ReplicaFetchWaitMax),
			MinBytes:          int32(v.Int64(config.ReplicaFetchMinBytes)),
			MaxBytes:          int32(v.Int64(config.ReplicaFetchResponseMaxBytes)),
			PartitionMaxBytes: int32(v.Int64(config.ReplicaFetchMaxBytes)),
			WindowMaxBytes:    int32(v.Int64(config.FetchWindowBytes)),
			Backoff:           ms(config.MirrorFetchBackoff),
			Budget:            n.config.Budget,
			Throttle:          n.throttle,
			Stats:             n.fetches,
			AppendersMore:     n.appenders(),
			AppendBytesMax:    n.config.AppendBytesMax,
		},
	}
}

// Close stops partitions, then mirrors with their fetchers, then coordinators.
// It may be called twice.
func (n *Node) Close() error {
	for _, cancel := range n.cancels {
		cancel()
	}
	n.cancels = nil
	return errors.Join(n.Mirrors.Close(), n.Partitions.Close(), n.Coordinators.Close())
}

// nodeOutside is the rest of the node as mirrors and partitions see it.
type nodeOutside struct{ n *Node }

func (o nodeOutside) Image() *metadata.Image { return o.n.config.Store.Image() }

func (o nodeOutside) Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	return o.n.config.Controller.Submit(ctx, who, cmd)
}

func (o nodeOutside) Coordinates(mirror string) bool { return o.n.Coordinators.Coordinates(mirror) }

func (o nodeOutside) FinalOffsetSync(ctx context.Context, mirror string) {
	o.n.FinalOffsetSync(ctx, mirror)
}

func (o nodeOutside) States(ctx context.Context, mirror string, tps []messages.TopicPartition) (map[messages.TopicPartition]messages.PartitionState, error) {
	return o.n.Partitions.ReadStates(ctx, mirror, tps)
}

// Bump sends BumpLeaderEpochs over the bus, wherever the controller is, until one
// answers or ctx ends: a bump that is repeated does no harm.
func (o nodeOutside) Bump(ctx context.Context, bumps []messages.EpochBump) ([]error, error) {
	return bumpAnywhere(ctx, o.n.config.Bus, o.n.config.Store.Image, o.n.config.Clock, o.n.config.Node, bumps)
}

// Conflicts lists the source topics that match a mirror's patterns but are not mirrored,
// because a local topic has the same name. Only the mirror's coordinator reports them.
func (n *Node) Conflicts(mirror string) []string {
	view, image := n.Mirrors.View(mirror), n.config.Store.Image()
	if view == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(view.Conflicts), func(name string) bool {
		t := image.Topic(name)
		return t == nil || t.Mirror == mirror // resolved since the last refresh
	})
}
