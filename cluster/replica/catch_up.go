package replica

import (
	"errors"
	"fmt"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/persistence"
)

// bufferBytesMax limits the size of the operations that an out-of-sync replica buffers in memory.
const bufferBytesMax = 4 << 20

// openReplicated restores a replica to its checkpoint. The journal then redelivers the later
// operations. A replica without a checkpoint starts with an empty log if o.startsEmpty is set.
// Otherwise it must copy a peer's log.
func openReplicated(o Options) (*replicatedOrderer, error) {
	cp, known := o.Checkpoints.Peek(o.Key)
	s := &replicatedOrderer{
		rep:      o.replicator,
		created:  o.created,
		mustCopy: o.added || cp.MustCopy,
		fresh:    !known && o.startsEmpty,
	}
	s.shard = func() journalShard { return s.rep.ShardOf(s.local.key) }
	s.local = applier{log: o.Log, checkpoints: o.Checkpoints, key: o.Key, replicated: true,
		tp: o.Partition, quarantine: o.quarantine, state: journal.NewState(), durable: journal.NewState()}
	var found catchup.Found
	switch {
	case s.fresh:
		found.Facts = catchup.Complete
		if o.Log.End() > 0 {
			if _, err := o.Log.RestartAt(0); err != nil {
				return nil, fmt.Errorf("empty a log that has no checkpoint: %w", err)
			}
		}
	case !known:
	case !cp.Replicated:
		// The first proposal announces this log to the journal with a Baseline operation.
		d, err := openDirect(o)
		if err != nil {
			return nil, err
		}
		found.Facts = catchup.SingleNode
		s.local.state = d.local.state
		s.local.durable = d.local.durable
		s.local.truncations = d.local.truncations
		s.local.state.Sequence = 0
		s.local.state.Generation = 0
		s.local.state.TruncatedAt = 0
	default:
		retained := true
		if o.shardStarted {
			found.Facts = catchup.Late
			found.Stored, retained = o.replicator.replayStartFor(o.Key)
		}
		complete, err := s.restore(cp, cp.Behind || !retained, o.Logger)
		if err != nil {
			return nil, err
		}
		if complete {
			found.Facts |= catchup.Complete
		}
		o.Checkpoints.Take(o.Key)
	}
	s.catchUp = catchup.New(catchUpReplica{s}, bufferBytesMax)
	s.catchUp.Open(found)
	return s, nil
}

// restore completes a pending truncation and aligns the log's start and end with the checkpoint. behind
// is true if the journal may lack operations after the checkpoint. complete is true if the journal
// suffices to catch up.
func (o *replicatedOrderer) restore(cp checkpoint.Record, behind bool, logger *zap.Logger) (complete bool, err error) {
	log := o.local.log
	key := o.local.key
	o.local.state = cp.State
	o.local.durable = cp.State
	o.local.truncations = cp.Truncations
	if cp.Pending != 0 {
		o.local.incomplete = behind
		defer func() { o.local.incomplete = false }()
		if _, err := o.local.truncate(journal.Operation{Kind: cp.Pending, Offset: cp.PendingOffset}); err != nil {
			return false, fmt.Errorf("repeat %s of %s at %d: %w", cp.Pending, key, cp.PendingOffset, err)
		}
		if err := o.local.persist(true, o.local.state); err != nil {
			return false, err
		}
	}
	// Remove the batches after the checkpoint, because they may never have been committed. Save
	// them to a file first: the journal may redeliver a Commit operation, which refers to batches
	// without containing them.
	if log.End() > cp.State.LogEnd && (!cp.Behind || cp.State.Sequence > 0) {
		if err := o.saveTail(cp.State.LogEnd); errors.Is(err, persistence.ErrCorrupt) {
			// The log is too damaged to find where the committed batches end. Resetting the journal
			// position to 0 makes the repair discard the whole log and copy it from a peer.
			o.local.state.Sequence = 0
			return false, nil
		} else if err != nil {
			return false, err
		}
		if _, err := log.Truncate(cp.State.LogEnd); err != nil {
			return false, fmt.Errorf("truncate %s to its checkpoint: %w", key, err)
		}
	}
	if behind {
		return false, nil
	}
	if log.End() != cp.State.LogEnd {
		logger.Warn("log end does not match its checkpoint; copying the log from a peer", zap.Stringer("replica", key),
			zap.Int64("log_end", log.End()), zap.Int64("checkpoint_end", cp.State.LogEnd))
		return false, nil
	}
	if log.LogStart() < cp.State.LogStart {
		if err := log.RaiseLogStart(cp.State.LogStart); err != nil {
			return false, fmt.Errorf("raise log start of %s to %d: %w", key, cp.State.LogStart, err)
		}
	}
	return true, nil
}

