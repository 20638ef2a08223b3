package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// copier asks the other nodes for the log of a partition.
type copier interface {
	// Copy returns whole batches of the partition from an offset on, at most about a
	// MiB, with the state that they belong to, from a replica that has applied its
	// shard up to sequence. Without such a replica the error wraps ErrNoReplica.
	Copy(ctx context.Context, key messages.PartitionKey, offset int64, sequence uint64) (copyChunk, error)
}

// copyChunk is a part of another replica's log.
type copyChunk struct {
	from        messages.NodeID
	position    int64 // everything up to it is in the state
	state       journal.State
	truncations TruncationCount
	purged      int64  // below it, tombstones and markers may be gone, see [persistence.Log]
	batches     []byte // from the offset on; empty at the end
}

// copyBytesMax is about what one piece carries.
const copyBytesMax = 1 << 20

// repairJob is a replica that is behind.
type repairJob struct {
	replica *replicatedOrderer
	wait    time.Duration // before it is tried
	began   time.Time
}

// scheduleRepair has a replica that is behind brought up to date, once however often it
// is asked for.
func (rep *Journal) scheduleRepair(o *replicatedOrderer) {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	if rep.closed || rep.repairs[o] != nil {
		return
	}
	job := &repairJob{replica: o, began: rep.clock.Now()}
	rep.repairs[o] = job
	rep.queueLocked(job)
}

func (rep *Journal) queueLocked(job *repairJob) {
	rep.repairable = append(rep.repairable, job)
	rep.wakeRepairer()
}

func (rep *Journal) wakeRepairer() {
	select {
	case rep.repairWake <- struct{}{}:
	default:
	}
}

// nextRepair takes the oldest job, nil if there is none.
func (rep *Journal) nextRepair() *repairJob {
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

// repairLoop repairs one replica after the other.
func (rep *Journal) repairLoop(ctx context.Context) {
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
			rep.finishRepair(job, err)
		}
	}
}

func (rep *Journal) finishRepair(job *repairJob, err error) {
	gone := job.replica.isClosed()
	rep.mu.Lock()
	if err == nil || gone {
		delete(rep.repairs, job.replica)
		data := rep.data
		rep.mu.Unlock()
		switch {
		case gone:
		case job.replica.isBehind(): // it fell behind again, and was in the list then
			rep.scheduleRepair(job.replica)
		case data != nil:
			data.claimNow(job.replica.local.key.TopicID)
		}
		return
	}
	defer rep.mu.Unlock()
	job.wait = min(max(2*job.wait, rep.opts.RepairRetry), time.Minute)
	level := zap.WarnLevel
	if errors.Is(err, ErrNoReplica) {
		level = zap.ErrorLevel
	}
	rep.log.Log(level, "replica is behind its journal, tried again", zap.Stringer("replica", job.replica.local.key),
		zap.Duration("in", job.wait), zap.Duration("behind for", rep.clock.Now().Sub(job.began)), zap.Error(err))
	rep.clock.AfterFunc(job.wait, func() {
		rep.mu.Lock()
		defer rep.mu.Unlock()
		if !rep.closed {
			rep.queueLocked(job)
		}
	})
}

// isClosed: closed or deleted.
func (s *replicatedOrderer) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}

// repair renews the log if its disk has failed, carries out what was kept, or copies what was missed from another
// replica and goes on from there.
func (s *replicatedOrderer) repair(ctx context.Context, from copier) error {
	if err := s.renew(); err != nil {
		s.releasePinIfCopyable(ctx, from)
		return err
	}
	if ok, err := s.catchUp(); ok || err != nil {
		if err != nil {
			s.releasePinIfCopyable(ctx, from)
		}
		return err
	}
	if ok, err := s.replayStream(ctx); ok || err != nil {
		return err
	}
	for at := s.local.log.End(); ; {
		p, err := from.Copy(ctx, s.local.key, at, s.bufferSequence())
		if errors.Is(err, errAllBlank) && s.startEmpty(errors.Is(err, errOnlyReplica)) {
			return nil
		}
		if err != nil {
			return err
		}
		done, next, err := s.applyChunk(p, at)
		if done {
			s.applied()
		}
		if done || err != nil {
			return err
		}
		at = next
	}
}

