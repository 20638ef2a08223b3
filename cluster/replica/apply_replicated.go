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

// bufferBytesMax bounds the operations that a replica which is behind keeps in
// memory; beyond it they are dropped and read from another replica.
const bufferBytesMax = 4 << 20

// errPassed: the replica has that operation already. errBehind: it can't apply it
// now and keeps it for later.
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
	// missingOperations replicas lack operations between their log and their buffer.
	missingOperations
)

// pinState describes whether a replica that is behind keeps the shard record from advancing.
// While the record stays put, the stream retains what the replica lacks, and the replica's
// last checkpoint remains valid after a crash.
type pinState int8

const (
	// unpinned lets the record advance. Missing operations must be copied from a peer.
	unpinned pinState = iota
	// pinned holds the record, because no other replica is known to have the data.
	pinned
	// releasable means that a peer has the data. The next checkpoint round unpins the record.
	releasable
)

// stateOrigin describes where a replica's state came from.
type stateOrigin int8

const (
	// originJournal state was restored from a replicated checkpoint or is copied from a peer.
	originJournal stateOrigin = iota
	// originNewPartition state started empty when the partition was created.
	originNewPartition
	// originSingleNode state predates the journal. A Baseline operation must introduce it.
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

// openReplicated starts from the checkpoint: the log is cut back to it, for the
// stream is applied again from there. Without a checkpoint the replica is new if
// newborn says so, and else one that has to copy.
func openReplicated(o Options) (*replicatedOrderer, error) {
	s := &replicatedOrderer{shard: o.shard}
	s.local = directOrderer{log: o.Log, checkpoints: o.Checkpoints, key: o.Key, scope: pointScope(o.Partition), replicated: true,
		tp: o.Partition, quarantine: o.quarantine, state: journal.NewState(), durable: journal.NewState()}
	cp, known := o.Checkpoints.peek(o.Key)
	if known && !cp.Replicated {
		// A cluster of one grows: this state goes into the stream as a Baseline.
		d, err := openDirect(o)
		if err != nil {
			return nil, err
		}
		s.local.state, s.local.durable, s.local.truncations, s.origin = d.state, d.durable, d.truncations, originSingleNode
		s.local.state.Sequence, s.local.state.Generation, s.local.state.CutAt = 0, 0, 0
		return s, nil
	}
	if !known {
		if !o.startsEmpty {
			o.Logger.Debug("replica opens without a checkpoint", zap.Stringer("key", o.Key), zap.Int64("log_start", o.Log.LogStart()), zap.Int64("log_end", o.Log.End()))
			s.status = missingOperations
			return s, nil
		}
		s.origin = originNewPartition
		if o.Log.End() > 0 {
			if _, err := o.Log.RestartAt(0); err != nil {
				return nil, fmt.Errorf("empty a log that nothing is known of: %w", err)
			}
		}
		return s, nil
	}
	s.local.state, s.local.durable, s.local.truncations = cp.State, cp.State, cp.Truncations
	if cp.Behind || o.shardStarted {
		s.status = missingOperations
	}
	if !cp.Behind && o.shardStarted {
		if from, ok := o.shard.pinnedFor(o.Key); ok {
			s.replayFrom, s.pin = from, pinned
		}
	}
	o.Logger.Debug("replica opens at its checkpoint", zap.Stringer("key", o.Key), zap.Int64("sequence", cp.State.Sequence), zap.Bool("behind", s.status != inSync), zap.Bool("held", s.pin != unpinned))
	if err := s.restore(cp, o.Logger); err != nil {
		return nil, err
	}
	o.Checkpoints.Take(o.Key)
	return s, nil
}

// restore brings the log to where the checkpoint is.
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
			return fmt.Errorf("cut %s back to its checkpoint: %w", key, err)
		}
	}
	if log.End() != cp.State.LogEnd {
		logger.Warn("log ends elsewhere than its checkpoint: it is copied from another replica", zap.Stringer("key", key),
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

// Propose is [orderer.Propose]. After an error that isn't a refusal nobody knows
// whether op will be applied: the next one is proposed on what is then there.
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
			return done, fmt.Errorf("put a grown partition into the journal: %w", err)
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
	if err := s.usableLocked(); err != nil {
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

func (s *replicatedOrderer) usableLocked() error {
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

// abort ends the wait for an operation on its way, which may still be applied.
func (s *replicatedOrderer) abort(cause error) {
	s.mu.Lock()
	own := s.inFlight
	s.mu.Unlock()
	if own != nil {
		own.Resolve(nil, cause)
	}
}

// end is [orderer.end].
func (s *replicatedOrderer) end() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
}

// apply carries out an operation that the stream brought. An error is the
// refusal, errPassed, errBehind or what the disk said.
func (s *replicatedOrderer) apply(position int64, op journal.Operation, mine bool) (Applied, error) {
	s.mu.Lock()
	done, err := s.applyLocked(position, op)
	var lost *shard.Proposal
	if !mine && s.inFlight != nil && s.inFlightKind != journal.OpClaim && done.State.Generation == position && !s.closed {
		lost = s.inFlight // its generation ended: wherever it lands, it is refused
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
	case s.status != inSync: // whatever the state says: a copy may bring an older one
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

// startBufferingLocked: every operation above position can't be carried out now.
func (s *replicatedOrderer) startBufferingLocked(position int64) {
	s.buffer, s.bufferBytes, s.bufferAfter, s.status = nil, 0, position, buffering
	s.pin, s.replayFrom, s.pinnedRounds = pinned, journal.SequenceOf(position+1), 0
	s.markDirtyLocked()
	s.shard.replicator.scheduleRepair(s)
}

// executeLocked decides and applies; if the disk doesn't let it, the replica is
// behind from here on.
func (s *replicatedOrderer) executeLocked(position int64, op journal.Operation) (Applied, error) {
	if s.local.failed != nil {
		if s.local.retry() != nil {
			s.status, s.cause = buffering, s.local.failed
			return Applied{State: s.local.state}, s.local.failed
		}
		if s.markDirtyLocked(); position <= s.local.state.Sequence {
			return Applied{State: s.local.state}, nil // it was this cut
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
			// Another node's log has grown into the journal: this one has to copy it.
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

// bufferLocked keeps an operation for later, or drops them all and remembers that
// some are missing.
func (s *replicatedOrderer) bufferLocked(position int64, op journal.Operation) {
	if s.bufferBytes += len(op.Batches) + bufferOverhead; s.bufferBytes > bufferBytesMax {
		s.buffer, s.bufferBytes, s.bufferAfter, s.status = nil, 0, position, missingOperations
		return
	}
	op.Batches = slices.Clone(op.Batches)
	s.buffer = append(s.buffer, bufferedOperation{position: position, op: op})
}

// catchUp carries out what was kept. It reports whether the replica follows again;
// an error is the disk's. Without either it has to be copied.
func (s *replicatedOrderer) catchUp() (bool, error) {
	s.mu.Lock()
	tried := s.status == buffering
	if tried {
		s.applyBufferLocked()
	}
	following, cause := s.status == inSync, s.cause
	s.mu.Unlock()
	switch {
	case following:
		s.applied()
		return true, nil
	case tried:
		return false, cause
	default:
		return false, nil
	}
}

// applyBufferLocked carries out the kept operations above the state. If the shard's record
// may be above all of them, what a cut among them writes must not look whole.
func (s *replicatedOrderer) applyBufferLocked() {
	kept, before := s.buffer, s.status
	s.status, s.local.incomplete = inSync, s.pin == unpinned
	defer func() { s.local.incomplete = false }()
	for i, k := range kept {
		if k.position <= s.local.state.Sequence {
			continue
		}
		if _, err := s.executeLocked(k.position, k.op); s.status == inSync {
			continue
		} else if err == nil { // the replica has to be copied
			s.buffer, s.bufferBytes = kept[i+1:], bufferSize(kept[i+1:])
		} else {
			s.status = before
			s.buffer, s.bufferBytes, s.bufferAfter = kept[i:], bufferSize(kept[i:]), k.position-1
		}
		return
	}
	s.buffer, s.bufferBytes, s.bufferAfter = nil, 0, max(s.bufferAfter, s.local.state.Sequence)
	s.local.incomplete = false
	err := s.local.log.Flush()
	if err == nil {
		err = s.local.checkpoints.Put(true, s.checkpointLocked())
	}
	// Not before that is durable: others count on a whole replica, also after its crash.
	if s.cause = err; err != nil {
		s.status = buffering
		return
	}
	s.pin, s.local.durable = unpinned, s.local.state
}

func bufferSize(kept []bufferedOperation) (n int) {
	for _, k := range kept {
		n += len(k.op.Batches) + bufferOverhead
	}
	return n
}

// bufferOverhead is about what a kept operation takes besides its batches.
const bufferOverhead = 128

// attach begins to keep operations: the follower finds the replica from now on.
// One that it looked for before may have been missed.
func (s *replicatedOrderer) attach() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.status == missingOperations {
		s.buffer, s.bufferBytes = nil, 0
		s.bufferAfter = max(s.bufferAfter, journal.At(s.shard.Applied()+2, 0)-1)
		s.markDirtyLocked()
	}
}

// markGap makes the replica one that has to copy: operations above position were
// missed. The checkpoint that says so has to be durable before the node forgets it.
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
	if s.local.failed != nil { // a cut that has to be finished first
		cp = s.local.pendingCheckpoint
	}
	cp.Behind = s.status != inSync
	return cp
}

// pinsRecordLocked reports whether nothing but the stream and the memory of this process has
// what is missing: the shard's record must not go past it, for this replica may be the
// only one. If it isn't, the record goes on and the replica is copied.
func (s *replicatedOrderer) pinsRecordLocked() bool { return s.status != inSync && s.pin == pinned }

// State is [orderer.State].
func (s *replicatedOrderer) State() journal.State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.local.state
}

// ready is [orderer.inOrder]: the replica isn't behind and its shard's order reaches this node.
func (s *replicatedOrderer) ready() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status == inSync && !s.closed && !s.shard.Isolated()
}

func (s *replicatedOrderer) connected() bool { return !s.shard.Isolated() }

// isBehind: operations wait, or a copy has to be made.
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

// resetTruncations becomes durable with the next checkpoint round: a checkpoint on its own
// would name bytes that aren't synced.
func (s *replicatedOrderer) resetTruncations(mirror uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.local.truncations = TruncationCount{Mirror: mirror}
	s.markDirtyLocked()
	return nil
}
