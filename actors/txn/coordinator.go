package txn

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors/shard"
	"kagami/fsm/txn"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

// Config of NewTxns. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	// Replica finds this node's replica of a partition of __transaction_state; an
	// error means that there is none (yet).
	Replica func(tp messages.TopicPartition) (shard.Replica, error)
	// ProducerIDs gives ids that nobody else gets, at least one.
	ProducerIDs func(ctx context.Context) ([]int64, error)
	// WriteMarkers has a node write markers into partitions that it leads: one error
	// per partition, in order. A refusal wraps what [TxnMarkers.Write] says.
	WriteMarkers func(ctx context.Context, node messages.NodeID, markers []txns.Marker) ([]error, error)
	Static       map[string]string // settings of the node's file
	Clock        clock.Clock
	Log          *zap.Logger
}

// Coordinator are the transaction coordinators of a node: an actor for each partition of
// __transaction_state that the node leads.
type Coordinator struct {
	config  Config
	shards  *shard.Set
	current atomic.Pointer[txnSettings]
	counts  txnCounts
}

// txnCounts are since the start, but for pending; all shards add to them.
type txnCounts struct {
	timedOut, pending, loads, loadMillis, loadMillisMax atomic.Int64
}

// Counts are what [Txns] has done since its start.
type Counts struct {
	TimedOut int64 // transactions that were aborted because they lasted too long
	Pending  int64 // markers that aren't written yet, at this moment, by partition
	// Loads of shards, how long they took in all, and the longest, ms.
	Loads, LoadMillis, LoadMillisMax int64
}

// Counts are those of this node.
func (ts *Coordinator) Counts() Counts {
	c := &ts.counts
	return Counts{
		TimedOut: c.timedOut.Load(), Pending: c.pending.Load(), Loads: c.loads.Load(), LoadMillis: c.loadMillis.Load(), LoadMillisMax: c.loadMillisMax.Load(),
	}
}

func (c *txnCounts) loaded(millis int64) {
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
	check time.Duration
}

// New starts with no shard; ctx carries values only, they live until Close.
func New(ctx context.Context, config Config) *Coordinator {
	ts := &Coordinator{config: config}
	ts.Settle(metadata.EmptyImage())
	ts.shards = shard.NewSet(ctx, shard.Config{
		Topic: messages.TransactionStateTopic, Name: "txns", Kind: "transactions", Node: config.Node, Replica: config.Replica,
		NewActor: ts.newShard, System: config.System, Clock: config.Clock, Log: config.Log,
	})
	return ts
}

// Apply takes an image that the replicas have carried out, in order. It doesn't
// block.
func (ts *Coordinator) Apply(image *metadata.Image) { ts.shards.Apply(image, false) }

// Settle takes the node's settings from an image.
func (ts *Coordinator) Settle(image *metadata.Image) {
	v := config.BrokerValues(image.BrokerConfig(ts.config.Node), ts.config.Static)
	ts.current.Store(&txnSettings{
		Config: txn.Config{TimeoutMax: int32(v.Int(config.TransactionMaxTimeout)), Expiration: v.Int64(config.TransactionalIDExpiration)},
		check:  time.Duration(v.Int64(config.TransactionalIDCheck)) * time.Millisecond,
	})
}

func (ts *Coordinator) settings() txnSettings { return *ts.current.Load() }

// Ask hands a request to the coordinator of its id, if that is here, and waits for
// the answer or for the end of ctx. A refusal is an answer. What has begun goes on
// when nobody waits any more.
func (ts *Coordinator) Ask(ctx context.Context, req txns.Request) txns.Answer {
	child, err := ts.shards.ForKey(req.TransactionalID())
	if err != nil {
		return txns.Refusal(req, err)
	}
	resp, err := shard.Call[txns.Answer](ctx, child, req, nil)
	if err != nil {
		return txns.Refusal(req, err)
	}
	return resp
}

// List is the ids that this node coordinates, in no order.
func (ts *Coordinator) List(ctx context.Context) ([]txns.Listed, error) {
	return shard.List(ctx, ts.shards, (*txn.Core).List)
}

// Close stops all shards and waits for their workers. It may be called twice.
func (ts *Coordinator) Close() error { return ts.shards.Close() }
