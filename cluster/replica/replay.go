package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/internal/plural"
	"kagami/messages"
)

// replayTimeout bounds one call of replayStream.
const replayTimeout = 10 * time.Second

// replayStream rereads missed operations from the journal, if the replica is in the state
// catchup.Replaying. After a timeout, the next call continues where this one stopped.
func (o *replicatedOrderer) replayStream(ctx context.Context) error {
	o.mu.Lock()
	first, last, ok := o.catchUp.ReplayRange()
	o.mu.Unlock()
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, replayTimeout, messages.ErrTimedOut)
	defer cancel()
	next, err := o.shard().Replay(ctx, o.local.key, first, last, func(position int64, op journal.Operation) error {
		return o.update(func() error { return o.catchUp.Replay(position, op) })
	})
	_, trimmed := errors.AsType[*journal.GapError](err)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.catchUp.Replayed(next, trimmed)
	if err != nil && o.catchUp.State() == catchup.Replaying {
		return fmt.Errorf("replay %s: %w", o.local.key, err)
	}
	return nil
}

// releasePinIfCopyable lets the journal be trimmed again if this replica has pinned it for a long time
// and a peer has the records that it lacks.
func (o *replicatedOrderer) releasePinIfCopyable(ctx context.Context, peers copier) {
	o.mu.Lock()
	due := o.catchUp.PinnedLong() && !o.closed
	at := o.catchUp.BufferAfter()
	o.mu.Unlock()
	if !due {
		return
	}
	_, err := peers.Copy(ctx, o.local.key, o.local.log.End(), journal.SequenceOf(at))
	if err != nil {
		o.rep.log.Error("replica cannot write to disk; the journal keeps its records, and grows, "+
			"until the disk recovers or another replica confirms that it has them",
			zap.Stringer("replica", o.local.key), zap.NamedError("peer_error", err))
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.catchUp.PeerHas(at)
}

// pinUnopened blocks trimming of the journal shard for a replica that failed to open, until the
// replica opens or a peer is known to have its data.
func (r *routing) pinUnopened(key messages.PartitionKey) {
	r.dirtyMu.Lock()
	defer r.dirtyMu.Unlock()
	r.unopened[key] = struct{}{}
}

// replayStartFor returns the first journal sequence to replay for a replica that earlier failed to
// open. ok is false if the journal was not retained for that replica.
func (rep *Replicator) replayStartFor(key messages.PartitionKey) (from uint64, ok bool) {
	rep.dirtyMu.Lock()
	defer rep.dirtyMu.Unlock()
	_, ok = rep.unopened[key]
	return rep.firstNeededSequence(key), ok
}

func (r *routing) unpin(keys ...messages.PartitionKey) {
	r.dirtyMu.Lock()
	defer r.dirtyMu.Unlock()
	for _, key := range keys {
		delete(r.unopened, key)
	}
}

func (r *routing) unopenedKeys(selected func(messages.PartitionKey) bool) []messages.PartitionKey {
	r.dirtyMu.Lock()
	defer r.dirtyMu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(r.unopened)), func(key messages.PartitionKey) bool {
		return !selected(key)
	})
}

// abandonUnopened durably marks replicas that failed to open as out of sync, and lets the journal
// be trimmed of the operations that they have missed. Their logs are copied from a peer once they
// open.
func (rep *Replicator) abandonUnopened(keys ...messages.PartitionKey) error {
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
		return fmt.Errorf("%s being opened", plural.Phrase(len(left), "replica is", "replicas are"))
	}
	if err == nil {
		rep.unpin(keys...)
	}
	return err
}

// releaseUnopened stops a replica that failed to open from blocking the trimming of the journal. It
// does so only if the replica is no longer assigned to this node or a peer has its data.
func (rep *Replicator) releaseUnopened(ctx context.Context, key messages.PartitionKey, assigned bool) {
	if _, ok := rep.replayStartFor(key); !ok {
		return
	}
	var err error
	if assigned {
		_, err = rep.opts.Copier.Copy(ctx, key, 0, rep.ShardOf(key).Applied())
	}
	if err == nil {
		err = rep.abandonUnopened(key)
	}
	if err != nil && ctx.Err() == nil {
		rep.log.Error("a replica failed to open, and scheduling its repair failed too; "+
			"the journal keeps growing until this succeeds, so check the disk",
			zap.Stringer("replica", key), zap.Error(err))
	}
}
