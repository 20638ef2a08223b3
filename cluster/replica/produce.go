package replica

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	pool "github.com/libp2p/go-buffer-pool"

	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// groupBytesMax limits the size of the producers' appends that are merged into one operation. Merging
// copies them, and gains nothing for appends that are large by themselves.
const groupBytesMax = 1 << 20

var (
	errNextGroup   = errors.New("the batch must be checked against the log, once the batches before it are there")
	errAllRejected = errors.New("no batch of the group was accepted")
)

// AppendClient appends producers' batches in order after checking their sequence numbers, and sets the
// result of each append. It writes the offsets, the leader epoch and, with LogAppendTime, the timestamp
// into the batches in place. The caller must have validated CRCs, sizes and records.
//
// The appends of one call, and of all calls that have waited for the same earlier append, share an operation
// in the journal (group commit). Each is accepted or rejected as if those before it had been appended first.
//
// A *persistence.DuplicateError means that the batch was already appended, at the offsets given in
// the error. Besides the errors listed on [Replica], the results include producer errors such as
// persistence.ErrOutOfOrderSequence, messages.ErrUnknownLeaderEpoch if the client's leader epoch is
// newer, and messages.ErrInvalidRequest.
func (r *Replica) AppendClient(ctx context.Context, appends ...*persistence.ClientAppend) {
	call := &produceCall{pending: appends}
	call.deadline, _ = ctx.Deadline()
	// A call that needs several operations goes to the back of the queue after each, so that it cannot hold up others.
	for len(call.pending) > 0 {
		r.producing.enter(call)
		if len(call.pending) == 0 {
			return
		}
		group, shared, cancel := r.producing.nextGroup(ctx)
		r.producing.complete(r.appendGroup(shared, group))
		cancel()
		if ctx.Err() != nil {
			for _, a := range call.pending {
				a.Err = fmt.Errorf("append to %s: %w", r.tp, context.Cause(ctx))
			}
			return
		}
	}
}

// appendGroup appends the first n appends of a group in one operation, and sets their results. n is at least 1.
func (r *Replica) appendGroup(ctx context.Context, group []*persistence.ClientAppend) (n int) {
	size := 0
	for _, a := range group {
		size = size + len(a.Batches)
		a.Err = nil
	}
	var buf []byte
	if n = len(group); n > 1 {
		buf = pool.Get(size)
		defer pool.Put(buf)
	}
	route, err := r.admitAppend(ctx, size, disk.ProduceReserve)
	if err == nil {
		_, err = r.appendAtEnd(ctx, copies{replicasMin: group[0].MinReplicas, route: route},
			func(s journal.State) (op journal.Operation, err error) {
				if op, n = r.buildGroup(s, group, buf); op.End == op.Base {
					err = errAllRejected
				}
				return op, err
			})
	}
	for _, a := range group[:n] {
		if a.Err == nil {
			a.Err = err
		}
	}
	return n
}

// buildGroup checks the first n appends of a group, and returns an Append of those that it accepts at the
// end of s. It merges their batches in buf, unless the group has only one append.
func (r *Replica) buildGroup(
	s journal.State, group []*persistence.ClientAppend, buf []byte,
) (op journal.Operation, n int) {
	op = journal.Operation{
		Kind:       journal.OpAppend,
		Generation: s.Generation,
		Class:      messages.ClassClient,
		Base:       s.LogEnd,
		End:        s.LogEnd,
		Batches:    buf[:0],
	}
	latest := map[int64]batch.Header{} // the last accepted batch of each producer
	for i, a := range group {
		s.LogEnd = op.End
		one, err := r.buildClientAppend(s, a, latest)
		if errors.Is(err, errNextGroup) {
			return op, i
		}
		a.Err = err
		if err != nil {
			continue
		}
		a.FirstOffset = one.Base
		op.End = one.End
		if len(group) == 1 {
			op.Batches = a.Batches
		} else {
			op.Batches = append(op.Batches, a.Batches...)
		}
	}
	return op, len(group)
}

// buildClientAppend checks one append of a group and assigns its offsets. It updates latest.
func (r *Replica) buildClientAppend(
	s journal.State, a *persistence.ClientAppend, latest map[int64]batch.Header,
) (journal.Operation, error) {
	if err := r.checkWritable(s, a.LeaderEpoch); err != nil {
		return journal.Operation{}, err
	}
	if r.gate.writeFenced.Load() {
		return journal.Operation{}, fmt.Errorf("append to %s, which is fenced: %w", r.tp, messages.ErrReadOnlyTopic)
	}
	return r.assignOffsets(s, messages.ClassClient, a.Batches, func(h batch.Header, b []byte) error {
		if err := r.checkClientBatch(h, len(b) == len(a.Batches), a.Txn, latest); err != nil {
			return err
		}
		if h.ProducerID >= 0 {
			latest[h.ProducerID] = h
		}
		if a.LogAppendTime {
			batch.SetLogAppendTime(b, a.NowMillis)
		}
		return nil
	})
}

