package shard

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus/guard"
	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/messages"
)

// Applier consumes the entries of one shard. It receives each partition's entries one at a time, in
// stream order. Calls for different partitions can be concurrent.
type Applier interface {
	// Apply delivers the entry at a position (see journal.At). The entry's batches are valid only
	// during the call. After an error or a restart, entries can be delivered again.
	//
	// own is non-nil if this process proposed the entry and is waiting for it. Apply must then call
	// own.Resolve. Returning an error stalls the whole shard, so Apply should pass a refusal or the
	// failure of one partition to own.Resolve instead.
	Apply(ctx context.Context, position int64, e journal.Entry, own *Proposal) error

	// Skip reports that the messages up to record.Sequence were trimmed before this node read them.
	// missed returns a partition's operations in those messages, and false if some after the position
	// applied were not carried over. Skip must durably apply them or mark the replica as out of sync, and
	// then store record as the node's new position.
	Skip(
		record journal.ShardRecord,
		missed func(key messages.PartitionKey, applied int64) ([]journal.CarriedOperation, bool),
	) error

	// Split reports that the partitions for which moved returns true continue in a new shard. It must
	// durably checkpoint their replicas, so that none needs this shard again, and then store record as the
	// node's position in the new shard. It returns that shard's Applier. After an error, it is called again.
	Split(shard int32, record journal.ShardRecord, moved func(messages.PartitionKey) bool) (Applier, error)
}

// Host gives a Set access to the state of its node. It must be safe for concurrent use.
type Host interface {
	// LoadRecord returns a shard's checkpointed position, or the zero record. Open calls it
	// once for every possible shard.
	LoadRecord(shard int32) journal.ShardRecord
	// MetadataEnd returns the end offset of the metadata log. ok is false if that log is not open
	// yet, or is out of sync.
	MetadataEnd() (offset int64, ok bool)
	// ImageOffset returns the metadata log offset up to which this node knows the cluster's
	// topics. ok is false until topic replication has started.
	ImageOffset() (offset int64, ok bool)
	// IsolationChanged reports the shards with which this node may have lost or regained contact.
	// recovered is true if at least one of them is reachable now. The call is allowed to be slow.
	IsolationChanged(shards map[int32]bool, recovered bool)
}

// Options configures a Set. Node, Shards, Logger and either Streams or OpenStream are required.
type Options struct {
	Node        messages.NodeID
	Incarnation messages.TopicID // random ID of this process
	Shards      int32            // number of data shards with which the cluster was created; see Set.Split
	// Streams is the JetStream client, and Replicas is the replication factor of its streams.
	Streams  *stream.Client
	Replicas int
	// OpenStream, if set, opens a shard's stream in place of JetStream.
	OpenStream func(ctx context.Context, shard int32) (journal.OrderedStream, error)
	// HeartbeatInterval is how often this node writes a heartbeat to each shard's stream. Reading it
	// back proves that the node can still reach the journal. Default 1 s.
	HeartbeatInterval time.Duration
	// IsolatedAfter is how long this node may go without reading its heartbeats back from a shard
	// before it stops leading the shard's partitions. Default 3 s.
	IsolatedAfter time.Duration
	// FollowRetry is the wait after reading a stream has failed. Default 1 s.
	FollowRetry time.Duration
	// Guard, if set, remembers each shard's last delivered message across restarts. The node can
	// then detect that a stream has lost this message, even if no checkpoint includes it.
	Guard *guard.Guard
	// RewoundNodes, if set, returns the live nodes that report that a stream has lost messages (see
	// Set.Rewound). While there are any, this node leads no partitions.
	RewoundNodes func() []messages.NodeID
	// Trim returns the cluster state that trimming needs. If it is nil, nothing is trimmed.
	Trim func() TrimView
	// TrimInterval is the time between trims. Default 10 s.
	TrimInterval time.Duration
	// TrimBytes is the stream size above which trimming stops waiting for dead nodes. Default 1 GiB.
	TrimBytes int64
	// BytesMax is the size limit of each stream, of which a quarter is kept free for operations other
	// than the appends of producers and mirrors. Zero keeps nothing free.
	BytesMax int64
	// ApplyParallel limits the entries that a shard applies at a time, each of which opens files. The default and
	// the maximum is 64.
	ApplyParallel int
	Clock         clock.Clock // default clock.Wall
	Logger        *zap.Logger
}

