package partition

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"go.uber.org/zap"

	"kagami/fsm"
	"kagami/fsm/cut"
	"kagami/fsm/rewind"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/persistence"
)

const (
	rollbackReadBytes = 1 << 20 // the size of one read
	rollbackTries     = 3       // for an error of the disk, which may pass
	// restoreBytesMax limits how much of a log from before a gap is restored, and so how long that takes.
	restoreBytesMax = 1 << 30
)

var (
	errCompacted = errors.New("compaction has already used the records that would be removed")
	errNoEntry   = errors.New("this replica was repaired after the truncation, so only other nodes have the " +
		"removed records in their quarantine")
	errUnreachable = errors.New("neither the log nor the quarantine has the records at the point")
)

// rollback returns a partition to the consistent point during one stop step. It implements cut.Log.
type rollback struct {
	worker
	ctx        context.Context //nolint:containedctx // of the stop step
	plan       cut.Rollback
	at         int64 // the time of the point
	partial    bool  // applications will not be exact
	why        messages.Removal
	truncation fsm.Truncation
	// rewound is nil unless it is a rewind. With strict, it fails rather than missing its point.
	rewound *messages.RestorePartition
	strict  bool
}

// rollbackFor returns the partition's rollback, or nil if its stop has none. It waits for the decision of the
// mirror's coordinator.
func (w worker) rollbackFor(ctx context.Context) (*rollback, error) {
	t := w.manager.image.Load().Topic(w.tp.Topic)
	if t == nil || !t.Stop.Covers(w.tp.Partition) {
		return nil, nil
	}

	stop := t.Stop
	if stop.RewindTo != 0 && !stop.Kept {
		return w.rewindFor(ctx, stop)
	}
	if !stop.Consistent {
		if stop.At == 0 { // the stop was too large to record whether it asked for a rollback
			w.noteMissedPoint()
		}
		return nil, nil
	}

	point, partial, err := w.manager.config.Decision(ctx, w.mirror, t.Name, stop.At)
	entry, ok := point.Of(w.tp, stop.At)
	if !ok {
		if err == nil {
			w.noteMissedPoint()
		}
		return nil, err
	}

	r := &rollback{worker: w, ctx: ctx, at: point[t.Name].At, partial: partial}
	r.plan = cut.Rollback{Partition: entry, Overrun: w.lag.DueStart() > entry.End, Log: r}
	r.why = messages.Removal{Reason: messages.RemovalRollback, Detail: rollbackDetail(stop, r.at)}
	return r, nil
}

// noteMissedPoint makes the failover report a partition that has had transactions but is not rolled back.
func (w worker) noteMissedPoint() {
	w.transactions.begin(w.replica.Log(), w.manager.config.Clock.Now())
	if w.transactions.any() {
		w.notePoint(-1)
	}
}

func (w worker) notePoint(at int64) {
	w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) { p.PointAt = at })
}

// isUnrecoverable reports whether a stop would meet an error again if it were repeated.
func isUnrecoverable(err error) bool {
	return slices.ContainsFunc([]error{
		errCompacted, errUnreachable, errNoEntry, persistence.ErrCorrupt, persistence.ErrStorage, batch.ErrCorrupt,
		messages.ErrLowDiskSpace, messages.ErrResourceNotFound, messages.ErrTooLarge,
	}, func(kind error) bool { return errors.Is(err, kind) })
}

// attempt runs a step of the rollback. A failover must complete, so after an error that retries cannot resolve, it
// only notes that the partition is not at the point.
func (r *rollback) attempt(step func() error) (err error) {
	for try := 1; ; try++ {
		err = step()
		switch {
		case !isUnrecoverable(err):
			return err
		case try < rollbackTries && errors.Is(err, persistence.ErrStorage):
			if r.manager.config.Clock.Sleep(r.ctx, jobRetryDelay) != nil {
				return err
			}
		case r.strict:
			return messages.RewindError(err)
		default:
			r.manager.config.Log.Error("cannot finish the rollback to the consistent point; "+
				"exactly-once applications may repeat work, and removed records are in the quarantine",
				zap.String(messages.FieldTopic, r.tp.Topic),
				zap.Int32(messages.FieldPartition, r.tp.Partition), zap.Error(err))
			r.notePoint(-1)
			return nil
		}
	}
}

