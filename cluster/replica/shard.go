package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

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
	WaitApplied(ctx context.Context, sequence uint64) error
	Covered() int64
	Replay(ctx context.Context, key messages.PartitionKey, from, to uint64, f func(position int64, op journal.Operation) error) (next uint64, err error)

	Records() (applied, checkpointed journal.ShardRecord)
	Checkpointed(record journal.ShardRecord)
}

// shardReplicas routes the operations of one journal shard to the local replicas, and tracks which
// of those replicas need a new checkpoint.
type shardReplicas struct {
	journalShard
	replicator    *Replicator
	id            int32
	log           *zap.Logger
	pinnedAtClose atomic.Bool // set if a replica closed without a checkpoint, so the stored journal position must not advance

	routesMu sync.RWMutex
	routes   map[messages.PartitionKey]*replicatedOrderer // the replicas that receive operations

	dirtyMu  sync.Mutex
	dirty    map[*replicatedOrderer]struct{}    // replicas that changed since the last periodic checkpoint
	unopened map[messages.PartitionKey]struct{} // replicas that failed to open and block trimming of the journal
	// rolledBack is set if a replica was rolled back since the latest periodic checkpoint began.
	rolledBack bool
}

// Apply implements shard.Applier.
func (s *shardReplicas) Apply(ctx context.Context, position int64, e journal.Entry, own *shard.Proposal) error {
	o, err := s.awaitReplica(ctx, e.Key)
	if err != nil {
		return err
	}
	var done Applied
	if o == nil {
		err = fmt.Errorf("%s is not on this node: %w", e.Key, messages.ErrNotLeader)
	} else if done, err = o.apply(position, e.Op, own != nil); errors.Is(err, errAlreadyApplied) {
		err = shard.ErrUnknownOutcome // the operation's effect was copied from a peer, so its result is not known here
	}
	if own != nil {
		own.Resolve(done, err)
	}
	return nil
}

// route makes the shard deliver a partition's operations to o, until o is closed.
func (s *shardReplicas) route(o *replicatedOrderer) {
	s.routesMu.Lock()
	defer s.routesMu.Unlock()
	s.routes[o.local.key] = o
}

func (s *shardReplicas) unroute(o *replicatedOrderer) {
	s.routesMu.Lock()
	defer s.routesMu.Unlock()
	if s.routes[o.local.key] == o {
		delete(s.routes, o.local.key)
	}
}

func (s *shardReplicas) replica(key messages.PartitionKey) *replicatedOrderer {
	s.routesMu.RLock()
	defer s.routesMu.RUnlock()
	return s.routes[key]
}

func (s *shardReplicas) replicas() []*replicatedOrderer {
	s.routesMu.RLock()
	defer s.routesMu.RUnlock()
	return slices.Collect(maps.Values(s.routes))
}

// publishAll brings the state that readers see up to date for all replicas of the shard.
func (s *shardReplicas) publishAll() {
	for _, o := range s.replicas() {
		o.applied()
	}
}

// awaitReplica returns the local replica of a partition, or nil if this node has none. It first
// waits until this node has processed the metadata that created the partition.
func (s *shardReplicas) awaitReplica(ctx context.Context, key messages.PartitionKey) (*replicatedOrderer, error) {
	if s.id != journal.MetadataShard {
		_, data := s.replicator.attachedReplicas()
		if data == nil {
			return nil, errBehind
		}
		if err := data.awaitPartition(ctx, key); err != nil {
			return nil, err
		}
	}
	return s.replica(key), nil
}

// Skip implements shard.Applier. It is called when this node has missed trimmed journal messages.
// A replica whose operations were carried over applies them. Skip durably marks the shard's other
// replicas as out of sync and stores record as the new journal position.
func (s *shardReplicas) Skip(record journal.ShardRecord, missed func(key messages.PartitionKey, applied int64) ([]journal.CarriedOperation, bool)) (err error) {
	for _, o := range s.replicas() {
		o.mu.Lock()
		applied := o.catchUp.BeginSkip()
		o.mu.Unlock()
		if operations, ok := missed(o.local.key, applied); ok {
			err = errors.Join(err, o.applyCarried(operations))
		} else {
			err = errors.Join(err, o.markGap(record.Sequence))
		}
	}
	for _, key := range s.unopenedKeys() {
		cp, _ := s.replicator.checkpoints.Peek(key)
		if _, ok := missed(key, cp.State.Sequence); ok {
			err = errors.Join(err, fmt.Errorf("%s is not open: %w", key, errOnlyCopyUnwritable))
		}
	}
	if err != nil {
		return err
	}
	if err := s.replicator.abandonUnopened(s, s.unopenedKeys()...); err != nil {
		return err
	}
	return s.replicator.checkpoints.PutPositions(map[int32]journal.ShardRecord{s.id: record})
}

func (s *shardReplicas) markDirty(o *replicatedOrderer) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	s.dirty[o] = struct{}{}
}

// firstNeededSequence returns the first journal sequence that this node would need after a crash.
// The stream retains the messages from there on.
func (s *shardReplicas) firstNeededSequence() uint64 {
	_, checkpointed := s.Records()
	return checkpointed.Needs()
}

// shardHost implements shard.Host.
type shardHost struct{ *Replicator }

func (h shardHost) LoadRecord(id int32) journal.ShardRecord {
	return h.checkpoints.TakePosition(id)
}

func (h shardHost) MetadataEnd() (int64, bool) {
	if meta, _ := h.attachedReplicas(); meta != nil {
		return meta.State().End, true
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
		h.shards[id].publishAll()
	}
	if _, data := h.attachedReplicas(); data != nil && recovered {
		data.RetryAllClaims()
	}
}
