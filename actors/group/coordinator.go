package group

import (
	"context"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors/lifecycle"
	"kagami/fsm/group"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// Config configures a [Coordinator]. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica returns the local replica of a __consumer_offsets partition, or an error if it is
	// not open.
	Replica func(tp messages.TopicPartition) (lifecycle.Replica, error)
	Static  map[string]string // settings from the node's config file
	Clock   clock.Clock
	Log     *zap.Logger
}

// Coordinator runs one actor for each __consumer_offsets partition that this node leads. It is
// safe for concurrent use.
type Coordinator struct {
	config  Config
	shards  *lifecycle.Set
	topics  atomic.Pointer[groupTopics]
	current atomic.Pointer[groupSettings]
}

type groupSettings struct {
	group.Config
	check    time.Duration
	bytesMax int64
}

// New returns a coordinator that serves no __consumer_offsets partition until Apply is called. It
// runs until Close, even if ctx is canceled.
func New(ctx context.Context, config Config) *Coordinator {
	co := &Coordinator{config: config}
	co.topics.Store(&groupTopics{image: metadata.EmptyImage()})
	co.ApplySettings(metadata.EmptyImage())
	co.shards = lifecycle.NewSet(ctx, lifecycle.Config{
		Topic: messages.ConsumerOffsetsTopic, Name: "groups", Kind: "groups", Node: config.Node,
		Replica:  config.Replica,
		NewActor: co.newShard, System: config.System, Clock: config.Clock, Log: config.Log,
	})
	return co
}

// Apply starts and stops actors so that one runs for each __consumer_offsets partition that this
// node leads in image. Images must be passed in order, and after the local replicas have applied
// them. topics names the changed topics, and nil means all. Apply does not block.
func (co *Coordinator) Apply(image *metadata.Image, topics map[string]struct{}) {
	co.topics.Store(co.topics.Load().withImage(image, topics))
	co.shards.Apply(image, co.shards.DeletesTopic(image, topics))
}

// ApplySettings applies the node's dynamic settings from a metadata image.
func (co *Coordinator) ApplySettings(image *metadata.Image) {
	v := config.BrokerValues(image.BrokerConfig(co.config.Node), co.config.Static)
	shareConfig := func(own map[string]string) group.ConsumerConfig {
		s := config.ShareValues(own, v)
		return group.ConsumerConfig{Session: s.SessionMillis, Interval: s.HeartbeatMillis}
	}
	of := map[string]group.ConsumerConfig{}
	shareOf := map[string]group.ConsumerConfig{}
	for name, own := range image.GroupConfigs() {
		shareOf[name] = shareConfig(own)
		own := config.GroupValues(own, v)
		of[name] = group.ConsumerConfig{Session: own.Session, Interval: own.Heartbeat, Assignment: own.Assignment}
	}
	co.current.Store(&groupSettings{
		Config: group.Config{
			SessionMin: v.Int64(config.GroupMinSessionTimeout), SessionMax: v.Int64(config.GroupMaxSessionTimeout),
			SizeMax: v.Int(config.GroupMaxSize), InitialDelay: v.Int64(config.GroupInitialRebalanceDelay),
			MetadataMax: v.Int(config.OffsetMetadataMaxBytes),
			Retention:   v.Int64(config.OffsetsRetentionMinutes) * time.Minute.Milliseconds(),
			Consumer: group.ConsumerConfig{
				Session:    v.Int64(config.ConsumerSessionTimeout),
				Interval:   v.Int64(config.ConsumerHeartbeatInterval),
				Assignment: v.Int64(config.ConsumerAssignmentInterval),
			},
			ConsumerOf:      of,
			ConsumerSizeMax: v.Int(config.ConsumerMaxSize), Assignors: v.List(config.ConsumerAssignors),
			Migration: group.ParseMigration(v.String(config.ConsumerMigrationPolicy)),
			Share:     shareConfig(nil), ShareOf: shareOf, ShareSizeMax: v.Int(config.ShareMaxSize),
		},
		check:    time.Duration(v.Int64(config.OffsetsRetentionCheck)) * time.Millisecond,
		bytesMax: v.Int64(config.CoordinatorBytesMax),
	})
}

func (co *Coordinator) settings() group.Config { return co.current.Load().Config }

func (co *Coordinator) retentionCheckInterval() time.Duration { return co.current.Load().check }

// Handle sends a request to the actor that coordinates its group and waits for the response, which
// can take as long as a rebalance. Errors are returned inside the response. Handle stops waiting
// when ctx ends or the abandoned channel is closed, but the request may still take effect.
func (co *Coordinator) Handle(ctx context.Context, abandoned <-chan struct{}, req groups.Request) groups.Response {
	if len(req.GroupID()) > math.MaxInt16 { // the length field of a record key would overflow
		return groups.ErrorResponse(req,
			fmt.Errorf("%w: a group ID can have at most %d bytes", messages.ErrInvalidGroupID, math.MaxInt16))
	}
	ref, err := co.shards.ForKey(req.GroupID())
	if err != nil {
		return groups.ErrorResponse(req, err)
	}
	return co.callShard(ctx, abandoned, ref, req)
}

func (co *Coordinator) callShard(
	ctx context.Context, abandoned <-chan struct{}, ref *lifecycle.Ref, req groups.Request,
) groups.Response {
	resp, err := lifecycle.Call[groups.Response](ctx, ref, req, abandoned)
	if err != nil {
		return groups.ErrorResponse(req, err)
	}
	return resp
}

// List returns the groups that this node coordinates, in no particular order.
func (co *Coordinator) List(ctx context.Context) ([]groups.Listed, error) {
	return lifecycle.List(ctx, co.shards, (*group.Core).List)
}

// PendingProducers returns the producers whose open transactions have offsets in the sorted topics, for the groups that
// this node coordinates. It may name a producer more than once.
func (co *Coordinator) PendingProducers(ctx context.Context, topics []string) ([]int64, error) {
	return lifecycle.List(ctx, co.shards, func(c *group.Core) []int64 { return c.PendingProducers(topics) })
}

// Close stops the actors of all __consumer_offsets partitions and waits for their workers. It is
// idempotent.
func (co *Coordinator) Close() error { return co.shards.Close() }
