package replica

import (
	"context"
	"errors"
	"fmt"

	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// buildAppend validates an append against s, the state after the appends in flight, and returns its
// operation. It is called with Replica.mu held.
type buildAppend func(s journal.State) (journal.Operation, error)

// append is the path of every append. Building and submitting it are serialized, but waiting for the
// journal is not.
func (r *Replica) append(ctx context.Context, c copies, build buildAppend) (persistence.AppendInfo, error) {
	var op journal.Operation
	var release func()
	var result submitted
	r.mu.Lock()
	s := r.order.project(appendsInFlightMax - 1)
	err := r.checkLeader(s)
	if err == nil {
		op, err = build(s)
	}
	if err == nil {
		op, release, err = r.order.stage(ctx, op, c)
	}
	if err == nil {
		result, err = r.submitLocked(ctx, op)
	}
	r.mu.Unlock()
	var done Applied
	if err == nil {
		done, err = r.await(ctx, result)
	}
	if err == nil {
		r.notifyWatchers()
	} else if release != nil {
		release()
	}
	return done.Append, err
}

// appendAtEnd is like append, for batches that get their offsets from this leader. It builds the
// append again if the log end has moved, which happens when an earlier append timed out but the
// journal still delivered it.
func (r *Replica) appendAtEnd(
	ctx context.Context, c copies, build buildAppend,
) (info persistence.AppendInfo, err error) {
	for range 8 {
		if info, err = r.append(ctx, c, build); !errors.Is(err, ErrNotLogEnd) {
			return info, err
		}
	}
	return info, fmt.Errorf("%w: %w", messages.ErrNotLeader, err)
}

// assignOffsets returns an Append of batches at the end of s. It calls check for each batch, and then
// writes the offset and the leader epoch into it. That epoch must not be below the latest in the log,
// so a failover must bump it before it appends.
func (r *Replica) assignOffsets(
	s journal.State, class messages.Class, batches []byte, check func(batch.Header, []byte) error,
) (journal.Operation, error) {
	op := journal.Operation{
		Kind:       journal.OpAppend,
		Generation: s.Generation,
		Class:      class,
		Base:       s.LogEnd,
		End:        s.LogEnd,
		Batches:    batches,
	}
	if newest := r.log.LatestEpoch(); newest > s.Epoch {
		return op, fmt.Errorf("append to %s under epoch %d, the log's newest is %d: %w",
			r.tp, s.Epoch, newest, messages.ErrFencedLeaderEpoch)
	}
	err := eachBatch(batches, func(h batch.Header, b []byte) error {
		if err := check(h, b); err != nil {
			return err
		}
		op.End += h.Hole()
		batch.SetOffsetAndEpoch(b, op.End, s.Epoch)
		op.End += int64(h.LastOffsetDelta) + 1
		return nil
	})
	if err != nil {
		return op, fmt.Errorf("append to %s: %w", r.tp, err)
	}
	return op, nil
}

// ConfirmWriteFence returns nil once producers can add no more records to the log. That requires this node
// to be the leader and the topic to have the config mirror.write.fence. It waits for the append in
// progress and invalidates earlier appends that timed out but may still be in the journal.
func (r *Replica) ConfirmWriteFence(ctx context.Context) error {
	defer r.notifyWatchers()
	r.lock()
	defer r.mu.Unlock()
	s := r.order.State()
	if err := r.checkLeader(s); err != nil {
		return err
	}
	if !r.gate.writeFenced.Load() {
		return fmt.Errorf("%s is not fenced: %w", r.tp, messages.ErrInvalidRequest)
	}
	_, err := r.proposeLocked(ctx, journal.Operation{Kind: journal.OpClaim, Epoch: s.Epoch, Node: r.node})
	return err
}

// checkWritable rejects a client's write to a read-only partition, or under a leader epoch that is
// neither the current one nor NoEpoch.
func (r *Replica) checkWritable(s journal.State, epoch int32) error {
	if epoch != messages.NoEpoch && epoch != s.Epoch {
		why := messages.ErrFencedLeaderEpoch
		if epoch > s.Epoch {
			why = messages.ErrUnknownLeaderEpoch
		}
		return fmt.Errorf("append to %s under epoch %d, leader epoch is %d: %w", r.tp, epoch, s.Epoch, why)
	}
	if !r.gate.admits() || s.Mode != messages.ModeWritable {
		return fmt.Errorf("append to %s, which is read-only (%s): %w", r.tp, s.Mode, messages.ErrReadOnlyTopic)
	}
	return nil
}

// AppendMirrorAt appends batches from the source cluster unchanged. base is the fetch offset and
// must still be the log end, or the error wraps ErrNotLogEnd. The first batch may start above
// base, as on compacted topics. If a batch's epoch exceeds the leader epoch, nothing is appended
// and the error is an *EpochAheadError. The caller validates CRCs.
//
// generation is the value of State().Generation from when fetching began. The error wraps
// messages.ErrNotLeader if there has been a leadership claim, truncation or mode change since.
func (r *Replica) AppendMirrorAt(
	ctx context.Context, generation, base int64, batches []byte,
) (persistence.AppendInfo, error) {
	end := base
	top := messages.NoEpoch
	err := eachBatch(batches, func(h batch.Header, _ []byte) error {
		if h.BaseOffset < end {
			return fmt.Errorf("batch at offset %d, expected %d or more: %w", h.BaseOffset, end, batch.ErrCorrupt)
		}
		end = h.LastOffset() + 1
		top = max(top, h.LeaderEpoch)
		return nil
	})
	if err != nil {
		return persistence.AppendInfo{}, fmt.Errorf("append to %s: %w", r.tp, err)
	}
	route, err := r.admitAppend(ctx, len(batches), disk.MirrorReserve)
	if err != nil {
		return persistence.AppendInfo{}, err
	}
	return r.append(ctx, copies{route: route}, func(s journal.State) (journal.Operation, error) {
		op := journal.Operation{
			Kind:       journal.OpAppend,
			Generation: generation,
			Class:      messages.ClassMirror,
			Base:       base,
			End:        end,
			Batches:    batches,
		}
		if top > s.Epoch {
			return op, &EpochAheadError{Partition: r.tp, BatchEpoch: top, Claimed: s.Epoch}
		}
		return op, nil
	})
}

// AppendInternal appends batches that the broker generates, such as markers and internal topic
// records. It sets offsets and the leader epoch in place and does not check producer sequences. It
// works while client writes are blocked and on a disk that has reached its reserves, but not
// while the partition is mirroring.
func (r *Replica) AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error) {
	return r.appendAtEnd(ctx, copies{}, func(s journal.State) (journal.Operation, error) {
		return r.assignOffsets(s, messages.ClassInternal, batches, func(batch.Header, []byte) error { return nil })
	})
}

func (r *Replica) checkLeader(s journal.State) error {
	if !r.isLeader(s) {
		return fmt.Errorf("append to %s, which node %d has not claimed: %w", r.tp, r.node, messages.ErrNotLeader)
	}
	return nil
}

func (r *Replica) isLeader(s journal.State) bool {
	return !r.closed.Load() && r.claimed.Load() && s.Node == r.node && r.order.ready()
}

// eachBatch calls f for each batch in b. It returns batch.ErrCorrupt if the last batch is cut
// short.
func eachBatch(b []byte, f func(h batch.Header, b []byte) error) error {
	if len(b) == 0 {
		return fmt.Errorf("no batch: %w", messages.ErrInvalidRequest)
	}
	for len(b) > 0 {
		h, err := batch.ParseHeader(b)
		if err != nil {
			return err
		}
		if h.Size() > len(b) {
			return fmt.Errorf("%w: batch at offset %d is incomplete: %d of %d bytes",
				batch.ErrCorrupt, h.BaseOffset, len(b), h.Size())
		}
		if err := f(h, b[:h.Size()]); err != nil {
			return err
		}
		b = b[h.Size():]
	}
	return nil
}
