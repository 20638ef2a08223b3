package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/cleaner"
	"kagami/actors/controller"
	"kagami/actors/group"
	"kagami/actors/guest"
	"kagami/actors/mirrorservice"
	"kagami/actors/mirrorservice/initial"
	"kagami/actors/partition"
	"kagami/actors/placement"
	"kagami/actors/rewind"
	"kagami/actors/share"
	"kagami/actors/target"
	"kagami/actors/txn"
	"kagami/admin"
	"kagami/admin/query"
	"kagami/admin/sampler"
	"kagami/broker"
	"kagami/broker/listener"
	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/cluster/checkpoint"
	"kagami/cluster/custody"
	"kagami/cluster/disk"
	"kagami/cluster/health"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/cluster/peer"
	"kagami/cluster/rebuild"
	"kagami/cluster/replica"
	"kagami/cluster/upkeep"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/mirrorfile"
	"kagami/internal/process"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// CloseTimeout is how long a stopping node should be given to finish requests and appends.
const CloseTimeout = 8 * time.Second

// Node is a running Kagami node. Start creates its components, and Close stops them.
type Node struct {
	cfg       Config
	log       *zap.Logger
	level     zap.AtomicLevel
	clock     clock.Clock
	began     time.Time
	clusterID string
	// Which node formed the cluster, and whether it had data; zero in a single-node cluster.
	formed membership.BootstrapResult

	guard       *guard.Guard        // detects lost or damaged JetStream files; nil in a single-node cluster
	natsServer  *bus.Server         // NATS server through which the nodes communicate; nil in a single-node cluster
	streams     *stream.Client      // JetStream client that the journal uses; nil in a single-node cluster
	journal     *replica.Replicator // replicates partition writes to the other nodes; nil in a single-node cluster
	upkeep      *upkeep.Keeper      // trims and places the journal; nil in a single-node cluster
	peers       *peer.Transport     // carries record batches between nodes; nil in a single-node cluster
	manager     *persistence.Manager
	checkpoints *checkpoint.Store
	quarantine  *quarantine.Store
	custody     *custody.Keeper
	removals    *custody.Reporter
	disks       disk.Guard
	meter       *health.Disks
	health      *health.Monitor
	metaReplica *replica.Replica
	store       *metadata.Store
	bus         *bus.Bus
	members     *membership.Membership
	replicas    *replica.Replicas
	system      *actors.System
	controller  *controller.Controller
	mirroring   *mirrorservice.Node
	rewinds     atomic.Pointer[rewind.Manager]    // for the replicas, which start before mirroring does
	partitions  atomic.Pointer[partition.Manager] // likewise
	mirrorsFile mirrorfile.Watcher
	groups      *group.Coordinator
	shares      *share.Coordinator
	txns        *txn.Service
	cleaner     *cleaner.Cleaner
	guests      *guest.Service
	feeds       *target.Service
	targets     target.Targets
	queries     *query.Service
	broker      *broker.Server
	admin       *admin.Server
	sampler     *sampler.Sampler

	// startedStore is nil until the metadata store is open. Goroutines that start earlier read it
	// instead of the store field.
	startedStore atomic.Pointer[metadata.Store]

	// failed receives the first fatal error of a component.
	failed chan error
	// abortStart cancels the context of the startup steps.
	abortStart context.CancelCauseFunc
	// closers stop the started components. Close runs them in reverse order.
	closers []func(ctx context.Context) error
}

