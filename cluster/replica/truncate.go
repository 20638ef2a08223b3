package replica

import (
	"context"
	"fmt"
	"hash/fnv"
	"slices"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// planTruncation computes what op will remove. The result is used only to report a truncation that
// a crash has interrupted.
func (d *applier) planTruncation(op journal.Operation) persistence.Truncation {
	at := op.Offset
	if op.Kind == journal.OpRestartAt {
		at = d.log.LogStart()
	}
	plan, err := d.log.PlanTruncation(at)
	if err != nil { // the log is unreadable, so use the offset range as an upper bound
		plan = persistence.Truncation{Records: max(0, d.log.End()-max(at, d.log.LogStart()))}
	}
	plan.From, plan.To = op.Offset, d.log.End()
	return plan
}

// addTruncation adds what op removes to the totals. Like the mirror, it leaves out the copy that a reversal replaces.
// That would otherwise look like an unreported truncation after a restart.
func addTruncation(
	totals checkpoint.Truncations, op journal.Operation, t persistence.Truncation,
) checkpoint.Truncations {
	if decodeRemoval(op.Reason).Reason == messages.RemovalReversal {
		return totals
	}
	return totals.Plus(t)
}

// truncationReport tells the mirror, without blocking, how much was truncated from the log.
type truncationReport struct {
	// Totals from the checkpoint; nil if nothing had been truncated.
	truncationsAtOpen atomic.Pointer[checkpoint.Truncations]
	// Totals stored by the mirror coordinator; merged into the local totals at the next truncation.
	truncationsStored  atomic.Pointer[checkpoint.Truncations]
	hasTruncations     atomic.Bool
	truncatedSinceOpen atomic.Bool
}

// resetReport starts over from the given totals.
func (t *truncationReport) resetReport(totals checkpoint.Truncations) {
	t.truncationsAtOpen.Store(nil)
	if totals.To > 0 {
		t.truncationsAtOpen.Store(new(totals))
	}
	t.truncationsStored.Store(nil)
	t.hasTruncations.Store(totals.To > 0)
}

func mirrorHash(mirror string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(mirror))
	return h.Sum64()
}

// ReconcileTruncations compares the local totals of truncated records with those stored by the
// mirror coordinator. It returns the difference: truncations that an earlier process performed but
// did not report before it crashed. It does not block. For a partition that is new to the mirror,
// call ResetTruncations instead.
func (t *truncationReport) ReconcileTruncations(
	mirror string, stored persistence.Truncation,
) (missing persistence.Truncation) {
	hash := mirrorHash(mirror)
	t.truncationsStored.Store(&checkpoint.Truncations{Mirror: hash, Truncation: stored})
	c := t.truncationsAtOpen.Load()
	isSameMirror := c != nil && c.Mirror == hash
	if !isSameMirror || (c.Records <= stored.Records && c.Bytes <= stored.Bytes) {
		return persistence.Truncation{}
	}
	return persistence.Truncation{
		From:    c.From,
		To:      c.To,
		Records: max(0, c.Records-stored.Records),
		Bytes:   max(0, c.Bytes-stored.Bytes),
	}
}

// GapAtOpen returns the offsets [from, to) that were skipped before the replica was opened, when
// RestartAt moved the log beyond its end. The previous process may have crashed before it reported
// that gap. ok is false if there is no such gap or the log was truncated since. It does not block.
func (t *truncationReport) GapAtOpen(mirror string) (from, to int64, ok bool) {
	c := t.truncationsAtOpen.Load()
	if c == nil || t.truncatedSinceOpen.Load() || c.Mirror != mirrorHash(mirror) || c.From <= c.To {
		return 0, 0, false
	}
	return c.To, c.From, true
}

// TakeRetriedTruncations returns and clears the truncations that failed on a full disk and were
// completed later. Their original callers saw only the error.
func (r *Replica) TakeRetriedTruncations() (retried persistence.Truncation) {
	r.lock()
	defer r.mu.Unlock()
	r.order.withLog(func(d *applier, _ bool) {
		retried = d.retried
		d.retried = persistence.Truncation{}
	})
	return retried
}

// hasRetriedLocked reports whether a truncation that failed earlier has since been completed.
func (r *Replica) hasRetriedLocked() (retried bool) {
	r.order.withLog(func(d *applier, _ bool) { retried = d.retried != persistence.Truncation{} })
	return retried
}

// HasTruncations reports whether the log has been truncated since the partition joined its mirror,
// that is, since ResetTruncations. It does not block.
func (t *truncationReport) HasTruncations() bool { return t.hasTruncations.Load() }

