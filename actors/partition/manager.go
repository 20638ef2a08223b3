package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/coordinator"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/fsm/cut"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// replicaRetryDelay is the delay before retrying a partition whose log could not be opened.
const replicaRetryDelay = 5 * time.Second

// Config configures a [Manager]. Fields are required unless their comment explains the zero value.
type Config struct {
	// ClampOffsets lowers all committed group offsets on a partition. If it
	// is nil, truncations leave group offsets unchanged.
	ClampOffsets func(context.Context, groups.Clamp) error
	// SkipMarkers moves the groups whose offsets lie in a range to its end, and returns within seconds. If it is nil, a
	// failover leaves group offsets unchanged.
	SkipMarkers func(context.Context, groups.MarkerRange) error

	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica returns the local replica of a partition, or an error if it is not open.
	Replica  func(tp messages.TopicPartition) (Replica, error)
	Source   Source
	Fetchers Fetchers
	// Decision returns the consistent point for a topic's stop at the given time, or an error once ctx ends.
	// partial means that applications will not be exact despite the rollback.
	Decision func(ctx context.Context, mirror, topic string, stoppedAt int64) (_ cut.Point, partial bool, _ error)
	// Rewinds is needed only if a stop is a rewind.
	Rewinds Rewinds
	States  coordinator.Client
	Bumper  EpochBumper
	// Policy returns the current retry policy. Call [Manager.PolicyChanged] when it changes.
	Policy func() fsm.RetryPolicy
	// Random returns a value in [0, 1). It must be safe for concurrent use.
	Random func() float64
	// Convergence reports how many replicas have applied a truncation, given the time since it was
	// made. It is nil in a single-node cluster.
	Convergence func(tp messages.TopicPartition, waited time.Duration) fsm.Convergence
	// DiskParallel limits how many partitions block appends, truncate their log or append markers at
	// a time. The default is 256, which can be this high because concurrent operations share fsync
	// calls.
	DiskParallel int
	Clock        clock.Clock
	Log          *zap.Logger
}

// Manager runs one actor for each mirror partition that this node leads. It is safe for concurrent
// use.
type Manager struct {
	config          Config
	principal       string // this node's principal, shown in the audit trail for state changes that no user requested
	pid             *actor.PID
	batcher         *actor.PID
	dispatcher      actors.CrowdDispatcher // of the partition actors
	handles         sync.Map               // messages.TopicPartition -> *Handle
	image           atomic.Pointer[metadata.Image]
	diskSlots       chan struct{}
	truncationSlots *truncationSlots
	searching       chan struct{} // has an element while [Manager.Witnesses] runs
	incarnations    atomic.Int64
	workers         sync.WaitGroup
	cancel          context.CancelFunc
	closed          atomic.Bool
	progress        atomic.Pointer[ProgressTable]
	removed         sync.Map // topic -> mirror; see [Manager.TakeRemoved]
}

// Handle exposes the status of a partition actor to other goroutines.
type Handle struct {
	TopicPartition messages.TopicPartition
	Mirror         string
	Key            messages.PartitionKey

	pid     *actor.PID
	replica Replica
	// term is the number of times that this node had gained or lost the partition's leadership when
	// the actor started. The actor is stopped when that number changes.
	term     uint64
	assigned atomic.Pointer[assignment]
	status   atomic.Pointer[Status]
	lag      *fetch.Lag

	transactions transactionWatch
	rewinds      rewindWatch
	distance     atomic.Pointer[distance]
	history      *history // guarded by Manager.searching
}

// Status is a snapshot of a partition actor's state.
type Status struct {
	fsm.View
	Since     time.Time // when the partition entered its state on this leader
	NextRetry time.Time // when the FAILED partition will be retried; zero if no retry is scheduled
	// DesiredSince is when this leader learned of the current desired state.
	DesiredSince time.Time
}

// Status returns the latest snapshot without waiting for the actor.
func (h *Handle) Status() Status {
	if s := h.status.Load(); s != nil {
		return *s
	}
	return Status{View: fsm.View{PartitionState: messages.UnknownPartitionState(), LeaderEpoch: messages.NoEpoch}}
}

// Lag returns the fetcher's raw measurements. Use Health for values shown to users.
func (h *Handle) Lag() *fetch.Lag { return h.lag }

