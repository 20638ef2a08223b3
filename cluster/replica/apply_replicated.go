package replica

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/fsm/catchup"
	"kagami/messages"
)

var (
	errAlreadyApplied = errors.New("operation is already applied")
	errBehind         = fmt.Errorf("this replica is behind the journal: %w", messages.ErrNotLeader)
)

// replicatedOrderer orders and applies a partition's operations in a multi-node cluster. Leader and
// followers alike change their log only when the journal delivers an operation, and a proposal
// completes with that delivery.
type replicatedOrderer struct {
	rep       *Replicator
	shard     func() journalShard // returns the partition's shard, which a split changes
	applied   func()              // makes the new state visible to readers and notifies watchers; called without mu
	dirty     atomic.Bool         // set if the replica has changed since the last periodic checkpoint
	history   stageHistory        // guarded by Replica.mu
	watchers  *watchList
	proposals proposalQueue

	created  bool // true if the partition was created since this process started
	mustCopy bool // true if this node may have received operations of the partition before it opened the replica
	fresh    bool // true if the replica was opened in sync without a checkpoint, because its partition is new

	mu     sync.Mutex // guards the fields below and is held while the log changes
	local  applier
	closed bool
	staged *stagedAppend // batches written after the log end that are not committed yet, or nil

	catchUp    catchup.Machine
	journalEnd int64      // end offset of the latest delivered append, whether or not it was applied
	copy       copyOrigin // the peer whose log a repair is copying
	intactPeer copier     // in the state catchup.Replacing, the peer whose log was found to be intact
}

func (o *replicatedOrderer) checkUsableLocked() error {
	switch {
	case o.closed:
		return fmt.Errorf("%w: %w", cluster.ErrClosed, messages.ErrNotLeader)
	case !o.catchUp.CaughtUp():
		return cmp.Or(o.catchUp.Cause(), errBehind)
	default:
		return nil
	}
}

func (o *replicatedOrderer) stopApplying() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
	o.rep.unroute(o)
}

// deleteCheckpoint implements orderer. A closed replica skips operations while this node's journal
// position advances, so it is closed under the same lock. Otherwise a crash could leave a checkpoint
// that lacks those operations but is not marked as out of sync.
func (o *replicatedOrderer) deleteCheckpoint() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	return o.local.checkpoints.Delete(o.local.key)
}

func (o *replicatedOrderer) holdPosition() { o.rep.pinnedAtClose.Store(true) }

// apply handles an operation that the journal has delivered. awaited is true if this process
// proposed the operation and is waiting for the result. The error is a refusal, errAlreadyApplied,
// errBehind or a disk error.
func (o *replicatedOrderer) apply(position int64, op journal.Operation, awaited bool) (Applied, error) {
	o.mu.Lock()
	done, err := o.applyLocked(position, op)
	if !awaited && done.State.Generation == position {
		// Another operation has changed the partition's generation, so the journal will refuse
		// this node's proposals in flight. Fail them now. A claim does not depend on the generation.
		o.proposals.fail(errGenerationEnded, journal.OpClaim)
	}
	o.mu.Unlock()
	if !errors.Is(err, errAlreadyApplied) && !errors.Is(err, errBehind) {
		o.applied()
	}
	return done, err
}

func (o *replicatedOrderer) applyLocked(position int64, op journal.Operation) (Applied, error) {
	if op.Kind == journal.OpAppend || op.Kind == journal.OpCommit {
		o.journalEnd = op.End
	}
	switch {
	case o.closed:
		return Applied{}, fmt.Errorf("%w: %w", cluster.ErrClosed, messages.ErrNotLeader)
	case o.catchUp.Buffer(position, op):
		return Applied{}, errBehind
	case position <= o.local.state.Sequence:
		return Applied{State: o.local.state}, errAlreadyApplied
	}
	done, outcome, err := o.executeLocked(position, op)
	o.catchUp.Executed(position, op, outcome, err)
	if err == nil && o.local.state.Sequence < position {
		// Nothing failed, but op was not applied: this replica can get its effect only by copying a
		// peer's log. The result of op is therefore unknown on this node.
		err = shard.ErrUnknownOutcome
	}
	return done, err
}

