package partition

import (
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
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// replicaRetryDelay is before a partition whose log couldn't be opened is looked
// at again.
const replicaRetryDelay = 5 * time.Second

// Config of NewPartitions. Required unless said otherwise.
type Config struct {
	// ClampOffsets lowers all group offsets on a partition to at most end; nil if there are no groups.
	ClampOffsets func(ctx context.Context, tp messages.TopicPartition, end int64) error

	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica finds this node's replica; an error means that there is none (yet).
	Replica  func(tp messages.TopicPartition) (Replica, error)
	Source   Source
	Fetchers Fetchers
	States   coordinator.Client
	Bumper   EpochBumper
	// Policy is read anew each time, so that dynamic configs take effect; call
	// PolicyChanged after a change.
	Policy func() fsm.RetryPolicy
	// Random is in [0, 1); from many goroutines.
	Random func() float64
	// Convergence says how far the replicas of a partition are, waited after its cut;
	// nil on one node.
	Convergence func(tp messages.TopicPartition, waited time.Duration) fsm.Convergence
	// DiskParallel is how many partitions do short disk work (seal, cut, markers) at
	// a time. Default 256: they share syncs.
	DiskParallel int
	Clock        clock.Clock
	Log          *zap.Logger
}

// Manager are the mirror partitions that a node leads: one actor each. They
// follow the metadata image and listen to the mirrors' refreshes.
type Manager struct {
	config    Config
	principal string // of transitions that nobody asked for
	pid       *actor.PID
	keeper    *actor.PID
	handles   sync.Map                       // messages.TopicPartition -> *PartitionHandle, of partitions led
	image     atomic.Pointer[metadata.Image] // the last one applied
	slots     chan struct{}
	lives     atomic.Int64
	helpers   sync.WaitGroup
	cancel    context.CancelFunc
	closed    atomic.Bool
	progress  atomic.Pointer[ProgressTable]
}

// Handle is what others see of a partition actor, at any time.
type Handle struct {
	TopicPartition messages.TopicPartition
	Mirror         string
	Key            messages.PartitionKey

	pid      *actor.PID
	replica  Replica
	tenure   uint64 // of the replica, that it began in
	assigned atomic.Pointer[assignment]
	status   atomic.Pointer[Status]
	lag      *fetch.Lag
}

// Status is a partition as its actor sees it.
type Status struct {
	fsm.View
	Since     time.Time // of the state, on this leader
	NextRetry time.Time // zero: none is set
	// DesiredSince is when this leader learned of the current desired state.
	DesiredSince time.Time
}

// Status is the newest one.
func (h *Handle) Status() Status {
	if s := h.status.Load(); s != nil {
		return *s
	}
	return Status{View: fsm.View{PartitionState: messages.UnknownPartitionState(), LeaderEpoch: messages.NoEpoch}}
}

// Lag has the fetcher's raw values. Use Health for anything that is shown.
func (h *Handle) Lag() *fetch.Lag { return h.lag }

// partitionsImage is an image that the replicas have carried out; topics nil
// stands for all.
type partitionsImage struct {
	image  *metadata.Image
	topics map[string]struct{}
}

// NewManager starts with none; ctx carries values only, they live until Close.
func NewManager(ctx context.Context, config Config) *Manager {
	if config.DiskParallel <= 0 {
		config.DiskParallel = 256
	}
	ps := &Manager{
		config: config, principal: fmt.Sprintf("User:node-%d", config.Node), slots: make(chan struct{}, config.DiskParallel),
	}
	ps.image.Store(metadata.EmptyImage())
	ps.progress.Store(&ProgressTable{})
	ctx, ps.cancel = context.WithCancel(context.WithoutCancel(ctx))
	root := config.System.Root
	ps.keeper = root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		k := &keeper{
			states: config.States, bumper: config.Bumper, clock: config.Clock, log: config.Log.Named("keeper"),
			helpers: &ps.helpers, mirrors: map[string]*keeperQueue{},
		}
		k.ctx, k.cancel = context.WithCancel(ctx)
		return k
	}), "keeper")
	ps.pid = root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		return &partitionParent{shared: ps, ctx: ctx, watches: map[messages.TopicPartition]*partitionWatch{}, children: map[messages.TopicPartition]*Handle{}, ending: map[messages.TopicPartition]struct{}{}, ids: map[string]messages.TopicPartition{}}
	}), "partitions")
	return ps
}

// Apply takes an image that the replicas have carried out, in order
// (cluster.Replicas.Subscribe). It doesn't block.
func (ps *Manager) Apply(image *metadata.Image, topics map[string]struct{}) {
	ps.image.Store(image)
	ps.config.System.Root.Send(ps.pid, partitionsImage{image: image, topics: topics})
}

// Get finds a partition that this node leads, nil if there is none.
func (ps *Manager) Get(tp messages.TopicPartition) *Handle {
	if h, ok := ps.handles.Load(tp); ok {
		return h.(*Handle) //nolint:forcetypeassert // the map holds only *Handle values
	}
	return nil
}

