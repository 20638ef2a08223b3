package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"kagami/actors"
	"kagami/fsm"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// runStopStep performs one step of a failover. No step contacts the source, which may be down.
func (w worker) runStopStep(ctx context.Context, o fsm.RunStep) fsm.Input {
	switch o.Step {
	case fsm.StepDetach:
		return w.stopFetchingAndSeal(ctx, o.Work)
	case fsm.StepBump:
		return w.bumpEpochForStop(ctx, o)
	case fsm.StepAbort:
		if err := w.awaitSet(ctx); err != nil {
			return failureInput(o.Work, "wait for the other partitions of the rewind", err)
		}
		if err := w.endTransactions(ctx); err != nil {
			return failureInput(o.Work, "abort open transactions", err)
		}
		return fsm.StepDone{Work: o.Work, Step: o.Step}
	case fsm.StepReset:
		if !w.resetProducers(ctx) {
			return nil
		}
		w.moveGroups(ctx)
		return fsm.StepDone{Work: o.Work, Step: o.Step}
	default:
		return nil
	}
}

// stopFetchingAndSeal performs the first step of a stop, after which the log's mirrored records are final.
func (w worker) stopFetchingAndSeal(ctx context.Context, work uint32) fsm.Input {
	if err := w.stopFetching(ctx); err != nil {
		return nil
	}

	var sealed int64
	err := w.withDiskSlot(ctx, func() (err error) {
		sealed, err = w.replica.SetMode(ctx, messages.ModeSealed)
		return err
	})
	if err != nil {
		return failureInput(work, "seal", err)
	}

	if w.topicStart().AfterReturn && w.lag.Snapshot().Progress.Replacement.Since != 0 {
		// The log has not caught up since the return, so the progress may still be that of the previous stop. The
		// records since then are no lag, and that stop's window would send applications back to before their move here.
		w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) {
			p.ClearStop()
			p.CoveredAt = 0
		})
	}
	w.reconcileProgress(sealed)
	if sealed, err = w.restoreReplaced(ctx, sealed); err != nil {
		return failureInput(work, "restore the log from the quarantine", err)
	}

	in := fsm.Sealed{Work: work, LastEpoch: messages.NoEpoch, ResetEpoch: messages.NoEpoch}
	// An earlier attempt may have truncated the log below it.
	start := max(dueStart(w.replica, w.lag, w.replica.State()), w.lag.DueStart())
	r, err := w.rollbackFor(ctx)
	if r != nil {
		err = r.truncate()
		_, sealed, _ = r.Bounds()
		in.Truncation = r.truncation
	}
	if err == nil {
		start, err = w.startAfterStop(ctx, r, start)
	}
	if err != nil {
		return failureInput(work, "roll back", err)
	}

	if sealed > 0 {
		in.LastEpoch = w.replica.Log().EpochForOffset(sealed - 1)
	}
	w.leaveWindow(ctx, min(start, sealed))
	if w.lag.GapEnd() > sealed {
		w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) { p.Gap = messages.OffsetJump{} })
	}

	if r != nil || w.currentStop().Failover {
		return in // the last batch does not tell all that was done, so all steps are repeated
	}
	if in.ResetEpoch, err = pidResetEpoch(w.replica.Log(), sealed); err != nil {
		return failureInput(work, "read the end of the log", err)
	}
	return in
}

// pidResetEpoch returns the epoch of the log's last batch if that is a MIRROR_PID_RESET written by
// this failover, and NoEpoch otherwise. The sealed argument is the offset at which mirroring ended,
// so a marker below that offset was copied from the source.
func pidResetEpoch(log persistence.Log, sealed int64) (int32, error) {
	end := log.End()
	if end <= sealed || end <= log.LogStart() {
		return messages.NoEpoch, nil
	}
	b, err := persistence.ReadBatches(log, end-1, 1, log.End())
	if err != nil || len(b) == 0 {
		return messages.NoEpoch, err
	}
	h, err := batch.ParseHeader(b)
	if err != nil || h.BaseOffset < sealed || !isPIDReset(h, b) {
		return messages.NoEpoch, err
	}
	return h.LeaderEpoch, nil
}

// stopEpochGap is how many leader epochs a stop skips. The source may have had elections that the mirror has not
// seen. If local records had one of those epochs or a lower one, a consumer that has read beyond the copy on the
// source would not detect the truncation (KIP-320), and would skip local records.
const stopEpochGap = 1000

