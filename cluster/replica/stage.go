package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/messages/batch"
)

// stagedAppend holds the batches of a large append that were written after the log end. They become
// readable when the journal delivers the matching Commit operation.
type stagedAppend struct {
	commit  journal.Operation // the expected Commit, with its batches
	release func()            // frees the batches' buffer; may be nil
}

func (s *stagedAppend) matches(commit journal.Operation) bool {
	return s != nil && s.commit.Base == commit.Base && s.commit.Size == commit.Size && s.commit.Digest == commit.Digest
}

// When the leader sends a large append to an out-of-sync follower that is at most rejoinAppends
// appends behind, the follower delays its response by up to rejoinWait in order to catch up. Under
// constant load the follower would otherwise always stay one append behind.
const (
	rejoinAppends = 4
	rejoinWait    = 250 * time.Millisecond
)

// stageAsFollower handles a leader's request to store the batches of a large append. e is the
// Commit operation that the leader will propose afterwards. release, which can be nil, frees the
// batches' buffer. It may be called once the replica no longer needs them.
func (rep *Replicator) stageAsFollower(ctx context.Context, e journal.Entry, release func()) error {
	if err := batch.CheckDigest(e.Op.Batches, e.Op.Digest); err != nil {
		return err
	}
	// Wait for twice the leader's timeout, so that the leader gives up first.
	ctx, cancel := context.WithTimeoutCause(ctx, 2*stageTimeout, messages.ErrTimedOut)
	defer cancel()
	o, err := rep.awaitReplica(ctx, e.Key)
	if o == nil {
		return errors.Join(fmt.Errorf("%s is not open on node %d", e.Key, rep.opts.Node), err)
	}
	if err := o.awaitBase(ctx, e.Op); err != nil {
		return err
	}
	return o.stageLocally(e.Op, release)
}

// awaitBase waits until this follower has applied the operations that precede commit, so that its
// log ends at commit.Base. If the follower is out of sync, awaitBase returns errBehind, but first
// gives one that is only slightly behind rejoinWait to catch up.
func (o *replicatedOrderer) awaitBase(ctx context.Context, commit journal.Operation) error {
	changed := make(chan struct{}, 1)
	defer o.watchers.Watch(func() { wakeup.Send(changed) })()
	rejoin, cancel := context.WithTimeoutCause(ctx, rejoinWait, errBehind)
	defer cancel()
	for {
		o.mu.Lock()
		s := o.local.state
		err := o.checkUsableLocked()
		o.mu.Unlock()
		limit := ctx
		switch {
		case errors.Is(err, errBehind) && (commit.Base-o.local.log.End())/rejoinAppends <= commit.End-commit.Base:
			limit = rejoin
		case err != nil, s.Generation > commit.Generation, s.Generation == commit.Generation && s.LogEnd >= commit.Base:
			return err
		}
		select {
		case <-changed:
		case <-limit.Done():
			return context.Cause(limit)
		}
	}
}

// stageLocally writes the batches of a large append after the log end, where readers cannot see them until
// the journal delivers commit. Unless the NoSync option is set, it fsyncs the log, so that the
// whole log and these batches survive a crash.
func (o *replicatedOrderer) stageLocally(commit journal.Operation, release func()) error {
	o.mu.Lock()
	err := o.stageLocked(commit, release)
	o.mu.Unlock()
	// Sync after a failed write too, to find out whether the log is still usable. The sync runs
	// without the lock, so that it does not block the journal shard.
	if (err == nil && !o.rep.opts.NoSync) || errors.Is(err, messages.ErrStorage) {
		if failed := o.local.log.Sync(); failed != nil {
			o.mu.Lock()
			o.syncFailedLocked(failed)
			o.mu.Unlock()
			return failed
		}
	}
	return err
}

// syncFailedLocked handles a failed fsync. It marks the replica as out of sync until a repair has
// made its log writable again.
func (o *replicatedOrderer) syncFailedLocked(err error) {
	if !o.closed {
		o.catchUp.SyncFailed(o.shard().Applied(), fmt.Errorf("sync %s: %w", o.local.key, err))
	}
}

