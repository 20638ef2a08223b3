package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/messages"
)

// bufferBytesMax limits the operations that an out-of-sync replica buffers in memory. On overflow
// they are dropped and later replayed or copied.
const bufferBytesMax = 4 << 20

var (
	errAlreadyApplied = errors.New("operation is already applied")
	errBehind         = fmt.Errorf("this replica is behind the journal: %w", messages.ErrNotLeader)
)

// syncStatus describes how a replica's log relates to the operations delivered so far.
//
//	inSync ─── disk error ──▶ buffering ─── buffer full, log tail lost ──▶ missingOperations
//	   │ ◀── buffer applied ───┘     ◀─── stream replayed, peer copied ─────┘    ▲
//	   └─────────────── gap in the stream, or log cannot be reused ──────────────┘
type syncStatus int8

const (
	// inSync replicas apply each operation on delivery. Only they can lead or be copied.
	inSync syncStatus = iota
	// buffering replicas have every unapplied operation in memory.
	buffering
	// missingOperations replicas lack operations that are neither applied nor buffered.
	missingOperations
)

// pinState describes whether an out-of-sync replica pins the shard record, which is this node's
// checkpointed position in the journal shard. A pinned record does not advance. The journal then
// retains the operations that the replica lacks, and the replica's last checkpoint remains valid
// after a crash.
type pinState int8

const (
	// unpinned allows the journal to be trimmed. Missing records must be copied from a peer.
	unpinned pinState = iota
	// pinned prevents trimming, because no other replica is known to have the data.
	pinned
	// releasable means that a peer has the data. The next checkpoint round unpins the record.
	releasable
)

// stateOrigin describes where a replica's state came from.
type stateOrigin int8

const (
	// originJournal means that the state comes from a multi-node checkpoint or from a peer.
	originJournal stateOrigin = iota
	// originNewPartition means that the state started empty when the partition was created.
	originNewPartition
	// originSingleNode means that the state dates from when the cluster had one node. It must be
	// published to the journal as a Baseline operation.
	originSingleNode
)

// replicatedOrderer is the orderer of a multi-node cluster. Leader and followers alike change their
// log only when the shard delivers an operation, and Propose waits for that delivery.
type replicatedOrderer struct {
	shard   *shardReplicas
	applied func()      // publishes the state and notifies watchers; called without mu
	dirty   atomic.Bool // changed since the last checkpoint round

	mu     sync.Mutex // guards the fields below and is held while the log changes
	local  directOrderer
	origin stateOrigin
	closed bool

	inFlight     *shard.Proposal // the one operation in flight, or nil
	inFlightKind journal.OpKind

	status      syncStatus
	cause       error // the disk error that put the replica behind, if any
	buffer      []bufferedOperation
	bufferBytes int
	bufferAfter int64      // the buffer has every operation after this position
	copy        copyOrigin // the source of the copy in progress

	pin          pinState
	replayFrom   uint64 // first sequence to replay; meaningless while unpinned
	pinnedRounds int    // checkpoint rounds spent pinned
}

type bufferedOperation struct {
	position int64
	op       journal.Operation
}

