package fsm

import "kagami/messages"

// workNumberOf returns the Work field of an input that reports the result of background work, such
// as a truncation. The number identifies the [Output] that requested the work. For all other
// inputs, workNumberOf returns false.
func workNumberOf(in Input) (uint32, bool) {
	switch in := in.(type) {
	case Truncated:
		return in.Work, true
	case Converged:
		return in.Work, true
	case Failed:
		return in.Work, true
	case Healthy:
		return in.Work, true
	case EpochAhead:
		return in.Work, true
	case Raised:
		return in.Work, true
	case FetcherGone:
		return in.Work, true
	case Sealed:
		return in.Work, true
	case StepDone:
		return in.Work, true
	}
	return 0, false
}

func (p *Partition) nextWorkNumber() uint32 {
	p.work++
	return p.work
}

// emitEffects translates a transition's effects into outputs.
func (p *Partition) emitEffects(list []Effect, env Env) {
	for _, e := range list {
		switch e {
		case CloseGate:
			p.emit(ClosePartition{})
		case OpenGate:
			p.emit(OpenPartition{Work: p.nextWorkNumber()})
		case StartTruncation:
			p.truncated = false
			p.emit(Align{Work: p.nextWorkNumber()})
		case CreateFetcher:
			p.emit(Fetch{Work: p.nextWorkNumber()})
		case RemoveFetcher:
			p.emit(Unfetch{Work: p.nextWorkNumber()})
		case RequestBump:
			p.emit(RaiseEpoch{Work: p.nextWorkNumber(), BatchEpoch: p.batchEpoch})
			p.batchEpoch = messages.NoEpoch
		case RunStopSequence:
			p.stopMinEpoch = messages.NoEpoch
			p.emit(RunStep{Work: p.nextWorkNumber(), Step: StepDetach, Min: messages.NoEpoch})
		case CancelWork:
			p.nextWorkNumber()
			p.emit(Cancel{})
		case ScheduleRetry:
			p.scheduleRetry(env)
		case CancelRetry:
			p.timer++
			if p.retry == retryScheduled {
				p.retry = retryNone
			}
			p.emit(StopTimer{})
		case RetryNow:
			p.fireEvent(EventRetry, env, eventDetails{})
		case GiveUp:
			p.giveUp()
		case DropState:
			// The mirror coordinator deletes the stored state itself, so the partition leader does
			// nothing.
		}
	}
}

// scheduleRetry sets the retry timer of a FAILED partition. It does nothing if timed retries are
// suspended (p.stored.Hold is set). If no attempts are left, it reports a permanent failure
// instead.
func (p *Partition) scheduleRetry(env Env) {
	if p.stored.Hold != "" {
		return
	}

	attempt := p.failedAttempts()
	if env.Policy.Permanent(attempt) {
		p.giveUp()
		return
	}

	p.timer++
	p.retry = retryScheduled
	p.emit(SetTimer{Timer: p.timer, Delay: env.Policy.Delay(attempt, env.Random)})
}

func (p *Partition) giveUp() {
	p.retry = retryExhausted
	p.emit(Permanent{Attempt: p.failedAttempts()})
}

// onWorkResult handles the result of the work that was started last, such as a truncation, an
// epoch bump or a stop step.
func (p *Partition) onWorkResult(in Input, env Env) {
	switch in := in.(type) {
	case Truncated:
		p.addTruncation(in.Truncation)
		p.truncated = true
		p.emit(AwaitReplicas{Work: in.Work})
	case Converged:
		if p.truncated && in.Done() {
			p.fireEvent(EventAligned, env, eventDetails{facts: func(f *Facts) { f.Converged = true }})
		}
	case Failed:
		p.fireEvent(EventError, env, eventDetails{cause: in.Cause, hold: in.Hold, text: in.Text})
	case Healthy:
		hasHistory := p.stored.RetryAttempt != 0 || p.stored.Forced.Hold != ""
		if p.State() == messages.StateMirroring && hasHistory {
			w := NewWrite(p.mirror, p.tp)
			w.State = messages.StateMirroring
			w.Cause = "healthy"
			p.sendWrite(pendingWrite{kind: writeHealth}, w)
		}
	case EpochAhead:
		p.batchEpoch = in.BatchEpoch
		p.fireEvent(EventEpochAhead, env, eventDetails{})
	case Raised:
		p.fireEvent(EventEpochRaised, env, eventDetails{facts: func(f *Facts) { f.EpochRaised = in.Epoch > in.Min }})
	case FetcherGone:
		if p.State() == messages.StatePausing {
			p.fireEvent(EventFetcherGone, env, eventDetails{})
		}
	case Sealed:
		p.onSealed(in, env)
	case StepDone:
		p.onStepDone(in, env)
	}
}

// onNotification handles inputs from operators, timers and metadata refreshes.
func (p *Partition) onNotification(in Input, env Env) {
	failed := p.State() == messages.StateFailed
	switch in := in.(type) {
	case RetryDue:
		if !failed || p.retry != retryScheduled || in.Timer != p.timer {
			p.staleInputs++
			return
		}
		p.retry = retryNone
		p.fireEvent(EventRetry, env, eventDetails{})
	case Recover:
		if failed {
			d := eventDetails{by: in.By, force: in.Force}
			if in.Force {
				d.auditName = forcedRecoveryName
			}
			p.fireEvent(EventRecover, env, d)
		}
	case PolicyChanged:
		if failed && p.retry != retryScheduled {
			p.scheduleRetry(env)
		}
	case Reconnect:
		if p.State() == messages.StateMirroring {
			p.fireEvent(EventReenter, env, eventDetails{})
		}
	case Refreshed:
		p.onRefreshed(in.OK, env)
	case Fault:
		p.placeHold(in, env)
	case FaultCleared:
		if p.stored.Hold != "" && !p.stored.Hold.NeedsOperator() {
			p.fireEvent(EventRecover, env, eventDetails{})
		}
	}
}

