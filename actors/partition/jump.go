package partition

// This file has the end of a stop: the offset jump, MIRROR_PID_RESET, and the move of the groups past them.

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/messages/jumps"
	"kagami/persistence"
)

// trailingBatchesMax limits the search for the last data record before a stop. Groups before that many markers are not
// moved.
const trailingBatchesMax = 1000

// currentStop returns the description of the stop, or the zero value if the partition was added after it.
func (w worker) currentStop() messages.TopicStop {
	if t := w.manager.image.Load().Topic(w.tp.Topic); t != nil && t.Stop.Covers(w.tp.Partition) {
		return t.Stop
	}
	return messages.TopicStop{}
}

// wantsJump reports whether the stop gives the partition an offset jump. A failover does so even if it has only
// interrupted a start, because the clients may have moved to the source since the previous stop. Any stop makes one if
// new records would otherwise get the offsets of a replaced log.
func (w worker) wantsJump() bool {
	p := w.lag.Snapshot().Progress
	wouldReuseOffsets := w.replica.State().ModeOffset < p.Replacement.HeldEnd
	return w.currentStop().OffsetJump || wouldReuseOffsets
}

// keepsProducers reports whether the source's producers can continue without MIRROR_PID_RESET, on which some consumers
// fail. After a switchover the log has all of their batches, so their sequence numbers are still right.
func (w worker) keepsProducers() bool {
	if !w.currentStop().Switchover || w.lag.Snapshot().Progress.Lag() != 0 {
		return false
	}
	w.transactions.begin(w.replica.Log(), w.manager.config.Clock.Now())
	return !w.transactions.any() && !hasTransactionalProducers(w.replica.Log())
}

// appendJumpAndReset appends the offset jump and MIRROR_PID_RESET, as far as they are needed and an earlier attempt has
// not. The caller holds a disk slot.
func (w worker) appendJumpAndReset(ctx context.Context) error {
	log := w.replica.Log()
	sourceID := w.manager.config.Source.SourceClusterID(w.mirror)
	// The empty batch of a jump lacks its marker after a torn write, or if the source was lost between the two.
	if last, _ := headerAt(log, log.End()-1); last.BeginsJump() {
		reset := batch.MirrorPIDReset(last.LeaderEpoch, last.MaxTimestamp, sourceID)
		if err := w.appendControlBatch(ctx, reset); err != nil {
			return err
		}
	}

	state := w.replica.State()
	now := w.manager.config.Clock.Now()
	if !w.wantsJump() {
		if w.keepsProducers() || !mayHaveProducerState(log) {
			return nil
		}
		return w.appendControlBatch(ctx, batch.MirrorPIDReset(state.LeaderEpoch, now.UnixMilli(), sourceID))
	}

	marker, err := findMarker(log, state.ModeOffset)
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}

	jump := messages.OffsetJump{From: marker.BaseOffset - marker.Hole() - 1, To: marker.BaseOffset + 1}
	if marker.Hole() == 0 {
		jump = w.lag.Snapshot().Progress.PlanJump(state.End, now)
		batches := batch.OffsetJump(jump.From, jump.To, state.LeaderEpoch, now.UnixMilli(), sourceID)
		if err := w.appendControlBatch(ctx, batches); err != nil {
			return err
		}
	}
	w.lag.Update(now, func(p *messages.Progress) {
		p.Jump = jump
		if p.StoppedAt != 0 && p.LocalWritesFrom == jump.From { // no client has written here since the previous stop
			p.LocalWritesFrom = jump.To
		}
	})
	return nil
}

// PlanJump estimates the offset jump of a failover at the given time.
func (h *Handle) PlanJump(now time.Time) messages.OffsetJump {
	p := h.lag.Snapshot().Progress
	p.End = h.Health(now).stopEnd
	return p.PlanJump(p.End, now)
}

