package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// copier fetches a partition's log from other nodes.
type copier interface {
	// Copy returns about 1 MiB of complete batches starting at offset, together with the peer's
	// partition state. The peer must have applied the partition's journal shard up to sequence. If
	// no peer qualifies, the error wraps ErrNoReplica.
	Copy(ctx context.Context, key messages.PartitionKey, offset int64, sequence uint64) (copyChunk, error)
}

// copyChunk is a part of a peer's log.
type copyChunk struct {
	from        messages.NodeID
	position    int64 // the peer had applied the journal up to this position when it read its state
	state       journal.State
	truncations checkpoint.Truncations
	purged      int64  // the peer may have removed tombstones and markers below this offset
	batches     []byte // record batches from the requested offset on; empty at the peer's log end
	// noRoom is set if this node has no disk space for the batches. The replica then only removes the
	// records that the peer no longer has, so that retention frees the space to catch up.
	noRoom error
}

// copyBytesMax is the approximate number of bytes of its log that a peer returns per copy request.
const copyBytesMax = 1 << 20

// repairRetryMax limits the backoff, so that a repair resumes soon after a peer has returned.
const repairRetryMax = 5 * time.Second

// repairJob tracks the repair of one replica across retries.
type repairJob struct {
	replica     *replicatedOrderer
	wait        time.Duration // current backoff
	began       time.Time
	stopBackoff func() bool // cancels the scheduled retry; nil before the first failure
}

// scheduleRepair queues a replica for repair unless it is already queued.
func (rep *Replicator) scheduleRepair(o *replicatedOrderer) {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	if rep.closed || rep.repairs[o] != nil {
		return
	}
	job := &repairJob{replica: o, began: rep.clock.Now()}
	rep.repairs[o] = job
	rep.queueLocked(job)
}

func (rep *Replicator) queueLocked(job *repairJob) {
	rep.repairable = append(rep.repairable, job)
	rep.wakeRepairer()
}

func (rep *Replicator) wakeRepairer() {
	select {
	case rep.repairWake <- struct{}{}:
	default:
	}
}

// nextRepair dequeues the oldest repair job, or returns nil if the queue is empty.
func (rep *Replicator) nextRepair() *repairJob {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	if len(rep.repairable) == 0 {
		return nil
	}
	job := rep.repairable[0]
	rep.repairable[0] = nil
	if rep.repairable = rep.repairable[1:]; len(rep.repairable) > 0 {
		rep.wakeRepairer()
	}
	return job
}

func (rep *Replicator) repairLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-rep.repairWake:
		}
		for job := rep.nextRepair(); job != nil; job = rep.nextRepair() {
			err := job.replica.repair(ctx, rep.opts.Copier)
			if ctx.Err() != nil {
				return
			}
			if postponed, ok := errors.AsType[postponedError](err); ok && !job.replica.isClosed() {
				rep.queueAfter(postponed.delay, job)
				continue
			}
			rep.finishRepair(job, err)
		}
	}
}

func (rep *Replicator) finishRepair(job *repairJob, err error) {
	gone := job.replica.isClosed()
	rep.mu.Lock()
	if err == nil || gone {
		delete(rep.repairs, job.replica)
		data := rep.data
		rep.mu.Unlock()
		switch {
		case gone:
		case job.replica.isBehind():
			// The replica fell behind again while this job was finishing. No second job could be
			// queued at that time, so queue one now.
			rep.scheduleRepair(job.replica)
		case data != nil:
			data.RetryClaims(job.replica.local.key.TopicID)
		}
		return
	}
	defer rep.mu.Unlock()
	job.wait = min(max(2*job.wait, rep.opts.RepairRetry), repairRetryMax)
	level := zap.WarnLevel
	if errors.Is(err, ErrNoReplica) || errors.Is(err, errAllBlank) {
		level = zap.ErrorLevel
		if job.replica.local.key.TopicID != MetadataTopicID {
			err = fmt.Errorf("no complete replica of %s is reachable; if none will return, see kagami cluster recover: %w", job.replica.local.tp, err)
		}
	}
	rep.log.Log(level, "repairing an out-of-sync replica failed; will retry", zap.Stringer("replica", job.replica.local.key),
		zap.Duration("backoff", job.wait), zap.Duration("behind_for", rep.clock.Now().Sub(job.began)), zap.Error(err))
	job.stopBackoff = rep.queueAfter(job.wait, job)
}

func (rep *Replicator) queueAfter(delay time.Duration, job *repairJob) (stop func() bool) {
	return rep.clock.AfterFunc(delay, func() {
		rep.mu.Lock()
		defer rep.mu.Unlock()
		if !rep.closed {
			rep.queueLocked(job)
		}
	})
}

func (o *replicatedOrderer) isClosed() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.closed
}

