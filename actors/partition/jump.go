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
	return t != nil && t.Stop.OffsetJump && w.lag.Snapshot().Progress.StoppedAt == 0
}

// appendResetAndJump appends MIRROR_PID_RESET and the offset jump, as far as they are needed. The jump comes last,
// because a handback looks for the marker only among the control batches with which a leader epoch begins.
func (w worker) appendResetAndJump(ctx context.Context) error {
	state, now := w.replica.State(), w.manager.config.Clock.Now()
	var jump messages.OffsetJump
	if w.wantsJump() {
		var err error
		if jump, err = findJump(w.replica.Log(), state.ModeOffset); err != nil {
			return fmt.Errorf("read the end of the log: %w", err)
		}
		if jump.Size() > 0 { // from an earlier attempt
			w.noteJump(jump)
			return nil
		}
	}
	var batches []byte
	from := state.End
	if mayHaveProducerState(w.replica.Log()) {
		batches = batch.MirrorPIDReset(state.LeaderEpoch, now.UnixMilli(), w.manager.config.Source.SourceClusterID(w.mirror))
		from++
	}
	if w.wantsJump() {
		jump = w.lag.Snapshot().Progress.PlanJump(from, now)
		batches = append(batches, batch.Filler(jump.From, jump.To-1, state.LeaderEpoch, -1)...)
	}
	if len(batches) == 0 {
		return nil
	}
	err := w.appendControlBatch(ctx, batches)
	if err == nil && jump.Size() > 0 {
		w.noteJump(jump)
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

func (w worker) noteJump(jump messages.OffsetJump) {
	w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) { p.Jump = jump })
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
		case h.IsFiller():
			return messages.OffsetJump{From: h.BaseOffset, To: h.LastOffset() + 1}, nil
		case !h.IsControl():
			return messages.OffsetJump{}, nil
		}
		offset = h.LastOffset() + 1
	}
	return messages.OffsetJump{}, nil
}