// The backoff before a lost message is resent stays short, so that writes resume soon after
// JetStream elects a new stream leader.
const (
	resendBackoffMin = 20 * time.Millisecond
	resendBackoffMax = 250 * time.Millisecond
)

// WithDefaults returns a copy in which unset fields have their defaults.
func (o Options) WithDefaults() Options {
	o.HeartbeatInterval = cmp.Or(o.HeartbeatInterval, time.Second)
	o.IsolatedAfter = cmp.Or(o.IsolatedAfter, 3*time.Second)
	o.FollowRetry = cmp.Or(o.FollowRetry, time.Second)
	o.TrimInterval = cmp.Or(o.TrimInterval, 10*time.Second)
	o.TrimBytes = cmp.Or(o.TrimBytes, 1<<30)
	o.ApplyParallel = min(cmp.Or(o.ApplyParallel, applyWorkersMax), applyWorkersMax)
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	if o.OpenStream == nil {
		o.OpenStream = func(ctx context.Context, shard int32) (journal.OrderedStream, error) {
			return o.Streams.Open(ctx, journal.ShardName(shard), o.Replicas)
		}
	}
	return o
}

// Set owns the shards of a node. It is safe for concurrent use.
type Set struct {
	opts    Options
	host    Host
	log     *zap.Logger
	clock   clock.Clock
	author  journal.Author
	window  *journal.Window
	stop    context.CancelCauseFunc
	running sync.WaitGroup

	shards [1 + journal.ShardsMax]atomic.Pointer[Shard] // by ID, from journal.MetadataShard; never removed
	layout atomic.Uint64

	mu     sync.Mutex // guards closed and Shard.started
	closed bool

	heartbeatReturned chan struct{} // signals that an isolated shard has read back its own heartbeat
	notifyWake        chan struct{} // signals that a call of Host.IsolationChanged is due
	stepDownWake      chan struct{} // signals that a shard has become isolated
	// halted is set while a live node reports that a stream has lost messages. This node then leads
	// no partitions.
	halted      atomic.Bool
	isolationMu sync.Mutex // serializes checkIsolation
}

// Open opens or creates the stream of every shard. A shard neither publishes nor delivers until
// Start is called for it. Cancelling ctx aborts Open but does not stop the Set afterwards.
func Open(ctx context.Context, host Host, o Options) (*Set, error) {
	o = o.WithDefaults()
	run, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	set := &Set{
		opts: o, host: host, log: o.Logger.Named("journal"), clock: o.Clock, stop: stop,
		author:            journal.Author{Node: o.Node, Incarnation: o.Incarnation},
		window:            journal.NewWindow(0),
		heartbeatReturned: make(chan struct{}, 1), notifyWake: make(chan struct{}, 1),
		stepDownWake: make(chan struct{}, 1),
	}
	for id := journal.MetadataShard; id < journal.ShardsMax; id++ {
		record := host.LoadRecord(id)
		if id >= o.Shards && record.SplitAt == 0 {
			continue
		}
		st, err := o.OpenStream(ctx, id)
		if err != nil {
			stop(cluster.ErrClosed)
			return nil, fmt.Errorf("open journal shard %d: %w", id, err)
		}
		set.add(set.newShard(id, st, record))
	}
	for _, s := range slices.Collect(set.All()) {
		set.run(run, s)
	}
	set.running.Go(func() { set.heartbeatLoop(run) })
	set.running.Go(func() { set.notifyLoop(run) })
	set.running.Go(func() { set.recoveryLoop(run) })
	if o.Trim != nil {
		set.running.Go(func() { set.trimLoop(run) })
		set.running.Go(func() { set.stepDownWhenIsolated(run) })
	}
	return set, nil
}