// bumpEpochForStop raises the local leader epoch far above both the last mirror epoch and its current value.
// It retries unless the controller rejects the request permanently.
func (w worker) bumpEpochForStop(ctx context.Context, o fsm.RunStep) fsm.Input {
	minEpoch := max(o.Min, w.replica.State().LeaderEpoch)
	if minEpoch <= messages.SourceEpochMax-stopEpochGap { // the controller refuses a gap near the limit
		minEpoch += stopEpochGap
	}

	for {
		err := w.requestEpochBump(ctx, minEpoch)
		if err == nil {
			err = w.awaitEpoch(ctx, minEpoch)
		}
		if err == nil {
			epoch := w.replica.State().LeaderEpoch
			if term, leads := actors.Leading(w.replica); !leads || term != w.term {
				<-ctx.Done() // the epoch may be another leader's, and the supervisor is about to end this actor
				return nil
			}
			return fsm.StepDone{Work: o.Work, Step: o.Step, Epoch: epoch}
		}

		if ctx.Err() != nil {
			return nil
		}
		if isPermanent(err) {
			return failureInput(o.Work, "raise leader epoch", err)
		}
		if w.manager.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return nil
		}
		w.manager.logStepFailure(w.tp, "raise leader epoch", err)
	}
}

func isPermanent(err error) bool {
	return errors.Is(err, messages.ErrUnknownTopicID) || errors.Is(err, messages.ErrUnknownTopicOrPartition) ||
		errors.Is(err, messages.ErrInvalidRequest) || errors.Is(err, messages.ErrUnsupportedVersion)
}

// appendControlBatch writes control batches, with a timeout. The caller holds a disk slot.
func (w worker) appendControlBatch(ctx context.Context, b []byte) error {
	ctx, cancel := context.WithTimeoutCause(ctx, stopAppendLimit, messages.ErrTimedOut)
	defer cancel()
	_, err := w.replica.AppendInternal(ctx, b)
	return err
}

// endTransactions appends an ABORT marker for each open transaction, because the source's
// markers will never arrive after the stop. Those that the consistent point includes get a COMMIT marker.
func (w worker) endTransactions(ctx context.Context) error {
	for tries := 1; ; tries++ {
		err := w.appendMarkers(ctx)
		if err == nil || tries == stopAbortTries {
			return err
		}
		if w.manager.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return err
		}
	}
}

// abortMarkersMax is the number of ABORT markers per append. One append each would let a source with very
// many open transactions delay the stop.
const abortMarkersMax = 500

func (w worker) appendMarkers(ctx context.Context) error {
	r, err := w.rollbackFor(ctx)
	if err != nil {
		return err
	}

	log := w.replica.Log()
	for open := range slices.Chunk(log.OpenTransactions(), abortMarkersMax) {
		var markers []byte
		for _, txn := range open {
			marker := batch.AbortMarker
			if r.commits(txn) {
				marker = batch.CommitMarker
			}
			now := w.manager.config.Clock.Now().UnixMilli()
			markers = append(markers, marker(txn.ProducerID, txn.ProducerEpoch, coordinatorEpochOf(log, txn), now)...)
		}
		if err := w.withDiskSlot(ctx, func() error { return w.appendControlBatch(ctx, markers) }); err != nil {
			return fmt.Errorf("producer %d: %w", open[0].ProducerID, err)
		}
	}
	return nil
}

// coordinatorEpochOf returns the coordinator epoch for the marker of an open transaction.
func coordinatorEpochOf(log persistence.Log, txn persistence.OpenTransaction) int32 {
	e, _ := log.Producer(txn.ProducerID)
	return max(0, e.CoordinatorEpoch)
}

// resetProducers appends the offset jump, expires the source's producer IDs, appends the plain records of a
// rollback again and flushes the log, with retries. It returns false if ctx ends first.
func (w worker) resetProducers(ctx context.Context) bool {
	for again := false; ; again = true {
		var err error
		if again { // an append that has timed out must take effect now or never
			_, err = w.replica.SetMode(ctx, messages.ModeSealed)
		}
		if err == nil {
			// The slot also covers the reads. Thousands of them at once would hold up the delivery of the journal until
			// the node counts as isolated, and each file would be closed again before its append.
			err = w.withDiskSlot(ctx, func() error { return w.appendJumpAndReset(ctx) })
		}
		if err == nil {
			err = w.restorePlain(ctx)
		}
		if err == nil {
			// Flush before STOPPED is stored. Otherwise a power failure could leave a writable
			// partition without its last mirrored records or its reset marker.
			err = w.replica.Flush(ctx)
		}
		if err == nil {
			return true
		}

		w.manager.logStepFailure(w.tp, "append MIRROR_PID_RESET", err)
		if w.manager.config.Clock.Sleep(ctx, stopResetDelay) != nil {
			return false
		}
	}
}

// mayHaveProducerState reports whether a stop must append MIRROR_PID_RESET. KIP-1279 always does, but some
// programs, such as Debezium's schema history, wait for a record at the end offset minus one, which a
// control record never delivers.
//
// Producer state expires on each replica separately, and returns when a replica replays its log. So a
// log whose last batch has a producer ID counts even if this replica has expired that producer.
func mayHaveProducerState(log persistence.Log) bool {
	if len(log.Producers()) > 0 {
		return true
	}
	if log.End() <= log.LogStart() {
		return false
	}
	h, err := headerAt(log, log.End()-1)
	return err != nil || h.ProducerID >= 0 // an unreadable batch must not block the failover
}
