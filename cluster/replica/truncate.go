package replica

import (
	"context"
	"fmt"
	"hash/fnv"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// planTruncation is what op is going to remove. It shows after a crash in the middle of a
// cut; that, and nothing else, depends on it.
func (d *directOrderer) planTruncation(op journal.Operation) persistence.Cut {
	at := op.Offset
	if op.Kind == journal.OpRestartAt {
		at = d.log.LogStart()
	}
	plan, err := d.log.PlanCut(at)
	if err != nil { // damaged: offsets are an upper bound
		plan = persistence.Cut{Records: max(0, d.log.End()-max(at, d.log.LogStart()))}
	}
	plan.From, plan.To = op.Offset, d.log.End()
	return plan
}

// TruncationCount is what was cut from a partition in the life of a mirror.
type TruncationCount struct {
	Mirror uint64 // hash of the mirror's name
	// Cut has sums of records and bytes, and the offsets of the last cut. All zero
	// = none. From > To: the last one was a restart above the log end To, which is
	// no cut but leaves a gap up to From.
	persistence.Cut
}

// plus counts one more cut. One of nothing isn't any, and neither is a restart
// above the log end (fsm counts them alike): of that one only the place is kept,
// until the next cut, so that a crash doesn't hide the gap.
func (c TruncationCount) plus(truncation persistence.Cut) TruncationCount {
	switch {
	case truncation.To == truncation.From, truncation.To == 0:
		return c
	case truncation.To < truncation.From:
		c.From, c.To = truncation.From, truncation.To
		return c
	case c.From > c.To && truncation.Records == 0:
		return c // the restart is corrected to the beginning of a batch
	}
	truncation.Records += c.Records
	truncation.Bytes += c.Bytes
	c.Cut = truncation
	return c
}

func mirrorHash(mirror string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(mirror)) // never fails
	return h.Sum64()
}

// CountCuts says what the mirror's coordinator has stored of the partition's cuts,
// and returns what it hasn't: cuts that an earlier process made, and died before
// it could have them stored. (A count is durable together with its cut.) It takes
// no lock. A partition that has no state yet in the mirror: see ForgetCuts.
func (r *Replica) CountCuts(mirror string, stored persistence.Cut) (missing persistence.Cut) {
	hash := mirrorHash(mirror)
	r.truncationsStored.Store(&TruncationCount{Mirror: hash, Cut: stored})
	c := r.truncationsAtOpen.Load()
	if c == nil || c.Mirror != hash || c.Records <= stored.Records && c.Bytes <= stored.Bytes {
		return persistence.Cut{}
	}
	return persistence.Cut{From: c.From, To: c.To, Records: max(0, c.Records-stored.Records), Bytes: max(0, c.Bytes-stored.Bytes)}
}

// GapAtOpen is where an earlier process restarted the log above its end: offsets
// [from, to) were never copied, which it perhaps died before it could have stored.
// ok is false if there was none, or another cut came after it. It takes no lock.
func (r *Replica) GapAtOpen(mirror string) (from, to int64, ok bool) {
	c := r.truncationsAtOpen.Load()
	if c == nil || r.truncatedSinceOpen.Load() || c.Mirror != mirrorHash(mirror) || c.From <= c.To {
		return 0, 0, false
	}
	return c.To, c.From, true
}

// truncationRetrier is an orderer that repeats a cut which found no room.
type truncationRetrier interface{ retriedTruncations() *persistence.Cut }

func (d *directOrderer) retriedTruncations() *persistence.Cut { return &d.retried }

// TakeFinished returns, once, the cuts that were refused because the disk was full
// and have been finished since; nobody else has heard of them.
func (r *Replica) TakeFinished() persistence.Cut {
	r.mu.Lock()
	defer r.mu.Unlock()
	f, ok := r.order.(truncationRetrier)
	if !ok {
		return persistence.Cut{}
	}
	truncation := *f.retriedTruncations()
	*f.retriedTruncations() = persistence.Cut{}
	return truncation
}

// hasRetriedLocked reports whether there are such cuts. Each has begun a generation.
func (r *Replica) hasRetriedLocked() bool {
	f, ok := r.order.(truncationRetrier)
	return ok && *f.retriedTruncations() != persistence.Cut{}
}

// HasCuts reports whether any cut is counted. It takes no lock.
func (r *Replica) HasCuts() bool { return r.hasTruncations.Load() }

