package fsm

import (
	"slices"

	"kagami/messages"
)

// Transition is one entry of the state machine. It moves a partition that is in one of the From
// states to the To state, when one of the On events occurs and the If guard is satisfied.
type Transition struct {
	Name    string // The transition's name in logs and the audit trail.
	From    []messages.State
	On      []Event
	If      Guard
	To      messages.State
	Persist Persist
	Before  []Effect // The effects to run before the new state is persisted.
	Then    []Effect // The effects to run after the new state is persisted.
	Why     string
}

// These aliases keep the table compact.
const (
	sTruncation = messages.StateLogTruncation
	sFencing    = messages.StateEpochFencing
	sMirroring  = messages.StateMirroring
	sPausing    = messages.StatePausing
	sPaused     = messages.StatePaused
	sStopping   = messages.StateStopping
	sStopped    = messages.StateStopped
	sFailed     = messages.StateFailed
	sUnknown    = messages.StateUnknown
)

type (
	states  = []messages.State
	events  = []Event
	effects = []Effect
)

// transitions defines the state machine. At most one entry may match any state, event
// and facts. After a change, run "go test ./fsm -update" to regenerate the documentation.
var transitions = []Transition{
	{
		Name: "start", From: states{sUnknown}, On: events{EventActive, EventPaused}, If: always, To: sTruncation,
		Persist: PersistState, Before: effects{CloseGate}, Then: effects{StartTruncation},
		Why: "A new mirror partition aligns its log with the source first, even if it is already paused.",
	},
	{
		Name: "start-after-stop", From: states{sStopped}, On: events{EventActive, EventPaused},
		If: always, To: sTruncation,
		Persist: PersistState, Before: effects{CloseGate, CancelWork}, Then: effects{StartTruncation},
		Why: "The topic becomes read-only immediately, and records that the source lacks are truncated.",
	},
	{
		Name: "finish-truncation", From: states{sTruncation}, On: events{EventAligned}, If: converged, To: sMirroring,
		Persist: PersistState, Then: effects{CreateFetcher},
		Why: "The replicas have truncated, so mirrored records cannot follow divergent ones.",
	},
	{
		Name: "fail-truncation", From: states{sTruncation}, On: events{EventError}, If: always, To: sFailed,
		Persist: PersistState, Before: effects{CancelWork}, Then: effects{ScheduleRetry},
		Why: "The last mirror epoch lookup or the truncation failed. " +
			"A source without the API or the mirror is not an error.",
	},
	{
		Name: "begin-epoch-bump", From: states{sMirroring}, On: events{EventEpochAhead}, If: always, To: sFencing,
		Persist: PersistState, Then: effects{RemoveFetcher, RequestBump},
		Why: "The local leader epoch must never be below a batch's epoch, so the batch waits for a bump.",
	},
	{
		Name: "finish-epoch-bump", From: states{sFencing}, On: events{EventEpochRaised},
		If: epochRaised, To: sMirroring,
		Persist: PersistState, Then: effects{CreateFetcher},
		Why: "The new leader epoch is visible, so the rejected batch can be fetched again.",
	},
	{
		Name: "fail-epoch-bump", From: states{sFencing}, On: events{EventError}, If: always, To: sFailed,
		Persist: PersistState, Before: effects{CancelWork}, Then: effects{ScheduleRetry},
		Why: "The epoch bump failed or timed out.",
	},
	{
		Name: "pause", From: states{sMirroring}, On: events{EventPaused}, If: always, To: sPausing,
		Persist: PersistState, Then: effects{RemoveFetcher},
		Why: "The operator paused the topic.",
	},
	{
		Name: "finish-pause", From: states{sPausing}, On: events{EventFetcherGone}, If: always, To: sPaused,
		Persist: PersistState,
		Why:     "No append is in flight, and none can start.",
	},
	{
		Name: "resume", From: states{sPaused}, On: events{EventActive}, If: always, To: sMirroring,
		Persist: PersistState, Then: effects{CreateFetcher},
		Why: "Fetching resumes at the log end offset, without truncation.",
	},
	{
		Name: "stop", From: states{sTruncation, sFencing, sMirroring, sPausing, sPaused}, On: events{EventStopped},
		If: always, To: sStopping,
		Persist: PersistState, Before: effects{CancelWork}, Then: effects{RunStopSequence},
		Why: "A failover must work from every state and without the source.",
	},
	{
		Name: "stop-after-failure", From: states{sFailed}, On: events{EventStopped}, If: notFromStop, To: sStopping,
		Persist: PersistState, Before: effects{CancelRetry}, Then: effects{RunStopSequence},
		Why: "A failed partition stops immediately. If the stop itself failed, it waits for its retry timer.",
	},
	{
		Name: "finish-stop", From: states{sStopping}, On: events{EventStopDone}, If: resetAcked, To: sStopped,
		Persist: PersistState, Then: effects{OpenGate},
		Why: "The epoch is bumped, transactions are aborted and producer state is reset, so clients may write.",
	},
	{
		Name: "fail-stop", From: states{sStopping}, On: events{EventError}, If: always, To: sFailed,
		Persist: PersistState, Before: effects{CancelWork}, Then: effects{ScheduleRetry},
		Why: "A step of the stop sequence failed after exhausting its retries.",
	},
	{
		Name: "fail", From: states{sMirroring, sPausing, sPaused}, On: events{EventError}, If: always, To: sFailed,
		Persist: PersistState, Before: effects{CancelWork}, Then: effects{RemoveFetcher, ScheduleRetry},
		Why: "An error fails only the affected partition.",
	},
	{
		Name: "fail-again", From: states{sFailed}, On: events{EventError}, If: always, To: sFailed,
		Persist: PersistState, Before: effects{CancelRetry}, Then: effects{ScheduleRetry},
		Why: "Another error increases the attempt count and keeps the previous state.",
	},
	{
		Name: "retry-truncation", From: states{sFailed}, On: events{EventRetry}, If: retryAlign, To: sTruncation,
		Persist: PersistState, Then: effects{StartTruncation},
		Why: "The truncation must finish first, even if the operator has since paused the topic.",
	},
	{
		Name: "retry-epoch-bump", From: states{sFailed}, On: events{EventRetry}, If: retryFencing, To: sFencing,
		Persist: PersistState, Then: effects{RequestBump},
		Why: "The local leader epoch is still too low.",
	},
	{
		Name: "retry-mirroring", From: states{sFailed}, On: events{EventRetry}, If: retryMirroring, To: sMirroring,
		Persist: PersistState, Then: effects{CreateFetcher},
		Why: "Fetching resumes without LOG_TRUNCATION, which could remove correctly mirrored records.",
	},
	{
		Name: "retry-unfinished-pause", From: states{sFailed}, On: events{EventRetry}, If: retryPausing, To: sPausing,
		Persist: PersistState, Then: effects{RemoveFetcher},
		Why: "The interrupted pause finishes before the partition resumes.",
	},
	{
		Name: "retry-unfinished-stop", From: states{sFailed}, On: events{EventRetry}, If: retryStopping, To: sStopping,
		Persist: PersistState, Then: effects{RunStopSequence},
		Why: "The interrupted stop finishes before the partition starts again.",
	},
	{
		Name: "retry-stop", From: states{sFailed}, On: events{EventRetry}, If: retryStopped, To: sStopping,
		Persist: PersistState, Then: effects{RunStopSequence},
		Why: "A failed stop resumes after the backoff.",
	},
	{
		Name: "retry-pause", From: states{sFailed}, On: events{EventRetry}, If: retryPaused, To: sPausing,
		Persist: PersistState, Then: effects{RemoveFetcher},
		Why: "The operator paused the topic, so fetching does not resume.",
	},
	{
		Name: "give-up", From: states{sFailed}, On: events{EventRetry}, If: exhausted, To: sFailed,
		Persist: PersistNothing, Then: effects{GiveUp, CancelRetry},
		Why: "No attempts are left, so the partition stays failed until it is recovered.",
	},
	{
		Name: "reenter-truncation", From: states{sTruncation}, On: events{EventReenter}, If: always, To: sTruncation,
		Persist: PersistNothing, Then: effects{CloseGate, StartTruncation},
		Why: "The truncation is idempotent, so it runs again from the start.",
	},
	{
		Name: "reenter-epoch-fencing", From: states{sFencing}, On: events{EventReenter}, If: always, To: sFencing,
		Persist: PersistNothing, Then: effects{CloseGate, RequestBump},
		Why: "The bump finishes immediately if the leader epoch is already high enough.",
	},
	{
		Name: "reenter-mirroring", From: states{sMirroring}, On: events{EventReenter}, If: always, To: sMirroring,
		Persist: PersistNothing, Then: effects{CloseGate, CreateFetcher},
		Why: "A new leader or new connection settings need a new fetcher.",
	},
	{
		Name: "reenter-pausing", From: states{sPausing}, On: events{EventReenter}, If: always, To: sPausing,
		Persist: PersistNothing, Then: effects{CloseGate, RemoveFetcher},
		Why: "Removing the fetcher is harmless if it is already gone.",
	},
	{
		Name: "reenter-paused", From: states{sPaused}, On: events{EventReenter}, If: always, To: sPaused,
		Persist: PersistNothing, Then: effects{CloseGate},
		Why: "The partition stays read-only.",
	},
	{
		Name: "reenter-stopping", From: states{sStopping}, On: events{EventReenter}, If: always, To: sStopping,
		Persist: PersistNothing, Then: effects{CloseGate, RunStopSequence},
		Why: "The stop sequence resumes and skips the steps that are done.",
	},
	{
		Name: "reenter-stopped", From: states{sStopped}, On: events{EventReenter}, If: always, To: sStopped,
		Persist: PersistNothing, Then: effects{OpenGate},
		Why: "The partition becomes writable on the new leader.",
	},
	{
		Name: "reenter-failed", From: states{sFailed}, On: events{EventReenter}, If: always, To: sFailed,
		Persist: PersistNothing, Then: effects{CloseGate, ScheduleRetry},
		Why: "A new leader keeps the stored attempt count and restarts the backoff.",
	},
	{
		Name: "delete-mirror", From: states{sStopped}, On: events{EventMirrorDeleted}, If: allStopped, To: sUnknown,
		Persist: PersistTombstone, Then: effects{DropState},
		Why: "The mirror is deleted, and the topic remains as a regular topic.",
	},
	{
		Name: "stop-empty-log", From: states{sUnknown}, On: events{EventStopped}, If: emptyLog, To: sStopped,
		Persist: PersistState, Then: effects{OpenGate},
		Why: "Nothing was mirrored, so the stop sequence is not needed.",
	},
	{
		Name: "stop-without-state", From: states{sUnknown}, On: events{EventStopped}, If: dataInLog, To: sStopping,
		Persist: PersistState, Before: effects{CloseGate}, Then: effects{RunStopSequence},
		Why: "The state may have been lost, so the stop sequence runs. It stores no last mirror epoch, " +
			"because the records may be local.",
	},
	{
		Name: "reset-attempts", From: states{sFailed}, On: events{EventRecover}, If: always, To: sFailed,
		Persist: PersistReset, Before: effects{CancelRetry}, Then: effects{RetryNow},
		Why: "A recovery resets the attempt count and retries immediately.",
	},
	{
		Name: "hold", From: states{sTruncation, sFencing, sMirroring, sPausing, sPaused},
		On: events{EventSourceChanged}, If: always, To: sFailed,
		Persist: PersistState, Before: effects{CancelWork, RemoveFetcher},
		Why: "Nothing may be fetched from the wrong cluster or topic, so no retry is scheduled.",
	},
	{
		Name: "hold-after-failure", From: states{sFailed}, On: events{EventSourceChanged}, If: notFromStop, To: sFailed,
		Persist: PersistNothing, Before: effects{CancelRetry},
		Why: "A retry would fetch from the wrong source. A failed stop needs no source and keeps its timer.",
	},
}

// Transitions returns a copy of the transition table.
func Transitions() []Transition { return slices.Clone(transitions) }

// CanTransition reports whether the transition table has an entry that moves a partition from one
// state to the other and stores the new state. Guards are ignored. The coordinator rejects all
// other state changes.
func CanTransition(from, to messages.State) bool {
	for i := range transitions {
		tr := &transitions[i]
		if tr.Persist == PersistState && tr.To == to && slices.Contains(tr.From, from) {
			return true
		}
	}
	return false
}
