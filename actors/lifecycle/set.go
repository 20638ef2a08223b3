package lifecycle

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Replica is this node's replica of one partition of an internal topic.
type Replica interface {
	actors.Leadership
	Log() persistence.Log
	// AppendInternal durably appends complete batches in one operation.
	AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error)
	// Leads reports whether this node has taken over as the partition's leader and has not lost
	// that role since.
	Leads() bool
}

// Config configures a [Set]. All fields are required.
type Config struct {
	Topic string // internal topic in which the coordinator stores its state, such as __consumer_offsets
	Name  string // prefix of the actor names, and name of the logger
	// Kind names what the coordinator stores, such as "groups". It appears in error messages and in
	// the names of the points at which tests inject faults.
	Kind string
	Node messages.NodeID
	// Replica returns the local replica of a partition of Topic, or an error if it is not open.
	Replica func(tp messages.TopicPartition) (Replica, error)
	// NewActor creates the actor of one shard.
	NewActor func(Env) actor.Actor
	System   *actor.ActorSystem
	Clock    clock.Clock
	Log      *zap.Logger
}

// Env is what a [Set] provides to the actor of one shard.
type Env struct {
	Number  int32 // partition of the internal topic that this actor coordinates
	Epoch   int32 // leader epoch in which this node leads the partition
	Replica Replica
	Log     *zap.Logger

	set *Set
	ctx context.Context //nolint:containedctx // canceled when the shard stops
}

// Set runs one actor for each partition of an internal topic that this node leads. It is safe
// for concurrent use.
type Set struct {
	config  Config
	pid     *actor.PID
	image   atomic.Pointer[metadata.Image]
	running atomic.Pointer[map[int32]*Ref] // running actors by partition; the map is replaced, never modified
	workers sync.WaitGroup
	cancel  context.CancelFunc
	closed  atomic.Bool

	memoryBytes atomic.Int64 // estimated size of the state of all shards; see MemoryHooks
	full        atomic.Bool  // the latest request that needed memory was rejected
}

// NewSet returns a set that has no shards until Apply is called. It runs until Close, even if ctx
// is canceled.
func NewSet(ctx context.Context, config Config) *Set {
	s := &Set{config: config}
	s.image.Store(metadata.EmptyImage())
	s.running.Store(&map[int32]*Ref{})
	ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	s.pid = config.System.Root.SpawnPrefix(actors.Props(config.Clock, config.Log, func() actor.Actor {
		return &supervisor{set: s, ctx: ctx, assigned: map[int32]assignment{}}
	}), config.Name)
	return s
}

// Apply starts and stops shards so that one runs for each partition of the internal topic that this
// node leads in image. The local replicas must already have applied image. If prune is set, every
// shard then receives [Prune]. Apply does not block.
func (s *Set) Apply(image *metadata.Image, prune bool) {
	s.image.Store(image)
	s.config.System.Root.Send(s.pid, imageApplied{image: image, prune: prune})
}

// Image returns the cluster metadata most recently passed to Apply.
func (s *Set) Image() *metadata.Image { return s.image.Load() }

// DeletesTopic reports whether one of the changed topics was deleted, that is, exists in the
// metadata last passed to Apply but not in next.
func (s *Set) DeletesTopic(next *metadata.Image, changed map[string]struct{}) bool {
	for name := range changed {
		if s.Image().Topic(name) != nil && next.Topic(name) == nil {
			return true
		}
	}
	return false
}

// Running returns the running shards by partition. The caller must not modify the map.
func (s *Set) Running() map[int32]*Ref { return *s.running.Load() }

// ForKey returns the shard that coordinates a key, such as a group id. If that shard is not running
// on this node, the error wraps [messages.ErrCoordinatorLoading] if it is about to start here, and
// [messages.ErrNotCoordinator] otherwise.
func (s *Set) ForKey(key string) (*Ref, error) {
	t := s.Image().Topic(s.config.Topic)
	if t == nil || len(t.Partitions) == 0 {
		return nil, fmt.Errorf("%s does not exist yet: %w", s.config.Topic, messages.ErrNotCoordinator)
	}
	n := messages.CoordinatorShard(key, int32(len(t.Partitions)))
	if ref := s.Running()[n]; ref != nil {
		return ref, nil
	}
	if t.Partitions[n].Leader == s.config.Node {
		return nil, s.shardError(n, messages.ErrCoordinatorLoading)
	}
	return nil, s.shardError(n, messages.ErrNotCoordinator)
}

func (s *Set) shardError(n int32, err error) error {
	return fmt.Errorf("%s of shard %d: %w", s.config.Kind, n, err)
}

// Each calls f concurrently for the shards with the given partition numbers and returns the first
// error. A shard that is not running on this node fails with [messages.ErrCoordinatorLoading].
func (s *Set) Each(ctx context.Context, numbers []int32, f func(context.Context, *Ref) error) error {
	running := s.Running()
	errs := make([]error, len(numbers))
	FanOut(ctx, len(numbers), func(ctx context.Context, i int) {
		errs[i] = messages.ErrCoordinatorLoading
		if ref := running[numbers[i]]; ref != nil {
			errs[i] = f(ctx, ref)
		}
	})
	return cmp.Or(errs...)
}

// Close stops all shards and waits for their workers. It is idempotent.
func (s *Set) Close() error {
	defer s.workers.Wait()
	if s.closed.Swap(true) {
		return nil
	}
	defer s.cancel()
	if err := s.config.System.Root.StopFuture(s.pid).Wait(); err != nil {
		return fmt.Errorf("stop the coordinators of %s: %w", s.config.Topic, err)
	}
	return nil
}