// update runs f, which passes events to o.catchUp, under the lock. If the replica falls behind or
// catches up, update tells its readers. It returns cluster.ErrClosed for a closed replica, whose
// checkpoint must not be written again.
func (o *replicatedOrderer) update(f func() error) error {
	o.mu.Lock()
	before := o.catchUp.CaughtUp()
	err := cluster.ErrClosed
	if !o.closed {
		err = f()
	}
	changed := o.catchUp.CaughtUp() != before
	o.mu.Unlock()
	if changed {
		o.applied()
	}
	return err
}

// attach is called once the journal shard can route operations to the replica.
func (o *replicatedOrderer) attach() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.catchUp.Attach(o.shard().Applied())
}

var errOnlyCopyUnwritable = errors.New("the journal may have the only copy of its last records, " +
	"so this node waits for its disk; repair the disk or delete the topic")

// applyCarried delivers the operations that were carried over a trim for this replica, and writes its
// checkpoint without an fsync. It fails while the replica pins the journal, because the node must then
// not move past them. A replica that is behind buffers them, because it may catch up at any moment.
func (o *replicatedOrderer) applyCarried(operations []journal.CarriedOperation) error {
	for _, c := range operations {
		// The operation may be one of this node's proposals in flight, which must not be reported as refused.
		_, _ = o.apply(c.Position, c.Op, true) // a refusal is a valid result, and a disk error pins the journal
	}
	pinned, err := o.flushAndCheckpoint()
	if pinned {
		return fmt.Errorf("%s is not writable: %w", o.local.tp, errOnlyCopyUnwritable)
	}
	return err
}

// markGap marks the replica as out of sync, because the messages up to sequence were trimmed before this
// node read them. The caller must sync the checkpoint before it stores the node's new journal position.
func (o *replicatedOrderer) markGap(sequence uint64) error {
	err := o.update(func() error {
		o.catchUp.Skip(sequence)
		return o.local.checkpoints.Put(false, o.checkpointLocked())
	})
	if err != nil && o.isClosed() {
		return nil // the replica is being deleted
	}
	return err
}

// catchUpReplica performs the effects of the catch-up table. The machine calls it with o.mu held.
type catchUpReplica struct{ o *replicatedOrderer }

// Local implements catchup.Replica.
func (r catchUpReplica) Local() catchup.Local {
	d := &r.o.local
	return catchup.Local{
		State:        d.state,
		Checkpointed: d.durable,
		LogStart:     d.log.LogStart(),
		LogEnd:       d.log.End(),
		Truncating:   d.failed != nil,
	}
}

// Execute implements catchup.Replica. Without a pin, the journal cannot redeliver the remaining
// operations after a crash, so a checkpoint that op writes marks the replica as behind.
func (r catchUpReplica) Execute(position int64, op journal.Operation) (catchup.Outcome, error) {
	r.o.local.incomplete = !r.o.catchUp.PinsJournal()
	_, outcome, err := r.o.executeLocked(position, op)
	r.o.local.incomplete = false
	return outcome, err
}

// Perform implements catchup.Replica.
func (r catchUpReplica) Perform(e catchup.Effect) error {
	switch e {
	case catchup.RollBack:
		return r.rollBack()
	case catchup.StoreCheckpoint:
		return r.o.local.checkpointLogEnd()
	case catchup.MarkChanged:
		r.o.markDirtyLocked()
	case catchup.ScheduleRepair:
		r.o.rep.scheduleRepair(r.o)
	case catchup.StartBuffer, catchup.ReplayFromBuffer, catchup.ReplayFromCheckpoint: // performed by the machine
	}
	return nil
}

func (r catchUpReplica) rollBack() error {
	d := &r.o.local
	if err := r.o.saveTail(d.durable.LogEnd); err != nil {
		return err
	}
	if _, err := d.truncate(journal.Operation{Kind: journal.OpTruncate, Offset: d.durable.LogEnd}); err != nil {
		return err
	}
	d.state = d.durable
	return nil
}

// Moved implements catchup.Replica.
func (r catchUpReplica) Moved(t *catchup.Transition) {
	level := zap.DebugLevel
	if t.On[0] == catchup.LogShortened {
		level = zap.WarnLevel // a disk has lost records
	}
	if e := r.o.rep.log.Check(level, "replica changed its catch-up state"); e != nil {
		e.Write(zap.Stringer("replica", r.o.local.key), zap.String("transition", t.Name),
			zap.Stringer("state", r.o.catchUp.State()),
			zap.Int64("log_end", r.o.local.log.End()), zap.String("reason", t.Why), zap.Error(r.o.catchUp.Cause()))
	}
}
