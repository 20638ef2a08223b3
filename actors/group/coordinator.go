package group

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors/shard"
	"kagami/fsm/group"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// Config of NewGroups. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica finds this node's replica of a partition of __consumer_offsets; an
	// error means that there is none (yet).
	Replica func(tp messages.TopicPartition) (shard.Replica, error)
	Static  map[string]string // settings of the node's file
	Clock   clock.Clock
	Log     *zap.Logger
}

// Coordinator are the group coordinators of a node: an actor for each partition of
// __consumer_offsets that the node leads.
type Coordinator struct {
	config  Config
	shards  *shard.Set
	topics  atomic.Pointer[groupTopics]
	current atomic.Pointer[groupSettings]
}

type groupSettings struct {
	group.Config
	check time.Duration
}

// New starts with no shard; ctx carries values only, they live until Close.
func New(ctx context.Context, config Config) *Coordinator {
	gs := &Coordinator{config: config}
	gs.topics.Store(&groupTopics{image: metadata.EmptyImage()})
	gs.Settle(metadata.EmptyImage())
	gs.shards = shard.NewSet(ctx, shard.Config{
		Topic: messages.ConsumerOffsetsTopic, Name: "groups", Kind: "groups", Node: config.Node, Replica: config.Replica,
		NewActor: gs.newShard, System: config.System, Clock: config.Clock, Log: config.Log,
	})
	return gs
}

// Apply takes an image that the replicas have carried out, in order. topics are
// the names it touched, nil stands for all. It doesn't block.
func (gs *Coordinator) Apply(image *metadata.Image, topics map[string]struct{}) {
	gs.topics.Store(gs.topics.Load().next(image, topics))
	gs.shards.Apply(image, gs.shards.DeletesTopic(image, topics))
}

// Settle takes the node's settings from an image.
func (gs *Coordinator) Settle(image *metadata.Image) {
	v := config.BrokerValues(image.BrokerConfig(gs.config.Node), gs.config.Static)
	of := map[string]group.ConsumerConfig{}
	for name, own := range image.GroupConfigs() {
		own := config.GroupValues(own, v)
		of[name] = group.ConsumerConfig{Session: own.Session, Interval: own.Heartbeat, Assignment: own.Assignment}
	}
	gs.current.Store(&groupSettings{
		Config: group.Config{
			SessionMin: v.Int64(config.GroupMinSessionTimeout), SessionMax: v.Int64(config.GroupMaxSessionTimeout),
			SizeMax: v.Int(config.GroupMaxSize), InitialDelay: v.Int64(config.GroupInitialRebalanceDelay),
			MetadataMax: v.Int(config.OffsetMetadataMaxBytes), Retention: v.Int64(config.OffsetsRetentionMinutes) * time.Minute.Milliseconds(),
			Consumer:        group.ConsumerConfig{Session: v.Int64(config.ConsumerSessionTimeout), Interval: v.Int64(config.ConsumerHeartbeatInterval), Assignment: v.Int64(config.ConsumerAssignmentInterval)},
			ConsumerOf:      of,
			ConsumerSizeMax: v.Int(config.ConsumerMaxSize), Assignors: v.List(config.ConsumerAssignors),
			Migration: group.ParseMigration(v.String(config.ConsumerMigrationPolicy)),
		},
		check: time.Duration(v.Int64(config.OffsetsRetentionCheck)) * time.Millisecond,
	})
}

func (gs *Coordinator) settings() group.Config { return gs.current.Load().Config }

func (gs *Coordinator) retentionCheck() time.Duration { return gs.current.Load().check }

// Ask hands a request to its group's coordinator and waits for the answer, which
// may take as long as a rebalance, or for the end of ctx, or gone. A refusal is an
// answer. What has begun goes on when nobody waits any more.
func (gs *Coordinator) Ask(ctx context.Context, gone <-chan struct{}, req groups.Request) groups.Answer {
	child, err := gs.shards.ForKey(req.GroupID())
	if err != nil {
		return groups.Refusal(req, err)
	}
	return gs.askShard(ctx, gone, child, req)
}

func (gs *Coordinator) askShard(ctx context.Context, gone <-chan struct{}, child *shard.Ref, req groups.Request) groups.Answer {
	resp, err := shard.Call[groups.Answer](ctx, child, req, gone)
	if err != nil {
		return groups.Refusal(req, err)
	}
	return resp
}

// List is the groups that this node coordinates, in no order.
func (gs *Coordinator) List(ctx context.Context) ([]groups.Listed, error) {
	return shard.List(ctx, gs.shards, (*group.Core).List)
}

// Close stops all shards and waits for their workers. It may be called twice.
func (gs *Coordinator) Close() error { return gs.shards.Close() }
