package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/messages"
)

// replayStream rereads missed operations, which the stream still has if this replica pinned the
// shard record. It reports whether the replica is in sync. False without an error means that it
// must be copied.
func (s *replicatedOrderer) replayStream(ctx context.Context) (bool, error) {
	s.mu.Lock()
	from, to, ok := s.replayFrom, journal.SequenceOf(s.bufferAfter), s.status == missingOperations && s.pin != unpinned && !s.closed
	s.mu.Unlock()
	if !ok {
		return false, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, copyTimeout, messages.ErrTimedOut)
	defer cancel()
	err := s.shard.Replay(ctx, from, to, func(position int64, e journal.Entry) error {
		if e.Key != s.local.key {
			return nil
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.replayOperationLocked(position, e.Op)
	})
	gap := (*journal.GapError)(nil)
	s.mu.Lock()
	switch {
	case errors.As(err, &gap):
		s.pin, err = unpinned, nil
	case s.pin == unpinned: // an operation showed that the replica has to be copied
		err = nil
	case err != nil:
		err = fmt.Errorf("replay %s: %w", s.local.key, err)
	case s.closed || journal.SequenceOf(s.bufferAfter) > to:
		err = fmt.Errorf("replay %s: the buffer overflowed meanwhile", s.local.key)
	default:
		s.status, s.cause = buffering, nil
		s.applyBufferLocked()
		if s.status != inSync {
			err = s.cause
		}
	}
	following := s.status == inSync
	s.mu.Unlock()
	if following {
		s.applied()
	}
	return following, err
}

func (s *replicatedOrderer) replayOperationLocked(position int64, op journal.Operation) error {
	switch {
	case s.closed:
		return cluster.ErrClosed
	case s.status != missingOperations || s.pin == unpinned:
		return fmt.Errorf("replay %s: no longer needed", s.local.key)
	case position <= s.local.state.Sequence || position > s.bufferAfter:
		return nil
	}
	s.status = inSync
	_, err := s.executeLocked(position, op)
	failed := s.status != inSync
	s.status = missingOperations
	if s.replayFrom = journal.SequenceOf(position + 1); failed && err != nil {
		s.replayFrom = journal.SequenceOf(position)
		return err
	}
	return nil
}

// pinnedRoundsMin is the number of checkpoint rounds that a replica pins its shard record before
// it looks for a peer to copy from instead.
const pinnedRoundsMin = 12

// releasePinIfCopyable releases a long-held pin if a peer has the data. The partition then needs a
// copy, but the shard's stream can be trimmed again.
func (s *replicatedOrderer) releasePinIfCopyable(ctx context.Context, from copier) {
	s.mu.Lock()
	due, at := s.pinsRecordLocked() && s.pinnedRounds >= pinnedRoundsMin && !s.closed, s.bufferAfter
	s.mu.Unlock()
	if !due {
		return
	}
	_, err := from.Copy(ctx, s.local.key, s.local.log.End(), journal.SequenceOf(at))
	if err != nil {
		s.shard.log.Error("the only up-to-date replica is not writable; the journal cannot be trimmed until its disk recovers",
			zap.Stringer("replica", s.local.key), zap.NamedError("peer_error", err))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pinsRecordLocked() && s.bufferAfter == at {
		s.pin = releasable
		s.markDirtyLocked()
	}
}

// pinUnopened pins the shard record until a replica opens or a peer is known to have its data.
func (s *shardReplicas) pinUnopened(key messages.PartitionKey) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	if s.unopened == nil {
		s.unopened = make(map[messages.PartitionKey]struct{})
	}
	s.unopened[key] = struct{}{}
}

// pinnedFor reports whether an unopened replica pins the shard record, and returns the first
// sequence to replay.
func (s *shardReplicas) pinnedFor(key messages.PartitionKey) (from uint64, ok bool) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	_, ok = s.unopened[key]
	return s.firstNeeded(), ok
}

func (s *shardReplicas) unpin(keys ...messages.PartitionKey) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	for _, key := range keys {
		delete(s.unopened, key)
	}
}

func (s *shardReplicas) unopenedKeys() []messages.PartitionKey {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	return slices.Collect(maps.Keys(s.unopened))
}

// abandonUnopened durably marks unopened replicas as behind and releases their pins. They are
// copied from a peer once they open.
func (rep *Replicator) abandonUnopened(s *shardReplicas, keys ...messages.PartitionKey) error {
	if len(keys) == 0 {
		return nil
	}
	left := make(map[messages.PartitionKey]struct{}, len(keys))
	for _, key := range keys {
		left[key] = struct{}{}
	}
	err := rep.checkpoints.Rewrite(func(cp *Checkpoint) bool {
		_, ok := left[cp.Key]
		delete(left, cp.Key)
		was := cp.Behind
		cp.Behind = cp.Behind || ok
		return cp.Behind && !was
	})
	if err == nil && len(left) > 0 {
		return fmt.Errorf("journal shard %d: %d replicas are being opened", s.id, len(left))
	}
	if err == nil {
		s.unpin(keys...)
	}
	return err
}

// releaseUnopened releases the pin of an unopened replica if it is no longer assigned to this node
// (ours is false) or a peer has its data.
func (rep *Replicator) releaseUnopened(ctx context.Context, key messages.PartitionKey, ours bool) {
	s := rep.shardOf(key)
	if _, ok := s.pinnedFor(key); !ok {
		return
	}
	var err error
	if ours {
		_, err = rep.opts.Copier.Copy(ctx, key, 0, s.Applied())
	}
	if err == nil {
		err = rep.abandonUnopened(s, key)
	}
	if err != nil && ctx.Err() == nil {
		rep.log.Error("the only up-to-date replica failed to open; the journal cannot be trimmed until it does", zap.Stringer("replica", key), zap.Error(err))
	}
}
