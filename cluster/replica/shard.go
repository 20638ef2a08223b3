package replica

import (
	"context"
	"errors"
	"fmt"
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
	Propose(ctx context.Context, p *shard.Proposal, e journal.Entry) (any, error)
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

	dirtyMu  sync.Mutex
	dirty    map[*replicatedOrderer]struct{}    // replicas that changed since the last periodic checkpoint
	unopened map[messages.PartitionKey]struct{} // replicas that failed to open and block trimming of the journal
	// rolledBack is set if a replica was rolled back since the latest periodic checkpoint began.
	rolledBack bool
}

// Apply implements shard.Applier.
func (s *shardReplicas) Apply(ctx context.Context, position int64, e journal.Entry, own *shard.Proposal) error {
	r, err := s.findReplica(ctx, e.Key)
	if err != nil {
		return err
	}
	var done Applied
	if r == nil {
		err = fmt.Errorf("%s is not on this node: %w", e.Key, messages.ErrNotLeader)
	} else if done, err = r.order.(*replicatedOrderer).apply(position, e.Op, own != nil); errors.Is(err, errAlreadyApplied) {
		err = shard.ErrUnknownOutcome // the operation's effect was copied from a peer, so its result is not known here
	}
	if own != nil {
		own.Resolve(done, err)
	}
	return nil
}

// findReplica returns the local replica of a partition, or nil if this node has none. It first
// waits until this node has processed the metadata that created the partition.
func (s *shardReplicas) findReplica(ctx context.Context, key messages.PartitionKey) (*Replica, error) {
	meta, data := s.replicator.attachedReplicas()
	if s.id == journal.MetadataShard {
		return meta, nil
	}
	return data.awaitReplica(ctx, key)
}

// Skip implements shard.Applier. It is called when this node has missed trimmed journal messages.
// A replica whose operations were carried over applies them. Skip durably marks the shard's other
// replicas as out of sync and stores record as the new journal position.
func (s *shardReplicas) Skip(record journal.ShardRecord, missed func(messages.PartitionKey) ([]journal.CarriedOperation, bool)) (err error) {
	s.replicator.forEachReplicaInShard(s.id, func(r *Replica) {
		o := r.order.(*replicatedOrderer)
		if operations, ok := missed(r.key); ok {
			err = errors.Join(err, o.applyCarried(operations))
		} else {
			err = errors.Join(err, o.markGap(record.Sequence))
		}
	})
	for _, key := range s.unopenedKeys() {
		if _, ok := missed(key); ok {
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
	h.forEachReplica(func(r *Replica) {
		if s, ok := r.order.(*replicatedOrderer); ok && shards[s.shard.id] {
			r.publishState()
			r.notifyWatchers()
		}
	})
	if _, data := h.attachedReplicas(); data != nil && recovered {
		data.RetryAllClaims()
	}
}