// openReplicated restores a replica to its checkpoint. The journal then redelivers the later
// operations. Without a checkpoint, the log must be copied from a peer unless o.startsEmpty is
// set.
func openReplicated(o Options) (*replicatedOrderer, error) {
	s := &replicatedOrderer{shard: o.shard}
	s.local = directOrderer{log: o.Log, checkpoints: o.Checkpoints, key: o.Key, scope: faultPointScope(o.Partition), replicated: true,
		tp: o.Partition, quarantine: o.quarantine, state: journal.NewState(), durable: journal.NewState()}
	cp, known := o.Checkpoints.peek(o.Key)
	if known && !cp.Replicated {
		// A single-node cluster is growing. The first proposal publishes this state as a Baseline.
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
func (s *replicatedOrderer) restore(cp Checkpoint, logger *zap.Logger) error {
	log, key := s.local.log, s.local.key
	if cp.Pending != 0 {
		s.local.incomplete = s.status != inSync && s.pin == unpinned
		defer func() { s.local.incomplete = false }()
		if _, err := s.local.truncate(journal.Operation{Kind: cp.Pending, Offset: cp.PendingOffset}); err != nil {
			return fmt.Errorf("repeat %s of %s at %d: %w", cp.Pending, key, cp.PendingOffset, err)
		}
		if err := s.local.persist(true); err != nil {
			return err
		}
	}
	if s.status != inSync && s.pin == unpinned {
		return nil
	}
	if log.End() > cp.State.LogEnd {
		if _, err := log.Truncate(cp.State.LogEnd); err != nil {
			return fmt.Errorf("truncate %s to its checkpoint: %w", key, err)
		}
	}
	if log.End() != cp.State.LogEnd {
		logger.Warn("log end does not match its checkpoint; copying the log from a peer", zap.Stringer("key", key),
			zap.Int64("log_end", log.End()), zap.Int64("checkpoint_end", cp.State.LogEnd))
		s.status, s.pin = missingOperations, unpinned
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
func (s *replicatedOrderer) Propose(ctx context.Context, op journal.Operation) (Applied, error) {
	s.mu.Lock()
	baseline, state := s.origin == originSingleNode, s.local.state
	s.mu.Unlock()
	if baseline {
		grown := journal.Operation{
			Kind: journal.OpBaseline, Mode: state.Mode, Epoch: state.Epoch, Node: state.Node, Offset: state.LogStart, End: state.LogEnd,
		}
		done, err := s.propose(ctx, grown)
		if err != nil {
			return done, fmt.Errorf("publish the partition's baseline: %w", err)
		}
		if op.Kind != journal.OpClaim {
			op.Generation = done.State.Generation
		}
	}
	return s.propose(ctx, op)
}

func (s *replicatedOrderer) propose(ctx context.Context, op journal.Operation) (Applied, error) {
	if err := ctx.Err(); err != nil {
		return Applied{State: s.State()}, context.Cause(ctx)
	}
	p := shard.NewProposal()
	s.mu.Lock()
	if err := s.checkUsableLocked(); err != nil {
		s.mu.Unlock()
		return Applied{}, err
	}
	s.inFlight, s.inFlightKind = p, op.Kind
	s.mu.Unlock()
	result, err := s.shard.Propose(ctx, p, journal.Entry{Key: s.local.key, Op: op})
	done, _ := result.(Applied) // absent if the operation was not delivered
	s.mu.Lock()
	s.inFlight = nil
	s.mu.Unlock()
	return done, err
}

func (s *replicatedOrderer) checkUsableLocked() error {
	switch {
	case s.closed:
		return fmt.Errorf("%w: %w", cluster.ErrClosed, messages.ErrNotLeader)
	case s.status != inSync && s.cause != nil:
		return s.cause
	case s.status != inSync:
		return errBehind
	default:
		return nil
	}
}

func (s *replicatedOrderer) abort(cause error) {
	s.mu.Lock()
	own := s.inFlight
	s.mu.Unlock()
	if own != nil {
		own.Resolve(nil, cause)
	}
}

func (s *replicatedOrderer) stopApplying() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
}

// apply handles an operation that the journal has delivered. awaited is true if this process
// proposed the operation and is waiting for the result. The error is a refusal, errAlreadyApplied,
// errBehind or a disk error.
func (s *replicatedOrderer) apply(position int64, op journal.Operation, awaited bool) (Applied, error) {
	s.mu.Lock()
	done, err := s.applyLocked(position, op)
	var lost *shard.Proposal
	if !awaited && s.inFlight != nil && s.inFlightKind != journal.OpClaim && done.State.Generation == position && !s.closed {
		lost = s.inFlight // op started a new generation, so the proposal in flight is certain to be refused
	}
	s.mu.Unlock()
	if lost != nil {
		lost.Resolve(nil, fmt.Errorf("the partition's generation ended: %w", messages.ErrNotLeader))
	}
	if !errors.Is(err, errAlreadyApplied) && !errors.Is(err, errBehind) {
		s.applied()
	}
	return done, err
}

func (s *replicatedOrderer) applyLocked(position int64, op journal.Operation) (Applied, error) {
	switch {
	case s.closed:
		return Applied{}, fmt.Errorf("%w: %w", cluster.ErrClosed, messages.ErrNotLeader)
	case s.status != inSync: // buffer even already applied operations, because a repair may adopt an older state from a peer
		s.bufferLocked(position, op)
		return Applied{}, errBehind
	case position <= s.local.state.Sequence:
		return Applied{State: s.local.state}, errAlreadyApplied
	}
	done, err := s.executeLocked(position, op)
	if err != nil && s.status != inSync {
		s.startBufferingLocked(position - 1)
		s.bufferLocked(position, op)
	}
	return done, err
}

// startBufferingLocked handles a disk error. The replica buffers the operations after the given
// position in memory, keeps the journal from being trimmed, and schedules a repair.
func (s *replicatedOrderer) startBufferingLocked(position int64) {
	s.buffer, s.bufferBytes, s.bufferAfter, s.status = nil, 0, position, buffering
	s.pin, s.replayFrom, s.pinnedRounds = pinned, journal.SequenceOf(position+1), 0
	s.markDirtyLocked()
	s.shard.replicator.scheduleRepair(s)
}

// executeLocked validates and applies op. The status must be inSync. It becomes buffering after a
// disk error, or missingOperations if the log must be copied.
func (s *replicatedOrderer) executeLocked(position int64, op journal.Operation) (Applied, error) {
	if s.local.failed != nil {
		if s.local.retry() != nil {
			s.status, s.cause = buffering, s.local.failed
			return Applied{State: s.local.state}, s.local.failed
		}
		if s.markDirtyLocked(); position <= s.local.state.Sequence {
			return Applied{State: s.local.state}, nil // op was the truncation that has just been retried
		}
	}
	if s.cleanedTooFarLocked(position, op) {
		s.status, s.cause, s.pin, s.bufferAfter = missingOperations, nil, unpinned, max(s.bufferAfter, position)
		s.markDirtyLocked()
		s.shard.replicator.scheduleRepair(s)
		return Applied{State: s.local.state}, nil
	}
	done, decided, err := s.local.apply(position, op)
	if !decided {
		s.status, s.cause = buffering, err
		return done, err
	}
	s.markDirtyLocked()
	if op.Kind == journal.OpBaseline && err == nil {
		if s.origin = originJournal; s.local.log.End() != op.End {
			// The baseline describes another node's log, which this replica must copy.
			s.status, s.pin, s.buffer, s.bufferBytes, s.bufferAfter = missingOperations, unpinned, nil, 0, position
			s.shard.replicator.scheduleRepair(s)
		}
	}
	return done, err
}

func (s *replicatedOrderer) markDirtyLocked() {
	if !s.dirty.Swap(true) {
		s.shard.markDirty(s)
	}
}

// bufferLocked buffers an operation. On overflow it discards the whole buffer.
func (s *replicatedOrderer) bufferLocked(position int64, op journal.Operation) {
	if s.bufferBytes += len(op.Batches) + bufferOverhead; s.bufferBytes > bufferBytesMax {
		s.buffer, s.bufferBytes, s.bufferAfter, s.status = nil, 0, position, missingOperations
		return
	}
	op.Batches = slices.Clone(op.Batches)
	s.buffer = append(s.buffer, bufferedOperation{position: position, op: op})
}

// tryApplyBuffer applies the buffered operations unless earlier ones are missing, and reports
// whether the replica is now in sync. False without an error means that operations are missing.
func (s *replicatedOrderer) tryApplyBuffer() (bool, error) {
	s.mu.Lock()
	tried := s.status == buffering
	if tried {
		s.applyBufferLocked()
	}
	caughtUp, cause := s.status == inSync, s.cause
	s.mu.Unlock()
	switch {
	case caughtUp:
		s.applied()
		return true, nil
	case tried:
		return false, cause
	default:
		return false, nil
	}
}

// applyBufferLocked applies the buffered operations and, if all succeed, leaves the replica in
// sync. Unless the replica is pinned, the journal may not redeliver these operations after a
// crash. Any checkpoint written partway through is then marked as Behind.
func (s *replicatedOrderer) applyBufferLocked() {
	buffered, before := s.buffer, s.status
	s.status, s.local.incomplete = inSync, s.pin == unpinned
	defer func() { s.local.incomplete = false }()
	for i, k := range buffered {
		if k.position <= s.local.state.Sequence {
			continue
		}
		if _, err := s.executeLocked(k.position, k.op); s.status == inSync {
			continue
		} else if err == nil { // the replica has to be copied
			s.buffer, s.bufferBytes = buffered[i+1:], bufferSize(buffered[i+1:])
		} else {
			s.status = before
			s.buffer, s.bufferBytes, s.bufferAfter = buffered[i:], bufferSize(buffered[i:]), k.position-1
		}
		return
	}
	s.buffer, s.bufferBytes, s.bufferAfter = nil, 0, max(s.bufferAfter, s.local.state.Sequence)
	s.local.incomplete = false
	err := s.local.log.Flush()
	if err == nil {
		err = s.local.checkpoints.Put(true, s.checkpointLocked())
	}
	// The replica counts as in sync only once its checkpoint is durable, because peers assume that
	// an in-sync replica keeps its data across a crash.
	if s.cause = err; err != nil {
		s.status = buffering
		return
	}
	s.pin, s.local.durable = unpinned, s.local.state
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
// shard can route operations to the replica. A message that is being delivered during the call
// counts as missed.
func (s *replicatedOrderer) attach() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.status == missingOperations {
		s.buffer, s.bufferBytes = nil, 0
		s.bufferAfter = max(s.bufferAfter, journal.At(s.shard.Applied()+2, 0)-1)
		s.markDirtyLocked()
	}
}

// markGap records that operations up to position were missed. The caller must make the returned
// checkpoint durable before it advances the shard record.
func (s *replicatedOrderer) markGap(position int64) Checkpoint {
	s.mu.Lock()
	s.status, s.cause, s.pin = missingOperations, nil, unpinned
	s.buffer, s.bufferBytes, s.bufferAfter = nil, 0, position
	cp := s.checkpointLocked()
	s.mu.Unlock()
	s.applied()
	return cp
}

func (s *replicatedOrderer) checkpointLocked() Checkpoint {
	cp := s.local.checkpoint(s.local.state)
	if s.local.failed != nil { // the checkpoint must still show the failed truncation as pending
		cp = s.local.pendingCheckpoint
	}
	cp.Behind = s.status != inSync
	return cp
}

// pinsRecordLocked reports whether this node's checkpointed journal position must not advance,
// because the journal may have the only durable copy of what this replica lacks.
func (s *replicatedOrderer) pinsRecordLocked() bool { return s.status != inSync && s.pin == pinned }

func (s *replicatedOrderer) State() journal.State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.local.state
}

func (s *replicatedOrderer) ready() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status == inSync && !s.closed && !s.shard.Isolated()
}

func (s *replicatedOrderer) connected() bool { return !s.shard.Isolated() }

func (s *replicatedOrderer) isBehind() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status != inSync
}

func (s *replicatedOrderer) adoptLogBounds() {}

func (s *replicatedOrderer) finalCheckpoint() (Checkpoint, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.pinsRecordLocked() && s.origin != originSingleNode {
		s.shard.pinnedAtClose.Store(true)
		return Checkpoint{}, false
	}
	if s.origin == originSingleNode || !s.dirty.Load() {
		return Checkpoint{}, false
	}
	return s.checkpointLocked(), true
}

func (s *replicatedOrderer) truncationCount() TruncationCount {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.local.truncationCount()
}

func (s *replicatedOrderer) mergeTruncations(stored TruncationCount) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.local.mergeTruncations(stored)
}

// resetTruncations zeroes the totals in memory and lets the next checkpoint round store them. An
// immediate checkpoint could refer to unflushed records.
func (s *replicatedOrderer) resetTruncations(mirror uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.local.truncations = TruncationCount{Mirror: mirror}
	s.markDirtyLocked()
	return nil
}
