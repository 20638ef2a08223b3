package fsm

import "kagami/messages"

// workOf returns the input's work number, or false if it has none.
func workOf(in Input) (uint32, bool) {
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

func (p *Partition) nextWork() uint32 {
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
			p.emit(OpenPartition{Work: p.nextWork()})
		case StartTruncation:
			p.truncated = false
			p.emit(Align{Work: p.nextWork()})
		case CreateFetcher:
			p.emit(Fetch{Work: p.nextWork()})
		case RemoveFetcher:
			p.emit(Unfetch{Work: p.nextWork()})
		case RequestBump:
			p.emit(RaiseEpoch{Work: p.nextWork(), BatchEpoch: p.batchEpoch})
			p.batchEpoch = messages.NoEpoch
		case RunStopSequence:
			p.stopLME = messages.NoEpoch
			p.emit(RunStep{Work: p.nextWork(), Step: StepDetach, Min: messages.NoEpoch})
		case CancelWork:
			p.nextWork()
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
			p.fire(EventRetry, env, eventDetails{})
		case GiveUp:
			p.giveUp()
		case DropState:
			// The coordinator writes the tombstones, so the leader has nothing to do.
		}
	}
}

// scheduleRetry sets the retry timer, unless the partition is held or has no attempts left.
func (p *Partition) scheduleRetry(env Env) {
	if p.stored.Hold != "" {
		return
	}
	attempt := p.attempts()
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
	p.emit(Permanent{Attempt: p.attempts()})
}

