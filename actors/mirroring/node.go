package mirroring

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/controller"
	"kagami/actors/coordinator"
	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/actors/shard"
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

// Config of NewNode. All fields are required, but Report, RefreshPause and Secrets.
type Config struct {
	System     *actors.System
	Node       messages.NodeID
	Store      *metadata.Store
	Replicas   *replica.Replicas
	Bus        *bus.Bus
	Controller *controller.Controller
	Static     map[string]string // settings of the node's file
	Secrets    *secrets.Ring     // opens secrets of the metadata; nil: no keys
	Budget     *fetch.Budget     // bytes of fetched data that the node holds
	Random     func() float64    // in [0, 1), from many goroutines
	// Report says how a node's replica of a partition is, and whether it has applied
	// the journal up to a position; nil in a cluster of one.
	Report func(node messages.NodeID, key messages.PartitionKey, position int64) partition.ReplicaReport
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
	Coordinators *coordinator.Coordinator
	Mirrors      *mirror.Manager
	Partitions   *partition.Manager

	config   Config
	throttle *fetch.Meter
	fetches  *fetch.Stats
	states   coordinator.Client
	cancels  []func()
}

// NewNode starts the actors; they get to work as the replicas carry out images.
// ctx carries values only. The caller closes the node before what it was given.
func NewNode(ctx context.Context, cfg Config) *Node {
	if cfg.RefreshPause == 0 {
		cfg.RefreshPause = refreshPauseMin
	}
	n := &Node{config: cfg}
	n.fetches = fetch.NewStats(cfg.Clock)
	n.throttle = fetch.NewMeter(cfg.Clock, n.settings().Int64(config.MirrorThrottledRate))
	n.states = coordinator.NewClient(cfg.Bus, cfg.Store.Image, cfg.Clock)
	n.Coordinators = coordinator.New(ctx, coordinator.Config{
		System: cfg.System, Node: cfg.Node, Server: cfg.Bus, Clock: cfg.Clock, Log: cfg.Log,
		Replica: func(tp messages.TopicPartition) (shard.Replica, error) {
			r, err := cfg.Replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	listener := &lateListener{}
	n.Mirrors = mirror.NewManager(ctx, mirror.Config{
		System: cfg.System, Node: cfg.Node, Outside: nodeOutside{n}, Peers: bus.NewActorRPC(cfg.Bus), Settings: n.mirrorSettings, Secrets: cfg.Secrets, Clock: cfg.Clock, Log: cfg.Log,
	}, listener)
	link := n.Mirrors.Client()
	n.Partitions = partition.NewManager(ctx, partition.Config{
		System: cfg.System, Node: cfg.Node, Source: link, Fetchers: link, States: n.states, Bumper: nodeOutside{n},
		DiskParallel: cfg.DiskParallel, ClampOffsets: n.clampOffsets, Policy: n.retryPolicy, Random: cfg.Random, Convergence: n.convergence(), Clock: cfg.Clock, Log: cfg.Log,
		Replica: func(tp messages.TopicPartition) (partition.Replica, error) {
			r, err := cfg.Replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	listener.Manager = n.Partitions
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
type lateListener struct{ *partition.Manager }

// States asks the coordinators of mirrors, wherever they are.
func (n *Node) States() coordinator.Client { return n.states }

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

func (n *Node) mirrorSettings() mirror.Settings {
	v := n.settings()
	ms := func(key string) time.Duration { return time.Duration(v.Int64(key)) * time.Millisecond }
	return mirror.Settings{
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

func (o nodeOutside) Coordinates(mirrorName string) bool {
	return o.n.Coordinators.Coordinates(mirrorName)
}

func (o nodeOutside) FinalOffsetSync(ctx context.Context, mirrorName string) {
	o.n.FinalOffsetSync(ctx, mirrorName)
}

func (o nodeOutside) States(ctx context.Context, mirrorName string, tps []messages.TopicPartition) (map[messages.TopicPartition]messages.PartitionState, error) {
	return o.n.Partitions.ReadStates(ctx, mirrorName, tps)
}

// Bump sends BumpLeaderEpochs over the bus, wherever the controller is, until one
// answers or ctx ends: a bump that is repeated does no harm.
func (o nodeOutside) Bump(ctx context.Context, bumps []messages.EpochBump) ([]error, error) {
	return controller.BumpEpochs(ctx, o.n.config.Bus, o.n.config.Store.Image, o.n.config.Clock, o.n.config.Node, bumps)
}

// Conflicts lists the source topics that match a mirror's patterns but are not mirrored,
// because a local topic has the same name. Only the mirror's coordinator reports them.
func (n *Node) Conflicts(mirrorName string) []string {
	view, image := n.Mirrors.View(mirrorName), n.config.Store.Image()
	if view == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(view.Conflicts), func(name string) bool {
		t := image.Topic(name)
		return t == nil || t.Mirror == mirrorName // resolved since the last refresh
	})
}

// convergence is how far the replicas of a partition are with what its leader here
// has applied; nil where each partition has one replica.
func (n *Node) convergence() func(tp messages.TopicPartition, waited time.Duration) fsm.Convergence {
	if n.config.Report == nil {
		return nil
	}
	return func(tp messages.TopicPartition, waited time.Duration) fsm.Convergence {
		image := n.config.Store.Image()
		t := image.Topic(tp.Topic)
		if t == nil {
			return fsm.Convergence{Assigned: 2, MinInSync: 2} // it is being deleted
		}
		part, ok := t.Partition(tp.Partition)
		r, err := n.config.Replicas.Get(tp)
		if !ok || err != nil {
			return fsm.Convergence{Assigned: 2, MinInSync: 2}
		}
		broker := config.BrokerMap(image.BrokerConfig(n.config.Node), n.config.Static)
		values := config.TopicValues(t.Configs, broker)
		position := r.State().Generation // that of the cut, or of what came after it
		return partition.ConvergenceView{
			LagMax:   time.Duration(config.BrokerValues(broker, nil).Int64(config.ReplicaLagMax)) * time.Millisecond,
			Replicas: slices.Clone(part.Replicas), MinInSync: values.Int(config.MinInsyncReplicas), Unclean: values.Bool(config.MirrorSupportUncleanElection), Waited: waited,
			Report: func(node messages.NodeID) partition.ReplicaReport { return n.config.Report(node, r.Key(), position) },
		}.Convergence()
	}
}

// refreshPauseMin bounds how often a mirror asks its source by itself, unless the node
// was made with another value.
const refreshPauseMin = time.Second
