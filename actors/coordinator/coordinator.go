package coordinator

import (
	"context"
	"slices"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/fsm/mirrorstate"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Config configures a [Coordinator]. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica returns the local replica of a __mirror_state partition, or an error if it is not
	// open.
	Replica func(tp messages.TopicPartition) (lifecycle.Replica, error)
	Server  Server
	Clock   clock.Clock
	Log     *zap.Logger
}

// Coordinator runs one actor for each __mirror_state partition that this node leads.
type Coordinator struct {
	config Config
	shards *lifecycle.Set
}

// New returns a coordinator that serves no __mirror_state partition until Apply is called. It runs
// until Close, even if ctx is canceled.
func New(ctx context.Context, config Config) *Coordinator {
	return &Coordinator{config: config, shards: lifecycle.NewSet(ctx, lifecycle.Config{
		Topic: messages.MirrorStateTopic, Name: "coordinator", Kind: "coordinator", Node: config.Node,
		Replica: config.Replica,
		System:  config.System, Clock: config.Clock, Log: config.Log,
		NewActor: func(env lifecycle.Env) actor.Actor {
			s := &shardActor{server: config.Server, clock: config.Clock}
			s.Lifecycle = lifecycle.NewLifecycle(env, lifecycle.Hooks[mirrorstate.Shard]{
				Replay:         s.replay,
				Unloaded:       s.failPendingRequests,
				AppendBytesMax: stateAppendBytesMax,
			})
			return s
		},
	})}
}

// Apply starts and stops actors so that one runs for each __mirror_state partition that this node
// leads in image. Images must be passed in order, and after the local replicas have applied them.
// topics names the changed topics, and nil means all. Apply does not block.
func (cs *Coordinator) Apply(image *metadata.Image, topics map[string]struct{}) {
	cs.shards.Apply(image, topics == nil || deletesMirrorOrTopic(cs.shards.Image(), image, topics))
}

// deletesMirrorOrTopic reports whether a mirror or topic was deleted between two images. Only such
// a deletion leaves the coordinator with obsolete partition states to remove.
func deletesMirrorOrTopic(old, image *metadata.Image, topics map[string]struct{}) bool {
	if slices.ContainsFunc(old.Mirrors(), func(m *metadata.Mirror) bool { return image.Mirror(m.Name) == nil }) {
		return true
	}
	for name := range topics {
		before := old.Topic(name)
		current := image.Topic(name)
		if before != nil && (current == nil || current.CreatedAt != before.CreatedAt) {
			return true
		}
	}
	return false
}

// Coordinates reports whether this node leads the __mirror_state partition that stores the
// mirror's states.
func (cs *Coordinator) Coordinates(mirror string) bool {
	return actors.MirrorCoordinator(cs.shards.Image(), mirror).Leader == cs.config.Node
}

// Close stops the actors of all __mirror_state partitions and waits for their workers. It is
// idempotent.
func (cs *Coordinator) Close() error {
	return cs.shards.Close()
}