// executeLocked validates and applies op. The error is a refusal if the outcome is catchup.Done.
func (o *replicatedOrderer) executeLocked(position int64, op journal.Operation) (Applied, catchup.Outcome, error) {
	if o.local.failed != nil {
		if o.local.retry() != nil {
			return Applied{State: o.local.state}, catchup.Failed, o.local.failed
		}
		o.markDirtyLocked()
		if position <= o.local.state.Sequence {
			// The retry has completed op itself, which was the truncation that failed earlier.
			return Applied{State: o.local.state}, catchup.Done, nil
		}
	}
	found, err := o.resolveCommitLocked(&op)
	if err != nil {
		return Applied{State: o.local.state}, catchup.Failed, err
	}
	if !found || o.cleanedTooFarLocked(position, op) || o.lacksElectedLogLocked(op) {
		return Applied{State: o.local.state}, catchup.NeedsCopy, nil
	}
	done, decided, err := o.local.apply(position, op)
	if !decided {
		return done, catchup.Failed, err
	}
	o.markDirtyLocked()
	o.discardObsoleteLocked()
	if done.Truncation.From != done.Truncation.To {
		// Crash recovery keeps batches from the end of the log in separate files (tails), in case
		// the journal replays their appends. No operation from before a truncation is ever
		// replayed, so delete those files.
		o.deleteTailsLocked(math.MaxInt64)
	}
	if op.Kind == journal.OpBaseline && err == nil && o.local.log.End() != op.End {
		// A Baseline announces the log that a partition had when the cluster was a single node.
		// It carries no records, so this replica must copy them from a peer.
		return done, catchup.NeedsCopy, nil
	}
	return done, catchup.Done, err
}

func (o *replicatedOrderer) markDirtyLocked() {
	if !o.dirty.Swap(true) {
		o.rep.markDirty(o)
	}
}

func (o *replicatedOrderer) checkpointLocked() checkpoint.Record {
	cp := o.local.checkpoint(o.local.state)
	if o.local.failed != nil { // the checkpoint must still show the failed truncation as pending
		cp = o.local.pendingCheckpoint
	}
	cp.Behind = !o.catchUp.CaughtUp()
	cp.MustCopy = cp.Behind && (o.mustCopy || o.catchUp.LacksOperations())
	return cp
}

func (o *replicatedOrderer) State() journal.State {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.local.state
}

func (o *replicatedOrderer) ready() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.catchUp.CaughtUp() && !o.closed && !o.shard().Isolated()
}

func (o *replicatedOrderer) connected() bool { return !o.shard().Isolated() }

func (o *replicatedOrderer) inSync() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.inSyncLocked()
}

func (o *replicatedOrderer) inSyncLocked() bool {
	return o.catchUp.State() == catchup.InSync && !o.closed && o.local.failed == nil
}

func (o *replicatedOrderer) withLog(f func(*applier, bool)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f(&o.local, o.inSyncLocked())
}

func (o *replicatedOrderer) isBehind() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.catchUp.CaughtUp()
}

func (o *replicatedOrderer) finalCheckpoint() (checkpoint.Record, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	if o.catchUp.PinsJournal() {
		o.holdPosition()
		return checkpoint.Record{}, false
	}
	if o.catchUp.State() == catchup.Unannounced || !o.dirty.Load() {
		return checkpoint.Record{}, false
	}
	return o.checkpointLocked(), true
}

// resetTruncations zeroes the totals of truncated records in memory and lets the next periodic
// checkpoint store them. An immediate checkpoint could refer to unflushed records.
func (o *replicatedOrderer) resetTruncations(mirror uint64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.local.truncations = checkpoint.Truncations{Mirror: mirror}
	o.markDirtyLocked()
	return nil
}
