package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/messages"
)

// journalShard is the interface through which replicas use one shard of the journal. *shard.Shard
// implements it and documents the methods. The journal calls back through shard.Applier and
// shard.Host, which are implemented below.
type journalShard interface {
	Submit(ctx context.Context, p *shard.Proposal, e journal.Entry) error
	Wait(ctx context.Context, p *shard.Proposal) (any, error)
	Isolated() bool

	Applied() uint64
	Covered() int64
	Replay(
		ctx context.Context, key messages.PartitionKey, from, to uint64,
		f func(position int64, op journal.Operation) error,
	) (next uint64, err error)
}

// routing holds the local replicas that receive the journal's operations, and tracks which of them need
// a new checkpoint. It is not divided by shard, because a split changes a partition's shard.
type routing struct {
	// Set if a replica closed without a checkpoint, so the stored journal positions must not advance.
	pinnedAtClose atomic.Bool

	routesMu sync.RWMutex
	routes   map[messages.PartitionKey]*replicatedOrderer

	dirtyMu  sync.Mutex
	dirty    map[*replicatedOrderer]struct{}    // replicas that changed since the last periodic checkpoint
	unopened map[messages.PartitionKey]struct{} // replicas that failed to open and block trimming of the journal
	// rolledBack is set if a replica was rolled back since the latest periodic checkpoint began.
	rolledBack bool
}

func newRouting() *routing {
	return &routing{
		routes: make(map[messages.PartitionKey]*replicatedOrderer), dirty: make(map[*replicatedOrderer]struct{}),
		unopened: make(map[messages.PartitionKey]struct{}),
	}
}

// route makes the journal deliver a partition's operations to o, until o is closed.
func (r *routing) route(o *replicatedOrderer) {
	r.routesMu.Lock()
	defer r.routesMu.Unlock()
	r.routes[o.local.key] = o
}

func (r *routing) unroute(o *replicatedOrderer) {
	r.routesMu.Lock()
	defer r.routesMu.Unlock()
	if r.routes[o.local.key] == o {
		delete(r.routes, o.local.key)
	}
}

func (r *routing) routeOf(key messages.PartitionKey) *replicatedOrderer {
	r.routesMu.RLock()
	defer r.routesMu.RUnlock()
	return r.routes[key]
}

// routed returns the replicas of the selected partitions.
func (r *routing) routed(selected func(messages.PartitionKey) bool) []*replicatedOrderer {
	r.routesMu.RLock()
	defer r.routesMu.RUnlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(r.routes)), func(o *replicatedOrderer) bool {
		return !selected(o.local.key)
	})
}

func (r *routing) markDirty(o *replicatedOrderer) {
	r.dirtyMu.Lock()
	defer r.dirtyMu.Unlock()
	r.dirty[o] = struct{}{}
}

// awaitReplica returns the local replica of a partition, or nil if this node has none. It first
// waits until this node has processed the metadata that created the partition.
func (rep *Replicator) awaitReplica(ctx context.Context, key messages.PartitionKey) (*replicatedOrderer, error) {
	if key.TopicID != messages.MetadataTopicID {
		_, data := rep.attachedReplicas()
		if data == nil {
			return nil, errBehind
		}
		if err := data.awaitPartition(ctx, key); err != nil {
			return nil, err
		}
	}
	return rep.routeOf(key), nil
}

// firstNeededSequence returns the first sequence of a partition's journal shard that this node would
// need after a crash. The stream retains the messages from there on.
func (rep *Replicator) firstNeededSequence(key messages.PartitionKey) uint64 {
	_, checkpointed := rep.ShardOf(key).Records()
	return checkpointed.Needs()
}

// shardApplier implements shard.Applier for the shard with the given ID.
type shardApplier struct {
	*Replicator
	id int32
}

func (s shardApplier) has(key messages.PartitionKey) bool { return s.Layout().ShardOf(key) == s.id }

// publishAll brings the state that readers see up to date for all replicas of the shard.
func (s shardApplier) publishAll() {
	for _, o := range s.routed(s.has) {
		o.applied()
	}
}

