package replica

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/messages"
	"kagami/persistence"
)

// bufferBytesMax limits the size of the operations that an out-of-sync replica buffers in memory.
// On overflow the buffer is dropped, and the replica later rereads the journal or copies a peer's
// log.
const bufferBytesMax = 4 << 20

var (
	errAlreadyApplied = errors.New("operation is already applied")
	errBehind         = fmt.Errorf("this replica is behind the journal: %w", messages.ErrNotLeader)
)

// syncStatus describes how a replica's log relates to the operations delivered so far.
//
//	inSync ─── disk error ──▶ buffering ─── buffer full, log tail lost ──▶ missingOperations
//	   │ ◀── buffer applied ───┘     ◀─── stream replayed, peer copied ─────┘    ▲
//	   └──────── gap in the stream, missing batches, unusable log ───────────────┘
type syncStatus int8

const (
	// inSync replicas apply each operation on delivery. Only an in-sync replica can lead or serve
	// its log to peers.
	inSync syncStatus = iota
	// buffering replicas cannot apply operations at present, for example after a disk error. They
	// keep every unapplied operation in memory.
	buffering
	// missingOperations replicas lack operations that are neither applied nor buffered.
	missingOperations
)

// pinState says whether an out-of-sync replica keeps this node's checkpointed position in the
// journal shard from advancing. While the position is pinned, the journal retains the operations
// that the replica lacks, so the replica can still recover from its last checkpoint after a crash.
type pinState int8

const (
	// unpinned allows the journal to be trimmed, so the replica must copy missing records from a
	// peer.
	unpinned pinState = iota
	// pinned keeps the journal from being trimmed, because no other replica is known to have the
	// records that this replica lacks.
	pinned
	// releasable means that a peer has the records that this replica lacks, so the next periodic
	// checkpoint allows the journal to be trimmed again.
	releasable
)

// stateOrigin describes where a replica's state came from.
type stateOrigin int8

const (
	// originJournal means that the state comes from a multi-node checkpoint or from a peer.
	originJournal stateOrigin = iota
	// originNewPartition means that the state started empty when the partition was created.
	originNewPartition
	// originSingleNode means that the state dates from when the cluster had one node. The other
	// replicas learn of it from a Baseline operation, which this node has yet to publish.
	originSingleNode
)

// replicatedOrderer orders and applies a partition's operations in a multi-node cluster. Leader and
// followers alike change their log only when the journal delivers an operation, and Propose waits
// for that delivery.
type replicatedOrderer struct {
	shard   *shardReplicas
	applied func()       // makes the new state visible to readers and notifies watchers; called without mu
	dirty   atomic.Bool  // set if the replica has changed since the last periodic checkpoint
	history stageHistory // guarded by Replica.mu

	mu      sync.Mutex // guards the fields below and is held while the log changes
	local   directOrderer
	origin  stateOrigin
	closed  bool
	created bool          // true if the partition was created since this process started
	added   bool          // true if the partition existed before it was assigned to this node
	staged  *stagedAppend // batches written after the log end that are not committed yet, or nil

	inFlight     *shard.Proposal // the one operation in flight, or nil
	inFlightKind journal.OpKind

	status      syncStatus
	cause       error // the disk error that put the replica out of sync, if any
	buffer      []bufferedOperation
	bufferBytes int
	bufferAfter int64      // the buffer has every operation after this journal position
	overflowed  bool       // the buffer has dropped operations at least once
	journalEnd  int64      // end offset of the latest delivered append, whether or not it was applied
	copy        copyOrigin // the peer whose log a repair is copying
	// intactPeer, if not nil, is the peer from which the next copy of the entire log must be made. It is
	// set when damage cannot be repaired in place and that peer's log was found to be intact.
	intactPeer copier
	replaceLog bool // the log must be emptied before the next chunk from a peer is appended

	pin pinState
	// replayFrom is the first journal sequence that a repair must reread. It is unused if pin is
	// unpinned, because the journal may then have been trimmed.
	replayFrom   uint64
	pinnedRounds int // number of periodic checkpoints for which this replica has blocked journal trimming
}

type bufferedOperation struct {
	position int64
	op       journal.Operation
}

