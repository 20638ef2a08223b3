package mirrorservice

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/consistency"
	"kagami/actors/controller"
	"kagami/actors/coordinator"
	"kagami/actors/lifecycle"
	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/actors/rewind"
	"kagami/actors/target"
	"kagami/cluster/bus"
	"kagami/cluster/custody"
	"kagami/cluster/disk"
	"kagami/cluster/health"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/fsm/cut"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Config configures a [Node]. Fields are required unless their comment explains the zero value.
type Config struct {
	System     *actors.System
	Node       messages.NodeID
	Store      *metadata.Store
	Replicas   *replica.Replicas
	Bus        *bus.Bus
	Controller *controller.Controller
	Static     map[string]string // settings from the node's config file
	Secrets    *secrets.Ring     // decrypts mirror configs; nil if the node has no keys
	Budget     *fetch.Budget     // limits the memory used by fetched data
	Random     func() float64    // returns a value in [0, 1); must be safe for concurrent use
	// Report returns the status of a partition's replica on a node. The status says whether the
	// replica has applied the journal (the JetStream stream that replicates the partition) up to
	// the given position. Report is nil in a single-node cluster.
	Report func(node messages.NodeID, key messages.PartitionKey, position int64) health.ReplicaReport
	// AppendBytesMax limits the size of a fetcher's appends (see
	// [fetch.WorkerConfig.AppendBytesMax]).
	AppendBytesMax int
	// DiskParallel limits how many partitions truncate their log or append markers at a time. Zero
	// selects the default (see [partition.Config.DiskParallel]).
	DiskParallel int
	// Disks, if set, knows which disks have reached a reserve.
	Disks   *disk.Guard
	File    MirrorsFile     // may be nil
	Targets *target.Targets // nil means that nothing has been heard about any target
	Custody *custody.Keeper // may be nil
	// ProgressFile is where the node saves how far each mirror partition has been copied, so that
	// lag can be reported after a restart.
	ProgressFile string
	Clock        clock.Clock
	Log          *zap.Logger
}

// Node holds the actors that implement mirroring on one node.
type Node struct {
	Coordinators *coordinator.Coordinator
	Mirrors      *mirror.Manager
	Partitions   *partition.Manager
	Points       *consistency.Manager
	Rewinds      *rewind.Manager

	config   Config
	throttle *fetch.Meter
	fetches  *fetch.Stats
	states   coordinator.Client
	cancels  []func()
	clients  atomic.Pointer[ClientCoordinators]

	oldSources sync.Map // of *oldSourceWatch, by mirror
}