// repair brings a replica back in sync by the cheapest means that works: applying the operations
// buffered in memory, rereading them from the journal, or copying a peer's log.
func (o *replicatedOrderer) repair(ctx context.Context, peers copier) error {
	if err := o.recoverLog(); err != nil {
		o.releasePinIfCopyable(ctx, peers)
		return err
	}
	if ok, err := o.tryApplyBuffer(); ok || err != nil {
		if err != nil {
			o.releasePinIfCopyable(ctx, peers)
		}
		return err
	}
	if ok, err := o.replayStream(ctx); ok || err != nil {
		return err
	}
	if err := o.shard.replicator.paceCopy(o.local.key, 0); err != nil {
		return err
	}
	peers = o.copySource(peers)
	for at := o.local.log.End(); ; {
		p, err := peers.Copy(ctx, o.local.key, at, o.bufferSequence())
		if errors.Is(err, errAllBlank) && o.startEmpty(errors.Is(err, errOnlyReplica)) {
			return nil
		}
		if err != nil {
			return err
		}
		p.noRoom = o.shard.replicator.admitCopy(ctx, o.local.key, p.batches)
		postponed := o.shard.replicator.paceCopy(o.local.key, len(p.batches))
		done, next, err := o.applyChunk(p, at)
		if done {
			o.applied()
		}
		if done || err != nil {
			return err
		}
		if postponed != nil && next == o.local.log.End() {
			// The copy throttle demands a pause. A resumed copy always starts at the local log end,
			// so pause only when that is the next offset to fetch.
			return postponed
		}
		at = next
	}
}

// hasNoStateLocked reports whether this replica is out of sync and has no state from a checkpoint,
// the journal or a peer. Its log may still contain records, from a deleted topic or after a lost
// checkpoint, but they are not trusted.
func (o *replicatedOrderer) hasNoStateLocked() bool {
	return o.status == missingOperations && o.cause == nil && o.local.state == journal.NewState()
}

// startEmpty starts a partition with an empty log when no replica has any state for it, and reports
// whether it did. That situation arises if all nodes stopped right after the topic was created.
//
// If this node has missed trimmed journal messages, or was added to an existing partition,
// the partition may have had records. The replica then stays out of sync until an unclean election.
// The exception is a partition that was created while this process ran and has no other replica,
// which the argument sole indicates. A log with records is never emptied, because the journal does
// not contain the batches of large appends and so could not restore them.
func (o *replicatedOrderer) startEmpty(sole bool) bool {
	o.mu.Lock()
	startsEmpty := journal.StartsEmpty(o.local.key, o.shard.Covered(), o.added)
	ok := o.hasNoStateLocked() && !o.closed && !o.overflowed && o.local.log.End() == 0 && (startsEmpty || sole && o.created)
	if ok {
		o.applyBufferLocked()
		o.markDirtyLocked()
		ok = o.status == inSync
	}
	o.mu.Unlock()
	if ok {
		o.applied()
	}
	return ok
}

// bufferSequence returns the journal sequence after which this out-of-sync replica has every
// operation buffered in memory.
func (o *replicatedOrderer) bufferSequence() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return journal.SequenceOf(o.bufferAfter)
}

// applyChunk appends a chunk of a peer's log that was requested at fetchOffset. After the last
// chunk it adopts the peer's state and applies the buffered operations. Unless done is true, the
// caller requests another chunk at nextOffset.
//
// The appends need no fsync until the replica is in sync. They only extend the log, so if a crash
// loses them, the replica can still recover from its last checkpoint.
func (o *replicatedOrderer) applyChunk(p copyChunk, fetchOffset int64) (done bool, nextOffset int64, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	log, peer := o.local.log, p.state
	peer.Sequence = max(peer.Sequence, p.position)
	switch {
	case o.closed:
		return false, 0, cluster.ErrClosed
	case o.status == inSync:
		return true, 0, nil
	case o.replaceLog || !journal.Extends(o.local.state, log.End(), peer) || o.local.failed != nil || o.copy.missesTombstones(log, p):
		if fetchOffset != p.state.LogStart && p.state.LogStart < p.state.LogEnd {
			return false, p.state.LogStart, nil
		}
		if err := o.beginCopyLocked(p); err != nil {
			return false, 0, err
		}
	case fetchOffset != log.End():
		return false, log.End(), nil
	}
	o.copy.notePeer(log, p)
	if err := o.appendChunkLocked(p); err != nil {
		return false, 0, err
	}
	if end := log.End(); end < p.state.LogEnd {
		if len(p.batches) == 0 {
			return false, 0, fmt.Errorf("node %d returned no data for %s at offset %d, although its log ends at %d", p.from, o.local.key, end, p.state.LogEnd)
		}
		return false, end, nil
	} else if end > p.state.LogEnd {
		return false, 0, fmt.Errorf("the log of %s on node %d ends at %d, before the local copy at %d", o.local.key, p.from, p.state.LogEnd, end)
	}
	state, ok := journal.Install(p.state, p.position, o.bufferAfter)
	if !ok {
		// The peer's state is too old: some operations after it are not in the local buffer. Have
		// the caller ask the peer again for a newer state.
		return false, log.End(), nil
	}
	state.LogStart = max(state.LogStart, min(log.LogStart(), state.LogEnd))
	o.local.state, o.local.truncations, o.cause = state, p.truncations, nil
	o.origin, o.status, o.pin = originJournal, buffering, unpinned
	o.markDirtyLocked()
	o.applyBufferLocked()
	return o.status == inSync, log.End(), o.cause
}

