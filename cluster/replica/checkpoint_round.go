package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"kagami/cluster/journal"
	"kagami/messages"
)

// checkpointLoop makes a checkpoint round every CheckpointInterval. The server's part of the
// journal is looked after as often.
func (rep *Journal) checkpointLoop(ctx context.Context) {
	for rep.clock.Sleep(ctx, rep.opts.CheckpointInterval) == nil {
		rep.MaintainServer()
		if err := rep.Checkpoint(); err != nil && ctx.Err() == nil {
			rep.log.Error("checkpoint round, tried again", zap.Error(err))
		}
	}
}

// Checkpoint makes durable what is applied, so that the streams need no longer
// keep it for this node. Only one may run at a time.
func (rep *Journal) Checkpoint() error {
	var ends []Checkpoint
	var errs []error
	records := make(map[int32]journal.ShardRecord)
	for id, s := range rep.shards {
		s.dirtyMu.Lock()
		at, stable := s.Records()
		dirty := s.dirty
		s.dirty = make(map[*replicatedOrderer]struct{})
		s.dirtyMu.Unlock()
		if at.Sequence == stable.Sequence {
			s.restoreDirty(dirty)
			continue
		}
		if hold, err := s.flushAndCheckpoint(dirty); err != nil || hold || len(s.unopenedKeys()) > 0 {
			errs = append(errs, err)
			continue
		}
		at.Covered = s.Covered()
		records[id] = at
		ends = append(ends, shardCheckpoint(id, at))
	}
	if len(ends) == 0 {
		return errors.Join(errs...)
	}
	// First what stabilise has put, then the records that rely on it: in one sync a loss of
	// power may take the one and leave the other.
	if err := rep.checkpoints.Sync(); err != nil {
		return errors.Join(append(errs, err)...)
	}
	if err := rep.checkpoints.Put(true, ends...); err != nil {
		return errors.Join(append(errs, err)...)
	}
	for id, at := range records {
		rep.shards[id].Checkpointed(at)
	}
	return errors.Join(errs...)
}

// Finish records, after the replicas were closed, what they hold. If one of them
// couldn't be, nothing is recorded: the streams are applied again from the last round on.
func (rep *Journal) Finish() error {
	if rep.unclean.Load() {
		return nil
	}
	var ends []Checkpoint
	for id, s := range rep.shards {
		if at, stable := s.Records(); at.Sequence != stable.Sequence && !s.pinnedAtClose.Load() && len(s.unopenedKeys()) == 0 {
			at.Covered = s.Covered()
			ends = append(ends, shardCheckpoint(id, at))
		}
	}
	if len(ends) == 0 {
		return nil
	}
	if err := rep.checkpoints.Sync(); err != nil { // see Checkpoint
		return err
	}
	return rep.checkpoints.Put(true, ends...)
}

// flushAndCheckpoint flushes the logs of dirty replicas and writes their checkpoints, which have
// to be durable before the shard's record is written. On an error all of them stay dirty. hold: the
// record has to stay where it is.
func (s *shardReplicas) flushAndCheckpoint(dirty map[*replicatedOrderer]struct{}) (hold bool, err error) {
	var work errgroup.Group
	work.SetLimit(concurrentFlushesMax)
	var holds atomic.Bool
	for o := range dirty {
		work.Go(func() error {
			held, err := o.flushAndCheckpoint()
			if err != nil {
				return fmt.Errorf("checkpoint %s: %w", o.local.key, err)
			}
			if held {
				holds.Store(true)
			}
			return nil
		})
	}
	if err := work.Wait(); err != nil {
		s.restoreDirty(dirty)
		return false, err
	}
	return holds.Load(), nil
}

// concurrentFlushesMax is how many logs of a shard are flushed at a time: they hardly compute,
// and share syncs.
const concurrentFlushesMax = 64

func (s *shardReplicas) restoreDirty(dirty map[*replicatedOrderer]struct{}) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	maps.Copy(s.dirty, dirty)
	for o := range dirty {
		o.dirty.Store(true)
	}
}

// shardKey names a shard's record in the checkpoint file.
func shardKey(id int32) messages.PartitionKey {
	return messages.PartitionKey{TopicID: messages.TopicID{15: 3}, Partition: id}
}

func isShardKey(key messages.PartitionKey) bool {
	return key.TopicID == shardKey(0).TopicID
}

// shardCheckpoint is a shard's record as one of the checkpoint file.
func shardCheckpoint(id int32, r journal.ShardRecord) Checkpoint {
	cp := Checkpoint{Key: shardKey(id), State: journal.NewState(), Replicated: true}
	cp.State.Sequence, cp.State.Generation, cp.State.LogStart = int64(r.Sequence), int64(r.Print), r.Covered
	return cp
}

func shardRecord(cp Checkpoint) journal.ShardRecord {
	return journal.ShardRecord{Sequence: uint64(cp.State.Sequence), Print: uint64(cp.State.Generation), Covered: cp.State.LogStart}
}

// flushAndCheckpoint syncs everything applied so far and writes a checkpoint that says so,
// which isn't durable yet. If a cut has written a newer one in between, or the replica
// has fallen behind, what was collected is old: then it is collected again. hold: the
// stream must keep what comes after the last checkpoint. A log that can't be synced
// makes the replica one that is behind.
func (s *replicatedOrderer) flushAndCheckpoint() (hold bool, err error) {
	s.mu.Lock()
	s.dirty.Store(false) // what comes from now on is for the next round
	skip := s.closed || s.origin == originSingleNode
	if hold = s.pinsRecordLocked() && !skip; hold {
		s.pinnedRounds++
		s.markDirtyLocked()
	}
	if s.status != inSync && !skip && !hold {
		s.pin = unpinned
	}
	cp := s.checkpointLocked()
	flush := s.local.log.RecoveryPoint() < s.local.log.End()
	s.mu.Unlock()
	if skip || hold {
		return hold, nil
	}
	if flush {
		err = s.local.log.Flush()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return err != nil, nil
	}
	if s.pinsRecordLocked() {
		s.markDirtyLocked()
		return true, nil
	}
	if err == nil && (s.local.state.CutAt != cp.State.CutAt || s.local.durable.Sequence > cp.State.Sequence || (s.status != inSync) != cp.Behind || s.local.failed != nil) {
		err = s.local.log.Flush()
		cp = s.checkpointLocked()
	}
	if err != nil && s.status == inSync {
		s.cause = fmt.Errorf("sync %s: %w", s.local.key, err)
		s.startBufferingLocked(max(s.local.state.Sequence, journal.At(s.shard.Applied()+1, 0)-1))
		return true, nil
	}
	// One that is behind is copied anyway: that its bytes aren't synced matters to nobody.
	if err = s.local.checkpoints.Put(false, cp); err == nil && !cp.Behind {
		s.local.durable = cp.State
	}
	return false, err
}