// onRefreshed handles the result of a refresh of the source metadata. A successful refresh recovers
// a FAILED partition that failed because the source cluster had changed, or because of a source outage.
// After an outage, the partition does not wait for its retry timer, which can have minutes left.
//
// Other causes of a failure are not stored, so they are unknown after a restart. If the first refresh
// after the restart fails, the cause is assumed to be a source outage.
func (p *Partition) onRefreshed(ok bool, env Env) {
	awaitsSource := (p.refreshFailed && p.stored.Hold == "") || p.retry == retryExhausted
	outageEnded := ok && awaitsSource
	p.refreshFailed = !ok
	if p.State() != messages.StateFailed {
		return
	}

	switch {
	case p.cause == CauseUnknown && ok:
		p.cause = CauseInternal
	case p.cause == CauseUnknown:
		p.cause = CauseConnection
	case p.cause == CauseConnection && outageEnded, ok && p.stored.Hold == messages.HoldSourceChanged:
		p.fireEvent(EventRecover, env, eventDetails{})
	}
}

// placeHold moves the partition to FAILED and suspends its retries (a hold), after a metadata
// refresh has found a problem with the source. A partition that is stopping, or failed while
// stopping, gets no hold, because a stop does not need the source. An existing hold that only an
// operator may clear is kept, because the new hold might clear automatically and so bypass the
// operator.
func (p *Partition) placeHold(in Fault, env Env) {
	d := eventDetails{hold: in.Hold, text: in.Text}
	switch p.State() {
	case messages.StateFailed:
		if !p.guardFacts(env).failedWhileStopping() && p.stored.Hold != in.Hold && !p.stored.Hold.NeedsOperator() {
			p.fireEvent(EventError, env, d)
		}
	case messages.StateLogTruncation, messages.StateEpochFencing, messages.StateMirroring, messages.StatePausing,
		messages.StatePaused:
		p.fireEvent(EventSourceChanged, env, d)
	case messages.StateUnknown, messages.StateStopping, messages.StateStopped:
	}
}

// recordLoss adds a local truncation, or a gap (offsets that the source deleted before they were
// mirrored), to the diagnostics that are stored with the partition's state. If the diagnostics
// cannot be sent to the coordinator now, the next state write includes them.
func (p *Partition) recordLoss(truncation Truncation, gap Gap) {
	p.addTruncation(truncation)
	if gap.To > gap.From {
		p.stored.GapFrom = gap.From
		p.stored.GapTo = gap.To
		p.stored.GapAtMillis = gap.AtMillis
		p.unreported = true
	}

	p.sendDiagnostics()
}

func (p *Partition) addTruncation(c Truncation) {
	if c.To <= c.From {
		return
	}
	p.stored.TruncatedRecords += c.Records
	p.stored.TruncatedBytes += c.Bytes
	p.stored.TruncatedFrom = c.From
	p.stored.TruncatedTo = c.To
	p.unreported = true
}

// mergeDiagnostics returns the state read from the coordinator (in.State), plus any truncations and
// gaps (offsets that the source deleted before they were mirrored) that the coordinator missed
// because a leader crashed or a write was rejected. If it adds any, it marks them as unreported.
//
// The totals of truncated records and bytes only grow, so the largest of three values is used: the
// coordinator's, the replica's (in.Truncations) and this state machine's (p.stored). Until its first
// read as the leader, the state machine has counted from zero, so that read adds its count to the
// larger of the other two.
func (p *Partition) mergeDiagnostics(in Loaded) messages.PartitionState {
	s := in.State
	local := p.stored

	if in.Truncations.Records > s.TruncatedRecords || in.Truncations.Bytes > s.TruncatedBytes {
		s.TruncatedRecords = max(s.TruncatedRecords, in.Truncations.Records)
		s.TruncatedBytes = max(s.TruncatedBytes, in.Truncations.Bytes)
		s.TruncatedFrom = in.Truncations.From
		s.TruncatedTo = in.Truncations.To
		p.unreported = true
	}

	if p.cache == cacheEmpty {
		local.TruncatedRecords += s.TruncatedRecords
		local.TruncatedBytes += s.TruncatedBytes
	}
	if local.TruncatedRecords > s.TruncatedRecords || local.TruncatedBytes > s.TruncatedBytes {
		s.TruncatedRecords = max(s.TruncatedRecords, local.TruncatedRecords)
		s.TruncatedBytes = max(s.TruncatedBytes, local.TruncatedBytes)
		s.TruncatedFrom = local.TruncatedFrom
		s.TruncatedTo = local.TruncatedTo
		p.unreported = true
	}

	if local.GapTo > local.GapFrom && local.GapAtMillis > s.GapAtMillis {
		s.GapFrom = local.GapFrom
		s.GapTo = local.GapTo
		s.GapAtMillis = local.GapAtMillis
		p.unreported = true
	}
	return s
}

// sendDiagnostics sends unreported truncation totals and skipped offsets to the coordinator without
// changing the state. It does nothing while it cannot write, in FAILED, where the write would reset
// the retry attempts, or in STOPPING, where it would remove the last mirror epoch. The next regular
// write then carries the values.
func (p *Partition) sendDiagnostics() {
	canWrite := p.cache == cacheValid && p.pending == nil
	if !p.unreported || !canWrite {
		return
	}
	if s := p.State(); s == messages.StateFailed || s == messages.StateStopping {
		return
	}
	w := NewWrite(p.mirror, p.tp)
	w.Cause = "cut or gap"
	w.Forced = p.stored.Forced
	p.sendWrite(pendingWrite{kind: writeDiagnostics}, w)
}
