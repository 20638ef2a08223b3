package txn

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors/lifecycle"
	"kagami/fsm/txn"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

// Config configures a [Coordinator]. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica returns the local replica of a __transaction_state partition, or an error if it is
	// not open.
	Replica func(tp messages.TopicPartition) (lifecycle.Replica, error)
	// ProducerIDs allocates at least one producer id that is unique in the cluster.
	ProducerIDs func(ctx context.Context) ([]int64, error)
	// WriteMarkers calls [MarkerWriter.Write] on the given node.
	WriteMarkers func(ctx context.Context, node messages.NodeID, markers []txns.Marker) ([]error, error)
	Static       map[string]string // settings from the node's config file
	Clock        clock.Clock
	Log          *zap.Logger
}

// Coordinator runs one actor for each __transaction_state partition that this node leads. It is
// safe for concurrent use.
type Coordinator struct {
	config  Config
	shards  *lifecycle.Set
	current atomic.Pointer[txnSettings]
	counts  txnCounts
}

// txnCounts holds the atomic counters behind Counts. The actors of all __transaction_state
// partitions update them.
type txnCounts struct {
	timedOut, pending, loads, loadMillis, loadMillisMax atomic.Int64
}

// Counts holds a [Coordinator]'s metrics. All except Pending cover the time since startup.
type Counts struct {
	TimedOut int64 // transactions aborted because of their timeout
	Pending  int64 // markers still to be written, counted per partition
	// Loads counts the replays of __transaction_state partitions. LoadMillis is their total
	// duration and LoadMillisMax the longest.
	Loads, LoadMillis, LoadMillisMax int64
}

// Counts returns the current metrics.
func (co *Coordinator) Counts() Counts {
	c := &co.counts
	return Counts{
		TimedOut: c.timedOut.Load(), Pending: c.pending.Load(), Loads: c.loads.Load(), LoadMillis: c.loadMillis.Load(),
		LoadMillisMax: c.loadMillisMax.Load(),
	}
}

func (c *txnCounts) recordLoad(millis int64) {
	c.loads.Add(1)
	c.loadMillis.Add(millis)
	for {
		longest := c.loadMillisMax.Load()
		if millis <= longest || c.loadMillisMax.CompareAndSwap(longest, millis) {
			return
		}
	}
}

type txnSettings struct {
	txn.Config
	check    time.Duration
	bytesMax int64
}

// New returns a coordinator that serves no __transaction_state partition until Apply is called. It
// runs until Close, even if ctx is canceled.
func New(ctx context.Context, config Config) *Coordinator {
	co := &Coordinator{config: config}
	co.ApplySettings(metadata.EmptyImage())
	co.shards = lifecycle.NewSet(ctx, lifecycle.Config{
		Topic: messages.TransactionStateTopic, Name: "txns", Kind: "transactions", Node: config.Node,
		Replica:  config.Replica,
		NewActor: co.newShard, System: config.System, Clock: config.Clock, Log: config.Log,
	})
	return co
}

// Apply starts and stops actors so that one runs for each __transaction_state partition that this
// node leads in image. The local replicas must already have applied image. Apply does not block.
func (co *Coordinator) Apply(image *metadata.Image) { co.shards.Apply(image, false) }

// ApplySettings applies the node's dynamic settings from a metadata image.
func (co *Coordinator) ApplySettings(image *metadata.Image) {
	v := config.BrokerValues(image.BrokerConfig(co.config.Node), co.config.Static)
	co.current.Store(&txnSettings{
		Config: txn.Config{
			TimeoutMax: int32(v.Int(config.TransactionMaxTimeout)),
			Expiration: v.Int64(config.TransactionalIDExpiration),
		},
		check:    time.Duration(v.Int64(config.TransactionalIDCheck)) * time.Millisecond,
		bytesMax: v.Int64(config.CoordinatorBytesMax),
	})
}

func (co *Coordinator) settings() txnSettings { return *co.current.Load() }

// Handle sends a request to the local actor that coordinates its transactional id and waits for the
// response. Errors are returned inside the response. If ctx ends first, the request may still take
// effect.
func (co *Coordinator) Handle(ctx context.Context, req txns.Request) txns.Response {
	ref, err := co.shards.ForKey(req.TransactionalID())
	if err != nil {
		return txns.ErrorResponse(req, err)
	}
	resp, err := lifecycle.Call[txns.Response](ctx, ref, req, nil)
	if err != nil {
		return txns.ErrorResponse(req, err)
	}
	return resp
}

// List returns the transactional ids that this node coordinates, in no particular order.
func (co *Coordinator) List(ctx context.Context) ([]txns.Listed, error) {
	return lifecycle.List(ctx, co.shards, (*txn.Core).List)
}

// Close stops the actors of all __transaction_state partitions and waits for their workers. It is
// idempotent.
func (co *Coordinator) Close() error { return co.shards.Close() }
