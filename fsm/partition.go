package fsm

import (
	"fmt"
	"reflect"
	"slices"

	"kagami/messages"
)

// Env holds the configuration and randomness for one call of [Partition.Step].
type Env struct {
	Policy RetryPolicy
	Random float64 // Retry jitter, in [0, 1).
}

// Partition drives the state machine of one mirror partition on its leader. It changes only in
// [Partition.Step] and is not safe for concurrent use.
//
// A transition takes two steps, so that the state is persisted first:
//
//	input   -> Machine.Propose -> Before effects -> PersistWrite
//	Written -> Machine.Commit  -> Then effects   -> Evaluate
//
// At most one write is in flight. Inputs that arrive meanwhile are queued, or dropped if they are
// results of the state that is being left.
type Partition struct {
	mirror  string
	tp      messages.TopicPartition
	created int64

	machine Machine
	desired messages.Desired
	epoch   int32 // The leader epoch, or NoEpoch if this node is not the leader.
	cache   cacheState
	stored  messages.PartitionState

	logEmpty    bool
	writeNumber int64 // The sequence number of the latest request to the mirror coordinator.
	// ticket comes from the last read of the stored state and is sent with every write. The
	// coordinator rejects the write if it has reloaded its log since that read.
	ticket     int64
	pending    *pendingWrite
	deferred   []Input
	unreported bool // A truncation or skipped offset range has not been sent to the coordinator yet.

	work  uint32
	timer uint32
	retry retryState

	refreshFailed bool // The last refresh of the source metadata that this partition heard of has failed.

	cause      Cause
	stopFailed bool // The partition went from STOPPING to FAILED under the current leader.
	// stopFailures counts the failed attempts to stop. The coordinator's count is not enough,
	// because it omits the failures of a stop that began in LOG_TRUNCATION.
	stopFailures int16

	truncated    bool // The leader has truncated its log and is waiting for the other replicas.
	batchEpoch   int32
	stopMinEpoch int32 // The value that the leader epoch must exceed after a stop's epoch bump.

	staleInputs uint64
	out         []Output
}

// cacheState says whether Partition.stored, the cached copy of the state at the coordinator, is up
// to date.
type cacheState int8

const (
	cacheEmpty cacheState = iota // The state has not been read since this node became the leader.
	cacheValid                   // The state has been read and is current.
	cacheStale                   // A write was rejected, and the state is being read again.
)

// retryState says what a FAILED partition is waiting for.
type retryState int8

const (
	retryNone      retryState = iota // No retry timer is set.
	retryScheduled                   // The retry timer is running.
	retryExhausted                   // No attempts are left.
)

type writeKind int8

const (
	writeState           writeKind = iota + 1 // Stores the target state of a transition.
	writeReset                                // Resets the retry attempts before a recovery.
	writeHealth                               // Clears the failure history and a forced recovery after a good fetch.
	writeLastMirrorEpoch                      // Stores the last mirror epoch during a stop.
	writeDiagnostics                          // Records a log truncation or a range of skipped source offsets.
)

type pendingWrite struct {
	kind            writeKind
	number          int64
	epoch           int32
	change          Change
	cause           Cause
	hold            messages.Hold
	forced          messages.ForcedRecovery
	lastMirrorEpoch int32
}

// NewPartition returns a partition that this node does not lead yet. created is the metadata
// offset at which the topic was created.
func NewPartition(mirror string, tp messages.TopicPartition, created int64) *Partition {
	return &Partition{
		mirror:       mirror,
		tp:           tp,
		created:      created,
		machine:      NewMachine(messages.StateUnknown),
		desired:      messages.DesiredNone,
		epoch:        messages.NoEpoch,
		stored:       messages.UnknownPartitionState(),
		batchEpoch:   messages.NoEpoch,
		stopMinEpoch: messages.NoEpoch,
	}
}

// View is a snapshot of a partition for queries and metrics.
type View struct {
	messages.PartitionState
	Desired     messages.Desired
	LeaderEpoch int32
	Loaded      bool
	Writing     bool // A write to the coordinator is in flight.
	Permanent   bool // The partition is FAILED and no retry will be scheduled.
	Cause       Cause
	Stale       uint64 // The number of inputs dropped as outdated.
}

// View returns a snapshot of the partition.
func (p *Partition) View() View {
	v := View{
		PartitionState: p.stored,
		Desired:        p.desired,
		LeaderEpoch:    p.epoch,
		Loaded:         p.cache == cacheValid,
		Writing:        p.pending != nil,
		Permanent:      p.retry == retryExhausted || p.stored.Hold != "",
		Cause:          p.cause,
		Stale:          p.staleInputs,
	}
	v.State = p.machine.State()
	return v
}

// State returns the state that the coordinator has acknowledged, or StateUnknown until it has been
// loaded.
func (p *Partition) State() messages.State { return p.machine.State() }

