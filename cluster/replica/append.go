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

// AppendClient appends a producer's batches after checking their sequence numbers. It writes the
// offsets, the leader epoch and, with LogAppendTime, the timestamp into batches in place. The
// caller must have validated CRCs, sizes and records.
//
// A *persistence.DuplicateError means that the batch was already appended, at the offsets given in
// the error. Besides the errors listed on [Replica], AppendClient returns producer errors such as
// persistence.ErrOutOfOrderSequence, messages.ErrUnknownLeaderEpoch if the client's leader epoch is
// newer, and messages.ErrInvalidRequest.
func (r *Replica) AppendClient(ctx context.Context, batches []byte, opts persistence.ClientAppend) (persistence.AppendInfo, error) {
	route, err := r.admitAppend(ctx, batches, disk.ProduceReserve)
	if err != nil {
		return persistence.AppendInfo{}, err
	}
	r.mu.Lock()
	info, err := r.retryAtLogEndLocked(func() (persistence.AppendInfo, error) { return r.appendClientLocked(ctx, batches, opts, route) })
	r.mu.Unlock()
	if err == nil {
		r.notifyWatchers()
	}
	return info, err
}

// ConfirmFence returns nil once producers can add no more records to the log. That requires this node
// to be the leader and the topic to have the config mirror.write.fence. It waits for the append in
// progress and invalidates earlier appends that timed out but may still be in the journal.
func (r *Replica) ConfirmFence(ctx context.Context) error {
	defer r.notifyWatchers()
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.order.State()
	if err := r.checkLeader(s); err != nil {
		return err
	}
	if !r.fenced.Load() {
		return fmt.Errorf("%s is not fenced: %w", r.tp, messages.ErrInvalidRequest)
	}
	_, err := r.proposeLocked(ctx, journal.Operation{Kind: journal.OpClaim, Epoch: s.Epoch, Node: r.node})
	return err
}

// retryAtLogEndLocked retries an append with new offsets if the log end has moved. That happens
// when an earlier append timed out but the journal still delivered it.
func (r *Replica) retryAtLogEndLocked(try func() (persistence.AppendInfo, error)) (info persistence.AppendInfo, err error) {
	for range 8 {
		if info, err = try(); !errors.Is(err, ErrNotLogEnd) {
			return info, err
		}
	}
	return info, fmt.Errorf("%w: %w", messages.ErrNotLeader, err)
}

func (r *Replica) appendClientLocked(ctx context.Context, batches []byte, opts persistence.ClientAppend, route disk.Route) (persistence.AppendInfo, error) {
	s := r.order.State()
	if err := r.checkLeader(s); err != nil {
		return persistence.AppendInfo{}, err
	}
	if opts.LeaderEpoch != messages.NoEpoch && opts.LeaderEpoch != s.Epoch {
		why := messages.ErrFencedLeaderEpoch
		if opts.LeaderEpoch > s.Epoch {
			why = messages.ErrUnknownLeaderEpoch
		}
		return persistence.AppendInfo{}, fmt.Errorf("append to %s under epoch %d, leader epoch is %d: %w", r.tp, opts.LeaderEpoch, s.Epoch, why)
	}
	if r.gate.Load() != gateAdmit || s.Mode != messages.ModeWritable {
		return persistence.AppendInfo{}, fmt.Errorf("append to %s, which is read-only (%s): %w", r.tp, s.Mode, messages.ErrReadOnlyTopic)
	}
	if r.fenced.Load() {
		return persistence.AppendInfo{}, fmt.Errorf("append to %s, which is fenced: %w", r.tp, messages.ErrReadOnlyTopic)
	}
	if err := r.checkEpochMonotonic(s); err != nil {
		return persistence.AppendInfo{}, err
	}
	end := s.LogEnd
	count := 0
	err := eachBatch(batches, func(h batch.Header, b []byte) error {
		if err := r.checkClientBatch(h, count, len(b) == len(batches)); err != nil {
			return err
		}
		count++
		if h.ProducerID >= 0 {
			if err := r.log.CheckProducer(h); err != nil {
				return err
			}
		}
		if h.IsTransactional() {
			if err := r.checkTxn(h, opts.Txn); err != nil {
				return err
			}
		}
		batch.SetOffsetAndEpoch(b, end, s.Epoch)
		if opts.LogAppendTime {
			batch.SetLogAppendTime(b, opts.NowMillis)
		}
		end += int64(h.LastOffsetDelta) + 1
		return nil
	})
	if err != nil {
		return persistence.AppendInfo{}, fmt.Errorf("append to %s: %w", r.tp, err)
	}
	op := journal.Operation{Kind: journal.OpAppend, Generation: s.Generation, Class: messages.ClassClient, Base: s.LogEnd, End: end, Batches: batches}
	done, err := r.replicateLocked(ctx, op, opts.MinReplicas, route)
	return done.Append, err
}

// checkClientBatch rejects batches that would corrupt the log's offsets or producer state.
func (r *Replica) checkClientBatch(h batch.Header, before int, only bool) error {
	switch {
	case h.IsControl():
		return fmt.Errorf("clients cannot write control batches: %w", messages.ErrInvalidRequest)
	case h.Records != h.LastOffsetDelta+1:
		return fmt.Errorf("batch of %d records with last offset delta %d: %w", h.Records, h.LastOffsetDelta, messages.ErrInvalidRequest)
	case h.ProducerID >= 0 && (before > 0 || !only):
		// The sequence check sees only the log, not earlier batches of the same request, so it
		// cannot validate several batches.
		return fmt.Errorf("an idempotent batch must be the only batch for its partition: %w", messages.ErrInvalidRequest)
	default:
		return nil
	}
}

