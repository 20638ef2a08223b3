package fsm

import "fmt"

// Event triggers a [Transition].
type Event int8

// EventActive, EventPaused and EventStopped come from [Evaluate] when the desired state differs
// from the stored state. The other events report progress, failures and operator requests.
const (
	EventActive        Event = iota + 1 // The operator wants the topic mirrored.
	EventPaused                         // The operator wants mirroring paused.
	EventStopped                        // The operator wants mirroring stopped.
	EventAligned                        // The log was truncated to match the source.
	EventEpochAhead                     // A fetched batch's epoch exceeds the local leader epoch.
	EventEpochRaised                    // A higher leader epoch is visible in local metadata.
	EventFetcherGone                    // The fetcher was removed and can no longer append.
	EventStopDone                       // The stop sequence finished.
	EventError                          // An operation such as a truncation, fetch or epoch bump failed.
	EventRetry                          // The retry timer fired, or a recovery has just reset the retry attempts.
	EventRecover                        // An operator ran --recover, or the failure's cause is gone.
	EventSourceChanged                  // The source cluster or topic is not the expected one.
	EventMirrorDeleted                  // The mirror was deleted.
	EventReenter                        // Restart the current state's work, such as fetching, after a leader change or reconnect.
)

// String returns the event's name as used in logs and the audit trail.
func (e Event) String() string {
	switch e {
	case EventActive:
		return "desired active"
	case EventPaused:
		return "desired paused"
	case EventStopped:
		return "desired stopped"
	case EventAligned:
		return "aligned"
	case EventEpochAhead:
		return "epoch ahead"
	case EventEpochRaised:
		return "epoch raised"
	case EventFetcherGone:
		return "fetcher gone"
	case EventStopDone:
		return "stop done"
	case EventError:
		return "error"
	case EventRetry:
		return "retry"
	case EventRecover:
		return "recover"
	case EventSourceChanged:
		return "source changed"
	case EventMirrorDeleted:
		return "mirror deleted"
	case EventReenter:
		return "re-enter"
	default:
		return fmt.Sprintf("Event(%d)", int8(e))
	}
}

// Effect is an action that a transition requires. [Partition] turns each effect into an [Output]
// with concrete arguments.
type Effect int8

// The effects that the transition table can use.
const (
	CloseGate       Effect = iota + 1 // Reject client writes.
	OpenGate                          // Make the log writable and accept client writes.
	StartTruncation                   // Truncate to the last mirror epoch and wait for replicas.
	CreateFetcher                     // Start fetching from the log end offset.
	RemoveFetcher                     // Stop fetching and wait for appends in flight.
	RequestBump                       // Raise the local leader epoch above the source's.
	RunStopSequence                   // Run the remaining steps of the failover (see stop.go).
	CancelWork                        // Abandon a truncation, epoch bump or stop step.
	ScheduleRetry                     // Set the retry timer, if a timed retry is allowed.
	CancelRetry                       // Stop the retry timer.
	RetryNow                          // Fire EventRetry immediately.
	GiveUp                            // Report the failure as permanent.
	DropState                         // Delete the partition's stored state; the mirror coordinator does this.
)

// String returns the effect's name as used in the generated documentation.
func (e Effect) String() string {
	switch e {
	case CloseGate:
		return "close gate"
	case OpenGate:
		return "open gate"
	case StartTruncation:
		return "start truncation"
	case CreateFetcher:
		return "create fetcher"
	case RemoveFetcher:
		return "remove fetcher"
	case RequestBump:
		return "request bump"
	case RunStopSequence:
		return "run stop sequence"
	case CancelWork:
		return "cancel work"
	case ScheduleRetry:
		return "schedule retry"
	case CancelRetry:
		return "cancel retry"
	case RetryNow:
		return "retry now"
	case GiveUp:
		return "give up"
	case DropState:
		return "drop state"
	default:
		return fmt.Sprintf("Effect(%d)", int8(e))
	}
}

// Persist says what a transition stores at the coordinator before it takes effect.
type Persist int8

// The kinds of record that a transition can store.
const (
	PersistState     Persist = iota + 1 // A MirrorPartitionState record of the target state.
	PersistNothing                      // No record, because the state does not change.
	PersistReset                        // A FAILED record with the retry attempt reset to 0.
	PersistTombstone                    // Tombstones that delete the state; the mirror coordinator writes them.
)

// String returns a short lowercase name.
func (p Persist) String() string {
	switch p {
	case PersistState:
		return "state"
	case PersistNothing:
		return "nothing"
	case PersistReset:
		return "reset"
	case PersistTombstone:
		return "tombstone"
	default:
		return fmt.Sprintf("Persist(%d)", int8(p))
	}
}
