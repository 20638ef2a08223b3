package fsm

import "kagami/messages"

// Reason says why [Evaluate] is comparing a partition's desired state with its stored state.
type Reason int8

// The occasions on which [Evaluate] is called.
const (
	ReasonLeader  Reason = iota + 1 // This node became the leader.
	ReasonDesired                   // The operator started, paused, resumed or stopped the topic.
	ReasonRead                      // The state was just read from the coordinator.
	ReasonDone                      // A transition just finished.
)

// Evaluate returns the event that moves a partition from its stored state towards the desired
// state, or false if no event is needed. fromStop says that the partition entered FAILED from
// STOPPING.
//
// EventReenter, which restarts the work of the current state, is returned only for ReasonLeader and
// ReasonRead, because in the other cases the work of the current state is already running.
func Evaluate(desired messages.Desired, state messages.State, fromStop bool, reason Reason) (Event, bool) {
	enter := reason == ReasonLeader || reason == ReasonRead
	switch desired {
	case messages.DesiredStopped:
		switch state {
		case sStopped, sStopping:
			return EventReenter, enter
		case sFailed:
			if fromStop {
				return EventReenter, enter
			}
		case sUnknown, sTruncation, sFencing, sMirroring, sPausing, sPaused:
		}
		return EventStopped, true
	case messages.DesiredPaused:
		switch state {
		case sUnknown, sStopped, sMirroring:
			return EventPaused, true
		case sPaused, sPausing, sTruncation, sFencing, sFailed, sStopping:
		}
		return EventReenter, enter
	case messages.DesiredActive:
		switch state {
		case sUnknown, sStopped, sPaused:
			return EventActive, true
		case sMirroring, sPausing, sTruncation, sFencing, sFailed, sStopping:
		}
		return EventReenter, enter
	case messages.DesiredNone:
	}
	return 0, false
}
