package partition

import (
	"context"
	"fmt"
	"time"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// wantsJump reports whether the stop gives the partition an offset jump. It does not if it has only interrupted
// a start, because the log then continues as the previous stop and the clients have left it.
func (w worker) wantsJump() bool {
	t := w.manager.image.Load().Topic(w.tp.Topic)
	return t != nil && t.Stop.OffsetJump && t.Stop.Covers(w.tp.Partition) && w.lag.Snapshot().Progress.StoppedAt == 0
}

// appendJumpAndReset appends the offset jump and MIRROR_PID_RESET, as far as they are needed. The marker always
// follows a jump. Many clients move their position only at a record, and its timestamp keeps retention from
// deleting the jump together with old records.
func (w worker) appendJumpAndReset(ctx context.Context) error {
	state, now := w.replica.State(), w.manager.config.Clock.Now()
	reset := batch.MirrorPIDReset(state.LeaderEpoch, now.UnixMilli(), w.manager.config.Source.SourceClusterID(w.mirror))
	if !w.wantsJump() {
		if !mayHaveProducerState(w.replica.Log()) {
			return nil
		}
		return w.appendControlBatch(ctx, reset)
	}
	jump, err := findJump(w.replica.Log(), state.ModeOffset) // from an earlier attempt
	switch {
	case err != nil:
		return fmt.Errorf("read the end of the log: %w", err)
	case jump.Size() == 0:
		jump = w.lag.Snapshot().Progress.PlanJump(state.End, now)
		err = w.appendControlBatch(ctx, append(batch.OffsetJump(jump.From, jump.To-1, state.LeaderEpoch), reset...))
	case jump.To == state.End:
		err = w.appendControlBatch(ctx, reset)
	}
	if err == nil {
		w.lag.Update(now, func(p *messages.Progress) { p.Jump = jump })
	}
	return err
}

// PlanJump estimates the offset jump of a failover at the given time.
func (h *Handle) PlanJump(now time.Time) messages.OffsetJump {
	p := h.lag.Snapshot().Progress
	if p.StoppedAt != 0 {
		return p.Jump
	}
	p.End = h.replica.State().End
	return p.PlanJump(p.End, now)
}

// findJump returns the offset jump that follows the markers from offset sealed on, if there is one.
func findJump(log persistence.Log, sealed int64) (messages.OffsetJump, error) {
	for offset := max(sealed, log.LogStart()); offset < log.End(); {
		b, err := persistence.ReadBatches(log, offset, 1, log.End())
		if err != nil || len(b) == 0 {
			return messages.OffsetJump{}, err
		}
		h, err := batch.ParseHeader(b)
		switch {
		case err != nil:
			return messages.OffsetJump{}, err
		case h.IsOffsetJump():
			return messages.OffsetJump{From: h.BaseOffset, To: h.LastOffset() + 1}, nil
		case !h.IsControl():
			return messages.OffsetJump{}, nil
		}
		offset = h.LastOffset() + 1
	}
	return messages.OffsetJump{}, nil
}
