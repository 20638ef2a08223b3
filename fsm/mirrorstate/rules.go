package mirrorstate

import (
	"fmt"

	"kagami/fsm"
	"kagami/messages"
)

// note lays n over s.
func applyNotes(s messages.PartitionState, n fsm.Notes) messages.PartitionState {
	if n.Error != "" {
		s.Error = n.Error
	}
	s.CutRecords, s.CutBytes = max(s.CutRecords, n.CutRecords), max(s.CutBytes, n.CutBytes)
	if n.CutFrom != messages.NoOffset {
		s.CutFrom, s.CutTo = n.CutFrom, n.CutTo
	}
	if n.GapFrom != messages.NoOffset {
		s.GapFrom, s.GapTo, s.GapAtMillis = n.GapFrom, n.GapTo, n.GapAtMillis
	}
	return s
}

// nextState is what a write makes of the stored state: the rules of "Writing a state"
// in states.md. changed is false where no record is to be written. dropLME: the
// record takes the partition's LME entry out of the map (OP-5). A refusal wraps
// [messages.ErrFencedLeaderEpoch] or [messages.ErrInvalidMirrorStates].
//
// The leader uses it too, to know what its own write will have stored.
func nextState(cur messages.PartitionState, w fsm.Write) (next messages.PartitionState, changed, dropLME bool, err error) {
	if err := fenced(cur, w); err != nil {
		return cur, false, false, err
	}
	if repeat(cur, w) {
		return cur, false, false, nil
	}
	next = applyNotes(cur, w.Notes)
	// Notes alone make no record over STOPPING: it would drop the LME that this stop
	// has stored, or, stored just before the LME that came with it, make a repeat of
	// the write look done. They are totals, a later write brings them again.
	noted := next != cur && cur.State != messages.StateStopping
	switch {
	case w.State == messages.StateUnknown && w.LME == messages.NoEpoch && cur.State == messages.StateFailed:
		next.RetryAttempt = 0
		changed = true
	case w.State == messages.StateUnknown:
		changed = noted && cur.State != messages.StateUnknown
	case !w.State.Storable():
		return cur, false, false, fmt.Errorf("%w: %s can't be stored", messages.ErrInvalidMirrorStates, w.State)
	case w.State == cur.State && w.State != messages.StateFailed:
		// Same state: no record, but for the health write and for notes.
		changed = noted
		if w.State == messages.StateMirroring && cur.RetryAttempt != 0 {
			next.Previous, next.RetryAttempt, next.Error = messages.StateUnknown, 0, ""
			changed = true
		}
	default:
		if err := allowed(cur, w.State); err != nil {
			return cur, false, false, err
		}
		next, dropLME = entering(next, cur, w.State)
		if w.State == messages.StateFailed {
			next.Hold = w.Hold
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
		next.LeaderEpoch, next.WriteNumber = w.LeaderEpoch, w.Number
	}
	return next, true, dropLME, nil
}

// fenced refuses writes of an older leader, and late copies of older writes.
func fenced(cur messages.PartitionState, w fsm.Write) error {
	switch {
	case w.LeaderEpoch == messages.NoEpoch:
		return nil
	case w.LeaderEpoch < cur.LeaderEpoch:
		return fmt.Errorf("%w: write under epoch %d, the last one was under %d", messages.ErrFencedLeaderEpoch, w.LeaderEpoch, cur.LeaderEpoch)
	case w.LeaderEpoch == cur.LeaderEpoch && w.Number != 0 && w.Number < cur.WriteNumber:
		return fmt.Errorf("%w: write %d came after write %d, read again", messages.ErrInvalidMirrorStates, w.Number, cur.WriteNumber)
	}
	return nil
}

// repeat: this very write was accepted before; it gets the same answer again.
func repeat(cur messages.PartitionState, w fsm.Write) bool {
	return w.LeaderEpoch != messages.NoEpoch && w.Number != 0 && w.LeaderEpoch == cur.LeaderEpoch && w.Number == cur.WriteNumber
}

// allowed checks the table, and for FAILED the recorded previous state.
func allowed(cur messages.PartitionState, to messages.State) error {
	ok := fsm.Leads(cur.State, to)
	if ok && cur.State == messages.StateFailed {
		switch to {
		case messages.StateLogTruncation:
			ok = cur.Previous == messages.StateLogTruncation
		case messages.StateEpochFencing:
			ok = cur.Previous == messages.StateEpochFencing
		case messages.StateMirroring:
			ok = cur.Previous == messages.StateMirroring || cur.Previous == messages.StatePaused || cur.Previous == messages.StateUnknown
		case messages.StatePausing:
			ok = cur.Previous != messages.StateLogTruncation
		case messages.StateStopping, messages.StateFailed:
		case messages.StatePaused, messages.StateStopped, messages.StateUnknown:
			ok = false
		}
	}
	if !ok {
		return fmt.Errorf("%w: %s never goes to %s (previous state %s)", messages.ErrInvalidMirrorStates, cur.State, to, cur.Previous)
	}
	return nil
}

// entering computes previous state and attempt of a new state (OP-12, OP-5).
func entering(next, cur messages.PartitionState, to messages.State) (messages.PartitionState, bool) {
	next.State, next.Hold = to, ""
	switch to {
	case messages.StateFailed:
		switch {
		case cur.State == messages.StateFailed:
		case cur.State == messages.StateStopping && cur.Previous == messages.StateLogTruncation:
			// keeps the 0: the next STOPPING must not compute an LME either
		default:
			next.Previous = cur.State
		}
		if next.RetryAttempt < 1<<15-1 {
			next.RetryAttempt++
		}
	case messages.StateStopped, messages.StatePaused:
		next.Previous, next.RetryAttempt, next.Error = messages.StateUnknown, 0, ""
	case messages.StateStopping:
		return enteringStopping(next, cur)
	case messages.StateLogTruncation, messages.StateEpochFencing, messages.StateMirroring, messages.StatePausing, messages.StateUnknown:
		// Recovering: a retry that fails again counts on. A start after a stop
		// finds both fields cleared.
	}
	return next, false
}

// enteringStopping: the record says what the partition's LME entry is worth.
func enteringStopping(next, cur messages.PartitionState) (messages.PartitionState, bool) {
	switch {
	case cur.State == messages.StateLogTruncation, cur.State == messages.StateFailed && cur.Previous == messages.StateLogTruncation, cur.State == messages.StateUnknown:
		// Not aligned in this cycle, or not as far as anybody knows (OP-44): the last
		// epoch in the log may be one of our own, and an LME made of it would have the
		// peer keep records of the same epoch number that aren't ours.
		next.Previous, next.RetryAttempt = messages.StateLogTruncation, 0
		return next, false
	case cur.State == messages.StateFailed && cur.Previous == messages.StateStopping:
		return next, false
	default:
		next.Previous, next.RetryAttempt = messages.StateUnknown, 0
		return next, true
	}
}