func (set *Set) newShard(id int32, st journal.OrderedStream, record journal.ShardRecord) *Shard {
	s := &Shard{
		set: set, id: id, stream: offsetStream{inner: st}, splitAt: record.SplitAt,
		log:      set.log.With(zap.Int32("shard", id)),
		proposer: journal.NewProposer(set.author, journal.ProposerOptions{Window: set.window}),
		waiting:  make(map[journal.Ticket]*Proposal), lastSeen: make(map[messages.NodeID]int64),
		ready: make(chan struct{}), verified: make(chan struct{}), publishWake: make(chan struct{}, 1),
		leaderless:   make(chan struct{}, 1),
		checkpointed: record, last: record, gapEnd: record.Sequence,
	}
	if s.splitAt > 0 {
		s.stream.base = journal.SplitBase(id)
	}
	s.applied.Store(record.Sequence)
	s.covered.Store(record.Covered)
	return s
}

// add makes a shard visible to other goroutines.
func (set *Set) add(s *Shard) {
	set.shards[s.id-journal.MetadataShard].Store(s)
	set.layout.Or(uint64(journal.Layout(0).With(s.id)))
}

// run starts a shard's goroutines.
func (set *Set) run(ctx context.Context, s *Shard) {
	set.running.Go(func() { s.runWhenStarted(ctx, s.publishLoop) })
	set.running.Go(func() {
		s.verifyHistory(ctx)
		s.runWhenStarted(ctx, s.deliverLoop)
	})
	set.running.Go(func() { s.pollLeaderLoop(ctx) })
	if set.opts.BytesMax > 0 && s.id != journal.MetadataShard {
		set.running.Go(func() { s.measureLoop(ctx) })
	}
}

// Layout returns the data shards that this node reads. Another node may already, or not yet, have more.
func (set *Set) Layout() journal.Layout { return journal.Layout(set.layout.Load()) }

// Shard returns the metadata shard or a data shard, or nil if the latter is not in the Layout.
func (set *Set) Shard(id int32) *Shard { return set.shards[id-journal.MetadataShard].Load() }

// ShardOf returns the shard from which this node applies a partition's operations. A split changes it.
func (set *Set) ShardOf(key messages.PartitionKey) *Shard {
	return set.Shard(set.Layout().ShardOf(key))
}

// All yields the shards in the order of their IDs, including one that is meanwhile split off the current shard.
func (set *Set) All() iter.Seq[*Shard] {
	return func(yield func(*Shard) bool) {
		for i := range set.shards {
			if s := set.shards[i].Load(); s != nil && !yield(s) {
				return
			}
		}
	}
}

// Start begins to deliver a shard's entries to applier. Later calls for the shard do nothing.
func (set *Set) Start(id int32, applier Applier) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s := set.Shard(id); !set.closed && !s.started {
		s.startLocked(applier)
	}
}

func (s *Shard) startLocked(applier Applier) {
	s.started = true
	s.applier = applier
	now := s.set.clock.Now().UnixNano()
	s.heartbeatAt.Store(now)
	s.startedAt.Store(now)
	s.connectedAt.Store(now)
	close(s.ready)
}

// Close fails the pending proposals and stops all goroutines. It is idempotent.
func (set *Set) Close() {
	set.mu.Lock()
	first := !set.closed
	set.closed = true
	set.mu.Unlock()
	if !first {
		return
	}
	for s := range set.All() {
		s.mu.Lock()
		s.closed = true
		s.failAllLocked(fmt.Errorf("%w: %w", cluster.ErrClosed, messages.ErrNotLeader))
		s.mu.Unlock()
	}
	set.stop(cluster.ErrClosed)
	set.running.Wait()
}
