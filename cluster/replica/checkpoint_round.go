package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/internal/parallel"
)

// checkpointLoop checkpoints the changed replicas every CheckpointInterval. It also restarts
// JetStream if a full disk has stopped it.
func (rep *Replicator) checkpointLoop(ctx context.Context) {
	for rep.clock.Sleep(ctx, rep.opts.CheckpointInterval) == nil {
		rep.MaintainServer()
		if err := rep.Checkpoint(); err != nil && ctx.Err() == nil {
			rep.log.Error("checkpointing replicas failed, so old journal messages cannot be deleted yet; will retry", zap.Error(err))
		}
	}
}

// Checkpoint flushes and checkpoints the replicas that have changed. It then stores this node's
// position in each journal shard, which allows the journal to be trimmed up to there. A shard's
// position does not advance while one of its replicas still needs to reread older messages. Calls
// must not overlap.
func (rep *Replicator) Checkpoint() error {
	var errs []error
	records := make(map[int32]journal.ShardRecord)
	for id, s := range rep.shards {
		s.dirtyMu.Lock()
		at, stable := s.Records()
		dirty := s.dirty
		s.dirty, s.rolledBack = make(map[*replicatedOrderer]struct{}), false
		// Read both sets under one lock. A replica that opens moves from unopened to dirty, so a
		// later check of unopened could miss the replica in both.
		unopened := len(s.unopened) > 0
		s.dirtyMu.Unlock()
		if at.Sequence == stable.Sequence {
			s.restoreDirty(dirty)
			continue
		}
		if keepPosition, err := s.flushAndCheckpoint(dirty); err != nil || keepPosition || unopened {
			errs = append(errs, err)
			continue
		}
		at.Covered = s.Covered()
		records[id] = at
	}
	if err := rep.checkpoints.PutPositions(records); err != nil {
		return errors.Join(append(errs, err)...)
	}
	for id, at := range records {
		rep.shards[id].allowTrim(at)
	}
	return errors.Join(errs...)
}

// allowTrim lets the journal be trimmed up to a position that Checkpoint has stored, unless a
// replica has meanwhile scheduled a replay from the previous position.
func (s *shardReplicas) allowTrim(at journal.ShardRecord) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	if !s.rolledBack {
		s.Checkpointed(at)
	}
}

// replayStartAfterRollback returns the first journal sequence to replay for a replica that was rolled
// back to its checkpoint. The replica must already block journal trimming. A running Checkpoint may
// have flushed the replica before the disk failed, so replayStartAfterRollback also keeps that call
// from allowing a trim.
func (s *shardReplicas) replayStartAfterRollback() uint64 {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	s.rolledBack = true
	return s.firstNeededSequence()
}

// Finish stores this node's final journal positions after the replicas have been closed. If a
// replica's checkpoint failed, Finish skips its shard, and the next start replays that from the
// last periodic checkpoint.
func (rep *Replicator) Finish() error {
	records := make(map[int32]journal.ShardRecord)
	for id, s := range rep.shards {
		if at, stable := s.Records(); at.Sequence != stable.Sequence && !s.pinnedAtClose.Load() && len(s.unopenedKeys()) == 0 {
			at.Covered = s.Covered()
			records[id] = at
		}
	}
	return rep.checkpoints.PutPositions(records)
}

// flushAndCheckpoint flushes the given changed replicas and writes their checkpoints without an
// fsync. keepPosition is true if this node's checkpointed journal position must not advance,
// because a replica may have to reread the journal from there. After an error, all the replicas
// remain marked as changed.
func (s *shardReplicas) flushAndCheckpoint(dirty map[*replicatedOrderer]struct{}) (keepPosition bool, err error) {
	var holds atomic.Bool
	replicas, errs := slices.Collect(maps.Keys(dirty)), make([]error, len(dirty))
	parallel.For(len(replicas), concurrentFlushesMax, func(i int) {
		if held, err := replicas[i].flushAndCheckpoint(); err != nil {
			errs[i] = fmt.Errorf("checkpoint %s: %w", replicas[i].local.key, err)
		} else if held {
			holds.Store(true)
		}
	})
	if err = cmp.Or(errs...); err != nil {
		s.restoreDirty(dirty)
	}
	return holds.Load(), err
}

// concurrentFlushesMax limits the parallel log flushes per shard. It is high because flushes
// mostly wait for the disk.
const concurrentFlushesMax = 64

func (s *shardReplicas) restoreDirty(dirty map[*replicatedOrderer]struct{}) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	maps.Copy(s.dirty, dirty)
	for o := range dirty {
		o.dirty.Store(true)
	}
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
	if err == nil && (o.local.state.TruncatedAt != cp.State.TruncatedAt || o.local.durable.Sequence > cp.State.Sequence || o.catchUp.CaughtUp() == cp.Behind || o.local.failed != nil) {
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
