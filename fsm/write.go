package fsm

import "kagami/messages"

// Write is one partition's entry in a WriteMirrorStates request. Create it with [NewWrite],
// because several fields use a non-zero value for "not set".
type Write struct {
	Mirror    string
	Partition messages.TopicPartition
	// State is the state to store. StateUnknown keeps the current state. If the partition is
	// FAILED, a write with StateUnknown and no LastMirrorEpoch resets the retry attempts.
	State           messages.State
	LastMirrorEpoch int32 // The last mirror epoch to store, or NoEpoch.
	// Hold is the reason why a FAILED partition must not be retried on a timer, or empty if it may be
	// retried. Hold is ignored unless State is StateFailed.
	Hold messages.Hold
	// Unreachable says that the partition could not reach its source. It too is ignored unless State is StateFailed.
	Unreachable bool
	// Forced replaces the stored permission to remove records, in every write.
	Forced messages.ForcedRecovery

	// LeaderEpoch is the writer's leader epoch. The coordinator rejects the write if it knows of a
	// newer leader. NoEpoch disables that check and the checks on Number.
	LeaderEpoch int32
	// Number is a sequence number that grows with every write, so that the coordinator can detect
	// retried and delayed writes. A write with the value 0 is never treated as a retry.
	Number int64
	// Ticket identifies the coordinator instance from which the writer last read the state. Any
	// other instance rejects the write, because the state may have changed since that read. 0
	// disables the check.
	Ticket int64

	// Diagnostics holds the last error, truncation totals (not increments) and skipped offsets.
	// Unset fields keep their stored values. A change is stored even if State stays the same.
	Diagnostics Diagnostics

	// Progress says how far the partition has been mirrored. It is stored only together with
	// another change, such as a new state.
	Progress messages.Progress

	// These fields are stored as record headers for the audit trail.
	Cause, Principal, RequestID string

	// Created is the metadata offset at which the topic was created, or NoOffset if unknown. It
	// distinguishes the topic from a deleted one of the same name.
	Created int64
}

// Diagnostics holds a partition's last error, the records that truncations removed, and the last
// offset range that the source deleted before it was mirrored. These fields are a Kagami extension
// to KIP-1279's state record.
type Diagnostics struct {
	Error                            string
	TruncatedRecords, TruncatedBytes int64
	TruncatedFrom, TruncatedTo       int64
	GapFrom, GapTo                   int64
	GapAtMillis                      int64
}

func emptyDiagnostics() Diagnostics {
	return Diagnostics{
		TruncatedFrom: messages.NoOffset,
		TruncatedTo:   messages.NoOffset,
		GapFrom:       messages.NoOffset,
		GapTo:         messages.NoOffset,
	}
}

// NewWrite returns a write with every optional field unset.
func NewWrite(mirror string, tp messages.TopicPartition) Write {
	return Write{
		Mirror:          mirror,
		Partition:       tp,
		State:           messages.StateUnknown,
		LastMirrorEpoch: messages.NoEpoch,
		LeaderEpoch:     messages.NoEpoch,
		Diagnostics:     emptyDiagnostics(),
		Created:         messages.NoOffset,
	}
}