// openReplicated restores a replica to its checkpoint. The journal then redelivers the later
// operations. A replica without a checkpoint starts with an empty log if o.startsEmpty is set.
// Otherwise it is marked as out of sync and must copy a peer's log.
func openReplicated(o Options) (*replicatedOrderer, error) {
	s := &replicatedOrderer{created: o.created, shard: o.shard}
	s.local = directOrderer{log: o.Log, checkpoints: o.Checkpoints, key: o.Key, scope: faultPointScope(o.Partition), replicated: true,
		tp: o.Partition, quarantine: o.quarantine, state: journal.NewState(), durable: journal.NewState()}
	cp, known := o.Checkpoints.Peek(o.Key)
	s.added = o.added || cp.Added
	if known && !cp.Replicated {
		// The checkpoint dates from when the cluster had one node, so the journal does not know
		// this log yet. The first call of Propose announces it with a Baseline operation.
		d, err := openDirect(o)
		if err != nil {
			return nil, err
		}
		s.local.state, s.local.durable, s.local.truncations, s.origin = d.state, d.durable, d.truncations, originSingleNode
		s.local.state.Sequence, s.local.state.Generation, s.local.state.TruncatedAt = 0, 0, 0
		return s, nil
	}
	if !known {
		if !o.startsEmpty {
			o.Logger.Debug("opening a replica without a checkpoint", zap.Stringer("key", o.Key), zap.Int64("log_start", o.Log.LogStart()), zap.Int64("log_end", o.Log.End()))
			s.status = missingOperations
			return s, nil
		}
		s.origin = originNewPartition
		if o.Log.End() > 0 {
			if _, err := o.Log.RestartAt(0); err != nil {
				return nil, fmt.Errorf("empty a log that has no checkpoint: %w", err)
			}
		}
		return s, nil
	}
	s.local.state, s.local.durable, s.local.truncations = cp.State, cp.State, cp.Truncations
	if cp.Behind || o.shardStarted {
		s.status = missingOperations
	}
	if !cp.Behind && o.shardStarted {
		if from, ok := o.shard.replayStartFor(o.Key); ok {
			s.replayFrom, s.pin = from, pinned
		}
	}
	o.Logger.Debug("opening a replica at its checkpoint", zap.Stringer("key", o.Key), zap.Int64("sequence", cp.State.Sequence), zap.Bool("behind", s.status != inSync), zap.Bool("pinned", s.pin != unpinned))
	if err := s.restore(cp, o.Logger); err != nil {
		return nil, err
	}
	o.Checkpoints.Take(o.Key)
	return s, nil
}

// restore completes a pending truncation and aligns the log's start and end with the checkpoint.
func (o *replicatedOrderer) restore(cp checkpoint.Record, logger *zap.Logger) error {
	log, key := o.local.log, o.local.key
	if cp.Pending != 0 {
		o.local.incomplete = o.status != inSync && o.pin == unpinned
		defer func() { o.local.incomplete = false }()
		if _, err := o.local.truncate(journal.Operation{Kind: cp.Pending, Offset: cp.PendingOffset}); err != nil {
			return fmt.Errorf("repeat %s of %s at %d: %w", cp.Pending, key, cp.PendingOffset, err)
		}
		if err := o.local.persist(true); err != nil {
			return err
		}
	}
	// Remove the batches after the checkpoint, because they may never have been committed. Save
	// them to a file first: the journal may redeliver a Commit operation, which refers to batches
	// without containing them.
	if log.End() > cp.State.LogEnd && (!cp.Behind || cp.State.Sequence > 0) {
		if err := o.saveTail(cp.State.LogEnd); errors.Is(err, persistence.ErrCorrupt) {
			// The log is too damaged to find where the committed batches end. Resetting the journal
			// position to 0 makes the repair discard the whole log and copy it from a peer.
			o.status, o.pin, o.local.state.Sequence = missingOperations, unpinned, 0
			return nil
		} else if err != nil {
			return err
		}
		if _, err := log.Truncate(cp.State.LogEnd); err != nil {
			return fmt.Errorf("truncate %s to its checkpoint: %w", key, err)
		}
	}
	if o.status != inSync && o.pin == unpinned {
		return nil
	}
	if log.End() != cp.State.LogEnd {
		logger.Warn("log end does not match its checkpoint; copying the log from a peer", zap.Stringer("replica", key),
			zap.Int64("log_end", log.End()), zap.Int64("checkpoint_end", cp.State.LogEnd))
		o.status, o.pin = missingOperations, unpinned
		return nil
	}
	if log.LogStart() < cp.State.LogStart {
		if err := log.RaiseLogStart(cp.State.LogStart); err != nil {
			return fmt.Errorf("raise log start of %s to %d: %w", key, cp.State.LogStart, err)
		}
	}
	return nil
}

