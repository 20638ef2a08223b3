package fsm

import "kagami/messages"

// The stop sequence makes a mirror partition writable without contacting the source. A new leader
// runs it from the start and skips the steps that are done.
//
//	1. Remove the fetcher and seal the log.
//	2. Store the epoch of the last mirrored batch as the last mirror epoch.
//	3. Bump the leader epoch above the last mirror epoch.
//	4. Append an ABORT marker for each open transaction.
//	5. Append MIRROR_PID_RESET, which expires the source's producer IDs.
//	6. Store STOPPED.

// onSealed continues the stop sequence at the first step that an earlier attempt did not finish.
func (p *Partition) onSealed(in Sealed, env Env) {
	if p.State() != messages.StateStopping {
		return
	}
	lme := p.stored.LastMirrorEpoch
	if in.ResetEpoch != messages.NoEpoch && in.ResetEpoch > lme {
		p.stopDone(env)
		return
	}
	switch {
	case p.stored.Previous == messages.StateLogTruncation:
		// The log was never aligned with the source, so keep the previous stop's epoch.
		p.stopBump(lme)
	case lme != messages.NoEpoch:
		if in.LastEpoch != messages.NoEpoch && in.LastEpoch != lme {
			p.emit(Mismatch{Stored: lme, Computed: in.LastEpoch})
		}
		p.stopBump(lme)
	case in.LastEpoch == messages.NoEpoch:
		p.stopBump(messages.NoEpoch)
	default:
		w := NewWrite(p.mirror, p.tp)
		w.LastMirrorEpoch, w.Cause = in.LastEpoch, "stop step 2: last mirror epoch"
		p.send(pendingWrite{kind: writeLME, lme: in.LastEpoch}, w)
	}
}

func (p *Partition) stopBump(lme int32) {
	p.stopLME = lme
	p.emit(RunStep{Work: p.nextWork(), Step: StepBump, Min: lme})
}

func (p *Partition) onStepDone(in StepDone, env Env) {
	if p.State() != messages.StateStopping {
		return
	}
	switch in.Step {
	case StepBump:
		if in.Epoch <= p.stopLME {
			p.stopBump(p.stopLME) // The epoch is still too low.
			return
		}
		p.emit(RunStep{Work: p.nextWork(), Step: StepAbort, Min: messages.NoEpoch})
	case StepAbort:
		p.emit(RunStep{Work: p.nextWork(), Step: StepReset, Min: messages.NoEpoch})
	case StepReset:
		p.stopDone(env)
	case StepDetach:
		// This step reports Sealed instead.
	}
}

func (p *Partition) stopDone(env Env) {
	p.fire(EventStopDone, env, eventDetails{facts: func(f *Facts) { f.ResetAcked = true }})
}
