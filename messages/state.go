package messages

import (
	"fmt"
	"strings"
)

// State is the actual state of a mirror partition (KIP-1279). The values are stored in
// __mirror_state.
type State int8

// Mirror partition states. StateUnknown means that no state has been recorded.
const (
	StateLogTruncation State = 0
	StateEpochFencing  State = 1
	StateMirroring     State = 2
	StatePausing       State = 3
	StatePaused        State = 4
	StateStopping      State = 5
	StateStopped       State = 6
	StateFailed        State = 7
	StateUnknown       State = 16
)

// States lists every state, StateUnknown last.
func States() []State {
	return []State{
		StateLogTruncation, StateEpochFencing, StateMirroring, StatePausing,
		StatePaused, StateStopping, StateStopped, StateFailed, StateUnknown,
	}
}

// String returns the name that DescribeClusterMirrors and the tools show.
func (s State) String() string {
	switch s {
	case StateLogTruncation:
		return "LOG_TRUNCATION"
	case StateEpochFencing:
		return "EPOCH_FENCING"
	case StateMirroring:
		return "MIRRORING"
	case StatePausing:
		return "PAUSING"
	case StatePaused:
		return "PAUSED"
	case StateStopping:
		return "STOPPING"
	case StateStopped:
		return "STOPPED"
	case StateFailed:
		return "FAILED"
	case StateUnknown:
		return "UNKNOWN"
	default:
		return fmt.Sprintf("State(%d)", int8(s))
	}
}

// Storable reports whether s may be written to __mirror_state as a partition's current state. Every
// defined state except StateUnknown may.
func (s State) Storable() bool { return s >= StateLogTruncation && s <= StateFailed }

// Desired is the state that the operator requested for a topic. The suffix of the topic's
// mirror.name config encodes it: none for active, ".paused" or ".stopped".
type Desired int8

// Desired states. DesiredNone means that the topic belongs to no mirror.
const (
	DesiredNone Desired = iota + 1
	DesiredActive
	DesiredPaused
	DesiredStopped
)

// String returns the desired state in lower case.
func (d Desired) String() string {
	switch d {
	case DesiredNone:
		return "none"
	case DesiredActive:
		return "active"
	case DesiredPaused:
		return "paused"
	case DesiredStopped:
		return "stopped"
	default:
		return fmt.Sprintf("Desired(%d)", int8(d))
	}
}

// The topic config that holds the mirror name, and the suffixes that encode the desired state.
const (
	MirrorNameConfig = "mirror.name"
	PausedSuffix     = ".paused"
	StoppedSuffix    = ".stopped"
)

// ParseMirrorName splits a mirror.name value into the mirror and the desired state. It strips at
// most one suffix. An empty value yields DesiredNone.
func ParseMirrorName(value string) (mirror string, desired Desired) {
	if value == "" {
		return "", DesiredNone
	}
	if m, ok := strings.CutSuffix(value, StoppedSuffix); ok {
		return m, DesiredStopped
	}
	if m, ok := strings.CutSuffix(value, PausedSuffix); ok {
		return m, DesiredPaused
	}
	return value, DesiredActive
}

// FormatMirrorName is the inverse of [ParseMirrorName].
func FormatMirrorName(mirror string, desired Desired) string {
	switch desired {
	case DesiredActive:
		return mirror
	case DesiredPaused:
		return mirror + PausedSuffix
	case DesiredStopped:
		return mirror + StoppedSuffix
	case DesiredNone:
		return ""
	default:
		return ""
	}
}

// ForcedRecovery is an operator's permission to remove the records that one hold has protected. It lasts until the
// partition has fetched successfully, or is held again, paused or stopped. The zero value permits nothing.
type ForcedRecovery struct {
	Hold      Hold
	Principal string
}

// PartitionState is the coordinator's record of a mirror partition: KIP-1279's state and last
// mirror epoch, plus Kagami's diagnostics.
type PartitionState struct {
	State           State
	Previous        State // state before the last transition or the first of repeated failures, or StateUnknown
	RetryAttempt    int16 // consecutive failures, starting at 1
	LastMirrorEpoch int32 // leader epoch of the last batch copied from the source, used at failback; NoEpoch if none
	Hold            Hold  // why a FAILED partition is not retried automatically; otherwise empty
	// Unreachable means that a FAILED partition could not reach its source, so that it recovers when that returns.
	Unreachable bool
	Forced      ForcedRecovery

	Error            string // text of the last failure, empty if none
	TruncatedRecords int64  // total records removed by truncation under this mirror
	TruncatedBytes   int64
	TruncatedFrom    int64 // start of the last truncated offset range, or NoOffset
	TruncatedTo      int64
	GapFrom          int64 // start of the last offset range that was never copied, or NoOffset
	GapTo            int64
	GapAtMillis      int64 // when the gap was detected, in Unix milliseconds

	Progress Progress // how far the copy and the source had advanced when this state was written

	// LeaderEpoch and WriteNumber identify the last write of this state that the coordinator
	// accepted. The coordinator uses them to reject writes from former leaders and to recognize
	// retried writes.
	LeaderEpoch int32
	WriteNumber int64
}

// UnknownPartitionState returns the state of a partition that has no record.
func UnknownPartitionState() PartitionState {
	return PartitionState{
		State: StateUnknown, Previous: StateUnknown, LastMirrorEpoch: NoEpoch,
		TruncatedFrom: NoOffset, TruncatedTo: NoOffset, GapFrom: NoOffset, GapTo: NoOffset, LeaderEpoch: NoEpoch,
	}
}