// Propose implements orderer. After any error other than a refusal, op may still be applied later.
func (o *replicatedOrderer) Propose(ctx context.Context, op journal.Operation) (Applied, error) {
	o.mu.Lock()
	baseline, state := o.origin == originSingleNode, o.local.state
	o.mu.Unlock()
	if baseline {
		grown := journal.Operation{
			Kind: journal.OpBaseline, Mode: state.Mode, Epoch: state.Epoch, Node: state.Node, Offset: state.LogStart, End: state.LogEnd,
		}
		done, err := o.propose(ctx, grown)
		if err != nil {
			return done, fmt.Errorf("publish the partition's baseline: %w", err)
		}
		if op.Kind != journal.OpClaim {
			op.Generation = done.State.Generation
		}
	}
	return o.propose(ctx, op)
}

func (o *replicatedOrderer) propose(ctx context.Context, op journal.Operation) (Applied, error) {
	if err := ctx.Err(); err != nil {
		return Applied{State: o.State()}, context.Cause(ctx)
	}
	p := shard.NewProposal()
	o.mu.Lock()
	if err := o.checkUsableLocked(); err != nil {
		o.mu.Unlock()
		return Applied{}, err
	}
	o.inFlight, o.inFlightKind = p, op.Kind
	o.mu.Unlock()
	result, err := o.shard.Propose(ctx, p, journal.Entry{Key: o.local.key, Op: op})
	done, _ := result.(Applied) // result is nil if the operation was not delivered
	o.mu.Lock()
	o.inFlight = nil
	o.mu.Unlock()
	return done, err
}

func (o *replicatedOrderer) checkUsableLocked() error {
	switch {
	case o.closed:
		return fmt.Errorf("%w: %w", cluster.ErrClosed, messages.ErrNotLeader)
	case o.status != inSync && o.cause != nil:
		return o.cause
	case o.status != inSync:
		return errBehind
	default:
		return nil
	}
}

func (o *replicatedOrderer) abort(cause error) {
	o.mu.Lock()
	own := o.inFlight
	o.mu.Unlock()
	if own != nil {
		own.Resolve(nil, cause)
	}
}

func (o *replicatedOrderer) stopApplying() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
}

// apply handles an operation that the journal has delivered. awaited is true if this process
// proposed the operation and is waiting for the result. The error is a refusal, errAlreadyApplied,
// errBehind or a disk error.
func (o *replicatedOrderer) apply(position int64, op journal.Operation, awaited bool) (Applied, error) {
	o.mu.Lock()
	done, err := o.applyLocked(position, op)
	var lost *shard.Proposal
	if !awaited && o.inFlight != nil && o.inFlightKind != journal.OpClaim && done.State.Generation == position && !o.closed {
		// Another operation has changed the partition's fencing token, so the journal will refuse
		// this node's proposal in flight. Fail that proposal now.
		lost = o.inFlight
	}
	o.mu.Unlock()
	if lost != nil {
		lost.Resolve(nil, fmt.Errorf("the partition's generation ended: %w", messages.ErrNotLeader))
	}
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
	case o.status != inSync:
		// Buffer the operation even if it was already applied. A repair may replace the local state
		// with an older one from a peer, and then needs the operation again.
		o.bufferLocked(position, op)
		return Applied{}, errBehind
	case position <= o.local.state.Sequence:
		return Applied{State: o.local.state}, errAlreadyApplied
	}
	done, err := o.executeLocked(position, op)
	if err != nil && o.status != inSync {
		o.startBufferingLocked(position - 1)
		o.bufferLocked(position, op)
	}
	if err == nil && o.local.state.Sequence < position {
		// Nothing failed, but op was not applied: this replica can get its effect only by copying a
		// peer's log. The result of op is therefore unknown on this node.
		err = shard.ErrUnknownOutcome
	}
	return done, err
}

