package replica

import (
	"fmt"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// applier validates operations with journal.Decide and applies them to the log in call order. Both
// orderers have one, and serialize its use.
//
// A truncation writes two durable checkpoints: the first marks it as pending, and the second as
// complete. Recovery repeats the truncation only after a crash between the two.
//
// Leadership claims and mode changes are checkpointed durably before they take effect. The
// exception is an operation that repeats the current leader, epoch and mode, and so changes only
// the generation. That need not survive a restart, because the proposals that it invalidates do
// not either. Restarting a node with many idle partitions therefore writes nothing.
type applier struct {
	log               persistence.Log
	checkpoints       *checkpoint.Store
	key               messages.PartitionKey
	tp                messages.TopicPartition
	quarantine        *nodeQuarantine // nil if removed records are not quarantined
	state             journal.State
	durable           journal.State     // the state in the checkpoint file
	failed            error             // the error of a truncation that failed partway and must be retried, or nil
	retry             func() error      // completes the failed truncation; nil if there is none
	pendingCheckpoint checkpoint.Record // the checkpoint that marks the failed truncation as pending
	// retried sums up the truncations that failed at first and were completed by a retry, on a single node.
	retried persistence.Truncation
	// replicated is true in a multi-node cluster, where the journal redelivers operations after a
	// crash. Most operations then need no immediate checkpoint, and the offsets in state come only
	// from the operations, never from the local log.
	replicated bool
	// incomplete is set while the replica lacks data that the journal would not redeliver after a
	// crash. Checkpoints written meanwhile mark the replica as out of sync.
	incomplete bool
	// truncations is checkpointed together with each truncation, so that a crash cannot hide
	// removed records from the operator.
	truncations checkpoint.Truncations
}

// openDirect restores a single-node partition's state from its checkpoint, but takes the start and
// end offsets from the log. The log can be longer than the checkpoint says because of later
// appends, or shorter after a power failure.
func openDirect(o Options) (*directOrderer, error) {
	log := o.Log
	checkpoints := o.Checkpoints
	key := o.Key
	logger := o.Logger
	direct := &directOrderer{local: applier{
		log:         log,
		checkpoints: checkpoints,
		key:         key,
		tp:          o.Partition,
		quarantine:  o.quarantine,
		state:       journal.NewState(),
		durable:     journal.NewState(),
	}}
	d := &direct.local
	cp, ok := checkpoints.Take(key)
	if !ok {
		checkpoints.NoteNewLog()
		d.adoptLogBounds()
		return direct, nil
	}
	if cp.Replicated {
		return nil, fmt.Errorf("checkpoint of %s: %w", key, ErrMultiNodeData)
	}
	if !journal.KnownMode(cp.State.Mode) {
		return nil, fmt.Errorf("checkpoint of %s: %w: mode %d", key, checkpoint.ErrDamaged, cp.State.Mode)
	}
	d.state = cp.State
	d.durable = cp.State
	d.truncations = cp.Truncations
	if cp.Pending != 0 {
		again := journal.Operation{Kind: cp.Pending, Offset: cp.PendingOffset}
		d.faultPoint(again, "repeated")
		truncation, err := d.truncate(again)
		if err != nil {
			return nil, fmt.Errorf("repeat %s of %s at %d: %w", cp.Pending, key, cp.PendingOffset, err)
		}
		logger.Info("completed a truncation that a crash had interrupted", zap.Stringer("replica", key),
			zap.Stringer("op", cp.Pending),
			zap.Int64(messages.FieldOffset, cp.PendingOffset), zap.Int64("records", truncation.Records))
		d.adoptLogBounds()
		return direct, d.persist(true, d.state)
	}
	if end := log.End(); end < cp.State.LogEnd {
		logger.Warn("log ends before its checkpoint; unsynced records were lost", zap.Stringer("replica", key),
			zap.Int64("log_end", end), zap.Int64("checkpoint_end", cp.State.LogEnd))
	}
	if start := min(cp.State.LogStart, log.End()); log.LogStart() < start {
		if err := log.RaiseLogStart(start); err != nil {
			return nil, fmt.Errorf("raise log start of %s to %d: %w", key, start, err)
		}
	}
	d.adoptLogBounds()
	if log.End() < cp.State.LogStart {
		// The log now ends below its checkpointed start, so new records will reuse the offsets of
		// removed records that may be in quarantine. Record this as a truncation, so that the
		// quarantine can distinguish old and new records with the same offset.
		d.state.Sequence++
		d.state.TruncatedAt = d.state.Sequence
		return direct, d.persist(true, d.state)
	}
	return direct, nil
}

// adoptLogBounds copies the log's start and end offsets into the state. It does nothing in a
// multi-node cluster, where all replicas must derive the same state from the operations alone.
func (d *applier) adoptLogBounds() {
	if d.replicated {
		return
	}
	d.state.LogStart, d.state.LogEnd = d.log.LogStart(), d.log.End()
	d.state.ModeOffset = min(d.state.ModeOffset, d.state.LogEnd)
}

// apply validates op at the given sequence and, if op is accepted, executes it. decided is true if
// op was executed or refused. It is false after a disk error, which leaves the state unchanged.
func (d *applier) apply(sequence int64, op journal.Operation) (_ Applied, decided bool, _ error) {
	next, verdict := journal.Decide(d.state, sequence, op)
	if verdict != journal.Accepted {
		err := journal.RefusalError(verdict, d.state, op)
		d.state = next
		return Applied{State: d.state}, true, err
	}
	var done Applied
	var err error
	d.faultPoint(op, "before")
	switch op.Kind {
	case journal.OpAppend, journal.OpCommit:
		done.Append, err = d.log.Append(op.Batches, persistence.AppendOptions{Staged: op.Kind == journal.OpCommit})
	case journal.OpRaiseLogStart:
		err = d.raiseLogStart(next, op)
	case journal.OpTruncate, journal.OpRestartAt:
		done.Truncation, err = d.applyTruncation(next, op)
	case journal.OpUncleanElection:
		done.Truncation, err = d.applyTruncation(next, journal.Operation{
			Kind:   journal.OpTruncate,
			Base:   sequence,
			Offset: op.End,
			Reason: op.Reason,
		})
	case journal.OpClaim, journal.OpMode, journal.OpBaseline: // these do not change the log
		err = d.persistGeneration(next, op)
	}
	if err != nil {
		return Applied{State: d.state}, false, err
	}
	d.faultPoint(op, "after")
	d.state = next
	d.adoptLogBounds()
	done.State = d.state
	return done, true, nil
}

// raiseLogStart advances the log start durably, as DeleteRecords requires. The checkpoint is
// written before the log changes. In the opposite order, a retry after a failed write would find
// the log start already raised and never write the checkpoint.
func (d *applier) raiseLogStart(next journal.State, op journal.Operation) error {
	if next.LogStart <= d.log.LogStart() {
		return nil
	}
	if err := d.quarantineDeleted(op); err != nil {
		return err
	}
	var err error
	switch {
	case !d.replicated:
		err = d.checkpoints.Put(true, d.checkpoint(next))
	case next.LogStart > d.durable.LogEnd:
		// The new log start is beyond the checkpointed log end, so checkpoint the current end
		// first. Crash recovery replays the journal from the checkpoint and reads the batches of
		// large appends from the log, so it would otherwise need batches that are deleted here.
		err = d.checkpointLogEnd()
	default:
		err = d.checkpoints.Sync()
	}
	if err != nil {
		return err
	}
	if err := d.log.RaiseLogStart(next.LogStart); err != nil {
		return err
	}
	d.faultPoint(op, "written")
	return nil
}

func (d *applier) checkpoint(s journal.State) checkpoint.Record {
	return checkpoint.Record{
		Key:         d.key,
		State:       s,
		Truncations: d.truncations,
		Replicated:  d.replicated,
		Behind:      d.incomplete,
	}
}

// applyTruncation quarantines the records that op removes and truncates the log. It first
// checkpoints the truncation as pending, so that recovery can finish it after a crash.
func (d *applier) applyTruncation(next journal.State, op journal.Operation) (persistence.Truncation, error) {
	truncatesNothing := op.Kind == journal.OpTruncate && op.Offset >= d.log.End()
	if truncatesNothing || (op.Kind == journal.OpRestartAt && d.isEmptyAt(op.Offset)) {
		return persistence.Truncation{From: d.log.End(), To: d.log.End()}, nil // nothing to remove
	}
	if err := d.quarantineTruncated(op, next); err != nil {
		return persistence.Truncation{}, err
	}
	before := d.truncations
	pending := d.checkpoint(next)
	pending.Pending = op.Kind
	pending.PendingOffset = op.Offset
	pending.Truncations = addTruncation(before, op, d.planTruncation(op))
	if d.replicated {
		// Flush the records that the truncation keeps. After a crash, the journal is replayed only
		// from this operation on, so it would not restore them.
		if err := d.log.Flush(); err != nil {
			return persistence.Truncation{}, fmt.Errorf("flush before truncation: %w", err)
		}
	}
	if err := d.checkpoints.Put(true, pending); err != nil {
		return persistence.Truncation{}, err
	}
	d.faultPoint(op, "checkpointed")
	result, err := d.finishTruncation(next, op, before, nil)
	if err == nil {
		return *result, nil
	}
	// The checkpoint already announces the truncation, so it cannot be cancelled. The truncation is
	// retried before the next operation and when the replica is reopened. Nothing can be appended
	// until it succeeds.
	d.failed = fmt.Errorf("%s to %d is not finished: %w", op.Kind, op.Offset, err)
	d.pendingCheckpoint = pending
	d.retry = func() error {
		if result, err = d.finishTruncation(next, op, before, result); err != nil {
			return err
		}
		d.state = next
		d.failed = nil
		d.retry = nil
		if !d.replicated {
			d.retried = checkpoint.Truncations{Truncation: d.retried}.Plus(*result).Truncation
		}
		d.adoptLogBounds()
		return nil
	}
	return persistence.Truncation{}, d.failed
}

// isEmptyAt reports whether the log starts and ends at offset.
func (d *applier) isEmptyAt(offset int64) bool {
	return d.log.LogStart() == offset && d.log.End() == offset
}

// finishTruncation performs a truncation that is checkpointed as pending, and then checkpoints its
// completion. If an earlier attempt has already truncated the log, the caller passes that attempt's
// result, and only the checkpoint is written.
func (d *applier) finishTruncation(
	next journal.State, op journal.Operation, before checkpoint.Truncations, result *persistence.Truncation,
) (*persistence.Truncation, error) {
	if result == nil {
		truncation, err := d.truncate(op)
		if err != nil {
			return nil, err
		}
		result = &truncation
		d.faultPoint(op, "cut")
		d.truncations = addTruncation(before, op, truncation)
	}
	after := next
	if !d.replicated {
		after.LogEnd, after.LogStart = d.log.End(), d.log.LogStart()
	}
	return result, d.persist(true, after)
}

// removesWholeLog reports whether op removes every record. The log's segment files are then
// unlinked instead of shortened, so the quarantine can keep them without copying.
func (d *applier) removesWholeLog(op journal.Operation) bool {
	return op.Kind == journal.OpRestartAt || op.Offset <= d.log.LogStart()
}

func (d *applier) truncate(op journal.Operation) (persistence.Truncation, error) {
	if d.removesWholeLog(op) {
		return d.log.RestartAt(op.Offset)
	}
	truncation, err := d.log.Truncate(op.Offset)
	if err != nil || !d.replicated || d.log.End() >= op.Offset {
		return truncation, err
	}
	truncation.From = op.Offset
	return truncation, padLogTo(d.log, op.Offset)
}

// persistGeneration checkpoints a leadership claim or mode change on a single node, unless the
// operation only repeats the current leader and mode. It flushes the log before the partition is
// sealed (closed to mirrored and client writes), because a failover must not lose records that were
// already mirrored. In a multi-node cluster, it checkpoints only Baseline operations.
func (d *applier) persistGeneration(next journal.State, op journal.Operation) error {
	if d.replicated {
		return d.persistBaseline(next, op)
	}
	same := next.Epoch == d.durable.Epoch && next.Node == d.durable.Node &&
		next.Mode == d.durable.Mode && next.ModeOffset == d.durable.ModeOffset
	if same {
		return nil
	}
	if next.Mode == messages.ModeSealed && next.Mode != d.state.Mode && d.log.RecoveryPoint() < d.log.End() {
		if err := d.log.Flush(); err != nil {
			return fmt.Errorf("flush before the seal: %w", err)
		}
		d.faultPoint(op, "flushed")
	}
	if err := d.checkpoints.Put(true, d.checkpoint(next)); err != nil {
		return err
	}
	d.faultPoint(op, "checkpointed")
	d.durable = next
	return nil
}

// persistBaseline writes a checkpoint after a Baseline operation, which announces an existing log
// to the journal when a single-node cluster grows. The checkpoint must precede the next append.
// Otherwise recovery would find the old single-node checkpoint and announce the log a second time,
// with a different end offset.
func (d *applier) persistBaseline(next journal.State, op journal.Operation) error {
	if op.Kind != journal.OpBaseline || d.log.End() != op.End {
		return nil
	}
	if err := d.log.Flush(); err != nil {
		return fmt.Errorf("flush a baseline: %w", err)
	}
	return d.persist(true, next)
}

func (d *applier) persist(durable bool, s journal.State) error {
	if err := d.checkpoints.Put(durable, d.checkpoint(s)); err != nil {
		return err
	}
	d.durable = s
	return nil
}