// Start starts a node and returns once it serves clients. In a multi-node cluster, Start therefore
// blocks until a majority of the nodes is up. logLevel is exposed to operators, who can change it
// at run time. On error, Start stops whatever it has started.
func Start(ctx context.Context, s Config, log *zap.Logger, logLevel zap.AtomicLevel) (*Node, error) {
	for _, key := range s.unknown {
		hint := zap.Skip()
		if closest := config.ClosestNodeSetting(key); closest != "" {
			hint = zap.String("did_you_mean", closest)
		}
		log.Warn("ignoring an unknown config key", zap.String("key", key), hint)
	}
	if err := finishRebuild(ctx, s, log, logLevel); err != nil {
		return nil, fmt.Errorf("finish the rebuild: %w", err)
	}
	n, err := start(ctx, s, log, logLevel)
	if errors.Is(err, membership.ErrRestored) {
		log.Warn("starting again, to wait for admission to the journal", zap.Error(err))
		return start(ctx, s, log, logLevel)
	}
	return n, err
}

// finishRebuild starts and stops a newly rebuilt node without its peers, because only a single node can run
// [rebuild.FirstStart].
func finishRebuild(ctx context.Context, s Config, log *zap.Logger, logLevel zap.AtomicLevel) error {
	pending, err := rebuild.Pending(s.DataDir)
	if !pending || s.cluster == nil {
		return err
	}
	log.Info("starting alone to finish the rebuild, before forming a cluster")
	s.cluster = nil
	n, err := start(ctx, s, log, logLevel)
	if err != nil {
		return err
	}
	return n.Close(ctx)
}

func start(ctx context.Context, s Config, log *zap.Logger, logLevel zap.AtomicLevel) (*Node, error) {
	n := &Node{cfg: s, log: log, level: logLevel, clock: s.Clock, failed: make(chan error, 1)}
	n.began = n.clock.Now()
	ctx, n.abortStart = context.WithCancelCause(ctx)
	n.onStop(func() { n.abortStart(nil) })
	n.onStop(process.StartGCTuner(ctx, n.clock))
	for _, step := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"check data directory", func(context.Context) error { return metadata.CheckReadable(n.cfg.DataDir) }},
		{"join cluster", n.joinCluster},
		{"open data directory", n.openDataDir},
		{"open bus", n.openBus},
		{"watch disks", n.watchDisks},
		{"open replication port", n.openPeers},
		{"open journal", n.openJournal},
		{"open metadata", n.openMetadata},
		{"watch the quarantine", n.watchQuarantine},
		{"start replicas", n.startReplicas},
		{"start controller", n.startController},
		{"report removals", n.reportRemovals},
		{"start mirroring", n.startMirroring},
		{"start group coordinators", n.startGroups},
		{"start transaction coordinators", n.startTxns},
		{"start targets", n.startGuests},
		{"start cleaner", n.startCleaner},
		{"serve queries", n.serveQueries},
		{"bind listeners", n.listenAndRegister},
		{"serve clients", n.serveClients},
		{"serve admin requests", n.serveAdmin},
		{"watch the mirrors file", n.watchMirrorsFile},
		{"announce readiness", n.announceReady},
	} {
		err := step.run(ctx)
		if cause := context.Cause(ctx); errors.Is(cause, membership.ErrRestored) {
			err = cause
		}
		if err != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), CloseTimeout)
			defer cancel()
			return nil, errors.Join(fmt.Errorf("%s: %w", step.name, err), n.Close(closing))
		}
	}
	return n, nil
}

// ClusterID returns the ID of the cluster that the node belongs to.
func (n *Node) ClusterID() string { return membership.PublicClusterID(n.clusterID) }

// Addr returns the host:port that the named Kafka listener is bound to. The listener must exist.
func (n *Node) Addr(name string) string { return n.broker.Addr(name).String() }

// Principals returns, in order, the first thousand principals that have authenticated on the named Kafka listener.
func (n *Node) Principals(listener string) []string { return n.broker.Principals(listener) }

// Traffic returns what clients have produced and fetched since the node started.
func (n *Node) Traffic() broker.Traffic { return n.broker.Traffic() }

