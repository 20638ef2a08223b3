package mirrorstate

import (
	"fmt"

	"kagami/fsm"
	"kagami/messages"
)

// applyDiagnostics returns s updated with the fields that are set in n.
func applyDiagnostics(s messages.PartitionState, n fsm.Diagnostics) messages.PartitionState {
	if n.Error != "" {
		s.Error = n.Error
	}
	s.TruncatedRecords = max(s.TruncatedRecords, n.TruncatedRecords)
	s.TruncatedBytes = max(s.TruncatedBytes, n.TruncatedBytes)
	if n.TruncatedFrom != messages.NoOffset {
		s.TruncatedFrom = n.TruncatedFrom
		s.TruncatedTo = n.TruncatedTo
	}
	if n.GapFrom != messages.NoOffset {
		s.GapFrom = n.GapFrom
		s.GapTo = n.GapTo
		s.GapAtMillis = n.GapAtMillis
	}
	return s
}

// nextState returns the state that results from a write. changed says whether a record
// must be stored, and dropLastMirrorEpoch whether that record removes the last mirror epoch. An
// error wraps [messages.ErrFencedLeaderEpoch] or [messages.ErrInvalidMirrorStates].
func nextState(
	cur messages.PartitionState, w fsm.Write,
) (next messages.PartitionState, changed, dropLastMirrorEpoch bool, err error) {
	if err := checkOrder(cur, w); err != nil {
		return cur, false, false, err
	}
	if isDuplicate(cur, w) {
		return cur, false, false, nil
	}
	next = applyDiagnostics(cur, w.Diagnostics)
	next.Forced = w.Forced
	// Changed diagnostics (truncated or skipped offsets) normally produce a state record. In
	// STOPPING they do not, and the leader sends them again with its next write. There are two
	// reasons. First, applying a second STOPPING record would remove the stored last mirror epoch.
	// Second, the write that stores that epoch would need two records, one for the diagnostics and
	// one for the epoch. After a crash between the two, the coordinator would ignore the retried
	// write as a duplicate and never store the epoch.
	newDiagnostics := next != cur && cur.State != messages.StateStopping
	switch {
	case w.State == messages.StateUnknown && w.LastMirrorEpoch == messages.NoEpoch && cur.State == messages.StateFailed:
		next.RetryAttempt = 0
		changed = true
	case w.State == messages.StateUnknown:
		changed = newDiagnostics && cur.State != messages.StateUnknown
	case !w.State.Storable():
		return cur, false, false, fmt.Errorf("%w: %s cannot be stored", messages.ErrInvalidMirrorStates, w.State)
	case w.State == cur.State && w.State != messages.StateFailed:
		// An unchanged state needs a record only for new diagnostics, or to clear the failure
		// history after a successful fetch.
		changed = newDiagnostics
		if w.State == messages.StateMirroring && (cur.RetryAttempt != 0 || cur.Forced != next.Forced) {
			next.RetryAttempt = 0
			next.Error = ""
			changed = true
		}
	default:
		if err := checkTransition(cur, w.State); err != nil {
			return cur, false, false, err
		}
		next, dropLastMirrorEpoch = enterState(next, cur, w.State)
		if w.State == messages.StateFailed {
			next.Hold = w.Hold
			next.Unreachable = w.Unreachable
		}
		changed = true
	}
	if !changed {
		return cur, false, false, nil
	}
	if w.Progress.Version != 0 {
		next.Progress = w.Progress
	}
	if w.LeaderEpoch != messages.NoEpoch {
		next.LeaderEpoch = w.LeaderEpoch
		next.WriteNumber = w.Number
	}
	return next, true, dropLastMirrorEpoch, nil
}

// checkOrder rejects writes from an older leader and delayed copies of older writes.
func checkOrder(cur messages.PartitionState, w fsm.Write) error {
	switch {
	case w.LeaderEpoch == messages.NoEpoch:
		return nil
	case w.LeaderEpoch < cur.LeaderEpoch:
		return fmt.Errorf("%w: write has leader epoch %d, but the stored state has epoch %d",
			messages.ErrFencedLeaderEpoch, w.LeaderEpoch, cur.LeaderEpoch)
	case w.LeaderEpoch == cur.LeaderEpoch && w.Number != 0 && w.Number < cur.WriteNumber:
		return fmt.Errorf("%w: write %d was superseded by write %d",
			messages.ErrInvalidMirrorStates, w.Number, cur.WriteNumber)
	}
	return nil
}