// checkClientBatch rejects batches that would corrupt the log's offsets or producer state.
//
// The log does not have the group's earlier batches yet, of which latest has each producer's last. A batch
// that continues such a batch is valid if that one is. Any other batch of that producer gets errNextGroup.
func (r *Replica) checkClientBatch(
	h batch.Header, only bool, guard *persistence.TxnGuard, latest map[int64]batch.Header,
) error {
	before, inGroup := latest[h.ProducerID]
	switch {
	case h.IsControl():
		return fmt.Errorf("clients cannot write control batches: %w", messages.ErrInvalidRequest)
	case h.Records != h.LastOffsetDelta+1:
		return fmt.Errorf("batch of %d records with last offset delta %d: %w",
			h.Records, h.LastOffsetDelta, messages.ErrInvalidRequest)
	case h.ProducerID >= 0 && !only:
		return fmt.Errorf("an idempotent batch must be the only batch for its partition: %w",
			messages.ErrInvalidRequest)
	case inGroup && continues(before, h):
		return nil
	case inGroup:
		return errNextGroup
	case h.ProducerID >= 0:
		if err := r.log.CheckProducer(h); err != nil {
			return err
		}
	}
	if h.IsTransactional() {
		return r.checkTxn(h, guard)
	}
	return nil
}

// continues reports whether h is the next batch of the same producer epoch and transaction after before.
func continues(before, h batch.Header) bool {
	isNextSequence := before.LastSequence() < math.MaxInt32 && h.BaseSequence == before.LastSequence()+1
	return h.ProducerEpoch == before.ProducerEpoch && h.IsTransactional() == before.IsTransactional() && isNextSequence
}

// produceCall is a call of AppendClient.
type produceCall struct {
	pending  []*persistence.ClientAppend // the appends without a result
	deadline time.Time                   // zero if there is none
	wake     chan struct{}               // nil if the call has never waited
}

// produceQueue holds a partition's calls of AppendClient. The first call makes one operation on behalf of all.
type produceQueue struct {
	mu    sync.Mutex
	calls []*produceCall
}

// enter returns once call is the first in the queue, or other calls have completed all its appends.
func (q *produceQueue) enter(call *produceCall) {
	q.mu.Lock()
	q.calls = append(q.calls, call)
	if len(q.calls) == 1 {
		q.mu.Unlock()
		return
	}
	call.wake = make(chan struct{})
	q.mu.Unlock()
	<-call.wake
}

// nextGroup returns the oldest pending appends that can share an operation, and the context for it. One
// client must not be able to cancel the appends of others, so the context of the first call, ctx, is
// used only if the group has no others. Otherwise the latest deadline applies.
func (q *produceQueue) nextGroup(
	ctx context.Context,
) (group []*persistence.ClientAppend, _ context.Context, cancel func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	size := 0
	deadline := time.Time{}
calls:
	for _, call := range q.calls {
		for _, a := range call.pending {
			if size += len(a.Batches); len(group) > 0 &&
				(size > groupBytesMax || a.MinReplicas != group[0].MinReplicas) {
				break calls
			}
			group = append(group, a)
			if call.deadline.After(deadline) {
				deadline = call.deadline
			}
		}
	}
	if len(group) <= len(q.calls[0].pending) {
		return group, ctx, func() {}
	}
	ctx = context.WithoutCancel(ctx)
	cancel = func() {}
	if !deadline.IsZero() {
		ctx, cancel = context.WithDeadlineCause(ctx, deadline, messages.ErrTimedOut)
	}
	return group, ctx, cancel
}

// complete removes the n oldest pending appends, and the first call. It wakes the other calls that have
// none left, and a call that has become the first.
func (q *produceQueue) complete(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	done := 0
	for _, call := range q.calls {
		taken := min(n, len(call.pending))
		call.pending = call.pending[taken:]
		n = n - taken
		if done > 0 {
			close(call.wake)
		}
		if len(call.pending) > 0 && done > 0 {
			break
		}
		done++
	}
	q.calls = slices.Delete(q.calls, 0, done)
}
