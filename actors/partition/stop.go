package partition

import (
	"context"
	"errors"
	"fmt"

	"kagami/fsm"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// step is one step of the stop. None needs the source.
func (w partitionWorker) step(ctx context.Context, o fsm.RunStep) fsm.Input {
	switch o.Step {
	case fsm.StepDetach:
		return w.detach(ctx, o.Work)
	case fsm.StepBump:
		return w.stopBump(ctx, o)
	case fsm.StepAbort:
		if err := w.abort(ctx); err != nil {
			return failed(o.Work, "abort open transactions", err)
		}
		return fsm.StepDone{Work: o.Work, Step: o.Step}
	case fsm.StepReset:
		if !w.reset(ctx) {
			return nil
		}
		return fsm.StepDone{Work: o.Work, Step: o.Step}
	default:
		return nil
	}
}

func (w partitionWorker) detach(ctx context.Context, work uint32) fsm.Input {
	if err := w.unfetch(ctx); err != nil {
		return nil
	}
	var sealed int64
	err := w.disk(ctx, func() (err error) { sealed, err = w.replica.SetMode(ctx, messages.ModeSealed); return err })
	if err != nil {
		return failed(work, "seal", err)
	}
	w.reconcileProgress(sealed)
	in := fsm.Sealed{Work: work, LastEpoch: messages.NoEpoch, ResetEpoch: messages.NoEpoch}
	if sealed > 0 {
		in.LastEpoch = w.replica.Log().EpochForOffset(sealed - 1)
	}
	if in.ResetEpoch, err = resetEpoch(w.replica.Log(), sealed); err != nil {
		return failed(work, "read the end of the log", err)
	}
	return in
}

// resetEpoch is the epoch of a MIRROR_PID_RESET at or above sealed that is the
// log's last batch, else NoEpoch. One below is the source's own.
func resetEpoch(log persistence.Log, sealed int64) (int32, error) {
	end := log.End()
	if end <= sealed || end <= log.LogStart() {
		return messages.NoEpoch, nil
	}
	b, err := readBatches(log, end-1, 1)
	if err != nil || len(b) == 0 {
		return messages.NoEpoch, err
	}
	h, err := batch.ParseHeader(b)
	if err != nil || !h.IsControl() || h.BaseOffset < sealed {
		return messages.NoEpoch, err
	}
	control, err := batch.ParseControl(b)
	if err != nil || control.Type != batch.ControlMirrorPIDReset {
		return messages.NoEpoch, err
	}
	return h.LeaderEpoch, nil
}

// stopBump raises DLE above the LME and above itself. It sends again when no
// answer or no new epoch comes; any other error fails the step.
func (w partitionWorker) stopBump(ctx context.Context, o fsm.RunStep) fsm.Input {
	least := max(o.Min, w.replica.State().LeaderEpoch)
	for {
		err := w.bump(ctx, o.Min)
		if err == nil {
			if err = w.awaitEpoch(ctx, least); err == nil {
				return fsm.StepDone{Work: o.Work, Step: o.Step, Epoch: w.replica.State().LeaderEpoch}
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if refusedForGood(err) {
			return failed(o.Work, "raise leader epoch", err)
		}
		if w.shared.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return nil
		}
		w.shared.warn(w.tp, "raise leader epoch", err)
	}
}

func refusedForGood(err error) bool {
	return errors.Is(err, messages.ErrUnknownTopicID) || errors.Is(err, messages.ErrUnknownTopicOrPartition) ||
		errors.Is(err, messages.ErrInvalidRequest) || errors.Is(err, messages.ErrUnsupportedVersion)
}

// append stores one internal batch within its limit.
func (w partitionWorker) append(ctx context.Context, b []byte) error {
	return w.disk(ctx, func() error {
		ctx, cancel := context.WithTimeoutCause(ctx, stopAppendLimit, messages.ErrTimedOut)
		defer cancel()
		_, err := w.replica.AppendInternal(ctx, b)
		return err
	})
}

// abort closes open transactions, each with a batch of its own: their markers
// will never come from the source.
func (w partitionWorker) abort(ctx context.Context) error {
	for tries := 1; ; tries++ {
		err := w.abortOnce(ctx)
		if err == nil || tries == stopAbortTries {
			return err
		}
		if w.shared.config.Clock.Sleep(ctx, jobRetryDelay) != nil {
			return err
		}
	}
}

func (w partitionWorker) abortOnce(ctx context.Context) error {
	log := w.replica.Log()
	for _, txn := range log.OpenTransactions() {
		coordinatorEpoch := int32(0)
		if e, ok := log.Producer(txn.ProducerID); ok {
			coordinatorEpoch = max(0, e.CoordinatorEpoch)
		}
		b := batch.AbortMarker(txn.ProducerID, txn.ProducerEpoch, coordinatorEpoch, w.shared.config.Clock.Now().UnixMilli())
		if err := w.append(ctx, b); err != nil {
			return fmt.Errorf("producer %d: %w", txn.ProducerID, err)
		}
	}
	return nil
}

// reset appends MIRROR_PID_RESET, every five seconds until it works; false if it
// was given up.
func (w partitionWorker) reset(ctx context.Context) bool {
	for {
		b := batch.MirrorPIDReset(w.replica.State().LeaderEpoch, w.shared.config.Clock.Now().UnixMilli(), w.shared.config.Source.SourceClusterID(w.mirror))
		err := w.append(ctx, b)
		if err == nil {
			// STOPPED is durable when it is stored, so what it rests on must be too: a
			// power cut may not leave STOPPED without the reset below it.
			err = w.replica.Flush(ctx)
		}
		if err == nil {
			return true
		}
		w.shared.warn(w.tp, "append MIRROR_PID_RESET", err)
		if w.shared.config.Clock.Sleep(ctx, stopResetDelay) != nil {
			return false
		}
	}
}