// ResetTruncations zeroes the totals of truncated records when the partition joins a mirror. The
// caller must not store the partition's first mirror state until this call has returned.
func (r *Replica) ResetTruncations(_ context.Context, mirror string) error {
	r.lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return fmt.Errorf("reset truncation totals of %s: replica is closed: %w", r.tp, messages.ErrNotLeader)
	}
	if err := r.order.resetTruncations(mirrorHash(mirror)); err != nil {
		return fmt.Errorf("reset truncation totals of %s: %w", r.tp, err)
	}
	r.resetReport(checkpoint.Truncations{})
	return nil
}

// mergeTruncations raises the totals of truncated records to those that the mirror coordinator has
// stored. If the local totals were counted for a different mirror, it replaces them.
func (d *applier) mergeTruncations(stored checkpoint.Truncations) {
	if d.truncations.Mirror != stored.Mirror {
		d.truncations = stored
		return
	}
	if d.truncations.To == 0 {
		d.truncations.From = stored.From
		d.truncations.To = stored.To
	}
	d.truncations.Records = max(d.truncations.Records, stored.Records)
	d.truncations.Bytes = max(d.truncations.Bytes, stored.Bytes)
}

// Truncate durably removes the records at and above the given offset. It removes whole batches, so
// the new log end may be lower. Every replica quarantines the records with the given reason. A
// truncation that has started completes even across a crash. Truncate returns ErrWritable if the
// partition accepts client writes.
func (r *Replica) Truncate(ctx context.Context, offset int64, why messages.Removal) (persistence.Truncation, error) {
	r.lock()
	done, err := r.truncateLocked(ctx, journal.OpTruncate, r.batchBoundary(offset), why)
	r.mu.Unlock()
	r.notifyWatchers()
	return done.Truncation, err
}

// RestartAt removes all records and continues with an empty log at offset, for example when the
// source's retention has overtaken the mirror. It returns the new generation to pass to
// AppendMirrorAt. Otherwise it behaves like Truncate.
func (r *Replica) RestartAt(
	ctx context.Context, offset int64, why messages.Removal,
) (persistence.Truncation, int64, error) {
	r.lock()
	done, err := r.truncateLocked(ctx, journal.OpRestartAt, offset, why)
	r.mu.Unlock()
	r.notifyWatchers()
	return done.Truncation, done.State.Generation, err
}

func (r *Replica) truncateLocked(
	ctx context.Context, kind journal.OpKind, offset int64, why messages.Removal,
) (Applied, error) {
	s := r.order.State()
	if s.Mode == messages.ModeWritable {
		return Applied{}, fmt.Errorf("%s of %s to %d: %w", kind, r.tp, offset, ErrWritable)
	}
	if stored := r.truncationsStored.Swap(nil); stored != nil {
		r.order.withLog(func(d *applier, _ bool) { d.mergeTruncations(*stored) })
	}
	done, err := r.proposeLocked(ctx, journal.Operation{
		Kind:       kind,
		Generation: s.Generation,
		Base:       s.LogEnd,
		Offset:     offset,
		Reason:     encodeRemoval(why),
	})
	r.order.withLog(func(d *applier, _ bool) { r.hasTruncations.Store(d.truncations.To > 0) })
	r.truncatedSinceOpen.Store(true)
	if err == nil && done.State.TruncatedAt != s.TruncatedAt {
		cuts := r.Cuts()
		r.cuts.Store(new(append(slices.Clone(cuts[max(0, len(cuts)-cutsMax+1):]), persistence.Cut{
			Before: s.TruncatedAt,
			After:  done.State.TruncatedAt,
			Offset: offset,
		})))
	}
	c := done.Truncation
	logChanged := c.Records > 0 || c.Bytes > 0 || c.From != c.To
	if err == nil && logChanged {
		r.logger.Info("truncated or reset the partition log", zap.Stringer("op", kind), zap.Stringer("reason", why),
			zap.String(messages.FieldTopic, r.tp.Topic), zap.Int32(messages.FieldPartition, r.tp.Partition),
			zap.Int64("old_end", c.To), zap.Int64("new_end", c.From), zap.Int64("removed_records", c.Records),
			zap.Int64("removed_bytes", c.Bytes))
	}
	return done, err
}

// cutsMax is how many truncations a replica remembers.
const cutsMax = 16

// Cuts returns the latest truncations that this replica has made as the leader, oldest first. The result must not be
// modified.
func (r *Replica) Cuts() []persistence.Cut {
	if cuts := r.cuts.Load(); cuts != nil {
		return *cuts
	}
	return nil
}

// batchBoundary returns the offset at which the log would end after a truncation to the given
// offset. The leader proposes this value so that all replicas end at the same offset. If the log
// is unreadable, the argument is returned unchanged.
func (r *Replica) batchBoundary(offset int64) int64 {
	plan, err := r.log.PlanTruncation(offset)
	if err != nil || plan.From == plan.To {
		return offset
	}
	return plan.From
}