// imageApplied carries the arguments of Manager.Apply to the supervisor.
type imageApplied struct {
	image  *metadata.Image
	topics map[string]struct{}
}

// NewManager returns a manager that has no actors until Apply is called. It runs until Close, even
// if ctx is canceled.
func NewManager(ctx context.Context, config Config) *Manager {
	if config.DiskParallel <= 0 {
		config.DiskParallel = 256
	}
	ps := &Manager{
		config:          config,
		principal:       fmt.Sprintf("User:node-%d", config.Node),
		diskSlots:       make(chan struct{}, config.DiskParallel),
		truncationSlots: newTruncationSlots(config.DiskParallel),
		searching:       make(chan struct{}, 1),
	}

	ps.image.Store(metadata.EmptyImage())
	ps.progress.Store(&ProgressTable{})
	ctx, ps.cancel = context.WithCancel(context.WithoutCancel(ctx))
	root := config.System.Root
	ps.batcher = root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		k := &batcher{
			states:  config.States,
			bumper:  config.Bumper,
			clock:   config.Clock,
			log:     config.Log.Named("state-batcher"),
			workers: &ps.workers,
			queues:  map[queueKey]*stateQueue{},
		}
		k.ctx, k.cancel = context.WithCancel(ctx)
		return k
	}), "state-batcher")
	ps.pid = root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		return &supervisor{
			manager:  ps,
			ctx:      ctx,
			watches:  map[messages.TopicPartition]*partitionWatch{},
			children: map[messages.TopicPartition]*Handle{},
			stopping: map[messages.TopicPartition]struct{}{},
			ids:      map[string]messages.TopicPartition{},
		}
	}), "partitions")
	return ps
}

// Apply starts, updates and stops actors so that one runs for each mirror partition that this node
// leads in image. Images must be passed in order, and after the local replicas have applied them.
// topics names the changed topics, and nil means all. Apply does not block.
func (m *Manager) Apply(image *metadata.Image, topics map[string]struct{}) {
	m.image.Store(image)
	m.config.System.Root.Send(m.pid, imageApplied{image: image, topics: topics})
}

// Get returns the handle of a mirror partition, or nil if this node does not lead it.
func (m *Manager) Get(tp messages.TopicPartition) *Handle {
	if h, ok := m.handles.Load(tp); ok {
		return h.(*Handle) //nolint:forcetypeassert // the map holds only *Handle values
	}
	return nil
}

// Range calls f for every partition that this node leads, in no particular order, until f returns
// false.
func (m *Manager) Range(f func(*Handle) bool) {
	//nolint:forcetypeassert // the map holds only *Handle values
	m.handles.Range(func(_, h any) bool { return f(h.(*Handle)) })
}

// ofTopic returns the partitions of a mirror's topic that this node leads, without visiting those of other topics.
func (m *Manager) ofTopic(mirror, topic string) (handles []*Handle) {
	t := m.image.Load().Topic(topic)
	if t == nil {
		return nil
	}
	for i := range t.Partitions {
		if h := m.Get(messages.TopicPartition{Topic: topic, Partition: int32(i)}); h != nil && h.Mirror == mirror {
			handles = append(handles, h)
		}
	}
	return handles
}

// Recover retries the FAILED partitions of a topic that this node leads, and returns their number once
// the retries are stored.
func (m *Manager) Recover(ctx context.Context, request fsm.Recover, mirror, topic string) (recovered int, err error) {
	var replies []chan bool
	for _, h := range m.ofTopic(mirror, topic) {
		reply := make(chan bool, 1)
		m.config.System.Root.Send(h.pid, recoverRequest{request: request, expired: ctx.Err, reply: reply})
		replies = append(replies, reply)
	}

	for _, reply := range replies {
		select {
		case ok, answered := <-reply:
			if !answered {
				return recovered, fmt.Errorf("recover topic %s: %w: the leader of a partition has changed meanwhile, "+
					"so repeat the request", topic, messages.ErrNotLeader)
			}
			if ok {
				recovered++
			}
		case <-ctx.Done():
			return recovered, fmt.Errorf("recover topic %s: %w", topic, messages.ErrTimedOut)
		}
	}
	return recovered, nil
}

// readStatesLimit is how long ReadStates waits for a coordinator that is moving.
const readStatesLimit = 10 * time.Second

