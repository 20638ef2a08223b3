package replica

import (
	"context"
	"errors"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence"
)

// SyncRequest asks a node which of its replicas are in sync. Heartbeats carry similar information,
// but a heartbeat may predate the metadata change that prompted the request.
type SyncRequest struct {
	// MetadataOffset is the offset up to which the node must have applied the metadata log before
	// it responds. Otherwise the node could confirm a replica and then delete it because of an
	// older metadata change that it had not applied yet.
	MetadataOffset int64
	Checks         []SyncCheck
}

// SyncCheck describes the progress that one replica must have made to be confirmed as in sync.
type SyncCheck struct {
	Key         messages.PartitionKey
	LeaderEpoch int32  // the replica must have seen a leader take over at this epoch or a later one
	Sequence    uint64 // the node must have applied the partition's journal shard up to this sequence
}

// NewSyncCheck returns a check that a replica passes once it has seen a leader claim the given epoch
// or a later one, and has applied the partition's journal shard as far as this node has now.
func (rep *Replicator) NewSyncCheck(key messages.PartitionKey, leaderEpoch int32) SyncCheck {
	return SyncCheck{Key: key, LeaderEpoch: leaderEpoch, Sequence: rep.shardOf(key).Applied()}
}

// ConfirmInSync returns the keys of the local replicas that are in sync and have reached the leader
// epoch and journal sequence given in req.Checks. Such a replica has every record that was
// committed under an earlier leader epoch.
func (rep *Replicator) ConfirmInSync(ctx context.Context, req SyncRequest) (confirmed []messages.PartitionKey) {
	if _, data := rep.attachedReplicas(); data == nil || data.WaitOpened(ctx, req.MetadataOffset) != nil {
		return nil
	}
	for _, c := range req.Checks {
		r := rep.replica(c.Key)
		if r == nil || rep.shardOf(c.Key).WaitApplied(ctx, c.Sequence) != nil {
			continue
		}
		if now, err := r.order.(*replicatedOrderer).stateOnlyChunk(); err == nil && now.state.Epoch >= c.LeaderEpoch {
			confirmed = append(confirmed, c.Key)
		}
	}
	return confirmed
}

// removeUnassigned deletes any local log of a partition that has moved to other nodes, including
// one that moved while this node was down. After a failure, the next start tries again.
func (rs *Replicas) removeUnassigned(ctx context.Context, k *reconcileTask) {
	key, tp := k.topic.Key(k.p), messages.TopicPartition{Topic: k.topic.Name, Partition: k.p}
	rs.releaseUnopened(ctx, k, false)
	rs.diskMu.Lock()
	found, onDisk := rs.disk[tp]
	rs.diskMu.Unlock()
	cp, checkpointed := rs.opts.Checkpoints.Peek(key)
	r := k.next.replicas[k.p]
	switch {
	case r != nil:
		k.next.replicas[k.p] = nil
	case !onDisk && !checkpointed, rs.opts.Replicator == nil:
		return
	case found.Key.CreatedAt > key.CreatedAt, cp.State.Epoch > k.topic.Partitions[k.p].LeaderEpoch:
		rs.log.Warn("keeping a log that is not assigned to this node, because this node's metadata may be outdated", zap.Stringer("replica", tp))
		return
	}
	rs.log.Info("deleting a replica that has moved to other nodes", zap.Stringer("replica", tp))
	// Delete the checkpoint before the log. If the node crashes in between and later gets the
	// replica back, the leftover log has no checkpoint and so is not trusted.
	err := errors.Join(rs.closeAndDeleteCheckpoint(key, r), rs.opts.Checkpoints.Sync())
	if shard := rs.shardOf(key); shard != nil {
		// Stop blocking journal trimming even after an error. If the checkpoint's deletion could not be
		// written, it is written before this node stores its next journal position.
		shard.unpin(key)
	}
	if err == nil {
		err = rs.opts.Logs.Delete(ctx, tp)
	}
	if err != nil && !errors.Is(err, persistence.ErrNotFound) {
		rs.log.Error("deleting a replica failed", zap.Stringer("replica", tp), zap.Error(err))
		return
	}
	rs.forgetOnDisk(tp)
}

// closeAndDeleteCheckpoint deletes a partition's checkpoint and closes r, which is nil if the replica
// is not open. A closed replica skips operations while this node's journal position advances, so
// both steps happen under one lock. Otherwise a crash could leave a checkpoint that lacks those
// operations but is not marked as out of sync.
func (rs *Replicas) closeAndDeleteCheckpoint(key messages.PartitionKey, r *Replica) error {
	if r != nil {
		defer r.rejectChanges()
		if o, ok := r.order.(*replicatedOrderer); ok {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.closed = true
		}
	}
	return rs.opts.Checkpoints.Delete(key)
}