// startBufferingLocked handles a disk error. The replica buffers the operations after the given
// position in memory, keeps the journal from being trimmed, and schedules a repair.
func (o *replicatedOrderer) startBufferingLocked(position int64) {
	o.buffer, o.bufferBytes, o.bufferAfter, o.status = nil, 0, position, buffering
	o.pin, o.replayFrom, o.pinnedRounds = pinned, journal.SequenceOf(position+1), 0
	o.markDirtyLocked()
	o.shard.replicator.scheduleRepair(o)
}

// executeLocked validates and applies op. The replica's status must be inSync. The status changes
// to buffering after a disk error, or to missingOperations if op can only be applied by copying a
// peer's log.
func (o *replicatedOrderer) executeLocked(position int64, op journal.Operation) (Applied, error) {
	if o.local.failed != nil {
		if o.local.retry() != nil {
			o.status, o.cause = buffering, o.local.failed
			return Applied{State: o.local.state}, o.local.failed
		}
		if o.markDirtyLocked(); position <= o.local.state.Sequence {
			// The retry has completed op itself, which was the truncation that failed earlier.
			return Applied{State: o.local.state}, nil
		}
	}
	found, err := o.resolveCommitLocked(&op)
	if err != nil {
		o.status, o.cause = buffering, err
		return Applied{State: o.local.state}, err
	}
	if !found || o.cleanedTooFarLocked(position, op) || o.lacksElectedLogLocked(op) {
		o.status, o.cause, o.pin, o.bufferAfter = missingOperations, nil, unpinned, max(o.bufferAfter, position)
		o.markDirtyLocked()
		o.shard.replicator.scheduleRepair(o)
		return Applied{State: o.local.state}, nil
	}
	done, decided, err := o.local.apply(position, op)
	if !decided {
		o.status, o.cause = buffering, err
		return done, err
	}
	o.markDirtyLocked()
	o.discardObsoleteLocked()
	if done.Truncation.From != done.Truncation.To {
		// Crash recovery keeps batches from the end of the log in separate files (tails), in case
		// the journal replays their appends. No operation from before a truncation is ever
		// replayed, so delete those files.
		o.deleteTailsLocked(math.MaxInt64)
	}
	if op.Kind == journal.OpBaseline && err == nil {
		if o.origin = originJournal; o.local.log.End() != op.End {
			// A Baseline announces the log that a partition had when the cluster was a single node.
			// It carries no records, so this replica must copy them from a peer.
			o.status, o.pin, o.buffer, o.bufferBytes, o.bufferAfter = missingOperations, unpinned, nil, 0, position
			o.shard.replicator.scheduleRepair(o)
		}
	}
	return done, err
}

func (o *replicatedOrderer) markDirtyLocked() {
	if !o.dirty.Swap(true) {
		o.shard.markDirty(o)
	}
}

// bufferLocked keeps an operation in memory until the replica can apply it. On overflow it discards
// the whole buffer and marks the replica as missing operations.
func (o *replicatedOrderer) bufferLocked(position int64, op journal.Operation) {
	if o.bufferBytes += len(op.Batches) + bufferOverhead; o.bufferBytes > bufferBytesMax {
		o.overflowed = true
		o.buffer, o.bufferBytes, o.bufferAfter, o.status = nil, 0, position, missingOperations
		return
	}
	op.Batches = slices.Clone(op.Batches)
	o.buffer = append(o.buffer, bufferedOperation{position: position, op: op})
}

// tryApplyBuffer applies the buffered operations unless earlier ones are missing, and reports
// whether the replica is now in sync. False without an error means that operations are missing.
func (o *replicatedOrderer) tryApplyBuffer() (bool, error) {
	o.mu.Lock()
	tried := o.status == buffering && !o.closed
	if tried {
		o.applyBufferLocked()
	}
	caughtUp, cause := o.status == inSync, o.cause
	o.mu.Unlock()
	switch {
	case caughtUp:
		o.applied()
		return true, nil
	case tried:
		return false, cause
	default:
		return false, nil
	}
}