func (o *replicatedOrderer) stageLocked(commit journal.Operation, release func()) error {
	if err := o.checkUsableLocked(); err != nil {
		return err
	}
	if _, verdict := journal.Decide(o.local.state, 0, commit); verdict != journal.Accepted {
		return journal.RefusalError(verdict, o.local.state, commit)
	}
	o.discardObsoleteLocked()
	switch {
	case o.staged.matches(commit): // the request was repeated
		return nil
	case o.staged != nil:
		return fmt.Errorf("other batches are already staged at offset %d of %s", commit.Base, o.local.key)
	}
	if err := o.local.log.Stage(commit.Batches); err != nil {
		return err
	}
	o.staged = &stagedAppend{commit: commit, release: release}
	return nil
}

// resolveCommitLocked fills in op.Batches for a Commit operation, which refers to batches that were
// sent to this replica earlier. It leaves other operations, and Commits that will be refused,
// unchanged. found is false if this replica does not have the batches.
func (o *replicatedOrderer) resolveCommitLocked(op *journal.Operation) (found bool, err error) {
	if op.Kind != journal.OpCommit {
		return true, nil
	}
	if _, verdict := journal.Decide(o.local.state, 0, *op); verdict != journal.Accepted {
		return true, nil
	}
	if o.staged.matches(*op) {
		op.Batches = o.staged.commit.Batches
		return true, nil
	}
	// The batches of this Commit are not staged (stored after the log end). Crash recovery may have
	// moved them to a separate file, so look for them there. They must then be written to the log
	// again, so treat the operation as an ordinary append.
	op.Kind = journal.OpAppend
	op.Batches, err = o.local.log.Tails().Find(op.Base, int(op.Size), op.Digest)
	return op.Batches != nil, err
}

// discardObsoleteLocked forgets the batches of a large append once its Commit operation has been
// applied or can no longer be accepted. Batches that were not committed are removed from the log.
func (o *replicatedOrderer) discardObsoleteLocked() {
	if s := o.local.state; o.staged != nil &&
		(s.Generation != o.staged.commit.Generation || s.LogEnd != o.staged.commit.Base) {
		o.discardStagedLocked()
	}
}

func (o *replicatedOrderer) discardStagedLocked() {
	// The error can be ignored. After a failure, the log rejects writes until its recovery
	// (Log.Renew) has discarded the batches.
	_ = o.local.log.Unstage()
	if o.staged.release != nil {
		o.staged.release()
	}
	o.staged = nil
}

// saveStaged moves an out-of-sync replica's uncommitted batches to a separate file (see
// [persistence.Tails]), where a repair cannot overwrite them. They must be kept, because the leader
// may have counted this replica towards the majority that stores them.
func (o *replicatedOrderer) saveStaged() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.staged == nil || o.closed || o.catchUp.CaughtUp() {
		return nil
	}
	if err := o.local.log.Tails().Save(o.staged.commit.Batches, o.staged.commit.End); err != nil {
		return err
	}
	o.discardStagedLocked()
	return nil
}

// saveTail copies the batches from offset on to a separate file before the log is rolled back to a
// checkpoint. The journal lacks the batches of staged appends, which can be of any size while a disk
// is full, so a replay takes them from that file. Nothing is saved for an internal topic, because
// its appends always go through the journal.
func (o *replicatedOrderer) saveTail(offset int64) error {
	tail, err := o.local.log.PlanTruncation(offset)
	if err != nil || tail.Bytes == 0 || messages.IsInternalTopic(o.local.tp.Topic) {
		return err
	}
	return o.local.log.Tails().SaveFrom(offset)
}

// deleteTailsLocked deletes the files in which batches were saved for a journal replay (see
// saveTail and saveStaged), if those batches end at or below offset.
func (o *replicatedOrderer) deleteTailsLocked(offset int64) {
	if err := o.local.log.Tails().DeleteThrough(offset); err != nil {
		o.rep.log.Warn("deleting a recovery file that is no longer needed failed",
			zap.Stringer("replica", o.local.tp), zap.Error(err))
	}
}