// Apply implements shard.Applier.
func (s shardApplier) Apply(ctx context.Context, position int64, e journal.Entry, own *shard.Proposal) error {
	o, err := s.awaitReplica(ctx, e.Key)
	if err != nil {
		return err
	}
	if e.Op.Kind == journal.OpMode || e.Op.Kind == journal.OpClaim {
		s.noteRoleChange()
	}
	var done Applied
	if !s.has(e.Key) {
		err = fmt.Errorf("%s has moved to another journal shard: %w", e.Key, messages.ErrNotLeader)
	} else if o == nil {
		err = fmt.Errorf("%s is not on this node: %w", e.Key, messages.ErrNotLeader)
	} else if done, err = o.apply(position, e.Op, own != nil); errors.Is(err, errAlreadyApplied) {
		err = shard.ErrUnknownOutcome // the operation's effect was copied from a peer, so its result is not known here
	}
	if own != nil {
		own.Resolve(done, err)
	}
	return nil
}

// Skip implements shard.Applier. It is called when this node has missed trimmed journal messages.
// A replica whose operations were carried over applies them. Skip durably marks the shard's other
// replicas as out of sync and stores record as the new journal position.
func (s shardApplier) Skip(
	record journal.ShardRecord,
	missed func(key messages.PartitionKey, applied int64) ([]journal.CarriedOperation, bool),
) (err error) {
	for _, o := range s.routed(s.has) {
		o.mu.Lock()
		applied := o.catchUp.BeginSkip()
		o.mu.Unlock()
		if operations, ok := missed(o.local.key, applied); ok {
			err = errors.Join(err, o.applyCarried(operations))
		} else {
			err = errors.Join(err, o.markGap(record.Sequence))
		}
	}
	for _, key := range s.unopenedKeys(s.has) {
		cp, _ := s.checkpoints.Peek(key)
		if _, ok := missed(key, cp.State.Sequence); ok {
			err = errors.Join(err, fmt.Errorf("%s is not open: %w", key, errOnlyCopyUnwritable))
		}
	}
	if err != nil {
		return err
	}
	if err := s.abandonUnopened(s.unopenedKeys(s.has)...); err != nil {
		return err
	}
	return s.checkpoints.PutPositions(map[int32]journal.ShardRecord{s.id: record})
}

// Split implements shard.Applier. It fails while one of the moved replicas pins the journal, because that
// replica may still need operations of this shard. The shard is then stalled, so the node reports all its
// replicas in it as behind, and other nodes take over their partitions.
func (s shardApplier) Split(
	child int32, record journal.ShardRecord, moved func(messages.PartitionKey) bool,
) (_ shard.Applier, err error) {
	defer func() { s.stalled[s.id].Store(err != nil) }()
	// A replica that opens is routed before it stops counting as unopened, so this order cannot miss it.
	if unopened := s.unopenedKeys(moved); len(unopened) > 0 {
		return nil, fmt.Errorf("%s is not open: %w", unopened[0], errOnlyCopyUnwritable)
	}
	pinned, err := s.flushAndCheckpoint(s.routed(moved), atOnce)
	if pinned {
		return nil, fmt.Errorf("a replica is not writable: %w", errOnlyCopyUnwritable)
	}
	if err != nil {
		return nil, err
	}
	return shardApplier{s.Replicator, child}, s.checkpoints.PutPositions(map[int32]journal.ShardRecord{child: record})
}

// shardHost implements shard.Host.
type shardHost struct{ *Replicator }

func (h shardHost) LoadRecord(id int32) journal.ShardRecord {
	return h.checkpoints.TakePosition(id)
}

func (h shardHost) MetadataEnd() (int64, bool) {
	// A replica that is out of sync has not appended what its shard has delivered.
	if meta, _ := h.attachedReplicas(); meta != nil && meta.order.ready() {
		return meta.order.State().LogEnd, meta.order.ready()
	}
	return 0, false
}

func (h shardHost) ImageOffset() (int64, bool) {
	if _, data := h.attachedReplicas(); data != nil {
		return data.latestImage().Offset(), true
	}
	return 0, false
}

func (h shardHost) IsolationChanged(shards map[int32]bool, recovered bool) {
	for id := range shards {
		shardApplier{h.Replicator, id}.publishAll()
	}
	if _, data := h.attachedReplicas(); data != nil && recovered {
		data.RetryAllClaims()
	}
}