// EnsureMirror creates the mirror unless it exists or was deleted. See [initial.Node.Ensure].
func (n *Node) EnsureMirror(ctx context.Context, m initial.Mirror) (string, error) {
	return initial.Node{
		ID:      n.cfg.NodeID,
		Image:   n.store.Image,
		Submit:  n.controller.Submit,
		Secrets: n.cfg.secrets,
		Clock:   n.clock,
		Log:     n.log,
	}.Ensure(ctx, m)
}

func (n *Node) watchMirrorsFile(ctx context.Context) error {
	if path := n.cfg.mirrorsFile; path != "" {
		w := &n.mirrorsFile
		who := messages.NodeRequester(n.cfg.NodeID, messages.MirrorsFileRequest)
		w.Path = path
		w.IsController = n.guests.IsController
		w.Clock = n.clock
		w.Log = n.log.Named("mirrors-file")
		w.Submit = func(ctx context.Context, cmd messages.Command) messages.Outcome {
			return n.controller.Submit(ctx, who, cmd)
		}
		w.HandleTarget = func(ctx context.Context, req messages.TargetRequest) (messages.TargetReport, error) {
			return n.feeds.Handle(ctx, who, req)
		}
		n.runInBackground(ctx, w.Run)
	}
	return nil
}

// Failed delivers the first fatal error of a component. The receiver must then call Close.
func (n *Node) Failed() <-chan error { return n.failed }

// fail reports a fatal error of a component through Failed. It never blocks.
func (n *Node) fail(err error) {
	select {
	case n.failed <- err:
	default: // an earlier error is already pending
	}
}

// runInBackground runs f in a goroutine. Close cancels its context and waits for it.
func (n *Node) runInBackground(ctx context.Context, f func(context.Context)) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() { f(ctx) })
	n.onStop(func() { cancel(); wg.Wait() })
}

// serve takes the results of a function that starts a server. Close stops that server.
func (n *Node) serve(stop func(), err error) error {
	if err == nil {
		n.onStop(stop)
	}
	return err
}

// onStop registers a cleanup function that cannot fail. Close runs it.
func (n *Node) onStop(f func()) { n.onClose(func(context.Context) error { f(); return nil }) }

func (n *Node) onClose(f func(ctx context.Context) error) { n.closers = append(n.closers, f) }

// Close stops the components in reverse order and returns all their errors. It may be called
// twice, but not concurrently.
func (n *Node) Close(ctx context.Context) error {
	var errs []error
	for len(n.closers) > 0 {
		last := n.closers[len(n.closers)-1]
		n.closers = n.closers[:len(n.closers)-1]
		errs = append(errs, last(ctx))
	}
	return errors.Join(errs...)
}

func (n *Node) openDataDir(ctx context.Context) error {
	n.meter = &health.Disks{
		Guard: &n.disks, Node: n.cfg.NodeID, Dir: n.cfg.DataDir, Space: n.cfg.DiskSpace, Image: n.currentImage,
		Static: n.cfg.static, Clock: n.clock, Log: n.log,
	}
	var err error
	n.manager, err = persistence.Open(ctx, n.cfg.DataDir, persistence.Options{
		ClusterID: n.clusterID, NodeID: n.cfg.NodeID, Clock: n.clock, Logger: n.log, FlushInterval: n.cfg.flushInterval,
		OpenFilesMax: n.cfg.limits.MaxCachedFiles(), FlushParallel: n.cfg.limits.DiskParallelism(),
		FlushBytesMin: n.cfg.flushBytesMin,
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.manager.Close() })
	n.checkpoints, err = checkpoint.Open(persistence.OSFS{}, n.cfg.DataDir, n.log)
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.checkpoints.Close() })
	n.quarantine, err = quarantine.Open(quarantine.Options{
		FS: n.manager.FS(), DataDir: n.cfg.DataDir, Clock: n.clock, Logger: n.log.Named("quarantine"),
		Shortage: func() (needed, wanted int64) { return n.meter.Measure().Shortage() },
	})
	return err
}