// Step handles one input and returns the outputs to carry out, in order.
func (p *Partition) Step(in Input, env Env) []Output {
	p.out = nil
	p.step(in, env)
	if p.isIdle() {
		p.machine.Release()
	}
	out := p.out
	p.out = nil
	return out
}

// isIdle reports whether the partition is in a long-lived state, such as MIRRORING or PAUSED, and
// has no coordinator write in flight.
func (p *Partition) isIdle() bool {
	switch p.State() {
	case sTruncation, sFencing, sPausing, sStopping:
		return false
	case sUnknown, sMirroring, sPaused, sStopped, sFailed:
	}
	return p.pending == nil
}

func (p *Partition) emit(o Output) { p.out = append(p.out, o) }

func (p *Partition) step(in Input, env Env) {
	switch in := in.(type) {
	case Lead:
		p.onLead(in, env)
	case Resign:
		p.resign()
	case Loaded:
		p.onLoaded(in, env)
	case DesiredChanged:
		p.setDesired(in.Desired, env)
	case Written:
		p.onWritten(in, env)
	case WriteRefused:
		p.onWriteRefused(in)
	case LossObserved:
		p.recordLoss(in.Truncation, in.Gap)
	default:
		p.onResultOrNotification(in, env)
	}
}

// onResultOrNotification handles the inputs that need the stored state, and no write in flight.
func (p *Partition) onResultOrNotification(in Input, env Env) {
	work, isResult := workNumberOf(in)
	switch {
	case p.cache != cacheValid:
		p.staleInputs++
	case p.pending != nil:
		p.deferInput(in)
	case !isResult:
		p.onNotification(in, env)
	case work != p.work:
		p.keepStaleTruncation(in)
		p.staleInputs++
	default:
		p.onWorkResult(in, env)
	}
}

func (p *Partition) onLead(in Lead, env Env) {
	if p.epoch == messages.NoEpoch {
		p.epoch = in.Epoch
		p.desired = in.Desired
		// Derive the write sequence numbers from the clock. A write from before a restart may still be
		// in flight with the same leader epoch, and new writes must have higher numbers.
		p.writeNumber = max(p.writeNumber+1, in.NowMillis<<16)
		// Block client writes first. The partition may still accept them if this node never saw the
		// metadata update that made the topic a mirror topic.
		p.emit(ClosePartition{})
		p.emit(ReadState{Epoch: p.epoch, Number: p.writeNumber})
		return
	}

	// This node was already the leader, and only the epoch was bumped, so running work continues.
	p.epoch = max(p.epoch, in.Epoch)
	p.setDesired(in.Desired, env)
}

func (p *Partition) setDesired(d messages.Desired, env Env) {
	if d == p.desired {
		return
	}
	p.desired = d
	p.pursueDesiredState(ReasonDesired, env)
}

// resign stops all work and discards the cached state, which is read again if this node regains
// leadership. The counters that number background work, timers and writes are not reset, so a
// result that arrives late is still recognized as stale.
func (p *Partition) resign() {
	before := *p
	*p = *NewPartition(p.mirror, p.tp, p.created)
	p.work = before.work + 1
	p.timer = before.timer + 1
	p.staleInputs = before.staleInputs
	p.writeNumber = before.writeNumber
	p.desired = before.desired
	p.out = before.out

	wasLeader := before.epoch != messages.NoEpoch
	if wasLeader {
		p.emit(Cancel{})
		p.emit(StopTimer{})
		p.emit(ClosePartition{})
		p.emit(Unfetch{Work: p.work})
	}
}

func (p *Partition) onLoaded(in Loaded, env Env) {
	if p.epoch == messages.NoEpoch || p.cache == cacheValid {
		p.staleInputs++
		return
	}

	p.stored = p.mergeDiagnostics(in)
	p.logEmpty = in.LogEmpty
	p.cache = cacheValid
	p.machine = NewMachine(in.State.State)
	p.ticket = in.Ticket
	p.writeNumber = max(p.writeNumber, in.State.WriteNumber)

	switch {
	case in.State.Hold != "":
		p.cause = CauseHeld
	case in.State.State != messages.StateFailed:
		p.cause = 0
	case in.State.Unreachable:
		// The outage may have ended before this leader saw a refresh fail.
		p.cause = CauseConnection
		p.refreshFailed = true
	case p.cause != CauseConnection:
		p.cause = CauseUnknown
	}

	p.pursueDesiredState(ReasonRead, env)
	if hold := p.stored.Hold; hold != "" && hold == p.stored.Forced.Hold && p.pending == nil {
		p.fireEvent(EventRetry, env, eventDetails{}) // A forced recovery was interrupted between its two writes.
	}
	p.sendDiagnostics()
}