// moveGroups moves the groups that have no record left to read past a failover's MIRROR_PID_RESET. They would otherwise
// show the jump as lag, and some clients would deliver the marker as a record. A failure is only recorded.
func (w worker) moveGroups(ctx context.Context) {
	stop := w.currentStop()
	log := w.replica.Log()
	sealed := w.replica.State().ModeOffset
	if !stop.Failover || w.manager.config.SkipMarkers == nil {
		return
	}

	// These reads take no disk slot. They directly follow the marker's append, which had one, and the segment file
	// could be closed again while they waited for another.
	marker, err := findMarker(log, sealed)
	if err == nil && marker.IsControl() {
		err = w.manager.config.SkipMarkers(ctx, groups.MarkerRange{
			TopicPartition: w.tp,
			From:           endOfData(log, sealed),
			To:             marker.BaseOffset + 1,
			LeaderEpoch:    marker.LeaderEpoch,
			StoppedAt:      stop.At,
		})
	}
	if err != nil && ctx.Err() == nil {
		w.manager.config.Log.Warn(
			"cannot move the caught-up groups past the markers of the failover; they lose no record",
			zap.String(messages.FieldTopic, w.tp.Topic),
			zap.Int32(messages.FieldPartition, w.tp.Partition), zap.Error(err))
	}
	w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) { p.GroupsUnmoved = err != nil })
}

// findMarker returns the last MIRROR_PID_RESET among the batches without data that begin at offset sealed, or the zero
// value.
func findMarker(log persistence.Log, sealed int64) (marker batch.Header, _ error) {
	for offset := max(sealed, log.LogStart()); offset < log.End(); {
		h, err := headerAt(log, offset)
		if err != nil || (!h.IsControl() && !h.BeginsJump()) {
			return marker, err
		}
		if h.IsControl() && !h.IsTransactional() {
			marker = h
		}
		offset = h.LastOffset() + 1
	}
	return marker, nil
}

// endOfData returns an offset from which the log has no data record, not even an aborted one, up to end. It is the
// lowest such offset, unless the search meets a gap, an error or its limit.
func endOfData(log persistence.Log, end int64) int64 {
	for range trailingBatchesMax {
		h, err := headerAt(log, end-1)
		hasData := h.Records > 0 && !h.IsControl()
		if err != nil || h.BaseOffset >= end || hasData {
			break
		}
		end = h.BaseOffset - h.Hole()
	}
	return max(end, log.LogStart())
}

// headerAt returns the header of the first batch that ends at or after an offset. It fails outside the log.
func headerAt(log persistence.Log, offset int64) (found batch.Header, _ error) {
	if offset < log.LogStart() {
		return found, persistence.ErrOffsetOutOfRange
	}
	next, err := visitHeaders(log, offset, log.End(), 1, func(h batch.Header, _ []byte) error {
		found = h
		return nil
	})
	if err == nil && next <= offset {
		err = persistence.ErrOffsetOutOfRange
	}
	return found, err
}

// FindJumps returns the offset jumps that readsMax small reads find in the offsets [from, to) of a log. It reads
// nothing if the range is too short for a whole jump, as that of a reader who keeps up is.
func FindJumps(log persistence.Log, from, to int64, readsMax int) jumps.Set {
	if to-from < jumps.Stride {
		return nil
	}
	return jumps.Find(max(from, log.LogStart()), to, readsMax, func(offset int64) ([]byte, error) {
		chunk, err := log.Read(offset, jumps.ReadBytes, log.End(), false)
		if err != nil {
			return nil, err
		}
		defer chunk.Release()
		return chunk.ReadAll()
	})
}

// distance is the last result of [Handle.Distance], with what it depends on.
type distance struct {
	from, to, logStart, generation int64
	offsets                        int64
}

// Distance returns the number of offsets in [from, to), without the jumps near either end. Every status calls it for
// every partition, so it reads little, and nothing if the range is that of the last call.
func (h *Handle) Distance(from, to int64) int64 {
	const readsMax = 12
	if to-from < jumps.Stride {
		return to - from
	}
	state := h.replica.State()
	d := distance{from: from, to: to, logStart: state.LogStart, generation: state.Generation}
	if last := h.distance.Load(); last != nil {
		d.offsets = last.offsets
		if d == *last {
			return d.offsets
		}
	}
	d.offsets = FindJumps(h.replica.Log(), from, to, readsMax).Distance(from, to)
	h.distance.Store(&d)
	return d.offsets
}