// ReadStates reads stored states from the mirror's coordinator. It retries for up to ten seconds
// while the coordinator is moving or loading, and fails if any partition cannot be read.
func (m *Manager) ReadStates(
	ctx context.Context, mirror string, tps []messages.TopicPartition,
) (map[messages.TopicPartition]messages.PartitionState, error) {
	reads := make([]coordinator.Read, len(tps))
	for i, tp := range tps {
		reads[i] = coordinator.Read{Partition: tp, Epoch: messages.NoEpoch}
	}

	until := m.config.Clock.Now().Add(readStatesLimit)
	for {
		results, err := coordinator.ReadStates(ctx, m.config.States, mirror, reads)
		if err == nil {
			states := make(map[messages.TopicPartition]messages.PartitionState, len(results))
			for tp, r := range results {
				states[tp] = r.State
			}
			return states, nil
		}
		moving := errors.Is(err, messages.ErrNotCoordinator) || errors.Is(err, messages.ErrCoordinatorLoading)
		if !moving || !m.config.Clock.Now().Before(until) || m.config.Clock.Sleep(ctx, backoffMin) != nil {
			return nil, err
		}
	}
}

// PolicyChanged notifies FAILED partitions that the retry policy has changed.
func (m *Manager) PolicyChanged() { m.broadcast("", true, fsm.PolicyChanged{}) }

// The next four methods implement mirror.Listener and do not block.

// Refreshed notifies a mirror's FAILED partitions that a source metadata refresh has ended.
// Partitions of the topics in the healthy set also learn that the refresh found no problem with
// their source topic. A partition that misses one notification gets another after the next refresh.
func (m *Manager) Refreshed(mirror string, ok bool, healthy map[string]struct{}) {
	root := m.config.System.Root
	m.Range(func(h *Handle) bool {
		if h.Mirror != mirror || h.Status().State != messages.StateFailed {
			return true
		}
		if _, over := healthy[h.TopicPartition.Topic]; over {
			root.Send(h.pid, externalInput{in: fsm.FaultCleared{}})
		}
		root.Send(h.pid, externalInput{in: fsm.Refreshed{OK: ok}})
		return true
	})
}

// SourceChanged moves a mirror's partitions to FAILED and suspends their automatic retries,
// because the source's cluster id has changed.
func (m *Manager) SourceChanged(mirror, text string) {
	m.broadcast(mirror, false, fsm.Fault{Hold: messages.HoldSourceChanged, Text: text})
}

// TopicFault moves a topic's partitions to FAILED and suspends their automatic retries. The hold
// argument gives the reason.
func (m *Manager) TopicFault(mirror, topic string, hold messages.Hold, text string) {
	for _, h := range m.ofTopic(mirror, topic) {
		m.config.System.Root.Send(h.pid, externalInput{in: fsm.Fault{Hold: hold, Text: text}})
	}
}

// Reconnect makes a mirror's partitions request new fetchers.
func (m *Manager) Reconnect(mirror string) { m.broadcast(mirror, false, fsm.Reconnect{}) }

// broadcast sends an input to the partitions of a mirror. An empty name matches all.
func (m *Manager) broadcast(mirror string, failedOnly bool, in fsm.Input) {
	m.Range(func(h *Handle) bool {
		switch {
		case mirror != "" && h.Mirror != mirror:
		case failedOnly && h.Status().State != messages.StateFailed:
		default:
			m.config.System.Root.Send(h.pid, externalInput{in: in})
		}
		return true
	})
}

func (m *Manager) logStepFailure(tp messages.TopicPartition, what string, err error) {
	m.config.Log.Warn("partition operation failed and will be retried", zap.String("step", what),
		zap.String(messages.FieldTopic, tp.Topic), zap.Int32(messages.FieldPartition, tp.Partition), zap.Error(err))
}

// Close stops all partition actors and waits for their jobs. Stop the fetchers first. Close is
// idempotent.
func (m *Manager) Close() error {
	defer m.workers.Wait()
	if m.closed.Swap(true) {
		return nil
	}

	m.cancel()
	root := m.config.System.Root
	if err := cmp.Or(root.StopFuture(m.pid).Wait(), root.StopFuture(m.batcher).Wait()); err != nil {
		return fmt.Errorf("stop partitions: %w", err)
	}
	return nil
}