// Range calls f for every partition that this node leads, in no order, until it
// returns false.
func (ps *Manager) Range(f func(*Handle) bool) {
	ps.handles.Range(func(_, h any) bool { return f(h.(*Handle)) }) //nolint:forcetypeassert // the map holds only *Handle values
}

// Recover takes the FAILED partitions of a topic that this node leads through
// row 22 and returns how many there were (workflows.md, "Recover").
func (ps *Manager) Recover(ctx context.Context, request fsm.Recover, mirror, topic string) (recovered int, err error) {
	var replies []chan bool
	ps.Range(func(h *Handle) bool {
		if h.Mirror == mirror && h.TopicPartition.Topic == topic {
			reply := make(chan bool, 1)
			ps.config.System.Root.Send(h.pid, partitionRecover{request: request, reply: reply})
			replies = append(replies, reply)
		}
		return true
	})
	for _, reply := range replies {
		select {
		case ok := <-reply:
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

// ReadStates asks the mirror's coordinator for stored states, again and again while
// the coordinator is moving or loads. Partitions that it can't answer for after that
// are an error.
func (ps *Manager) ReadStates(ctx context.Context, mirror string, tps []messages.TopicPartition) (map[messages.TopicPartition]messages.PartitionState, error) {
	reads := make([]coordinator.Read, len(tps))
	for i, tp := range tps {
		reads[i] = coordinator.Read{Partition: tp, Epoch: messages.NoEpoch}
	}
	until := ps.config.Clock.Now().Add(readStatesLimit)
	for {
		results, err := coordinator.ReadStates(ctx, ps.config.States, mirror, reads)
		if err == nil {
			states := make(map[messages.TopicPartition]messages.PartitionState, len(results))
			for tp, r := range results {
				states[tp] = r.State
			}
			return states, nil
		}
		moving := errors.Is(err, messages.ErrNotCoordinator) || errors.Is(err, messages.ErrCoordinatorLoading)
		if !moving || !ps.config.Clock.Now().Before(until) || ps.config.Clock.Sleep(ctx, keeperDelayFirst) != nil {
			return nil, err
		}
	}
}

// PolicyChanged tells every partition that the retry limits are other ones.
func (ps *Manager) PolicyChanged() { ps.tell("", "", true, fsm.PolicyChanged{}) }

// The following are a mirror's news (mirrorListener); they don't block.

// Refreshed tells that a refresh ended; ok says whether the source answered,
// well which topics are free of faults. It is told anew after each refresh, so a
// partition that failed, or read its state, meanwhile misses nothing.
func (ps *Manager) Refreshed(mirror string, ok bool, well map[string]struct{}) {
	root := ps.config.System.Root
	ps.Range(func(h *Handle) bool {
		if h.Mirror != mirror || h.Status().State != messages.StateFailed {
			return true
		}
		if _, over := well[h.TopicPartition.Topic]; over {
			root.Send(h.pid, partitionTell{in: fsm.FaultOver{}})
		}
		root.Send(h.pid, partitionTell{in: fsm.Refreshed{OK: ok}})
		return true
	})
}

// SourceChanged tells: another cluster answers (OP-26).
func (ps *Manager) SourceChanged(mirror, text string) {
	ps.tell(mirror, "", false, fsm.Fault{Hold: messages.HoldSourceChanged, Text: text})
}

// TopicFault holds the partitions of a topic.
func (ps *Manager) TopicFault(mirror, topic string, hold messages.Hold, text string) {
	ps.tell(mirror, topic, false, fsm.Fault{Hold: hold, Text: text})
}

// Reconnect tells: the connection settings changed, fetchers are gone.
func (ps *Manager) Reconnect(mirror string) { ps.tell(mirror, "", false, fsm.Reconnect{}) }

// tell sends to the partitions of a mirror ("" = all) and topic ("" = all);
// failedOnly leaves out those that it can't concern.
func (ps *Manager) tell(mirror, topic string, failedOnly bool, in fsm.Input) {
	ps.Range(func(h *Handle) bool {
		switch {
		case mirror != "" && h.Mirror != mirror, topic != "" && h.TopicPartition.Topic != topic:
		case failedOnly && h.Status().State != messages.StateFailed:
		default:
			ps.config.System.Root.Send(h.pid, partitionTell{in: in})
		}
		return true
	})
}

func (ps *Manager) warn(tp messages.TopicPartition, what string, err error) {
	ps.config.Log.Warn("partition step failed, it is repeated", zap.String("step", what),
		zap.String(messages.FieldTopic, tp.Topic), zap.Int32(messages.FieldPartition, tp.Partition), zap.Error(err))
}

// Close stops all partitions and waits for their jobs. Fetchers are closed by
// their owner, before. It may be called twice.
func (ps *Manager) Close() error {
	if ps.closed.Swap(true) {
		ps.helpers.Wait()
		return nil
	}
	ps.cancel()
	err := ps.config.System.Root.StopFuture(ps.pid).Wait()
	if kerr := ps.config.System.Root.StopFuture(ps.keeper).Wait(); err == nil {
		err = kerr
	}
	ps.helpers.Wait()
	if err != nil {
		return fmt.Errorf("stop partitions: %w", err)
	}
	return nil
}
