package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
)

// replayStream rereads missed operations from the journal, which still has them if this replica has
// blocked trimming (see pinState). It reports whether the replica is now in sync. False without an
// error means that the log must be copied from a peer.
func (o *replicatedOrderer) replayStream(ctx context.Context) (bool, error) {
	o.mu.Lock()
	from, to, ok := o.replayFrom, journal.SequenceOf(o.bufferAfter), o.status == missingOperations && o.pin != unpinned && !o.closed
	o.mu.Unlock()
	if !ok {
		return false, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, copyTimeout, messages.ErrTimedOut)
	defer cancel()
	err := o.shard.Replay(ctx, o.local.key, from, to, func(position int64, op journal.Operation) error {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.replayOperationLocked(position, op)
	})
	gap := (*journal.GapError)(nil)
	o.mu.Lock()
	switch {
	case errors.As(err, &gap):
		o.pin, err = unpinned, nil
	case o.pin == unpinned:
		// The replica no longer keeps the journal from being trimmed, so it cannot recover by a
		// replay. Return no error, which makes the caller copy a peer's log.
		err = nil
	case err != nil:
		err = fmt.Errorf("replay %s: %w", o.local.key, err)
	case o.closed || journal.SequenceOf(o.bufferAfter) > to:
		err = fmt.Errorf("replay %s: the buffer overflowed meanwhile", o.local.key)
	default:
		o.status, o.cause = buffering, nil
		o.applyBufferLocked()
		if o.status != inSync {
			err = o.cause
		}
	}
	caughtUp := o.status == inSync
	o.mu.Unlock()
	if caughtUp {
		o.applied()
	}
	return caughtUp, err
}

func (o *replicatedOrderer) replayOperationLocked(position int64, op journal.Operation) error {
	switch {
	case o.closed:
		return cluster.ErrClosed
	case o.status != missingOperations || o.pin == unpinned:
		return fmt.Errorf("replay %s: no longer needed", o.local.key)
	case position <= o.local.state.Sequence || position > o.bufferAfter:
		return nil
	}
	o.status = inSync
	_, err := o.executeLocked(position, op)
	failed := o.status != inSync
	o.status = missingOperations
	if o.replayFrom = journal.SequenceOf(position + 1); failed && err != nil {
		o.replayFrom = journal.SequenceOf(position)
		return err
	}
	return nil
}

var errOnlyCopyUnwritable = errors.New("the journal may have the only copy of its last records, so this node waits for its disk; repair the disk or delete the topic")

// applyCarried applies and checkpoints the operations that were carried over a trim for this
// replica. It fails if a disk error prevents that, because the node must then not move past them.
func (o *replicatedOrderer) applyCarried(operations []journal.CarriedOperation) error {
	for _, c := range operations {
		if !o.isBehind() {
			_, _ = o.apply(c.Position, c.Op, false) // a refusal is a valid result, and a disk error changes the status
		}
	}
	pinned, err := o.flushAndCheckpoint()
	if pinned {
		return fmt.Errorf("%s is not writable: %w", o.local.tp, errOnlyCopyUnwritable)
	}
	return err
}

// pinnedRoundsMin is the number of periodic checkpoints for which a replica with a failing disk
// blocks trimming of the journal before it checks whether a peer has its data.
const pinnedRoundsMin = 12

// releasePinIfCopyable lets the journal be trimmed again if this replica has blocked trimming for
// pinnedRoundsMin periodic checkpoints and a peer has the records that it lacks. The replica must
// then be repaired by copying from a peer.
func (o *replicatedOrderer) releasePinIfCopyable(ctx context.Context, peers copier) {
	o.mu.Lock()
	due, at := o.pinsRecordLocked() && o.pinnedRounds >= pinnedRoundsMin && !o.closed, o.bufferAfter
	o.mu.Unlock()
	if !due {
		return
	}
	_, err := peers.Copy(ctx, o.local.key, o.local.log.End(), journal.SequenceOf(at))
	if err != nil {
		o.shard.log.Error("replica cannot write to disk; the journal keeps its records, and grows, until the disk recovers or another replica confirms that it has them",
			zap.Stringer("replica", o.local.key), zap.NamedError("peer_error", err))
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pinsRecordLocked() && o.bufferAfter == at {
		o.pin = releasable
		o.markDirtyLocked()
	}
}

// pinUnopened blocks trimming of the journal shard for a replica that failed to open, until the
// replica opens or a peer is known to have its data.
func (s *shardReplicas) pinUnopened(key messages.PartitionKey) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	if s.unopened == nil {
		s.unopened = make(map[messages.PartitionKey]struct{})
	}
	s.unopened[key] = struct{}{}
}

// replayStartFor returns the first journal sequence to replay for a replica that earlier failed to
// open. ok is false if the journal was not retained for that replica.
func (s *shardReplicas) replayStartFor(key messages.PartitionKey) (from uint64, ok bool) {
	s.dirtyMu.Lock()
	defer s.dirtyMu.Unlock()
	_, ok = s.unopened[key]
	return s.firstNeededSequence(), ok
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

// abandonUnopened durably marks replicas that failed to open as out of sync, and lets the journal
// be trimmed of the operations that they have missed. Their logs are copied from a peer once they
// open.
func (rep *Replicator) abandonUnopened(s *shardReplicas, keys ...messages.PartitionKey) error {
	if len(keys) == 0 {
		return nil
	}
	left := make(map[messages.PartitionKey]struct{}, len(keys))
	for _, key := range keys {
		left[key] = struct{}{}
	}
	err := rep.checkpoints.Rewrite(func(cp *checkpoint.Record) bool {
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

// releaseUnopened stops a replica that failed to open from blocking the trimming of the journal. It
// does so only if the replica is no longer assigned to this node or a peer has its data.
func (rep *Replicator) releaseUnopened(ctx context.Context, key messages.PartitionKey, assigned bool) {
	s := rep.shardOf(key)
	if _, ok := s.replayStartFor(key); !ok {
		return
	}
	var err error
	if assigned {
		_, err = rep.opts.Copier.Copy(ctx, key, 0, s.Applied())
	}
	if err == nil {
		err = rep.abandonUnopened(s, key)
	}
	if err != nil && ctx.Err() == nil {
		rep.log.Error("a replica failed to open, and scheduling its repair failed too; the journal keeps growing until this succeeds, so check the disk", zap.Stringer("replica", key), zap.Error(err))
	}
}