// beginCopyLocked empties a log that is not a prefix of the peer's. The new log starts at the
// peer's first batch, which can begin below the peer's log start offset.
func (o *replicatedOrderer) beginCopyLocked(p copyChunk) error {
	start := p.state.LogStart
	if len(p.batches) > 0 {
		h, err := batch.ParseHeader(p.batches)
		if err != nil {
			return fmt.Errorf("copy of %s from node %d: %w", o.local.key, p.from, err)
		}
		start = min(start, h.BaseOffset)
	}
	if err := o.quarantineBeforeRepairLocked(p.state, o.local.log.End()); err != nil {
		return err
	}
	// Give the emptied log the journal position of the peer's last truncation. Later checks then
	// see that this log has missed no truncation, so they continue the copy instead of emptying the
	// log again.
	begun := o.local.state
	begun.Sequence, begun.LogStart, begun.LogEnd = max(p.state.TruncatedAt, 1), start, start
	cp := o.local.checkpoint(begun)
	cp.Behind, cp.Pending, cp.PendingOffset = true, journal.OpRestartAt, start
	if err := o.local.checkpoints.Put(true, cp); err != nil {
		return err
	}
	if _, err := o.local.log.RestartAt(start); err != nil {
		return fmt.Errorf("empty the log of %s: %w", o.local.key, err)
	}
	o.local.state, o.local.failed, o.local.retry, o.replaceLog = begun, nil, nil, false
	o.status, o.pin, o.cause = missingOperations, unpinned, nil
	return o.local.checkpoints.Put(false, o.checkpointLocked())
}

func (o *replicatedOrderer) appendChunkLocked(p copyChunk) error {
	log, had := o.local.log, o.local.log.End()
	if len(p.batches) > 0 && p.noRoom == nil {
		if _, err := log.Append(p.batches, persistence.AppendOptions{CheckCRC: true}); err != nil {
			return fmt.Errorf("append a copy to %s: %w", o.local.key, err)
		}
		o.local.state.LogEnd = log.End() // a restart resumes the copy at the checkpointed log end
		o.markDirtyLocked()
	}
	if start := min(p.state.LogStart, log.End()); start > log.LogStart() {
		if err := o.quarantineBeforeRepairLocked(p.state, min(start, had)); err != nil {
			return err
		}
		if err := log.RaiseLogStart(start); err != nil {
			return fmt.Errorf("raise the log start of %s: %w", o.local.key, err)
		}
	}
	return p.noRoom
}

// readChunk serves a peer's copy request. It waits until this node has applied the journal up to
// sequence, and returns the replica's state and the batches from offset on. The chunk has no
// batches if offset is outside the log.
func (o *replicatedOrderer) readChunk(ctx context.Context, offset int64, sequence uint64) (copyChunk, error) {
	if err := o.shard.WaitApplied(ctx, sequence); err != nil {
		return copyChunk{}, err
	}
	p, err := o.stateOnlyChunk()
	if err != nil {
		return p, err
	}
	log := o.local.log
	if offset < max(p.state.LogStart, log.LogStart()) || offset >= p.state.LogEnd {
		return p, nil
	}
	chunk, err := log.Read(offset, o.shard.replicator.opts.copyBytes, p.state.LogEnd, true)
	if err != nil {
		return p, err
	}
	defer chunk.Release()
	if p.batches, err = chunk.ReadAll(); err != nil {
		return p, err
	}
	again, err := o.stateOnlyChunk()
	if err == nil && again.state.TruncatedAt != p.state.TruncatedAt {
		err = fmt.Errorf("%s was truncated during the read: %w", o.local.key, messages.ErrNotLeader)
	}
	return p, err
}

// stateOnlyChunk returns a chunk without batches that describes this replica's current state.
func (o *replicatedOrderer) stateOnlyChunk() (copyChunk, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.hasNoStateLocked() {
		return copyChunk{}, errBlank
	}
	if err := o.checkUsableLocked(); err != nil {
		return copyChunk{}, err
	}
	if o.origin == originSingleNode {
		return copyChunk{}, fmt.Errorf("%s has no baseline in the journal yet: %w", o.local.key, messages.ErrNotLeader)
	}
	state := o.local.state
	state.LogStart = max(state.LogStart, o.local.log.LogStart())
	at := journal.At(o.shard.Applied()+1, 0) - 1
	return copyChunk{from: o.shard.replicator.opts.Node, position: max(at, state.Sequence), state: state, truncations: o.local.truncations, purged: o.local.log.PurgedTo()}, nil
}
