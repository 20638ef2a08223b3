package partition

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/coordinator"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence"
)

// partitionReadDelay is how long a partition waits before it rereads its state, after the mirror
// coordinator has rejected a state write.
const partitionReadDelay = time.Second

// assignment is what the metadata image says about a partition that this node
// leads.
type assignment struct {
	key      messages.PartitionKey
	tp       messages.TopicPartition
	mirror   string
	desired  messages.Desired
	epoch    int32
	replicas int
}

// Messages to a partition actor. An incarnation field identifies the instance of the actor that
// started the work. The message is dropped if the actor has restarted since then.
type (
	assignmentChanged struct{} // the partition's metadata changed; Handle.assigned has the new values
	ownInput          struct {
		incarnation int64
		in          fsm.Input
	}
	externalInput struct{ in fsm.Input }
	stateRead     struct {
		incarnation, number int64 // number matches the result to its fsm.ReadState request
		state               messages.PartitionState
		ticket              int64
	}
	retryRead struct {
		incarnation int64
		read        fsm.ReadState
	}
	fetchEvent struct {
		incarnation int64
		work        uint32
		event       fetch.Event
	}
	jobResult struct {
		incarnation, number int64
		in                  fsm.Input
		// opened is 0 unless the job made the log writable. It is then the id of the state
		// machine's request to allow client writes.
		opened uint32
		// finished describes an earlier truncation that failed on a full disk and that the replica
		// has since completed. It is the zero value if there is none.
		finished persistence.Truncation
	}
	proactiveBumpDone struct{ incarnation int64 }
	// recoverRequest retries a FAILED partition. The buffered reply channel receives whether the
	// partition was FAILED. It is closed instead if the leader changes before the retry is stored.
	recoverRequest struct {
		request fsm.Recover
		expired func() error // not nil once the sender no longer waits
		reply   chan<- bool
	}
	// resign makes the actor cancel its work and stop once its remaining jobs have finished.
	resign struct{}
)

// partitionActor drives the state machine of one mirror partition. It performs the machine's
// outputs as background jobs, one at a time, and feeds their results back as inputs. An idle actor
// holds no goroutine and no timer.
type partitionActor struct {
	manager     *Manager
	handle      *Handle
	worker      worker
	log         *zap.Logger
	core        *fsm.Partition
	incarnation int64
	abandoned   *atomic.Bool    // set when the actor stops, so that the batcher drops its queued coordinator requests
	ctx         context.Context //nolint:containedctx // canceled when the actor stops
	cancel      context.CancelFunc

	jobs      []job
	jobNumber int64 // sequence number of the running job; results with another number are ignored
	running   *job
	cancelJob context.CancelFunc

	// forced is the stored forced recovery, and grant passes it to the jobs. The grant expires with the first
	// successful fetch, before that is stored.
	forced messages.ForcedRecovery
	grant  *removalGrant
	// recovering holds the recover requests until the retry is stored. An earlier reply would let
	// the operator's next status show the old failure, as if the recovery had not worked.
	recovering []recoverRequest
	// recoverAgain holds those whose retry the coordinator has rejected, until the state has been read again.
	recoverAgain []recoverRequest

	readNumber int64  // number of the latest read request to the coordinator
	fetchWork  uint32 // id of the state machine's latest request to start fetching (fsm.Fetch.Work)
	openWork   uint32 // id of the state machine's latest request to allow client writes, or 0 if they must be rejected
	open       bool
	bumping    bool // set while startProactiveBump is raising the leader epoch in the background
	resigning  bool
	stopTimer  func() bool
	nextRetry  time.Time      // when the FAILED partition will be retried; zero if no retry is scheduled
	state      messages.State // partition state last reported through Handle.Status
	since      time.Time
}

// job is blocking work that runs outside the actor. run must not access the actor's state. It
// returns the next input for the state machine, or nil.
type job struct {
	mustFinish bool // if set, the job still runs when the state machine cancels its work
	openWork   uint32
	// readNumber, if not 0, identifies the read of the partition's stored state that led to this
	// job. The job's result is dropped if a newer read has been started since.
	readNumber int64
	run        func(ctx context.Context) fsm.Input

	output fsm.Output // the state machine output that this job carries out, if any
}

