package partition

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/fsm"
	"kagami/fsm/cut"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// rollbackReadBytes is the size of one read during a rollback.
const rollbackReadBytes = 1 << 20

var errCompacted = errors.New("compaction has already used the records that would be removed")

// rollback returns a partition to the consistent point during one stop step. It implements cut.Log.
type rollback struct {
	worker
	ctx        context.Context //nolint:containedctx // of the stop step
	plan       cut.Rollback
	at         int64 // the time of the point
	why        messages.Removal
	truncation fsm.Truncation
}

// rollbackFor returns the partition's rollback, or nil if its stop has none. It waits for the decision of the
// mirror's coordinator.
func (w worker) rollbackFor(ctx context.Context) (*rollback, error) {
	t := w.manager.image.Load().Topic(w.tp.Topic)
	if t == nil {
		return nil, nil
	}
	stop := messages.ParseTopicStop(t.Configs[config.MirrorStop])
	if !stop.Consistent {
		return nil, nil
	}
	point, err := w.manager.config.Decision(ctx, w.mirror, t.Name, stop.At)
	entry, ok := point.Of(w.tp, stop.At)
	if !ok {
		return nil, err
	}
	r := &rollback{worker: w, ctx: ctx, at: point[t.Name].At}
	r.plan = cut.Rollback{Partition: entry, Log: r}
	// The detail is unique to the stop, and identifies its quarantine entries after a crash.
	r.why = messages.Removal{Reason: messages.RemovalRollback, Detail: fmt.Sprintf("the failover at %s rolled back to the consistent point of %s", formatMillis(stop.At), formatMillis(r.at))}
	return r, nil
}

func formatMillis(millis int64) string {
	return time.UnixMilli(millis).UTC().Format("2006-01-02T15:04:05.000Z")
}

// tolerate drops an error that no retry can resolve, because a failover must complete.
func (r *rollback) tolerate(err error) error {
	for _, permanent := range []error{errCompacted, persistence.ErrCorrupt, batch.ErrCorrupt, messages.ErrLowDiskSpace, messages.ErrResourceNotFound} {
		if errors.Is(err, permanent) {
			r.manager.config.Log.Error("cannot finish the rollback to the consistent point; exactly-once applications may repeat work, and removed records are in the quarantine",
				zap.String(messages.FieldTopic, r.tp.Topic), zap.Int32(messages.FieldPartition, r.tp.Partition), zap.Error(err))
			return nil
		}
	}
	return err
}

// truncate removes what the point excludes, and widens the partition's window to the point if it had to.
func (r *rollback) truncate() error {
	err := r.tolerate(r.plan.Truncate())
	if _, mirrored, _ := r.Bounds(); err == nil && mirrored < r.lag.Snapshot().Progress.End {
		r.lag.Update(r.manager.config.Clock.Now(), func(p *messages.Progress) {
			p.End, p.CoveredAt, p.CompleteAt = mirrored, min(p.CoveredAt, r.at), min(p.CompleteAt, r.at)
		})
	}
	return err
}

// restorePlain appends the plain records that a rollback has removed, if any. They follow MIRROR_PID_RESET,
// because a handback takes everything before that for the end of the source's transactions.
func (w worker) restorePlain(ctx context.Context) error {
	r, err := w.rollbackFor(ctx)
	if r == nil {
		return err
	}
	return r.tolerate(r.plan.RestorePlain())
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
	if action, _ := fsm.DecideRemoval(r.why.Reason, fsm.RemovalFacts{Compacted: compacted}); action != fsm.RemoveRecords {
		return errCompacted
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

// remove lowers group offsets to end, and then calls f. Mirrored offsets never pass the point, so this
// concerns only groups that read from this cluster, and they must not block the failover.
func (r *rollback) remove(end int64, f func() (persistence.Truncation, error)) error {
	if clamp := r.manager.config.ClampOffsets; clamp != nil {
		if err := clamp(r.ctx, r.tp, end); err != nil {
			r.manager.config.Log.Warn("cannot lower group offsets before a rollback; groups that have read from this cluster may skip records",
				zap.String(messages.FieldTopic, r.tp.Topic), zap.Int32(messages.FieldPartition, r.tp.Partition), zap.Error(err))
		}
	}
	return r.withDiskSlot(r.ctx, func() error {
		truncation, err := f()
		r.truncation = fsm.Truncation(truncation)
		return err
	})
}

// AppendMirrored implements [cut.Log].
func (r *rollback) AppendMirrored(batches []byte) error {
	_, err := r.replica.SetMode(r.ctx, messages.ModeMirroring)
	if s := r.replica.State(); err == nil {
		_, err = r.replica.AppendMirrorAt(r.ctx, s.Generation, s.End, batches)
	}
	if _, failed := r.replica.SetMode(r.ctx, messages.ModeSealed); failed != nil {
		return failed
	}
	return err
}

// Append implements [cut.Log].
func (r *rollback) Append(batches []byte) error { return r.appendControlBatch(r.ctx, batches) }

// BeforeGap implements [cut.Log].
func (r *rollback) BeforeGap(from, end int64) cut.Batches {
	return r.replica.Quarantined(from, func(e messages.QuarantineEntry) bool {
		return e.Reason == messages.RemovalSourceGap && e.StartOffset <= end && end <= e.EndOffset
	})
}

// RolledBack implements [cut.Log].
func (r *rollback) RolledBack() cut.Batches {
	return r.replica.Quarantined(0, func(e messages.QuarantineEntry) bool { return e.Reason == r.why.Reason && e.Detail == r.why.Detail })
}

// commits reports whether an open transaction is part of the point. r may be nil.
func (r *rollback) commits(txn persistence.OpenTransaction) bool {
	return r != nil && txn.FirstOffset < r.plan.End && r.plan.Commits(txn.ProducerID)
}