// blankLocked: nothing was ever known here of the partition. Its log may have bytes, of
// an earlier life of the topic or of one whose checkpoint is lost: no copy begins with them.
func (s *replicatedOrderer) blankLocked() bool {
	return s.status == missingOperations && s.cause == nil && s.local.state == journal.NewState()
}

// startEmpty begins at nothing, because nobody has anything: the nodes stopped
// between the creation of the topic and its first operation. A node that has had a
// hole in the shard since the topic was created can't tell that from operations that
// everybody missed: it begins only if it has the one replica (sole), whose log is gone
// then. Else it stays behind, for an operator to see.
func (s *replicatedOrderer) startEmpty(sole bool) bool {
	startsEmpty := journal.Newborn(s.local.key, s.shard.Covered(), false)
	s.mu.Lock()
	ok := s.blankLocked() && (startsEmpty || sole && s.local.log.End() == 0)
	if ok && s.local.log.End() > 0 {
		_, err := s.local.log.RestartAt(0)
		ok = err == nil
	}
	if ok {
		s.applyBufferLocked()
		s.markDirtyLocked()
		ok = s.status == inSync
	}
	s.mu.Unlock()
	if ok {
		s.applied()
	}
	return ok
}

// bufferSequence is the shard's sequence from which on every operation is kept.
func (s *replicatedOrderer) bufferSequence() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return journal.SequenceOf(s.bufferAfter)
}

// applyChunk appends a piece, which was asked for from an offset on; at the end of
// their log it takes over their state and carries out what was kept since. done: the
// replica follows again. Else it is to be asked for from next on.
//
// Until it is whole nothing has to be durable: what the checkpoint file says of a replica
// that is behind, or was whole when it fell behind, stays true while bytes are appended.
func (s *replicatedOrderer) applyChunk(p copyChunk, at int64) (done bool, next int64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	log, peer := s.local.log, p.state
	peer.Sequence = max(peer.Sequence, p.position)
	switch {
	case s.closed:
		return false, 0, cluster.ErrClosed
	case s.status == inSync:
		return true, 0, nil
	case !journal.Extends(s.local.state, log.End(), peer) || s.local.failed != nil || s.copy.missesTombstones(log, p):
		if at != p.state.LogStart && p.state.LogStart < p.state.LogEnd {
			return false, p.state.LogStart, nil
		}
		if err := s.beginCopyLocked(p); err != nil {
			return false, 0, err
		}
	case at != log.End():
		return false, log.End(), nil
	}
	s.copy.record(log, p)
	if err := s.appendChunkLocked(p); err != nil {
		return false, 0, err
	}
	if end := log.End(); end < p.state.LogEnd {
		if len(p.batches) == 0 {
			return false, 0, fmt.Errorf("node %d has nothing of %s from %d on, its log ends at %d", p.from, s.local.key, end, p.state.LogEnd)
		}
		return false, end, nil
	} else if end > p.state.LogEnd {
		return false, 0, fmt.Errorf("the log of %s on node %d ends at %d, that of another one at %d already", s.local.key, p.from, p.state.LogEnd, end)
	}
	state, ok := journal.Install(p.state, p.position, s.bufferAfter)
	if !ok {
		return false, log.End(), nil // more was dropped meanwhile: what they have got since is asked for
	}
	state.LogStart = max(state.LogStart, min(log.LogStart(), state.LogEnd))
	s.local.state, s.local.truncations, s.cause = state, p.truncations, nil
	s.origin, s.status, s.pin = originJournal, buffering, unpinned
	s.markDirtyLocked()
	s.applyBufferLocked()
	return s.status == inSync, log.End(), s.cause
}