// Receive implements [actor.Actor].
func (p *partitionActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		p.start(c)
	case *actor.Stopping, *actor.Restarting:
		p.close()
	case assignmentChanged:
		a := p.handle.assigned.Load()
		p.handleInput(c, p.leadershipInput(a))
		p.allowWritesIfStopped()
	case ownInput:
		if m.incarnation == p.incarnation {
			if _, due := m.in.(fsm.RetryDue); due {
				p.nextRetry = time.Time{}
			}
			p.handleInput(c, m.in)
		}
	case externalInput:
		p.handleInput(c, m.in)
	case stateRead:
		if m.incarnation == p.incarnation && m.number == p.readNumber {
			p.worker.restoreProgress(m.state)
			p.onStateRead(c, m)
		}
	case retryRead:
		if m.incarnation == p.incarnation && !p.resigning {
			p.requestStoredState(c, m.read)
		}
	case fetchEvent:
		if m.incarnation == p.incarnation {
			p.onFetchEvent(c, m.work, m.event)
		}
	case jobResult:
		p.onJobDone(c, m)
	case proactiveBumpDone:
		if m.incarnation == p.incarnation {
			p.bumping = false
		}
	case recoverRequest:
		p.recoverIfFailed(c, m)
	case resign:
		p.resigning = true
		p.handleInput(c, fsm.Resign{})
		p.abandoned.Store(true)
		p.stopIfResigned(c)
	}
}

// recoverIfFailed retries the partition if it is FAILED, and replies whether it did. A request with
// --force also permits the retry to remove local records.
func (p *partitionActor) recoverIfFailed(c actor.Context, m recoverRequest) {
	if !p.core.View().Loaded || p.core.State() != messages.StateFailed || m.expired() != nil {
		m.reply <- false
		return
	}
	p.recovering = append(p.recovering, m)
	p.handleInput(c, m.request)
}

// followForcedRecovery replaces the grant if the stored forced recovery has changed.
func (p *partitionActor) followForcedRecovery() {
	forced := p.core.View().Forced
	if forced == p.forced {
		return
	}
	p.forced = forced
	p.expireRemovalGrant()
	if forced.Hold != "" {
		p.grant = &removalGrant{principal: forced.Principal, hold: forced.Hold}
	}
}

func (p *partitionActor) expireRemovalGrant() {
	if p.grant != nil {
		p.grant.expired.Store(true)
		p.grant = nil
	}
}

// start creates a new state machine, which begins by reading the stored state.
func (p *partitionActor) start(c actor.Context) {
	a := p.handle.assigned.Load()
	p.incarnation = p.manager.incarnations.Add(1)
	p.abandoned = &atomic.Bool{}
	p.core = fsm.NewPartition(a.mirror, a.tp, a.key.CreatedAt)
	p.handleInput(c, p.leadershipInput(a))
}

func (p *partitionActor) leadershipInput(a *assignment) fsm.Lead {
	return fsm.Lead{Epoch: a.epoch, Desired: a.desired, NowMillis: p.manager.config.Clock.Now().UnixMilli()}
}

func (p *partitionActor) close() {
	p.abandoned.Store(true)
	p.cancel()
	if p.stopTimer != nil {
		p.stopTimer()
	}
}

// handleInput passes an input to the state machine, performs its outputs and publishes the new status.
func (p *partitionActor) handleInput(c actor.Context, in fsm.Input) {
	env := fsm.Env{Policy: p.manager.config.Policy(), Random: p.manager.config.Random()}
	outputs := p.core.Step(in, env)
	p.followForcedRecovery()
	for _, o := range outputs {
		p.performOutput(c, o)
	}

	v := p.core.View()
	if v.State != p.state || p.since.IsZero() {
		p.state = v.State
		p.since = p.manager.config.Clock.Now()
	}

	hasStoredHold := v.Loaded && v.Hold != "" && !v.Writing
	if hasStoredHold && p.worker.replica.State().Mode != messages.ModeSealed {
		p.enqueueJob(c, job{run: p.worker.sealHeldLog})
	}
	status := Status{View: v, Since: p.since, NextRetry: p.nextRetry}
	status.Progress = p.handle.lag.Snapshot().Progress
	before := p.handle.Status()
	status.DesiredSince = before.DesiredSince
	if before.Desired != v.Desired {
		status.DesiredSince = p.manager.config.Clock.Now()
	}
	p.handle.status.Store(&status)
	p.answerRecoveries(c, v)
}