// truncate removes what the point excludes.
func (r *rollback) truncate() error {
	r.notePoint(r.at)
	if r.partial {
		r.notePoint(-1)
	}
	_, _, before := r.Bounds()
	undone := int64(-1)
	err := r.attempt(func() error {
		var missed error
		if r.rewound != nil {
			undone, missed = r.checkRewind()
		}
		if missed != nil && r.strict {
			return missed
		}
		err := cmp.Or(r.plan.Truncate(), missed)
		start, mirrored, _ := r.Bounds()
		containsPoint := start <= r.plan.End && r.plan.End <= mirrored
		if err == nil && !containsPoint {
			err = errUnreachable
		}
		return err
	})

	_, mirrored, end := r.Bounds()
	if end < min(before, r.plan.End) { // the log from before a gap was restored only in part
		r.clampOffsets(end)
	}
	if undone < 0 {
		undone = r.countUndone()
	}

	r.lag.Update(r.manager.config.Clock.Now(), func(p *messages.Progress) {
		p.End = min(p.End, mirrored)
		p.CoveredAt = min(p.CoveredAt, r.at)
		if entry, _ := r.replica.Quarantined(0, r.isOwnEntry); entry.ID != "" {
			p.CopiedEnd = entry.EndOffset
			p.RolledBack = undone
		}
	})
	return err
}

// countUndone counts the committed records that this stop has made unreadable, or returns -1. It counts them in the
// quarantine, so that a repeated stop gets the same result and an export has them all.
func (r *rollback) countUndone() int64 {
	_, batches := r.replica.Quarantined(0, r.isOwnEntry)
	// A rollback keeps every record without a transaction.
	tally := rewind.NewTally(messages.RestorePartition{End: r.plan.End, Until: math.MaxInt64, Commit: r.plan.Commit})
	if r.rewound != nil {
		tally = rewind.NewTally(*r.rewound)
	}
	for b, err := range batches {
		if err != nil {
			return -1
		}
		h, _ := batch.ParseHeader(b)
		tally.Add(h, b)
	}
	return tally.Records
}

func (r *rollback) isOwnEntry(e messages.QuarantineEntry) bool {
	return e.Reason == r.why.Reason && e.Detail == r.why.Detail
}

// isLogBeforeGap matches the entry with a log that was quarantined at a gap and reached at least up to end.
func isLogBeforeGap(end int64) func(messages.QuarantineEntry) bool {
	return func(e messages.QuarantineEntry) bool {
		return e.Reason == messages.RemovalSourceGap && e.StartOffset <= end && end <= e.EndOffset
	}
}

// restorePlain appends the plain records that a rollback has removed, if any. They follow MIRROR_PID_RESET,
// because a return takes everything before that for the end of the source's transactions. They also follow the offset
// jump, so that no consumer skips them.
func (w worker) restorePlain(ctx context.Context) error {
	r, err := w.rollbackFor(ctx)
	if r == nil {
		return err
	}
	return r.attempt(r.plan.RestorePlain)
}

// Bounds implements [cut.Log].
func (r *rollback) Bounds() (start, mirrored, end int64) {
	s := r.replica.State()
	return s.LogStart, s.ModeOffset, s.End
}

// Read implements [cut.Log].
func (r *rollback) Read(from, to int64) cut.Batches {
	return func(yield func([]byte, error) bool) {
		for from < to {
			rest, err := persistence.ReadBatches(r.replica.Log(), from, rollbackReadBytes, to)
			if err == nil && len(rest) == 0 {
				return
			}
			for err == nil && len(rest) > 0 {
				var h batch.Header
				var b []byte
				if h, b, rest, err = batch.Next(rest); err == nil && !yield(b, nil) {
					return
				}
				from = h.LastOffset() + 1
			}
			if err != nil {
				yield(nil, err)
				return
			}
		}
	}
}

