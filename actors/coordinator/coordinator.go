package coordinator

import (
	"context"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors/shard"
	"kagami/fsm/mirrorstate"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Config of NewCoordinators. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica finds this node's replica of a partition of __mirror_state; an error
	// means that there is none (yet).
	Replica func(tp messages.TopicPartition) (shard.Replica, error)
	Server  Server
	Clock   clock.Clock
	Log     *zap.Logger
}

// Coordinator are the coordinator shards of a node: an actor for each partition
// of __mirror_state that the node leads.
type Coordinator struct {
	config Config
	shards *shard.Set
}

// New starts with no shard; ctx carries values only, they live until
// Close.
func New(ctx context.Context, config Config) *Coordinator {
	return &Coordinator{config: config, shards: shard.NewSet(ctx, shard.Config{
		Topic: messages.MirrorStateTopic, Name: "coordinator", Kind: "coordinator", Node: config.Node, Replica: config.Replica,
		System: config.System, Clock: config.Clock, Log: config.Log,
		NewActor: func(env shard.Env) actor.Actor {
			s := &shardActor{server: config.Server, clock: config.Clock}
			s.Lifecycle = shard.NewLifecycle(env, shard.Hooks[mirrorstate.Shard]{Replay: s.replay, Unloaded: s.unloaded, AppendBytesMax: stateAppendBytesMax})
			return s
		},
	})}
}

// Apply takes an image that the replicas have carried out, in order. topics are
// the names it touched, nil stands for all. It doesn't block.
func (cs *Coordinator) Apply(image *metadata.Image, topics map[string]struct{}) {
	cs.shards.Apply(image, topics == nil || somethingGone(cs.shards.Image(), image, topics))
}

// somethingGone reports whether a mirror or a topic may have ended, so that most
// images cost the shards nothing.
func somethingGone(old, image *metadata.Image, topics map[string]struct{}) bool {
	for _, m := range old.Mirrors() {
		if image.Mirror(m.Name) == nil {
			return true
		}
	}
	for name := range topics {
		was, is := old.Topic(name), image.Topic(name)
		if was != nil && (is == nil || is.CreatedAt != was.CreatedAt) {
			return true
		}
	}
	return false
}

// Coordinates reports whether this node leads the shard of a mirror.
func (cs *Coordinator) Coordinates(mirror string) bool {
	image := cs.shards.Image()
	t := image.Topic(messages.MirrorStateTopic)
	if t == nil || len(t.Partitions) == 0 {
		return false
	}
	p, ok := t.Partition(messages.CoordinatorShard(mirror, int32(len(t.Partitions))))
	return ok && p.Leader == cs.config.Node
}

// Close stops all shards and waits for their workers. It may be called twice.
func (cs *Coordinator) Close() error {
	return cs.shards.Close()
}