// beginCopyLocked empties a log that isn't the beginning of the other one. It begins
// with their first batch, which may start below their log start.
func (s *replicatedOrderer) beginCopyLocked(p copyChunk) error {
	start := p.state.LogStart
	if len(p.batches) > 0 {
		h, err := batch.ParseHeader(p.batches)
		if err != nil {
			return fmt.Errorf("copy of %s from node %d: %w", s.local.key, p.from, err)
		}
		start = min(start, h.BaseOffset)
	}
	if err := s.quarantineMissedLocked(p.state, s.local.log.End()); err != nil {
		return err
	}
	// Behind the restart the log is a beginning of theirs, as of the last cut or later.
	begun := s.local.state
	begun.Sequence = max(p.state.CutAt, 1)
	cp := s.local.checkpoint(begun)
	cp.Behind, cp.Pending, cp.PendingOffset = true, journal.OpRestartAt, start
	if err := s.local.checkpoints.Put(true, cp); err != nil {
		return err
	}
	if _, err := s.local.log.RestartAt(start); err != nil {
		return fmt.Errorf("empty the log of %s: %w", s.local.key, err)
	}
	s.local.state, s.local.failed, s.local.retry = begun, nil, nil
	s.status, s.pin, s.cause = missingOperations, unpinned, nil
	return s.local.checkpoints.Put(false, s.checkpointLocked())
}

func (s *replicatedOrderer) appendChunkLocked(p copyChunk) error {
	log, had := s.local.log, s.local.log.End()
	if len(p.batches) > 0 {
		if _, err := log.Append(p.batches, persistence.AppendOptions{CheckCRC: true}); err != nil {
			return fmt.Errorf("append a copy to %s: %w", s.local.key, err)
		}
	}
	if start := min(p.state.LogStart, log.End()); start > log.LogStart() {
		if err := s.quarantineMissedLocked(p.state, min(start, had)); err != nil {
			return err
		}
		if err := log.RaiseLogStart(start); err != nil {
			return fmt.Errorf("raise the log start of %s: %w", s.local.key, err)
		}
	}
	return nil
}

// readChunk is this replica's side of Copy.
func (s *replicatedOrderer) readChunk(ctx context.Context, offset int64, sequence uint64) (copyChunk, error) {
	if err := s.shard.WaitApplied(ctx, sequence); err != nil {
		return copyChunk{}, err
	}
	p, err := s.snapshot()
	if err != nil {
		return p, err
	}
	log := s.local.log
	if offset < max(p.state.LogStart, log.LogStart()) || offset >= p.state.LogEnd {
		return p, nil
	}
	chunk, err := log.Read(offset, s.shard.replicator.opts.copyBytes, p.state.LogEnd, true)
	if err != nil {
		return p, err
	}
	defer chunk.Release()
	if p.batches, err = chunk.ReadAll(); err != nil {
		return p, err
	}
	again, err := s.snapshot()
	if err == nil && again.state.CutAt != p.state.CutAt {
		err = fmt.Errorf("%s was cut: %w", s.local.key, messages.ErrNotLeader)
	}
	return p, err
}

// snapshot is the state and the position up to which it is whole.
func (s *replicatedOrderer) snapshot() (copyChunk, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blankLocked() {
		return copyChunk{}, errBlank
	}
	if err := s.usableLocked(); err != nil {
		return copyChunk{}, err
	}
	if s.origin == originSingleNode {
		return copyChunk{}, fmt.Errorf("%s isn't in the journal yet: %w", s.local.key, messages.ErrNotLeader)
	}
	state := s.local.state
	state.LogStart = max(state.LogStart, s.local.log.LogStart())
	at := journal.At(s.shard.Applied()+1, 0) - 1
	return copyChunk{from: s.shard.replicator.opts.Node, position: max(at, state.Sequence), state: state, truncations: s.local.truncations, purged: s.local.log.PurgedTo()}, nil
}
