package fsm

import "strings"

// forcedRecoveryName replaces the name of [EventRecover] in the cause of a recovery with --force.
const forcedRecoveryName = "recover --force"

// StoredCause is the cause in a record of __mirror_state. That of a transition is the name of its event, and then its
// own name in parentheses. The audit reads the records of earlier builds, so the names of events must not change.
type StoredCause string

func (c StoredCause) hasEvent(name string) bool {
	event, _, _ := strings.Cut(string(c), " (")
	return event == name
}

// FollowsDesiredState reports whether the transition carries out a start, pause, resume or stop.
func (c StoredCause) FollowsDesiredState() bool {
	return c.hasEvent(EventActive.String()) || c.hasEvent(EventPaused.String()) || c.hasEvent(EventStopped.String())
}

// IsRecovery reports whether the event is [EventRecover], with or without --force.
func (c StoredCause) IsRecovery() bool { return c.hasEvent(EventRecover.String()) || c.IsForced() }

// IsForced reports whether the event is a recovery with --force.
func (c StoredCause) IsForced() bool { return c.hasEvent(forcedRecoveryName) }