// watchQuarantine precedes the replicas, so that a node which has caught up also says which entries it has.
func (n *Node) watchQuarantine(ctx context.Context) error {
	keeper, stop, err := custody.Start(ctx, custody.Config{
		Store: n.quarantine, Bus: n.bus, Image: n.store.Image, IsLive: n.members.IsLive, Disk: n.meter.Measure,
		Clock: n.clock, Log: n.log.Named("quarantine"),
	})
	n.custody = keeper
	return n.serve(stop, err)
}

func (n *Node) reportRemovals(ctx context.Context) error {
	reporter, stop := n.custody.StartReporter(ctx, n.controller.Submit)
	n.removals = reporter
	n.onStop(stop)
	return nil
}

func (n *Node) openMetadata(ctx context.Context) error {
	var err error
	if n.journal != nil {
		err = n.openReplicatedMetadataLog(ctx)
	} else {
		n.metaReplica, err = replica.OpenMetadataReplica(ctx, n.cfg.NodeID, n.manager, n.checkpoints, n.log)
	}
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.metaReplica.Close() })
	dir := filepath.Join(n.cfg.DataDir, n.metaReplica.TopicPartition().String())
	n.store, err = metadata.Open(ctx, metadata.Options{
		Journal: n.metaReplica, Source: n.metaReplica, Dir: dir, Missed: n.snapshotFetcher(dir),
		Now: func() int64 { return n.clock.Now().UnixMilli() }, Logger: n.log.Named("metadata"),
		SnapshotBytes: n.cfg.snapshotBytes,
		SecretsKey:    n.cfg.secrets.Primary(),
		Failed: func(err error) {
			n.fail(fmt.Errorf("apply the metadata log: %w", err))
		},
	})
	if err != nil {
		return err
	}
	n.startedStore.Store(n.store)
	n.onClose(func(context.Context) error { return n.store.Close() })
	if id := n.store.Image().ClusterID(); n.journal == nil && id != "" && id != n.ClusterID() {
		return fmt.Errorf("meta.properties in %s was lost or altered; set cluster.id=%s in it, "+
			"which is the ID in the metadata log: %w", n.cfg.DataDir, id, persistence.ErrForeignDir)
	}
	return n.store.Image().CheckDecryptable(n.cfg.secrets, n.cfg.static)
}

func (n *Node) openBus(ctx context.Context) error {
	var err error
	n.bus, err = bus.Open(ctx, bus.Config{
		ClusterID: n.clusterID,
		Node:      n.cfg.NodeID,
		Server:    n.natsServer,
		Clock:     n.clock,
		Logger:    n.log,
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.bus.Close() })
	return n.openMembership(ctx)
}

func (n *Node) watchDisks(ctx context.Context) error {
	n.meter.Update(n.members)
	n.runInBackground(ctx, func(ctx context.Context) { n.meter.Watch(ctx, n.members) })
	return nil
}

func (n *Node) startReplicas(ctx context.Context) error {
	n.replicas = replica.NewReplicas(ctx, replica.ReplicasOptions{
		Node: n.cfg.NodeID, Logs: n.manager, Checkpoints: n.checkpoints, Replicator: n.journal, Metadata: n.metaReplica,
		Static:            n.cfg.static,
		RetentionInterval: n.cfg.retentionInterval, Quarantine: n.quarantine, Disks: &n.disks,
		Clock: n.clock, Logger: n.log,
		RetainFrom: func(tp messages.TopicPartition) int64 {
			return n.targets.RetainFrom(n.store.Image(), tp, n.disks.Usages)
		},
		PeersOpened: func(offset int64) bool { return health.PeersOpened(n.members, offset) },
		Recopied:    func(tp messages.TopicPartition) bool { return n.partitions.Load().Recopied(tp) },
		WindowFrom:  func(tp messages.TopicPartition) int64 { return n.rewinds.Load().Hold(n.store.Image(), tp).Start },
	})
	n.onClose(func(context.Context) error { return n.replicas.Close() })
	if n.journal != nil {
		n.onStop(n.journal.Close) // cleanups run in reverse order, so this stops the journal before the replicas close
	}
	n.onStop(n.store.Subscribe(n.replicas.Apply))
	v := config.BrokerValues(nil, n.cfg.static)
	if interval := time.Duration(v.Int64(config.ScrubInterval)) * time.Millisecond; interval > 0 {
		n.runInBackground(ctx, func(ctx context.Context) {
			n.manager.RunScrub(ctx, interval, v.Int64(config.ScrubRate))
		})
	}
	return nil
}