// reloadState stops all work and reads the state again, because the cached state no longer matches the
// coordinator's.
func (p *Partition) reloadState() {
	p.pending = nil
	p.deferred = nil
	p.cache = cacheStale
	p.machine = NewMachine(messages.StateUnknown)
	p.retry = retryNone
	p.stopFailed = false

	p.work++
	p.timer++
	p.emit(Cancel{})
	p.emit(StopTimer{})
	p.emit(ClosePartition{})
	p.emit(Unfetch{Work: p.work})

	p.writeNumber++
	p.emit(ReadState{Again: true, Epoch: p.epoch, Number: p.writeNumber})
}

func (p *Partition) onWriteRefused(in WriteRefused) {
	if p.pending == nil || in.Number != p.pending.number {
		p.staleInputs++
		return
	}

	p.emit(WriteRejected{Text: in.Text})
	if in.FencedEpoch && p.pending.epoch >= p.epoch {
		// A newer leader exists. Stop now instead of waiting for the metadata update.
		p.resign()
		return
	}
	// This node may still be the leader. Another leader or coordinator may have changed the stored
	// state since the last read, so read the state again.
	p.reloadState()
}

// pursueDesiredState fires the event, if any, that moves the partition towards its desired state.
func (p *Partition) pursueDesiredState(reason Reason, env Env) {
	if p.cache != cacheValid || p.pending != nil {
		return
	}
	if on, ok := Evaluate(p.desired, p.State(), p.guardFacts(env).failedWhileStopping(), reason); ok {
		p.fireEvent(on, env, eventDetails{})
	}
}

func (p *Partition) guardFacts(env Env) Facts {
	return Facts{
		Desired:    p.desired,
		Previous:   p.stored.Previous,
		Attempts:   p.failedAttempts(),
		Limit:      env.Policy.MaxAttempts,
		LogEmpty:   p.logEmpty,
		StopFailed: p.stopFailed,
	}
}

func (p *Partition) failedAttempts() int16 { return max(p.stored.RetryAttempt, p.stopFailures) }

// eventDetails holds the optional arguments of an event.
type eventDetails struct {
	facts     func(*Facts)
	cause     Cause
	hold      messages.Hold
	auditName string // Replaces the event's name in the audit trail.
	text      string
	by        messages.Requester
	force     bool // The event is a recovery with --force.
}

// fireEvent proposes an event to the state machine. If the event is accepted, fireEvent emits the
// transition's Before effects and asks the coordinator to store the new state. The Then effects
// follow once the state is stored, or at once if the transition stores nothing.
func (p *Partition) fireEvent(on Event, env Env, d eventDetails) {
	f := p.guardFacts(env)
	if d.facts != nil {
		d.facts(&f)
	}
	change, err := p.machine.Propose(on, f)
	if err != nil {
		p.emit(Refused{Err: err})
		return
	}

	p.emitEffects(change.Transition.Before, env)
	if change.Transition.Persist == PersistNothing {
		p.emitEffects(change.Transition.Then, env)
		return
	}

	if d.hold != "" {
		d.cause = CauseHeld
		d.auditName = "hold " + string(d.hold)
	}
	pw := pendingWrite{kind: writeState, change: change, cause: d.cause, hold: d.hold}
	w := NewWrite(p.mirror, p.tp)
	w.State = change.To
	w.Hold = d.hold
	w.Unreachable = d.cause == CauseConnection
	w.Forced = p.forcedAfter(change.To, d)
	if change.Transition.Persist == PersistReset {
		pw.kind = writeReset
		w.State = messages.StateUnknown
	}

	what := d.auditName
	if what == "" {
		what = on.String()
	}
	w.Cause = fmt.Sprintf("%s (%s)", what, change.Transition.Name)
	w.Principal = d.by.Principal
	w.RequestID = d.by.RequestID
	w.Diagnostics.Error = d.text
	p.sendWrite(pw, w)
}

// forcedAfter returns the forced recovery that remains after a transition. It outlasts ordinary failures, which a
// leader change can cause, but never a new hold, which the operator has not seen.
func (p *Partition) forcedAfter(to messages.State, d eventDetails) messages.ForcedRecovery {
	keepsMirroring := slices.Contains(states{sFailed, sTruncation, sFencing, sMirroring}, to)
	switch {
	case d.force && p.stored.Hold.YieldsToForce():
		return messages.ForcedRecovery{Hold: p.stored.Hold, Principal: d.by.Principal}
	case d.hold == "" && keepsMirroring:
		return p.stored.Forced
	}
	return messages.ForcedRecovery{}
}

