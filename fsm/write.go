package fsm

import "kagami/messages"

// Write is one partition's part of a WriteMirrorStates request. Start from
// [NewWrite]; zero is not every field's "nothing".
type Write struct {
	Mirror    string
	Partition messages.TopicPartition
	// State to store; StateUnknown keeps the stored one: with an LME "LME only",
	// without one the reset write over FAILED, else a note (below).
	State messages.State
	LME   int32 // last mirror epoch to store, NoEpoch = none
	// Hold is stored with StateFailed and ignored with any other state.
	Hold messages.Hold

	// LeaderEpoch of the sender and number of the write (OP-42). NoEpoch = unknown
	// sender, nothing is compared. Number 0 = never a repeat.
	LeaderEpoch int32
	Number      int64
	// Ticket of the read that the write builds on, 0 = none: a coordinator that
	// gave another one refuses it, because what the writer knows may be history.
	Ticket int64

	// Notes (OP-37): absolute values, kept by the coordinator where they say
	// nothing ("" , 0, NoOffset). A write that keeps the state and brings new notes
	// makes a record of its own.
	Notes Notes

	// Progress is stored with any record that the write causes; it never causes one.
	Progress messages.Progress

	// For the audit headers.
	Cause, Principal, RequestID string

	// Created is the metadata offset at which the topic was created, as the
	// coordinator's image has it; NoOffset if it doesn't know the topic. A state of
	// an earlier life of the topic counts as none.
	Created int64
}

// Notes are the private facts that a leader reports with its writes.
type Notes struct {
	Error                string
	CutRecords, CutBytes int64
	CutFrom, CutTo       int64
	GapFrom, GapTo       int64
	GapAtMillis          int64
}

// NoNotes says nothing.
func NoNotes() Notes {
	return Notes{CutFrom: messages.NoOffset, CutTo: messages.NoOffset, GapFrom: messages.NoOffset, GapTo: messages.NoOffset}
}

// NewWrite keeps the state, stores no LME and says nothing.
func NewWrite(mirror string, tp messages.TopicPartition) Write {
	return Write{
		Mirror: mirror, Partition: tp, State: messages.StateUnknown, LME: messages.NoEpoch,
		LeaderEpoch: messages.NoEpoch, Notes: NoNotes(), Created: messages.NoOffset,
	}
}