func (n *Node) startController(ctx context.Context) error {
	n.system = actors.NewSystem(n.log)
	n.onStop(n.system.Shutdown)
	var err error
	n.controller, err = controller.New(ctx, n.system, controller.Options{
		Node: n.cfg.NodeID, ClusterID: n.ClusterID(), Store: n.store, Claim: n.metaReplica.Claim,
		Live: n.members.Active, Static: n.cfg.static, Secrets: n.cfg.secrets, Peers: n.controllerPeers(),
		Clock: n.clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.onClose(func(context.Context) error { return n.controller.Close() })
	if err := n.serve(n.controller.ServeBumps(n.bus, n.bus.ControllerBump(n.cfg.NodeID))); err != nil {
		return err
	}
	if n.journal != nil {
		if err := n.waitForController(ctx); err != nil {
			return err
		}
		n.runInBackground(ctx, n.health.WatchCatchUp)
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, time.Minute,
		fmt.Errorf("the metadata log wasn't claimed within a minute: %w", messages.ErrTimedOut))
	defer cancel()
	return n.controller.WaitClaimed(ctx)
}

// singleNodeAppendBytesMax splits large responses from the source, so that mirroring can use a small
// disk up to its reserve.
const singleNodeAppendBytesMax = 1 << 20

func (n *Node) startMirroring(ctx context.Context) error {
	cfg := mirrorservice.Config{
		Custody:        n.custody,
		AppendBytesMax: singleNodeAppendBytesMax, DiskParallel: n.cfg.limits.DiskParallelism(),
		ProgressFile: filepath.Join(n.cfg.DataDir, "mirror-progress"),
		System:       n.system, Node: n.cfg.NodeID, Store: n.store, Replicas: n.replicas, Bus: n.bus,
		Controller: n.controller, Disks: &n.disks, File: &n.mirrorsFile, Targets: &n.targets,
		Static: n.cfg.static, Secrets: n.cfg.secrets, Budget: fetch.NewBudget(n.cfg.limits.FetchBytes(n.cfg.static)),
		Random: rand.Float64, Clock: n.clock, Log: n.log, //nolint:forbidigo // the random source is injected here
	}
	if n.journal != nil {
		cfg.AppendBytesMax = n.streams.AppendBytesMax()
		cfg.Report = n.health.Report
	}
	n.mirroring = mirrorservice.NewNode(ctx, cfg)
	n.partitions.Store(n.mirroring.Partitions)
	n.rewinds.Store(n.mirroring.Rewinds)
	n.onClose(func(context.Context) error { return n.mirroring.Close() })
	return n.serve(n.bus.Handle(n.mirroring.Routes()...))
}

// ImportRestorePoint lets a mirror that this node coordinates be rewound to a restore point of its source, as a drill
// needs.
func (n *Node) ImportRestorePoint(ctx context.Context, mirror string, p messages.RestorePoint) error {
	return n.mirroring.Rewinds.Import(ctx, mirror, p)
}

// listenAndRegister opens the Kafka listeners and registers the node and its endpoints with the
// controller.
func (n *Node) listenAndRegister(ctx context.Context) error {
	v := config.BrokerValues(nil, n.cfg.static)
	perIP := v.Int("max.connections.per.ip")
	if perIP == 1<<31-1 {
		perIP = 0
	}
	listeners, err := n.secureListeners()
	if err != nil {
		return err
	}
	cfg := broker.Config{
		NodeID: n.cfg.NodeID, Listeners: listeners, StaticConfigs: n.cfg.static,
		RequestBytesQueued: v.Int(config.QueuedRequestBytes), ResponseBytesQueued: v.Int(config.QueuedResponseBytes),
		RequestBytesMax: v.Int("socket.request.max.bytes"), ConnectionsMax: v.Int("max.connections"),
		ConnectionsPerIPMax: perIP,
		IdleTimeout:         time.Duration(v.Int64("connections.max.idle.ms")) * time.Millisecond,
		FetchBytesMax:       v.Int("fetch.max.bytes"),
		FetchSessionsMax:    v.Int("max.incremental.fetch.session.cache.slots"),
		QuotaWindow: time.Duration((v.Int(config.QuotaWindowNum)-1)*v.Int(config.QuotaWindowSize)) *
			time.Second,
		LogLevel: &n.level, LogDir: n.describeLogDir, DiskWarnings: n.disks.Warnings,
		NodeWarnings:     n.health.Warnings,
		UnstableVersions: v.Bool("unstable.api.versions.enable"),
	}
	if err := n.connectBroker(&cfg); err != nil {
		return err
	}
	if n.broker, err = broker.New(cfg, n.brokerDeps(), n.clock, n.log); err != nil {
		return err
	}
	if n.journal != nil {
		n.runInBackground(ctx, func(ctx context.Context) { n.health.WatchSick(ctx, n.log, n.broker.ResetConnections) })
	}
	if err := n.broker.Listen(ctx); err != nil {
		return err
	}
	n.onClose(n.broker.Close)
	endpoints := make([]messages.Endpoint, 0, len(n.cfg.Advertised))
	for _, ep := range n.cfg.Advertised {
		if ep.Port == 0 {
			if ep.Port, err = listener.Port(n.broker.Addr(ep.Listener)); err != nil {
				return err
			}
		}
		endpoints = append(endpoints, ep)
	}
	if err := n.rejectStaleData(); err != nil {
		return err
	}
	if err := n.store.Image().CheckDecryptable(n.cfg.secrets, n.cfg.static); err != nil {
		return err
	}
	if err := n.createBootstrapUser(ctx); err != nil {
		return err
	}
	previousRack := n.store.Image().Racks()[n.cfg.NodeID]
	self := messages.Node{
		ID:          n.cfg.NodeID,
		Rack:        n.cfg.rack,
		Incarnation: messages.NewTopicID(),
		Endpoints:   endpoints,
	}
	if err := n.register(ctx, self); err != nil {
		return err
	}
	n.onStop(n.store.Subscribe(metadata.LogSecrets(n.cfg.secrets, n.log)))
	if n.cfg.rack != previousRack && n.holdsJournal() {
		n.upkeep.AwaitPlacement(ctx)
	}
	// Check again, because the metadata may have gained secrets during registration.
	return n.store.Image().CheckDecryptable(n.cfg.secrets, n.cfg.static)
}

const (
	registerRetry   = 200 * time.Millisecond
	registerTimeout = 2 * time.Minute
)

// register registers this node with the controller. A multi-node cluster may change controllers
// during the request. Registration is idempotent, so it is retried.
func (n *Node) register(ctx context.Context, self messages.Node) error {
	ctx, cancel := context.WithTimeoutCause(ctx, registerTimeout, messages.ErrTimedOut)
	defer cancel()
	for {
		out := n.controller.Submit(ctx, messages.NodeRequester(n.cfg.NodeID, "register"),
			messages.RegisterNode{Node: self})
		err := out.Failure()
		switch {
		case err == nil:
			return nil
		case n.journal == nil, !errors.Is(err, messages.ErrTimedOut) && !errors.Is(err, messages.ErrNotController) &&
			!errors.Is(err, messages.ErrStorage):
			return fmt.Errorf("register node: %w", err)
		}
		n.log.Warn("registering this node with the controller failed; will retry", zap.Error(err))
		if n.clock.Sleep(ctx, registerRetry) != nil {
			return fmt.Errorf("register node: %w", err)
		}
	}
}

// statesTimeout bounds how long startup waits for mirror partitions to load their states from the
// mirror coordinators. Serving clients before then is safe, because a partition whose state is
// unknown is read-only.
const statesTimeout = 15 * time.Second

// serveClients starts serving Kafka clients once the replicas have applied the metadata image and the
// mirror partitions have loaded their states.
func (n *Node) serveClients(ctx context.Context) error {
	if err := n.replicas.WaitApplied(ctx, n.store.Image().Offset()); err != nil {
		return err
	}
	loading, cancel := context.WithTimeoutCause(ctx, statesTimeout, messages.ErrTimedOut)
	defer cancel()
	if err := n.mirroring.WaitStates(loading); err != nil {
		if ctx.Err() != nil {
			return err
		}
		n.log.Warn("serving clients before all mirror states are loaded; affected topics stay read-only until then",
			zap.Error(err))
	}
	rebuilt := rebuild.FirstStart{
		Dir: n.cfg.DataDir, Replicas: n.replicas, Image: n.store.Image, Transactions: n.txns,
		ClampOffsets: n.mirroring.ClampOffsets, Clock: n.clock, Log: n.log,
	}
	if err := rebuilt.Finish(ctx); err != nil {
		return fmt.Errorf("finish the rebuild: %w", err)
	}
	restart := placement.Restart{
		Node: n.cfg.NodeID, Replicas: n.replicas, Recovered: n.manager.Recovered, Image: n.store.Image,
		Controller: n.controller, Clock: n.clock, Log: n.log,
	}
	if err := restart.BumpEpochs(ctx); err != nil {
		return fmt.Errorf("bump leader epochs after a crash: %w", err)
	}
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	served := make(chan error, 1)
	go func() {
		err := n.broker.Serve(serving)
		if errors.Is(err, broker.ErrServerClosed) {
			err = nil // Close was called before Serve started
		}
		if err != nil && serving.Err() == nil {
			n.fail(fmt.Errorf("serve clients: %w", err))
		}
		served <- err
	}()
	n.onClose(func(ctx context.Context) error {
		err := n.broker.Close(ctx)
		stop()
		return errors.Join(err, <-served)
	})
	return nil
}

// startCleaner starts log compaction. The cleaner stops before the replicas are closed.
func (n *Node) startCleaner(ctx context.Context) error {
	n.cleaner = cleaner.New(ctx, cleaner.Config{
		Node: n.cfg.NodeID, Static: n.cfg.static, Clock: n.clock, Log: n.log,
		CheckSpace: func() error { return n.meter.Measure().CheckScratch() },
		Pin: func(ctx context.Context, tp messages.TopicPartition) int64 {
			limit := n.mirroring.Points.CompactionLimit(ctx, tp)
			image := n.store.Image()
			return min(limit, n.targets.RetainFrom(image, tp, n.disks.Usages),
				n.mirroring.Rewinds.Hold(image, tp).Stable)
		},
		Window: func(tp messages.TopicPartition) cleaner.Limit {
			return n.mirroring.Rewinds.Hold(n.store.Image(), tp).Compaction
		},
		KeepDeletesFrom: func(tp messages.TopicPartition) int64 { return n.targets.Lacks(n.store.Image(), tp) },
		Each: func(f func(cleaner.Replica, replica.CompactionSettings) bool) {
			n.replicas.Compacted(func(r *replica.Replica, s replica.CompactionSettings) bool { return f(r, s) })
		},
	})
	n.onStop(n.cleaner.Close)
	n.followSettings(n.cleaner.ApplySettings)
	return nil
}
