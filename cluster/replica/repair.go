package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/fsm/catchup"
	"kagami/internal/wakeup"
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
	wakeup.Send(rep.repairWake)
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
	rep.repairable = rep.repairable[1:]
	if len(rep.repairable) > 0 {
		wakeup.Send(rep.repairWake)
	}
	return job
}

func (rep *Replicator) repairLoop(ctx context.Context) {
	for wakeup.Receive(ctx, rep.repairWake) {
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
			// The replica fell further behind while this job was running. No second job could be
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
	// The first attempts often fail only because a node that has just started has yet to hear from its peers.
	if job.wait == repairRetryMax && (errors.Is(err, ErrNoReplica) || errors.Is(err, errAllBlank)) {
		level = zap.ErrorLevel
		if job.replica.local.key.TopicID != messages.MetadataTopicID {
			err = fmt.Errorf("no complete replica of %s is reachable; "+
				"if none will return, see kagami cluster recover: %w", job.replica.local.tp, err)
		}
	}
	rep.log.Log(level, "repairing an out-of-sync replica failed; will retry",
		zap.Stringer("replica", job.replica.local.key),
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

// repair makes one attempt to bring a replica back in sync. Each step does nothing unless the replica's
// catch-up state calls for it. The replica may still be behind after a nil result.
func (o *replicatedOrderer) repair(ctx context.Context, peers copier) error {
	err := o.recoverLog()
	if err == nil {
		err = o.replayStream(ctx)
	}
	if err == nil {
		err = o.update(o.catchUp.ApplyBuffer)
	}
	if err != nil {
		o.releasePinIfCopyable(ctx, peers)
		return err
	}
	return o.copyLog(ctx, peers)
}

// copyLog copies a peer's log for as long as the replica needs one.
func (o *replicatedOrderer) copyLog(ctx context.Context, peers copier) error {
	rep := o.rep
	key := o.local.key
	postponed := rep.paceCopy(key, 0)
	for at := o.local.log.End(); ; {
		o.mu.Lock()
		needed := o.catchUp.NeedsPeer()
		after := o.catchUp.BufferAfter()
		if o.catchUp.State() == catchup.Replacing {
			peers = o.intactPeer
		}
		o.mu.Unlock()
		if !needed {
			return nil
		}
		if postponed != nil && at == o.local.log.End() {
			// The copy throttle demands a pause. A resumed copy always starts at the local log end,
			// so pause only when that is the next offset to fetch.
			return postponed
		}
		p, err := peers.Copy(ctx, key, at, journal.SequenceOf(after))
		if errors.Is(err, errAllBlank) && o.startEmpty(errors.Is(err, errOnlyReplica)) {
			return nil
		}
		if err == nil {
			err = o.saveStaged() // the replica may have been in sync since the repair began
		}
		if err == nil {
			p.noRoom = rep.admitCopy(ctx, key, p.batches)
			postponed = rep.paceCopy(key, len(p.batches))
			at, err = o.applyChunk(p, at)
		}
		if err != nil {
			o.mu.Lock()
			o.catchUp.CopyFailed()
			o.mu.Unlock()
			return err
		}
	}
}

// startEmpty starts a partition with an empty log when no replica has any state for it, and reports
// whether it did.
//
// If this node has missed trimmed journal messages, was added to an existing partition, or has lost buffered
// operations, the partition may have had records. The replica then stays out of sync until an unclean election.
// The exception is a partition that was created while this process ran and has no other replica,
// which the argument sole indicates.
func (o *replicatedOrderer) startEmpty(sole bool) bool {
	missedNothing := journal.StartsEmpty(o.local.key, o.shard().Covered(), o.mustCopy) || (sole && o.created)
	return o.update(func() error { return o.catchUp.AllBlank(missedNothing) }) == nil && !o.isBehind()
}

// applyChunk stores a chunk of a peer's log that was requested at offset, and returns the offset of the
// next chunk.
func (o *replicatedOrderer) applyChunk(p copyChunk, offset int64) (next int64, err error) {
	c := catchup.Chunk{Offset: offset, State: p.state, Position: p.position, Start: p.state.LogStart}
	if len(p.batches) > 0 {
		h, err := batch.ParseHeader(p.batches)
		if err != nil {
			return 0, fmt.Errorf("copy %s from node %d: %w", o.local.key, p.from, err)
		}
		c.Start = min(c.Start, h.BaseOffset)
	}
	store := func() (err error) {
		c.Incompatible = o.copy.missesTombstones(o.local.log, p)
		next, err = o.catchUp.Copy(c, chunkWriter{o, p})
		return err
	}
	if err := o.update(store); err != nil {
		return 0, fmt.Errorf("copy %s from node %d: %w", o.local.key, p.from, err)
	}
	return next, nil
}

// chunkWriter implements catchup.ChunkWriter. The machine calls it with o.mu held.
type chunkWriter struct {
	o *replicatedOrderer
	copyChunk
}

func (w chunkWriter) Empty(s journal.State) error {
	d := &w.o.local
	if err := w.o.quarantineBeforeRepairLocked(w.state, d.log.End()); err != nil {
		return err
	}
	cp := d.checkpoint(s)
	cp.Behind = true
	cp.Pending = journal.OpRestartAt
	cp.PendingOffset = s.LogStart
	if err := d.checkpoints.Put(true, cp); err != nil {
		return err
	}
	if _, err := d.log.RestartAt(s.LogStart); err != nil {
		return fmt.Errorf("empty the log: %w", err)
	}
	d.state = s
	d.failed = nil
	d.retry = nil
	return d.checkpoints.Put(false, w.o.checkpointLocked())
}

func (w chunkWriter) Append() error {
	log := w.o.local.log
	had := w.o.local.log.End()
	w.o.copy.notePeer(log, w.copyChunk)
	if len(w.batches) > 0 && w.noRoom == nil {
		if _, err := log.Append(w.batches, persistence.AppendOptions{CheckCRC: true}); err != nil {
			return err
		}
		w.o.local.state.LogEnd = log.End() // a restart resumes the copy at the checkpointed log end
		w.o.markDirtyLocked()
	}
	if start := min(w.state.LogStart, log.End()); start > log.LogStart() {
		if err := w.o.quarantineBeforeRepairLocked(w.state, min(start, had)); err != nil {
			return err
		}
		if err := log.RaiseLogStart(start); err != nil {
			return fmt.Errorf("raise the log start: %w", err)
		}
	}
	if len(w.batches) == 0 && w.noRoom == nil && had < w.state.LogEnd {
		return fmt.Errorf("the peer returned no data at offset %d, although its log ends at %d", had, w.state.LogEnd)
	}
	return w.noRoom
}

func (w chunkWriter) Adopt(s journal.State) {
	w.o.local.state = s
	w.o.local.truncations = w.truncations
}

// readChunk serves a peer's copy request. It waits until this node has applied the journal up to
// sequence, and returns the replica's state and the batches from offset on. The chunk has no
// batches if offset is outside the log.
func (o *replicatedOrderer) readChunk(ctx context.Context, offset int64, sequence uint64) (copyChunk, error) {
	if err := o.rep.WaitApplied(ctx, o.local.key, sequence); err != nil {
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
	if p.batches, err = persistence.ReadBatches(log, offset, o.rep.opts.copyBytes, p.state.LogEnd); err != nil {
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
	if o.catchUp.Blank() {
		return copyChunk{}, errBlank
	}
	if err := o.checkUsableLocked(); err != nil {
		return copyChunk{}, err
	}
	if o.catchUp.State() == catchup.Unannounced {
		return copyChunk{}, fmt.Errorf("%s has no baseline in the journal yet: %w", o.local.key, messages.ErrNotLeader)
	}
	state := o.local.state
	state.LogStart = max(state.LogStart, o.local.log.LogStart())
	at := journal.At(o.shard().Applied()+1, 0) - 1
	return copyChunk{
		from:        o.rep.opts.Node,
		position:    max(at, state.Sequence),
		state:       state,
		truncations: o.local.truncations,
		purged:      o.local.log.PurgedTo(),
	}, nil
}