// answerRecoveries replies to the recover requests whose outcome is known, and repeats those that were rejected.
func (p *partitionActor) answerRecoveries(c actor.Context, v fsm.View) {
	if v.LeaderEpoch == messages.NoEpoch {
		for _, m := range append(p.recovering, p.recoverAgain...) {
			close(m.reply)
		}
		p.recovering = nil
		p.recoverAgain = nil
	}
	if v.State != messages.StateFailed || !v.Writing {
		for _, m := range p.recovering {
			m.reply <- true
		}
		p.recovering = nil
	}

	if v.Loaded {
		for _, m := range p.recoverAgain {
			c.Send(c.Self(), m)
		}
		p.recoverAgain = nil
	}
}

func (p *partitionActor) performOutput(c actor.Context, o fsm.Output) {
	outputFaultPoint(o, "before")
	switch o := o.(type) {
	case fsm.ReadState:
		p.recoverAgain = append(p.recoverAgain, p.recovering...)
		p.recovering = nil
		if o.Again {
			actors.SendAfter(c, p.manager.config.Clock, partitionReadDelay, retryRead{p.incarnation, o})
			return
		}
		p.requestStoredState(c, o)
	case fsm.PersistWrite:
		w := o.Write
		w.Progress = p.worker.progressFor(w.State)
		if w.Principal == "" {
			w.Principal = p.manager.principal
		}
		c.Send(p.manager.batcher, stateRequest{
			mirror:      w.Mirror,
			write:       &w,
			incarnation: p.incarnation,
			to:          c.Self(),
			abandoned:   p.abandoned,
		})
	case fsm.SetTimer:
		p.setTimer(c, o)
	case fsm.StopTimer:
		if p.stopTimer != nil {
			p.stopTimer()
			p.stopTimer = nil
		}
		p.nextRetry = time.Time{}
	case fsm.ClosePartition:
		p.openWork = 0
		p.open = false
		if p.handle.assigned.Load().desired != messages.DesiredNone {
			p.worker.replica.SetAdmit(false)
		}
		outputFaultPoint(o, "after")
	case fsm.Cancel:
		p.cancelJobs()
	case fsm.RefreshSource:
		p.manager.config.Source.Refresh(p.worker.mirror, "a partition needs its source leader")
	case fsm.Moved, fsm.Refused, fsm.Permanent, fsm.WriteRejected, fsm.Mismatch:
		p.logOutput(o)
	default:
		j := p.jobFor(c, o)
		j.output = o
		p.enqueueJob(c, j)
	}
}

// logOutput logs a state machine output that requires no other action.
func (p *partitionActor) logOutput(o fsm.Output) {
	switch o := o.(type) {
	case fsm.Moved:
		v := p.core.View()
		fields := []zap.Field{
			zap.Stringer("from", o.From), zap.Stringer(messages.FieldState, o.To),
			zap.String("transition", o.Transition.Name),
		}
		if v.Hold != "" {
			p.log.Error("mirror partition has failed and is not retried, to protect its records; "+
				"the error says how to resolve it",
				append(fields, zap.String("hold", string(v.Hold)), zap.String("error", v.Error),
					zap.String("resolution", v.Hold.Resolution(p.worker.mirror, p.worker.tp.Topic)))...)
			return
		}
		if o.To == messages.StateFailed {
			p.log.Warn("partition failed",
				append(fields, zap.Int16(messages.FieldAttempt, v.RetryAttempt), zap.String("error", v.Error))...)
			return
		}
		p.log.Info("partition state changed", fields...)
	case fsm.Refused:
		p.log.Warn("ignoring an event that is not valid in the partition's current state", zap.Error(o.Err))
	case fsm.Permanent:
		p.log.Error("partition has exhausted its retries: recover it, or stop and start it",
			zap.Int16(messages.FieldAttempt, o.Attempt),
			zap.String("error", p.core.View().Error))
	case fsm.WriteRejected:
		p.log.Warn("the mirror coordinator rejected a partition state write; "+
			"this node will reload the state if it is still the leader", zap.String("error", o.Text))
	case fsm.Mismatch:
		p.log.Error("the last mirror epoch in __mirror_state differs from the epoch of the last mirrored batch; "+
			"keeping the stored epoch", zap.Int32("stored_epoch", o.Stored), zap.Int32("log_epoch", o.Computed))
	}
}

