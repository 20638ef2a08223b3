package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/internal/parallel"
)

// checkpointLoop checkpoints the changed replicas every CheckpointInterval.
func (rep *Replicator) checkpointLoop(ctx context.Context) {
	for rep.clock.Sleep(ctx, rep.opts.CheckpointInterval) == nil {
		if err := rep.checkpoint(rep.periodicPace(ctx)); err != nil && ctx.Err() == nil {
			rep.log.Error("checkpointing replicas failed, so old journal messages cannot be deleted yet; will retry",
				zap.Error(err))
		}
	}
}

// Checkpoint flushes and checkpoints the replicas that have changed. It then stores this node's
// position in each journal shard, which allows the journal to be trimmed up to there. A shard's
// position does not advance while one of its replicas still needs to reread older messages. Calls
// must not overlap.
func (rep *Replicator) Checkpoint() error { return rep.checkpoint(atOnce) }

func (rep *Replicator) checkpoint(p pace) error {
	rep.dirtyMu.Lock()
	// The layout is read last, so that it includes every shard in records.
	records := rep.advancedPositionsLocked()
	layout := rep.Layout()
	dirty := make(map[int32][]*replicatedOrderer)
	for o := range rep.dirty {
		if id := layout.ShardOf(o.local.key); records[id].Sequence > 0 {
			dirty[id] = append(dirty[id], o)
			delete(rep.dirty, o)
		}
	}
	// Read both sets under one lock. A replica that opens moves from unopened to dirty, so a
	// later check of unopened could miss the replica in both.
	for key := range rep.unopened {
		delete(records, layout.ShardOf(key))
	}
	rep.rolledBack = false
	rep.dirtyMu.Unlock()
	var errs []error
	for id, replicas := range dirty {
		if keepPosition, err := rep.flushAndCheckpoint(replicas, p); err != nil || keepPosition {
			errs = append(errs, err)
			delete(records, id)
		}
	}
	rep.heldBack.Store(len(errs) > 0)
	maps.DeleteFunc(records, func(id int32, at journal.ShardRecord) bool { // the shard may have skipped a gap meanwhile
		_, stable := rep.Shard(id).Records()
		return at.Sequence < stable.Sequence
	})
	if err := rep.checkpoints.PutPositions(records); err != nil {
		return errors.Join(append(errs, err)...)
	}
	rep.allowTrim(records)
	return errors.Join(errs...)
}

// advancedPositionsLocked returns this node's positions in the shards that have delivered messages since
// their positions were stored.
func (rep *Replicator) advancedPositionsLocked() map[int32]journal.ShardRecord {
	records := make(map[int32]journal.ShardRecord)
	for s := range rep.All() {
		if at, stable := s.Records(); at.Sequence != stable.Sequence {
			at.Covered = s.Covered()
			records[s.ID()] = at
		}
	}
	return records
}

// allowTrim lets the journal be trimmed up to the positions that Checkpoint has stored, unless a
// replica has meanwhile scheduled a replay from a previous position.
func (rep *Replicator) allowTrim(records map[int32]journal.ShardRecord) {
	rep.dirtyMu.Lock()
	defer rep.dirtyMu.Unlock()
	if !rep.rolledBack {
		for id, at := range records {
			rep.Shard(id).Checkpointed(at)
		}
	}
}

// replayStartAfterRollback returns the first journal sequence to replay for a replica that was rolled
// back to its checkpoint. The replica must already block journal trimming. A running Checkpoint may
// have flushed the replica before the disk failed, so replayStartAfterRollback also keeps that call
// from allowing a trim.
func (o *replicatedOrderer) replayStartAfterRollback() uint64 {
	o.rep.dirtyMu.Lock()
	defer o.rep.dirtyMu.Unlock()
	o.rep.rolledBack = true
	return o.rep.firstNeededSequence(o.local.key)
}

// Finish stores this node's final journal positions after the replicas have been closed. If a
// replica's checkpoint failed, it stores none, and the next start replays the journal from the
// last periodic checkpoint.
func (rep *Replicator) Finish() error {
	if rep.pinnedAtClose.Load() {
		return nil
	}
	rep.dirtyMu.Lock()
	records := rep.advancedPositionsLocked()
	for key := range rep.unopened {
		delete(records, rep.Layout().ShardOf(key))
	}
	rep.dirtyMu.Unlock()
	return rep.checkpoints.PutPositions(records)
}

// flushAndCheckpoint flushes the given replicas and writes their checkpoints without an
// fsync. keepPosition is true if this node's checkpointed journal position must not advance,
// because a replica may have to reread the journal from there. After an error, all the replicas
// are marked as changed.
func (r *routing) flushAndCheckpoint(replicas []*replicatedOrderer, p pace) (keepPosition bool, err error) {
	var holds atomic.Bool
	errs := make([]error, len(replicas))
	parallel.For(len(replicas), p.parallel, func(i int) {
		if !p.await() {
			holds.Store(true)
			return
		}
		if held, err := replicas[i].flushAndCheckpoint(); err != nil {
			errs[i] = fmt.Errorf("checkpoint %s: %w", replicas[i].local.key, err)
		} else if held {
			holds.Store(true)
		}
	})
	if err = cmp.Or(errs...); err != nil {
		for _, o := range replicas {
			o.dirty.Store(true)
			r.markDirty(o)
		}
	}
	return holds.Load(), err
}

// flushAndCheckpoint flushes the log and writes a checkpoint without an fsync. The flush runs
// without the lock and is repeated if the replica was truncated or changed status meanwhile.
// keepPosition is true if this node's checkpointed journal position must not advance, because the
// replica may have to reread the journal from there. A failed flush makes the replica out of sync.
func (o *replicatedOrderer) flushAndCheckpoint() (keepPosition bool, err error) {
	o.mu.Lock()
	o.dirty.Store(false) // a change after this point marks the replica for the next checkpoint
	skip := o.closed || o.catchUp.State() == catchup.Unannounced
	if keepPosition = o.catchUp.PinsJournal() && !skip; keepPosition {
		o.catchUp.CountCheckpoint()
		o.markDirtyLocked()
	}
	cp := o.checkpointLocked()
	flush := o.local.log.RecoveryPoint() < o.local.log.End()
	o.mu.Unlock()
	if skip || keepPosition {
		return keepPosition, nil
	}
	if flush {
		err = o.local.log.Flush()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return err != nil, nil
	}
	if o.catchUp.PinsJournal() {
		o.markDirtyLocked()
		return true, nil
	}
	if err == nil && o.hasChangedSinceLocked(cp) {
		err = o.local.log.Flush()
		cp = o.checkpointLocked()
	}
	if err != nil && o.catchUp.CaughtUp() {
		o.syncFailedLocked(err)
		return true, nil
	}
	if err != nil {
		// Ignore the flush error of a replica that is behind, because its log will be copied from a peer.
		// The replica may have fallen behind during the flush, and its checkpoint must say so.
		cp = o.checkpointLocked()
	}
	if err = o.local.checkpoints.Put(false, cp); err == nil && !cp.Behind {
		o.local.durable = cp.State
		o.deleteTailsLocked(cp.State.LogEnd)
	}
	return false, err
}

// hasChangedSinceLocked reports whether the replica was truncated, was checkpointed further or has changed its status
// since cp was taken, or has failed.
func (o *replicatedOrderer) hasChangedSinceLocked(cp checkpoint.Record) bool {
	return o.local.state.TruncatedAt != cp.State.TruncatedAt || o.local.durable.Sequence > cp.State.Sequence ||
		o.catchUp.CaughtUp() == cp.Behind || o.local.failed != nil
}