// NewNode starts the actors and subscribes them to metadata changes. They run until Close, even if
// ctx is canceled. Close the node before the dependencies in cfg. The caller must serve [Node.Routes].
func NewNode(ctx context.Context, cfg Config) *Node {
	cfg.Targets = cmp.Or(cfg.Targets, &target.Targets{})
	n := &Node{config: cfg}
	n.fetches = fetch.NewStats(cfg.Clock)
	n.throttle = fetch.NewMeter(cfg.Clock, n.settings().Int64(config.MirrorThrottledRate))
	n.states = coordinator.NewClient(cfg.Bus, cfg.Store.Image, cfg.Clock)
	n.Coordinators = coordinator.New(ctx, coordinator.Config{
		System: cfg.System, Node: cfg.Node, Server: cfg.Bus, Clock: cfg.Clock, Log: cfg.Log,
		Replica: func(tp messages.TopicPartition) (lifecycle.Replica, error) {
			r, err := cfg.Replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	listener := &lateListener{}
	rewinds := &lateRewinds{}
	n.Mirrors = mirror.NewManager(ctx, mirror.Config{
		System: cfg.System, Node: cfg.Node, Host: host{n}, Bus: cfg.Bus, Cover: n.coverOn, Settings: n.mirrorSettings,
		Secrets: cfg.Secrets, Clock: cfg.Clock, Log: cfg.Log,
		Static: cfg.Static, InUse: n.inUse, Suspects: n.findSuspects, FindTarget: n.config.Targets.Standby,
		StandbyConfigs: n.standbyConfigs,
	}, listener)
	link := n.Mirrors.Client()
	skipMarkers, stopSkipping := n.startSkipping(ctx)
	n.Partitions = partition.NewManager(ctx, partition.Config{
		System: cfg.System, Node: cfg.Node, Source: link, Fetchers: link, States: n.states, Bumper: host{n},
		SkipMarkers: skipMarkers, Rewinds: rewinds,
		Decision: func(ctx context.Context, mirror, topic string, stoppedAt int64) (cut.Point, bool, error) {
			return n.Points.Decision(ctx, mirror, topic, stoppedAt)
		},
		DiskParallel: cfg.DiskParallel, ClampOffsets: n.clamp,
		Policy: n.retryPolicy, Random: cfg.Random, Convergence: n.newTruncatedReplicaCounter(),
		Clock: cfg.Clock, Log: cfg.Log,
		Replica: func(tp messages.TopicPartition) (partition.Replica, error) {
			r, err := cfg.Replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	listener.Manager = n.Partitions
	n.Points = consistency.NewManager(ctx, consistency.Config{
		System: cfg.System, Bus: cfg.Bus, Image: cfg.Store.Image, Coordinator: n.Coordinators, Mirrors: n.Mirrors,
		Partitions: n.Partitions,
		DiskFull:   cfg.lacksRoomForRollback, Clock: cfg.Clock, Log: cfg.Log,
	})
	n.Rewinds = rewind.NewManager(ctx, rewind.Config{
		Bus: cfg.Bus, Image: cfg.Store.Image, Coordinator: n.Coordinators, Mirrors: n.Mirrors,
		Partitions: n.Partitions, Points: n.Points, Submit: cfg.Controller.Submit,
		Node: cfg.Node, Static: cfg.Static, Groups: n.readGroups, Disks: cfg.diskUsages, Clock: cfg.Clock, Log: cfg.Log,
	})
	rewinds.Manager = n.Rewinds
	n.cancels = append(n.cancels,
		stopSkipping,
		n.trackProgress(ctx),
		n.copyEvents(ctx),
		n.watchOldSources(ctx),
		cfg.Replicas.Subscribe(func(a replica.AppliedImage) {
			n.Coordinators.Apply(a.Image, a.Topics)
			n.Mirrors.Apply(a.Image, a.Topics)
			n.Points.Apply(a.Image)
			n.Rewinds.Apply()
			n.Partitions.Apply(a.Image, a.Topics)
		}),
		cfg.Store.Subscribe(func(d metadata.Delta) {
			if !d.Brokers {
				return
			}
			n.throttle.SetLimit(config.BrokerValues(d.New.BrokerConfig(cfg.Node),
				cfg.Static).Int64(config.MirrorThrottledRate))
			n.Mirrors.SettingsChanged()
			n.Partitions.PolicyChanged()
		}))
	return n
}

// lateListener forwards the mirror manager's notifications to the partition manager, which does not
// exist yet when the mirror manager is created. NewNode sets the embedded field before any metadata
// is applied, and therefore before any mirror actor can use it.
type lateListener struct{ *partition.Manager }

// lateRewinds does the same for the partition manager's calls to the rewind manager.
type lateRewinds struct{ *rewind.Manager }

// States returns a client for the mirror coordinators on all nodes.
func (n *Node) States() coordinator.Client { return n.states }

// Fetches returns the statistics of this node's fetchers.
func (n *Node) Fetches() *fetch.Stats { return n.fetches }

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

// journalAppenders is how many small appends a fetcher may have in flight in a multi-node cluster.
// The limit can be high because the replication stream (the journal) batches the appends, and a
// waiting append uses little CPU.
const journalAppenders = 1024

// maxConcurrentAppends returns how many appends a fetcher may have in flight. In a single-node
// cluster it returns 0, which selects the fetcher's default.
func (n *Node) maxConcurrentAppends() int {
	if n.config.Report == nil {
		return 0
	}
	return journalAppenders
}

func (n *Node) mirrorSettings() mirror.Settings {
	v := n.settings()
	ms := func(key string) time.Duration { return time.Duration(v.Int64(key)) * time.Millisecond }
	return mirror.Settings{
		Refresh:        max(refreshPauseMin, ms(config.MirrorRefreshInterval)),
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
			AppendersMax:      n.maxConcurrentAppends(),
			AppendBytesMax:    n.config.AppendBytesMax,
		},
	}
}

// Close stops the mirrors and their fetchers, then the partitions, then the coordinator. It is
// idempotent.
func (n *Node) Close() error {
	for _, cancel := range n.cancels {
		cancel()
	}
	n.cancels = nil
	n.Rewinds.Close()
	return errors.Join(n.Points.Close(), n.Mirrors.Close(), n.Partitions.Close(), n.Coordinators.Close())
}

// host implements [mirror.Host] and [partition.EpochBumper].
type host struct{ n *Node }

func (h host) Image() *metadata.Image { return h.n.config.Store.Image() }

func (h host) Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	return h.n.config.Controller.Submit(ctx, who, cmd)
}

func (h host) Coordinates(mirrorName string) bool {
	return h.n.Coordinators.Coordinates(mirrorName)
}

func (h host) States(
	ctx context.Context, mirrorName string, tps []messages.TopicPartition,
) (map[messages.TopicPartition]messages.PartitionState, error) {
	return h.n.Partitions.ReadStates(ctx, mirrorName, tps)
}

// Bump sends BumpLeaderEpochs to the active controller. Retries are safe, because an extra bump is
// harmless.
func (h host) Bump(ctx context.Context, bumps []messages.EpochBump) ([]error, error) {
	return controller.BumpEpochs(ctx, h.n.config.Bus, h.n.config.Store.Image, h.n.config.Clock, h.n.config.Node, bumps)
}

// newTruncatedReplicaCounter returns the function that reports how many replicas have applied the
// leader's truncation. It returns nil in a single-node cluster.
func (n *Node) newTruncatedReplicaCounter() func(tp messages.TopicPartition, waited time.Duration) fsm.Convergence {
	if n.config.Report == nil {
		return nil
	}
	return func(tp messages.TopicPartition, waited time.Duration) fsm.Convergence {
		image := n.config.Store.Image()
		t := image.Topic(tp.Topic)
		if t == nil {
			// The topic was deleted. Report that none of two required replicas has truncated, so
			// that the partition keeps waiting and does not start mirroring.
			return fsm.Convergence{Assigned: 2, MinInSync: 2}
		}
		part, ok := t.Partition(tp.Partition)
		r, err := n.config.Replicas.Get(tp)
		if !ok || err != nil {
			return fsm.Convergence{Assigned: 2, MinInSync: 2}
		}
		broker := config.BrokerMap(image.BrokerConfig(n.config.Node), n.config.Static)
		values := config.TopicValues(t.Configs, broker)
		// The generation is the position of the leader's truncation in the journal. A replica has
		// truncated once it has applied the journal up to that position.
		position := r.State().Generation
		return partition.ConvergenceView{
			LagMax:   time.Duration(config.BrokerValues(broker, nil).Int64(config.ReplicaLagMax)) * time.Millisecond,
			Replicas: part.Established(), MinInSync: values.Int(config.MinInsyncReplicas),
			Unclean: values.Bool(config.MirrorSupportUncleanElection), Waited: waited,
			Report: func(node messages.NodeID) health.ReplicaReport { return n.config.Report(node, r.Key(), position) },
		}.Convergence()
	}
}

// refreshPauseMin is the lower bound of the metadata refresh interval.
const refreshPauseMin = time.Second

func (c Config) diskUsages() []disk.Usage {
	if c.Disks == nil {
		return nil
	}
	return c.Disks.Usages()
}

// lacksRoomForRollback reports whether full disks leave one of a mirror's partitions without a majority of
// replicas that can store records. A rollback appends some records again.
func (c Config) lacksRoomForRollback(mirror string) bool {
	if c.Disks == nil || len(c.Disks.Reached(disk.ProduceReserve)) == 0 {
		return false
	}
	var roomy []messages.NodeID
	for _, u := range c.Disks.Usages() {
		if !u.Reached(disk.ProduceReserve) {
			roomy = append(roomy, u.Node)
		}
	}
	for _, t := range c.Store.Image().TopicsOfMirror(mirror) {
		for _, p := range t.Partitions {
			if 2*len(messages.NodesExcept(p.Replicas, roomy)) >= len(p.Replicas) {
				return true
			}
		}
	}
	return false
}

// standbyConfigs implements [mirror.StandbyConfigs].
func (n *Node) standbyConfigs(image *metadata.Image, name string) func(*metadata.Topic) config.Values {
	return n.config.Targets.ConfigsAfterFailover(image, name,
		config.BrokerMap(image.BrokerConfig(n.config.Node), n.config.Static))
}
