package fsm

import "kagami/messages"

// Write is one partition's entry in a WriteMirrorStates request. Create it with [NewWrite],
// because several fields use a non-zero value for "not set".
type Write struct {
	Mirror    string
	Partition messages.TopicPartition
	// State is the state to store. StateUnknown keeps the current state; on a FAILED partition it
	// also resets the retry attempts, unless LastMirrorEpoch is set.
	State           messages.State
	LastMirrorEpoch int32 // The last mirror epoch to store, or NoEpoch.
	// Hold is stored with StateFailed and ignored with any other state.
	Hold messages.Hold

	// LeaderEpoch and Number let the coordinator detect outdated and duplicate writes. NoEpoch
	// disables both checks, and Number 0 disables the duplicate check.
	LeaderEpoch int32
	Number      int64
	// Ticket comes from the writer's last read, or is 0. A different coordinator instance rejects
	// the write, because the writer's view may be outdated.
	Ticket int64

	// Diagnostics holds totals, not increments. Unset fields keep their stored values. A change
	// produces a record even if the state stays the same.
	Diagnostics Diagnostics

	// Progress is included if the write produces a record, but never triggers one.
	Progress messages.Progress

	// These fields are stored as record headers for the audit trail.
	Cause, Principal, RequestID string

	// Created is the metadata offset at which the topic was created, or NoOffset if unknown. It
	// distinguishes the topic from a deleted one of the same name.
	Created int64
}

// Diagnostics holds the last error, the truncations and the last gap of a partition. They are a
// Kagami extension to KIP-1279's state record.
type Diagnostics struct {
	Error                            string
	TruncatedRecords, TruncatedBytes int64
	TruncatedFrom, TruncatedTo       int64
	GapFrom, GapTo                   int64
	GapAtMillis                      int64
}

func emptyDiagnostics() Diagnostics {
	return Diagnostics{TruncatedFrom: messages.NoOffset, TruncatedTo: messages.NoOffset, GapFrom: messages.NoOffset, GapTo: messages.NoOffset}
}

// NewWrite returns a write with every optional field unset.
func NewWrite(mirror string, tp messages.TopicPartition) Write {
	return Write{
		Mirror: mirror, Partition: tp, State: messages.StateUnknown, LastMirrorEpoch: messages.NoEpoch,
		LeaderEpoch: messages.NoEpoch, Diagnostics: emptyDiagnostics(), Created: messages.NoOffset,
	}
}