// sendWrite adds the next sequence number, the leader epoch, the truncation totals and the skipped
// offsets to w, and emits w as a write to the coordinator. pw is kept until the response arrives.
func (p *Partition) sendWrite(pw pendingWrite, w Write) {
	p.writeNumber++
	pw.number = p.writeNumber
	pw.epoch = p.epoch
	pw.forced = w.Forced

	w.LeaderEpoch = p.epoch
	w.Number = p.writeNumber
	w.Ticket = p.ticket
	w.Created = p.created
	text := w.Diagnostics.Error
	w.Diagnostics = Diagnostics{
		Error:            text,
		TruncatedRecords: p.stored.TruncatedRecords,
		TruncatedBytes:   p.stored.TruncatedBytes,
		TruncatedFrom:    p.stored.TruncatedFrom,
		TruncatedTo:      p.stored.TruncatedTo,
		GapFrom:          p.stored.GapFrom,
		GapTo:            p.stored.GapTo,
		GapAtMillis:      p.stored.GapAtMillis,
	}
	if text != "" {
		p.stored.Error = text
	}

	p.unreported = false
	p.pending = &pw
	p.emit(PersistWrite{Write: w})
}

// onWritten completes the pending write and then rechecks the desired state.
func (p *Partition) onWritten(in Written, env Env) {
	if p.pending == nil || in.Number != p.pending.number {
		p.staleInputs++
		return
	}

	pw := *p.pending
	p.pending = nil
	p.stored.Previous = in.Previous
	p.stored.RetryAttempt = in.Attempt
	p.stored.Forced = pw.forced
	p.stored.LeaderEpoch = p.epoch
	p.stored.WriteNumber = in.Number

	switch pw.kind {
	case writeState:
		p.completeTransition(pw, env)
	case writeReset:
		p.stopFailures = 0
		p.retry = retryNone
		p.emitEffects(pw.change.Transition.Then, env)
	case writeHealth:
		p.stored.Error = ""
	case writeLastMirrorEpoch:
		p.stored.LastMirrorEpoch = pw.lastMirrorEpoch
		p.bumpEpochForStop(pw.lastMirrorEpoch)
	case writeDiagnostics:
	}

	p.pursueDesiredState(ReasonDone, env)
	p.drainDeferred(env)
}

func (p *Partition) completeTransition(pw pendingWrite, env Env) {
	change := pw.change
	p.machine.Commit(change)
	p.stored.State = change.To
	p.stored.Hold = pw.hold
	p.stored.Unreachable = pw.cause == CauseConnection
	p.emit(Moved(change))

	if change.From == messages.StateFailed && change.To != messages.StateFailed {
		p.cause = 0
		p.retry = retryNone
		p.stopFailed = false
	}

	switch change.To {
	case messages.StateFailed:
		p.cause = pw.cause
		p.retry = retryNone
		if change.From == messages.StateStopping {
			p.stopFailed = true
			p.stopFailures++
		}
		if pw.cause == CauseConnection {
			p.emit(RefreshSource{})
		}
	case messages.StateStopping:
		if ReplacesLastMirrorEpoch(p.stored) {
			// A new stop begins. The coordinator deletes the previous stop's last mirror epoch at
			// this point, so delete it from the cached state too.
			p.stored.LastMirrorEpoch = messages.NoEpoch
		}
		if change.From != messages.StateFailed || change.Event == EventStopped {
			p.stopFailures = 0
		}
	case messages.StateStopped, messages.StatePaused:
		p.stopFailures = 0
		p.stored.Error = ""
	case messages.StateUnknown, messages.StateLogTruncation, messages.StateEpochFencing, messages.StateMirroring,
		messages.StatePausing:
	}

	p.emitEffects(change.Transition.Then, env)
}

// drainDeferred handles the inputs that were queued behind a write.
func (p *Partition) drainDeferred(env Env) {
	waiting := p.deferred
	p.deferred = nil
	for _, in := range waiting {
		p.step(in, env)
	}
	p.sendDiagnostics()
}

// deferInput queues an input until the pending coordinator write completes, replacing any queued
// input of the same type. Two kinds of input are dropped instead: RetryDue, and results of
// background work if the write belongs to a transition, because the transition starts new work.
func (p *Partition) deferInput(in Input) {
	if _, ok := workNumberOf(in); ok && (p.pending.kind == writeState || p.pending.kind == writeReset) {
		p.keepStaleTruncation(in)
		p.staleInputs++
		return
	}
	if _, ok := in.(RetryDue); ok {
		p.staleInputs++
		return
	}

	kind := reflect.TypeOf(in)
	for i, other := range p.deferred {
		if reflect.TypeOf(other) == kind {
			p.deferred[i] = in
			return
		}
	}
	p.deferred = append(p.deferred, in)
}

// keepStaleTruncation handles a result of cancelled work. If the result reports a truncation, the
// truncation is still added to the partition's totals, because the records are gone from the log.
func (p *Partition) keepStaleTruncation(in Input) {
	if t, ok := in.(Truncated); ok {
		p.recordLoss(t.Truncation, Gap{})
	}
}
