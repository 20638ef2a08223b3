package fsm

import "kagami/messages"

// The stop sequence makes a mirror partition writable without contacting the source. A new leader
// runs it from the start and skips the steps that are done. A stop that needs no marker leaves no
// trace in the log, so steps 3 to 5 must be safe to repeat.
//
//	1. Remove the fetcher and block further mirrored appends (seal the log). If records are being
//	   copied again, restore them from the quarantine. If the stop uses the consistent point,
//	   truncate the log to it (see cut.Rollback).
//	2. Store the epoch of the last mirrored batch as the last mirror epoch.
//	3. Bump the leader epoch above the last mirror epoch.
//	4. Append an ABORT marker for each open transaction, or a COMMIT marker if the consistent point
//	   includes it.
//	5. Append the offset jump if the stop asks for one, which ends with MIRROR_PID_RESET. Otherwise
//	   append that marker alone if the log has producer IDs to expire. In a failover, move the
//	   caught-up groups past it.
//	6. Store STOPPED.

// onSealed runs once a stop has removed the fetcher and blocked mirrored appends. It continues with
// the next stop step, skipping those that an earlier attempt is known to have finished.
func (p *Partition) onSealed(in Sealed, env Env) {
	if p.State() != messages.StateStopping {
		return
	}

	p.addTruncation(in.Truncation)
	lastMirrorEpoch := p.stored.LastMirrorEpoch
	// MIRROR_PID_RESET comes last, so an earlier attempt that has written it has finished all steps.
	hasReset := in.ResetEpoch != messages.NoEpoch && in.ResetEpoch > lastMirrorEpoch
	if hasReset {
		p.finishStop(env)
		return
	}

	switch {
	case p.stored.Previous == messages.StateLogTruncation:
		// The stop interrupted LOG_TRUNCATION, so nothing new was mirrored and the stored last
		// mirror epoch remains valid.
		p.bumpEpochForStop(lastMirrorEpoch)
	case lastMirrorEpoch != messages.NoEpoch:
		// An earlier attempt has stored the epoch.
		if in.LastEpoch != messages.NoEpoch && in.LastEpoch != lastMirrorEpoch {
			p.emit(Mismatch{Stored: lastMirrorEpoch, Computed: in.LastEpoch})
		}
		p.bumpEpochForStop(lastMirrorEpoch)
	case in.LastEpoch == messages.NoEpoch:
		// No batch was mirrored, so there is no epoch to store.
		p.bumpEpochForStop(messages.NoEpoch)
	default:
		w := NewWrite(p.mirror, p.tp)
		w.LastMirrorEpoch = in.LastEpoch
		w.Cause = "stop step 2: last mirror epoch"
		p.sendWrite(pendingWrite{kind: writeLastMirrorEpoch, lastMirrorEpoch: in.LastEpoch}, w)
	}
}

func (p *Partition) bumpEpochForStop(lastMirrorEpoch int32) {
	p.stopMinEpoch = lastMirrorEpoch
	p.emit(RunStep{Work: p.nextWorkNumber(), Step: StepBump, Min: lastMirrorEpoch})
}

func (p *Partition) onStepDone(in StepDone, env Env) {
	if p.State() != messages.StateStopping {
		return
	}
	switch in.Step {
	case StepBump:
		if in.Epoch <= p.stopMinEpoch {
			// The leader epoch does not exceed the last mirror epoch yet, so bump again.
			p.bumpEpochForStop(p.stopMinEpoch)
			return
		}
		// The Lead input with this epoch may arrive only after the stop has finished. STOPPED must be stored with it
		// all the same, because a later start learns from it that this cluster's stop is newer than the source's.
		p.epoch = max(p.epoch, in.Epoch)
		p.emit(RunStep{Work: p.nextWorkNumber(), Step: StepAbort, Min: messages.NoEpoch})
	case StepAbort:
		p.emit(RunStep{Work: p.nextWorkNumber(), Step: StepReset, Min: messages.NoEpoch})
	case StepReset:
		p.finishStop(env)
	case StepDetach:
		// StepDetach ends with a Sealed input, which onSealed handles, and never with StepDone.
	}
}

func (p *Partition) finishStop(env Env) {
	p.fireEvent(EventStopDone, env, eventDetails{facts: func(f *Facts) { f.ResetAcked = true }})
}

// ReplacesLastMirrorEpoch reports whether s begins a stop that computes a new last mirror epoch. A stop keeps the
// stored one if it has interrupted LOG_TRUNCATION, or if it continues a stop that failed.
func ReplacesLastMirrorEpoch(s messages.PartitionState) bool {
	keeps := s.Previous == messages.StateLogTruncation || s.Previous == messages.StateStopping
	return s.State == messages.StateStopping && !keeps
}