// onWorkResult handles a result of the current work.
func (p *Partition) onWorkResult(in Input, env Env) {
	switch in := in.(type) {
	case Truncated:
		p.addTruncation(in.Truncation)
		p.truncated = true
		p.emit(AwaitReplicas{Work: in.Work})
	case Converged:
		if p.truncated && in.Done() {
			p.fire(EventAligned, env, eventDetails{facts: func(f *Facts) { f.Converged = true }})
		}
	case Failed:
		p.fire(EventError, env, eventDetails{cause: in.Cause, hold: in.Hold, text: in.Text})
	case Healthy:
		if p.State() == messages.StateMirroring && p.stored.RetryAttempt != 0 {
			w := NewWrite(p.mirror, p.tp)
			w.State, w.Cause = messages.StateMirroring, "healthy"
			p.send(pendingWrite{kind: writeHealth}, w)
		}
	case EpochAhead:
		p.batchEpoch = in.BatchEpoch
		p.fire(EventEpochAhead, env, eventDetails{})
	case Raised:
		p.fire(EventEpochRaised, env, eventDetails{facts: func(f *Facts) { f.EpochRaised = in.Epoch > in.Min }})
	case FetcherGone:
		if p.State() == messages.StatePausing {
			p.fire(EventFetcherGone, env, eventDetails{})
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
		p.fire(EventRetry, env, eventDetails{})
	case Recover:
		if failed {
			d := eventDetails{by: in.By}
			if in.Force {
				d.auditName = "recover --force"
			}
			p.fire(EventRecover, env, d)
		}
	case PolicyChanged:
		if failed && p.retry != retryScheduled {
			p.scheduleRetry(env)
		}
	case Reconnect:
		if p.State() == messages.StateMirroring {
			p.fire(EventReenter, env, eventDetails{})
		}
	case Refreshed:
		p.onRefreshed(in.OK, env)
	case Fault:
		p.hold(in, env)
	case FaultCleared:
		if p.stored.Hold != "" && !p.stored.Hold.NeedsOperator() {
			p.fire(EventRecover, env, eventDetails{})
		}
	}
}

// onRefreshed recovers a partition whose attempts were exhausted by a source outage, once the
// source is back. The cause of a failure is not stored, so after a restart an outage is assumed if
// the first refresh fails.
func (p *Partition) onRefreshed(ok bool, env Env) {
	if p.State() != messages.StateFailed {
		return
	}
	switch {
	case p.cause == CauseUnknown && ok:
		p.cause = CauseInternal
	case p.cause == CauseUnknown:
		p.cause = CauseConnection
	case p.cause == CauseConnection && ok && p.retry == retryExhausted, ok && p.stored.Hold == messages.HoldSourceChanged:
		p.fire(EventRecover, env, eventDetails{})
	}
}

// hold fails the partition without a retry timer. It leaves a failed stop alone, because
// a stop does not need the source. It never replaces a hold that needs an operator,
// because the new hold would end by itself.
func (p *Partition) hold(in Fault, env Env) {
	d := eventDetails{hold: in.Hold, text: in.Text}
	switch p.State() {
	case messages.StateFailed:
		if !p.facts(env).fromStop() && p.stored.Hold != in.Hold && !p.stored.Hold.NeedsOperator() {
			p.fire(EventError, env, d)
		}
	case messages.StateLogTruncation, messages.StateEpochFencing, messages.StateMirroring, messages.StatePausing, messages.StatePaused:
		p.fire(EventSourceChanged, env, d)
	case messages.StateUnknown, messages.StateStopping, messages.StateStopped:
	}
}

// recordLoss adds a truncation or gap to the diagnostics and stores them if possible.
func (p *Partition) recordLoss(truncation Truncation, gap Gap) {
	p.addTruncation(truncation)
	if gap.To > gap.From {
		p.stored.GapFrom, p.stored.GapTo, p.stored.GapAtMillis = gap.From, gap.To, gap.AtMillis
		p.unreported = true
	}
	if p.unreported && p.cache == cacheValid && p.pending == nil && p.State() != messages.StateFailed {
		p.sendDiagnostics()
	}
}

func (p *Partition) addTruncation(c Truncation) {
	if c.To <= c.From {
		return
	}
	p.stored.TruncatedRecords += c.Records
	p.stored.TruncatedBytes += c.Bytes
	p.stored.TruncatedFrom, p.stored.TruncatedTo = c.From, c.To
	p.unreported = true
}

// mergeDiagnostics returns the loaded state plus the truncations and gaps that the coordinator
// lacks: those that only the journal counted, and those from a rejected write. Totals only grow,
// so the larger total wins. Truncations seen before the first read are not totals yet and are
// added instead.
func (p *Partition) mergeDiagnostics(in Loaded) messages.PartitionState {
	s, local := in.State, p.stored
	if in.Truncations.Records > s.TruncatedRecords || in.Truncations.Bytes > s.TruncatedBytes {
		s.TruncatedRecords, s.TruncatedBytes = max(s.TruncatedRecords, in.Truncations.Records), max(s.TruncatedBytes, in.Truncations.Bytes)
		s.TruncatedFrom, s.TruncatedTo = in.Truncations.From, in.Truncations.To
		p.unreported = true
	}
	if p.cache == cacheEmpty {
		local.TruncatedRecords += s.TruncatedRecords
		local.TruncatedBytes += s.TruncatedBytes
	}
	if local.TruncatedRecords > s.TruncatedRecords || local.TruncatedBytes > s.TruncatedBytes {
		s.TruncatedRecords, s.TruncatedBytes = max(s.TruncatedRecords, local.TruncatedRecords), max(s.TruncatedBytes, local.TruncatedBytes)
		s.TruncatedFrom, s.TruncatedTo = local.TruncatedFrom, local.TruncatedTo
		p.unreported = true
	}
	if local.GapTo > local.GapFrom && local.GapAtMillis > s.GapAtMillis {
		s.GapFrom, s.GapTo, s.GapAtMillis = local.GapFrom, local.GapTo, local.GapAtMillis
		p.unreported = true
	}
	return s
}

// sendDiagnostics stores the diagnostics without changing the state. In FAILED such a write would
// reset the retry attempts, and in STOPPING it would remove the last mirror epoch, so in those
// states they wait for the next write.
func (p *Partition) sendDiagnostics() {
	if s := p.State(); s == messages.StateFailed || s == messages.StateStopping {
		return
	}
	w := NewWrite(p.mirror, p.tp)
	w.Cause = "cut or gap"
	p.send(pendingWrite{kind: writeDiagnostics}, w)
}