// applyBufferLocked applies the buffered operations and, if all succeed, leaves the replica in
// sync. If the replica is unpinned, the journal may already have trimmed those operations and
// cannot redeliver them after a crash. A checkpoint written partway through then marks the replica
// as out of sync.
func (o *replicatedOrderer) applyBufferLocked() {
	buffered, before := o.buffer, o.status
	o.status, o.local.incomplete = inSync, o.pin == unpinned
	defer func() { o.local.incomplete = false }()
	for i, k := range buffered {
		if k.position <= o.local.state.Sequence {
			continue
		}
		if _, err := o.executeLocked(k.position, k.op); o.status == inSync {
			continue
		} else if err == nil {
			// This operation can only be completed by copying a peer's log. Keep the later
			// operations buffered until then.
			o.buffer, o.bufferBytes = buffered[i+1:], bufferSize(buffered[i+1:])
		} else {
			o.status = before
			o.buffer, o.bufferBytes, o.bufferAfter = buffered[i:], bufferSize(buffered[i:]), k.position-1
		}
		return
	}
	o.buffer, o.bufferBytes, o.bufferAfter = nil, 0, max(o.bufferAfter, o.local.state.Sequence)
	o.local.incomplete = false
	err := o.local.log.Flush()
	if err == nil {
		err = o.local.checkpoints.Put(true, o.checkpointLocked())
	}
	// The replica counts as in sync only once its checkpoint is durable, because peers assume that
	// an in-sync replica keeps its data across a crash.
	if o.cause = err; err != nil {
		o.status = buffering
		return
	}
	o.pin, o.local.durable = unpinned, o.local.state
}

func bufferSize(buffered []bufferedOperation) (n int) {
	for _, k := range buffered {
		n += len(k.op.Batches) + bufferOverhead
	}
	return n
}

// bufferOverhead is the approximate size of a buffered operation without its batches.
const bufferOverhead = 128

// attach makes an out-of-sync replica start buffering operations. It is called once the journal
// shard can route operations to the replica. A message that is being delivered during the call may
// not reach the replica, so the buffer is considered to start after that message.
func (o *replicatedOrderer) attach() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.status == missingOperations {
		o.buffer, o.bufferBytes = nil, 0
		o.bufferAfter = max(o.bufferAfter, journal.At(o.shard.Applied()+2, 0)-1)
		o.markDirtyLocked()
	}
}

// markGap marks the replica as out of sync because the operations up to position were trimmed
// before this node read them. The caller must make the returned checkpoint durable before it
// stores the node's new journal position.
func (o *replicatedOrderer) markGap(position int64) checkpoint.Record {
	o.mu.Lock()
	o.status, o.cause, o.pin = missingOperations, nil, unpinned
	o.buffer, o.bufferBytes, o.bufferAfter = nil, 0, position
	cp := o.checkpointLocked()
	o.mu.Unlock()
	o.applied()
	return cp
}

func (o *replicatedOrderer) checkpointLocked() checkpoint.Record {
	cp := o.local.checkpoint(o.local.state)
	if o.local.failed != nil { // the checkpoint must still show the failed truncation as pending
		cp = o.local.pendingCheckpoint
	}
	cp.Behind = o.status != inSync
	cp.Added = cp.Behind && o.added
	return cp
}

// pinsRecordLocked reports whether this node's checkpointed journal position must not advance.
// Advancing it would let the journal trim operations that this replica lacks and that may be stored
// nowhere else.
func (o *replicatedOrderer) pinsRecordLocked() bool { return o.status != inSync && o.pin == pinned }

func (o *replicatedOrderer) State() journal.State {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.local.state
}

func (o *replicatedOrderer) ready() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.status == inSync && !o.closed && !o.shard.Isolated()
}

func (o *replicatedOrderer) connected() bool { return !o.shard.Isolated() }

func (o *replicatedOrderer) isBehind() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.status != inSync
}

func (o *replicatedOrderer) adoptLogBounds() {}

func (o *replicatedOrderer) finalCheckpoint() (checkpoint.Record, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	if o.pinsRecordLocked() && o.origin != originSingleNode {
		o.shard.pinnedAtClose.Store(true)
		return checkpoint.Record{}, false
	}
	if o.origin == originSingleNode || !o.dirty.Load() {
		return checkpoint.Record{}, false
	}
	return o.checkpointLocked(), true
}

func (o *replicatedOrderer) truncationCount() checkpoint.Truncations {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.local.truncationCount()
}

func (o *replicatedOrderer) mergeTruncations(stored checkpoint.Truncations) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.local.mergeTruncations(stored)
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