// Truncate implements [cut.Log].
func (r *rollback) Truncate(offset int64) error {
	compacted := offset > r.replica.State().LogStart && r.replica.TruncationNeedsRecopy(offset)
	action, _ := fsm.DecideRemoval(r.why.Reason, fsm.RemovalFacts{Compacted: compacted})
	if action != fsm.RemoveRecords {
		return errCompacted
	}
	copied, err := bytesCopiedBy(r.replica, r.plan.Stable, offset)
	if err = cmp.Or(err, r.replica.ReserveDisk(r.ctx, copied, false)); err != nil {
		return err
	}
	return r.remove(offset, func() (persistence.Truncation, error) { return r.replica.Truncate(r.ctx, offset, r.why) })
}

// RestartAt implements [cut.Log].
func (r *rollback) RestartAt(offset int64) error {
	return r.remove(r.plan.End, func() (persistence.Truncation, error) {
		truncation, _, err := r.replica.RestartAt(r.ctx, offset, r.why)
		return truncation, err
	})
}

// clampOffsets lowers group offsets to end. Mirrored offsets never pass the point, so this concerns only groups
// that read from this cluster, and they must not block the failover.
func (r *rollback) clampOffsets(end int64) {
	if clamp := r.manager.config.ClampOffsets; clamp != nil {
		if err := clamp(r.ctx, groups.Clamp{Topic: r.tp.Topic, Partition: r.tp.Partition, End: end}); err != nil {
			r.manager.config.Log.Warn("cannot lower group offsets for a rollback; "+
				"groups that have read from this cluster may skip records",
				zap.String(messages.FieldTopic, r.tp.Topic),
				zap.Int32(messages.FieldPartition, r.tp.Partition), zap.Error(err))
		}
	}
}

// remove calls f, which moves the log end to end.
func (r *rollback) remove(end int64, f func() (persistence.Truncation, error)) error {
	r.clampOffsets(end)
	return r.withDiskSlot(r.ctx, func() error {
		truncation, err := f()
		r.truncation = fsm.Truncation(truncation)
		return err
	})
}

// AppendMirrored implements [cut.Log].
func (r *rollback) AppendMirrored(batches []byte) error {
	_, err := r.replica.SetMode(r.ctx, messages.ModeMirroring)
	s := r.replica.State()
	if err == nil {
		_, err = r.replica.AppendMirrorAt(r.ctx, s.Generation, s.End, batches)
	}
	if _, failed := r.replica.SetMode(r.ctx, messages.ModeSealed); failed != nil {
		return failed
	}
	return err
}

// Append implements [cut.Log].
func (r *rollback) Append(batches []byte) error {
	return r.withDiskSlot(r.ctx, func() error { return r.appendControlBatch(r.ctx, batches) })
}

// BeforeGap implements [cut.Log]. It yields nothing if the log is too large to be restored.
func (r *rollback) BeforeGap(from, end int64) cut.Batches {
	entry, batches := r.replica.Quarantined(from, isLogBeforeGap(end))

	// Estimate the size from the share of the entry's offsets that is needed.
	needed := max(0, end-max(from, entry.StartOffset))
	all := max(1, entry.EndOffset-entry.StartOffset)
	bytes := int64(float64(entry.Bytes) * float64(needed) / float64(all))
	if bytes > restoreBytesMax || r.replica.ReserveDisk(r.ctx, bytes, true) != nil {
		return func(func([]byte, error) bool) {}
	}
	return batches
}

// RolledBack implements [cut.Log].
func (r *rollback) RolledBack() cut.Batches {
	entry, batches := r.replica.Quarantined(0, r.isOwnEntry)
	if entry.ID == "" && r.lag.Snapshot().Progress.CopiedEnd > r.replica.State().ModeOffset {
		return func(yield func([]byte, error) bool) { yield(nil, errNoEntry) }
	}
	return batches
}

// commits reports whether an open transaction is part of the point. r may be nil.
func (r *rollback) commits(txn persistence.OpenTransaction) bool {
	return r != nil && txn.FirstOffset < r.plan.End && r.plan.Commits(txn.ProducerID)
}