// isDuplicate reports whether w is a retry of the last accepted write.
func isDuplicate(cur messages.PartitionState, w fsm.Write) bool {
	isNumbered := w.LeaderEpoch != messages.NoEpoch && w.Number != 0
	return isNumbered && w.LeaderEpoch == cur.LeaderEpoch && w.Number == cur.WriteNumber
}

// checkTransition rejects a state change that the transition table does not allow. From FAILED, the
// allowed targets also depend on the state in which the partition failed. For example, only a
// partition that failed in LOG_TRUNCATION may return to LOG_TRUNCATION.
func checkTransition(cur messages.PartitionState, to messages.State) error {
	ok := fsm.CanTransition(cur.State, to)
	if ok && cur.State == messages.StateFailed {
		switch to {
		case messages.StateLogTruncation:
			ok = cur.Previous == messages.StateLogTruncation
		case messages.StateEpochFencing:
			ok = cur.Previous == messages.StateEpochFencing
		case messages.StateMirroring:
			ok = cur.Previous == messages.StateMirroring || cur.Previous == messages.StatePaused ||
				cur.Previous == messages.StateUnknown
		case messages.StatePausing:
			ok = cur.Previous != messages.StateLogTruncation
		case messages.StateStopping, messages.StateFailed:
		case messages.StatePaused, messages.StateStopped, messages.StateUnknown:
			ok = false
		}
	}
	if !ok {
		return fmt.Errorf("%w: no transition from %s to %s (previous state %s)",
			messages.ErrInvalidMirrorStates, cur.State, to, cur.Previous)
	}
	return nil
}

// enterState returns next with its state set to the given target, and with the previous state and
// retry count updated accordingly. It also reports whether the last mirror epoch must be removed.
func enterState(next, cur messages.PartitionState, to messages.State) (messages.PartitionState, bool) {
	next.State = to
	next.Hold = ""
	next.Unreachable = false
	next.Previous = cur.State
	switch to {
	case messages.StateFailed:
		// A repeated failure keeps the state to retry. A failed stop that interrupted LOG_TRUNCATION keeps that state,
		// which tells the retried stop that nothing was mirrored, so that it stores no new last mirror epoch.
		stoppingUncopied := cur.State == messages.StateStopping && cur.Previous == messages.StateLogTruncation
		if cur.State == messages.StateFailed || stoppingUncopied {
			next.Previous = cur.Previous
		}
		if next.RetryAttempt < 1<<15-1 {
			next.RetryAttempt++
		}
	case messages.StateStopped, messages.StatePaused:
		next.RetryAttempt = 0
		next.Error = ""
	case messages.StateStopping:
		return enterStopping(next, cur)
	case messages.StateLogTruncation, messages.StateEpochFencing, messages.StateMirroring, messages.StatePausing,
		messages.StateUnknown:
		// Keep the failure history, so that a retry that fails again increases the count.
	}
	return next, false
}

// enterStopping returns the STOPPING state to store, and whether to remove the last mirror epoch.
// The Previous field tells the leader how to run the stop:
//
//	LOG_TRUNCATION  keep the existing last mirror epoch
//	STOPPING        resume a stop that failed
//	any other       compute a new last mirror epoch
func enterStopping(next, cur messages.PartitionState) (messages.PartitionState, bool) {
	switch {
	case cur.State == messages.StateLogTruncation, cur.State == messages.StateFailed &&
		cur.Previous == messages.StateLogTruncation, cur.State == messages.StateUnknown:
		// The log may not have been truncated to the source's yet, so local clients may have
		// written its last batch. Set Previous to LOG_TRUNCATION, so that the stop does not store
		// that batch's epoch as the last mirror epoch. Otherwise a failback would wrongly assume
		// that both clusters have the same records in that epoch.
		next.Previous = messages.StateLogTruncation
		next.RetryAttempt = 0
		return next, false
	case cur.State == messages.StateFailed && cur.Previous == messages.StateStopping:
		next.Previous = messages.StateStopping
		return next, false
	default:
		next.RetryAttempt = 0
		return next, true
	}
}