// ForgetCuts begins to count cuts from nothing, for a mirror in which the
// partition has no state yet; it must return before the first one is stored. It
// writes only if there is something to forget.
func (r *Replica) ForgetCuts(_ context.Context, mirror string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return fmt.Errorf("forget cuts of %s: replica is closed: %w", r.tp, messages.ErrNotLeader)
	}
	if err := r.order.resetTruncations(mirrorHash(mirror)); err != nil {
		return fmt.Errorf("forget cuts of %s: %w", r.tp, err)
	}
	r.truncationsAtOpen.Store(nil)
	r.truncationsStored.Store(nil)
	r.hasTruncations.Store(false)
	return nil
}

func (d *directOrderer) truncationCount() TruncationCount { return d.truncations }

func (d *directOrderer) mergeTruncations(stored TruncationCount) {
	if d.truncations.Mirror != stored.Mirror {
		d.truncations = stored
		return
	}
	if d.truncations.To == 0 {
		d.truncations.From, d.truncations.To = stored.From, stored.To
	}
	d.truncations.Records, d.truncations.Bytes = max(d.truncations.Records, stored.Records), max(d.truncations.Bytes, stored.Bytes)
}

func (d *directOrderer) resetTruncations(mirror uint64) error {
	had := d.truncations
	d.truncations = TruncationCount{Mirror: mirror}
	if had.To == 0 {
		return nil
	}
	err := d.failed
	if err == nil {
		err = d.persist(false)
	}
	if err != nil {
		d.truncations = had
	}
	return err
}

// Truncate cuts the log to offset, whole batches only, so the new end may be
// lower; why travels to every replica. The cut is durable before it returns,
// and once begun it is finished, after a crash when the replica is opened
// again. A writable partition wraps ErrWritable: seal it first.
func (r *Replica) Truncate(ctx context.Context, offset int64, why messages.Removal) (persistence.Cut, error) {
	r.mu.Lock()
	done, err := r.truncateLocked(ctx, journal.OpTruncate, r.batchBoundary(offset), why)
	r.mu.Unlock()
	r.notify()
	return done.Cut, err
}

// RestartAt removes everything and goes on empty at offset, because retention
// on the source overtook this copy. Otherwise like Truncate. It returns the
// generation that begins with it, for an append that belongs to the restart.
func (r *Replica) RestartAt(ctx context.Context, offset int64, why messages.Removal) (persistence.Cut, int64, error) {
	r.mu.Lock()
	done, err := r.truncateLocked(ctx, journal.OpRestartAt, offset, why)
	r.mu.Unlock()
	r.notify()
	return done.Cut, done.State.Generation, err
}

func (r *Replica) truncateLocked(ctx context.Context, kind journal.OpKind, offset int64, why messages.Removal) (Applied, error) {
	s := r.order.State()
	if s.Mode == messages.ModeWritable {
		return Applied{}, fmt.Errorf("%s of %s to %d: %w", kind, r.tp, offset, ErrWritable)
	}
	if stored := r.truncationsStored.Swap(nil); stored != nil {
		r.order.mergeTruncations(*stored)
	}
	done, err := r.proposeLocked(ctx, journal.Operation{Kind: kind, Generation: s.Generation, Base: s.LogEnd, Offset: offset, Reason: encodeRemoval(why)})
	r.hasTruncations.Store(r.order.truncationCount().To > 0)
	r.truncatedSinceOpen.Store(true)
	if c := done.Cut; err == nil && (c.Records > 0 || c.Bytes > 0 || c.From != c.To) {
		r.logger.Info("cut the log", zap.Stringer("op", kind), zap.Stringer("reason", why),
			zap.String(messages.FieldTopic, r.tp.Topic), zap.Int32(messages.FieldPartition, r.tp.Partition),
			zap.Int64("from", c.From), zap.Int64("to", c.To), zap.Int64("records", c.Records), zap.Int64("bytes", c.Bytes))
	}
	return done, err
}

// batchBoundary moves a cut down to the end that it leaves, so that the operation
// names that end and every replica comes to the same. A damaged or closed log
// keeps the offset: the log cuts whole batches itself.
func (r *Replica) batchBoundary(offset int64) int64 {
	plan, err := r.log.PlanCut(offset)
	if err != nil || plan.From == plan.To {
		return offset
	}
	return plan.From
}