func (p *partitionActor) requestStoredState(c actor.Context, r fsm.ReadState) {
	p.readNumber = r.Number
	read := coordinator.Read{Partition: p.worker.tp, Created: p.worker.key.CreatedAt, Epoch: r.Epoch, Number: r.Number}
	c.Send(p.manager.batcher, stateRequest{
		mirror:      p.worker.mirror,
		read:        read,
		incarnation: p.incarnation,
		to:          c.Self(),
		abandoned:   p.abandoned,
	})
}

// onStateRead passes the stored state to the state machine. It also reports any truncation or
// skipped offset range that the local replica recorded but that never reached the coordinator, for
// example because of a crash.
func (p *partitionActor) onStateRead(c actor.Context, m stateRead) {
	w := p.worker
	in := func(missing persistence.Truncation) fsm.Input {
		s := m.state
		loaded := fsm.Loaded{State: s, LogEmpty: w.replica.State().End == 0, Ticket: m.ticket}
		if missing.To > missing.From {
			loaded.Truncations = fsm.Truncation{
				From:    missing.From,
				To:      missing.To,
				Records: s.TruncatedRecords + missing.Records,
				Bytes:   s.TruncatedBytes + missing.Bytes,
			}
		}
		return loaded
	}

	if m.state.State == messages.StateUnknown && w.replica.HasTruncations() {
		// This mirror has no stored state yet, so the replica's truncation history belongs to a
		// previous mirror. Clear it before the first state is stored, or those truncations would be
		// attributed to this mirror.
		p.enqueueJob(c, job{mustFinish: true, readNumber: m.number, run: func(ctx context.Context) fsm.Input {
			if !w.clearTruncations(ctx) {
				return nil
			}
			return in(persistence.Truncation{})
		}})
		return
	}

	s := m.state
	missing := w.replica.ReconcileTruncations(w.mirror, persistence.Truncation{
		From:    s.TruncatedFrom,
		To:      s.TruncatedTo,
		Records: s.TruncatedRecords,
		Bytes:   s.TruncatedBytes,
	})
	if missing.To > missing.From {
		p.log.Info("recording an earlier log truncation that is missing from the partition's mirror state",
			zap.Int64("old_end", missing.To), zap.Int64("new_end", missing.From), zap.Int64("records", missing.Records))
	}

	p.handleInput(c, in(missing))
	if s.State == messages.StateFailed {
		// Ask the mirror actor to recheck the topic on the source, because the cause of the failure
		// may have been fixed while the partition had no leader.
		p.manager.config.Source.Suspect(w.mirror, w.tp.Topic, s.Hold == messages.HoldMirrorLoop)
	}
	if from, to, ok := w.replica.GapAtOpen(w.mirror); ok && (s.GapFrom != from || s.GapTo != to) {
		p.log.Warn("the source deleted records before they were mirrored; "+
			"recording that gap in the partition's mirror state",
			zap.Int64("first_skipped_offset", from), zap.Int64("resumed_at_offset", to))
		gap := fsm.Gap{From: from, To: to, AtMillis: p.manager.config.Clock.Now().UnixMilli()}
		p.handleInput(c, fsm.LossObserved{Gap: gap})
	}
}

func (p *partitionActor) setTimer(c actor.Context, o fsm.SetTimer) {
	if p.stopTimer != nil {
		p.stopTimer()
	}
	p.stopTimer = actors.SendAfter(c, p.manager.config.Clock, o.Delay, ownInput{
		incarnation: p.incarnation,
		in:          fsm.RetryDue{Timer: o.Timer},
	})
	p.nextRetry = p.manager.config.Clock.Now().Add(o.Delay)
}

// allowWritesIfStopped lets clients write to a partition that is STOPPED and should remain so. It
// runs when the stop has finished and again after a metadata change that finds writes blocked. The repeat is needed if
// the operator starts the topic and at once stops it again: the replica then blocks writes, but the
// partition stays STOPPED, so no transition would unblock them.
func (p *partitionActor) allowWritesIfStopped() {
	if p.open && p.core.State() == messages.StateStopped && p.core.View().Desired == messages.DesiredStopped {
		p.worker.replica.SetAdmit(true)
	}
}

func (p *partitionActor) enqueueJob(c actor.Context, j job) {
	p.jobs = append(p.jobs, j)
	p.startNextJob(c)
}