// AppendMirror appends batches from the source cluster unchanged. base is the fetch offset and
// must still be the log end, or the error wraps ErrNotLogEnd. The first batch may start above
// base, as on compacted topics. If a batch's epoch exceeds the leader epoch, nothing is appended
// and the error is an *EpochAheadError. The caller validates CRCs.
//
// AppendMirror cannot detect that the batches were fetched before a truncation, so the caller must
// stop fetching before any truncation. AppendMirrorAt has no such requirement.
func (r *Replica) AppendMirror(ctx context.Context, base int64, batches []byte) (persistence.AppendInfo, error) {
	return r.appendMirror(ctx, nil, base, batches)
}

// AppendMirrorAt is like AppendMirror but also takes a fencing token: the value of
// State().Generation from when fetching began. It returns messages.ErrNotLeader if there has been a
// leadership claim, truncation or mode change since.
func (r *Replica) AppendMirrorAt(ctx context.Context, generation, base int64, batches []byte) (persistence.AppendInfo, error) {
	return r.appendMirror(ctx, &generation, base, batches)
}

func (r *Replica) appendMirror(ctx context.Context, generation *int64, base int64, batches []byte) (persistence.AppendInfo, error) {
	end, top := base, messages.NoEpoch
	err := eachBatch(batches, func(h batch.Header, _ []byte) error {
		if h.BaseOffset < end {
			return fmt.Errorf("batch at offset %d, expected %d or more: %w", h.BaseOffset, end, batch.ErrCorrupt)
		}
		end, top = h.LastOffset()+1, max(top, h.LeaderEpoch)
		return nil
	})
	if err != nil {
		return persistence.AppendInfo{}, fmt.Errorf("append to %s: %w", r.tp, err)
	}
	route, err := r.admitAppend(ctx, batches, disk.MirrorReserve)
	if err != nil {
		return persistence.AppendInfo{}, err
	}
	r.mu.Lock()
	s := r.order.State()
	op := journal.Operation{Generation: s.Generation, Class: messages.ClassMirror, Base: base, End: end, Batches: batches}
	if generation != nil {
		op.Generation = *generation
	}
	var info persistence.AppendInfo
	if err = r.checkLeader(s); err == nil && top > s.Epoch {
		err = &EpochAheadError{Partition: r.tp, BatchEpoch: top, Claimed: s.Epoch}
	}
	if err == nil {
		info, err = r.appendLocked(ctx, op, route)
	}
	r.mu.Unlock()
	if err == nil {
		r.notifyWatchers()
	}
	return info, err
}

// AppendInternal appends batches that the broker generates, such as markers and internal topic
// records. It sets offsets and the leader epoch in place and does not check producer sequences. It
// works while client writes are blocked and on a disk that has reached its reserves, but not
// while the partition is mirroring.
func (r *Replica) AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error) {
	r.mu.Lock()
	info, err := r.retryAtLogEndLocked(func() (persistence.AppendInfo, error) { return r.appendInternalLocked(ctx, batches) })
	r.mu.Unlock()
	if err == nil {
		r.notifyWatchers()
	}
	return info, err
}

func (r *Replica) appendInternalLocked(ctx context.Context, batches []byte) (persistence.AppendInfo, error) {
	s := r.order.State()
	if err := r.checkLeader(s); err != nil {
		return persistence.AppendInfo{}, err
	}
	if err := r.checkEpochMonotonic(s); err != nil {
		return persistence.AppendInfo{}, err
	}
	end := s.LogEnd
	err := eachBatch(batches, func(h batch.Header, b []byte) error {
		batch.SetOffsetAndEpoch(b, end, s.Epoch)
		end += int64(h.LastOffsetDelta) + 1
		return nil
	})
	if err != nil {
		return persistence.AppendInfo{}, fmt.Errorf("append to %s: %w", r.tp, err)
	}
	return r.appendLocked(ctx, journal.Operation{Generation: s.Generation, Class: messages.ClassInternal, Base: s.LogEnd, End: end, Batches: batches}, disk.Route{})
}

func (r *Replica) appendLocked(ctx context.Context, op journal.Operation, route disk.Route) (persistence.AppendInfo, error) {
	op.Kind = journal.OpAppend
	done, err := r.replicateLocked(ctx, op, 0, route)
	return done.Append, err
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

// checkEpochMonotonic rejects an append whose leader epoch is below the latest epoch in the log. A
// failover must bump the epoch before it appends.
func (r *Replica) checkEpochMonotonic(s journal.State) error {
	if newest := r.log.LatestEpoch(); newest > s.Epoch {
		return fmt.Errorf("append to %s under epoch %d, the log's newest is %d: %w", r.tp, s.Epoch, newest, messages.ErrFencedLeaderEpoch)
	}
	return nil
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
			return fmt.Errorf("%w: batch at offset %d is incomplete: %d of %d bytes", batch.ErrCorrupt, h.BaseOffset, len(b), h.Size())
		}
		if err := f(h, b[:h.Size()]); err != nil {
			return err
		}
		b = b[h.Size():]
	}
	return nil
}