func (p *partitionActor) startNextJob(c actor.Context) {
	if p.running != nil || len(p.jobs) == 0 {
		return
	}

	j := p.jobs[0]
	p.jobs = p.jobs[1:]
	if len(p.jobs) == 0 {
		p.jobs = nil
	}

	p.running = &j
	p.jobNumber++
	var ctx context.Context
	ctx, p.cancelJob = context.WithCancel(p.ctx)
	root := c.ActorSystem().Root
	self := c.Self()
	incarnation := p.incarnation
	number := p.jobNumber
	p.manager.workers.Go(func() {
		parallel.GrowStack()
		outputFaultPoint(j.output, "begun")
		done := jobResult{incarnation: incarnation, number: number, in: j.run(ctx)}
		outputFaultPoint(j.output, "after")
		done.finished = p.worker.replica.TakeRetriedTruncations()
		if ctx.Err() == nil {
			done.opened = j.openWork
		}
		root.Send(self, done)
	})
}

func (p *partitionActor) onJobDone(c actor.Context, m jobResult) {
	if m.incarnation != p.incarnation || m.number != p.jobNumber || p.running == nil {
		return
	}

	stale := p.running.readNumber != 0 && p.running.readNumber != p.readNumber
	p.cancelJob()
	p.running = nil
	p.cancelJob = nil
	if m.opened != 0 && m.opened == p.openWork {
		p.open = true
		p.allowWritesIfStopped()
		actors.FaultPoint("partition", "admit", "after")
	}

	if m.finished != (persistence.Truncation{}) {
		p.handleInput(c, fsm.LossObserved{Truncation: fsm.Truncation(m.finished)})
	}
	if m.in != nil && !stale {
		p.handleInput(c, m.in)
	}
	p.startNextJob(c)
	p.stopIfResigned(c)
}

// cancelJobs cancels the running and queued jobs, except those marked mustFinish.
func (p *partitionActor) cancelJobs() {
	if p.running != nil && !p.running.mustFinish {
		p.cancelJob()
	}
	p.jobs = slices.DeleteFunc(p.jobs, func(j job) bool { return !j.mustFinish })
}

func (p *partitionActor) stopIfResigned(c actor.Context) {
	if p.resigning && p.running == nil && len(p.jobs) == 0 {
		c.Stop(c.Self())
	}
}

// onFetchEvent translates a fetcher event into inputs for the state machine.
func (p *partitionActor) onFetchEvent(c actor.Context, work uint32, e fetch.Event) {
	switch e := e.(type) {
	case fetch.FirstSuccess:
		p.expireRemovalGrant()
		p.handleInput(c, fsm.Healthy{Work: work})
	case fetch.BatchEpochAboveLocal:
		p.handleInput(c, fsm.EpochAhead{Work: work, BatchEpoch: e.BatchEpoch})
	case fetch.BatchEpochAboveSource:
		p.manager.config.Source.Refresh(p.worker.mirror, "a batch is newer than the source's metadata")
		text := fmt.Sprintf("batch epoch %d is above the last known source leader epoch %d",
			e.BatchEpoch, e.SourceEpoch)
		p.handleInput(c, fsm.Failed{Work: work, Cause: fsm.CauseInternal, Text: text})
	case fetch.LeaderUnknown:
		text := fmt.Sprintf("source leader unknown: %v", e.Err)
		p.handleInput(c, fsm.Failed{Work: work, Cause: fsm.CauseConnection, Text: text})
	case fetch.Failed:
		p.handleInput(c, fsm.Failed{Work: work, Cause: causeOf(e.Err), Hold: holdOf(e.Err), Text: textOf(e.Err)})
	case fetch.NearEpoch:
		p.startProactiveBump(c, e.SourceEpoch)
	case fetch.SourceLeaderMoved:
		if work == p.fetchWork && p.core.State() == messages.StateMirroring {
			p.enqueueJob(c, p.fetchJob(c, work, &e.Leader))
			if e.Leader.Epoch > p.worker.replica.State().LeaderEpoch-fsm.BumpThreshold {
				p.startProactiveBump(c, e.Leader.Epoch)
			}
		}
	case fetch.RefreshWanted:
		p.manager.config.Source.Refresh(p.worker.mirror, "a fetch error indicates stale metadata")
	case fetch.GapSkipped:
		noted := fsm.LossObserved{Truncation: fsm.Truncation(e.Truncation)}
		if !e.Fresh {
			noted.Gap = fsm.Gap{From: e.From, To: e.To, AtMillis: p.manager.config.Clock.Now().UnixMilli()}
		}
		p.handleInput(c, noted)
	case fetch.Truncated:
		p.handleInput(c, fsm.LossObserved{Truncation: fsm.Truncation(e.Truncation)})
	}
}
