package fsm

import (
	"fmt"
	"time"

	"kagami/messages"
)

// Input is a message to a [Partition]. An input with a Work field reports the result of background
// work, which was requested by the [Output] with the same Work number. The Partition drops the
// result if it has since requested other work.
type Input interface{ input() }

type (
	// Lead reports that this node leads the partition in Epoch. It is sent again when the epoch is
	// bumped or the desired state changes. NowMillis is the current Unix time, from which the first
	// sequence number for coordinator writes is derived.
	//
	// If another node has led the partition since the last Lead, the caller must send Resign first,
	// even if this node's metadata never showed the other leader. Otherwise a running fetch or
	// truncation would continue on a log that the other leader has changed.
	Lead struct {
		Epoch     int32
		Desired   messages.Desired
		NowMillis int64
	}
	// Resign reports that this node no longer leads the partition.
	Resign struct{}
	// Loaded carries the partition state that ReadState requested from the mirror coordinator.
	Loaded struct {
		State    messages.PartitionState
		LogEmpty bool // The log end offset is 0.
		// Ticket changes whenever the coordinator reloads its log. It is sent back with every
		// write, so that the coordinator can reject writes that are based on a read before the
		// reload.
		Ticket int64
		// Truncations holds the truncation totals that the replica stores with its log. They
		// exceed the totals in State if a leader crashed before it reported a truncation to the
		// coordinator.
		Truncations Truncation
	}
	// DesiredChanged reports that the operator started, paused, resumed or stopped the topic.
	DesiredChanged struct{ Desired messages.Desired }
	// Written reports that the coordinator has stored a write.
	Written struct {
		Number   int64
		Previous messages.State
		Attempt  int16
	}
	// WriteRefused reports that the coordinator rejected a write permanently. Retriable errors,
	// such as NOT_COORDINATOR or a timeout, are not reported: the caller retries those writes
	// itself.
	WriteRefused struct {
		Number      int64
		FencedEpoch bool // The write was rejected because the partition has a newer leader epoch.
		Text        string
	}

	// Truncated reports that the log was truncated to the end of the last mirror epoch.
	Truncated struct {
		Work       uint32
		Truncation Truncation
	}
	// Converged reports how many replicas have applied the truncation. It is sent again whenever
	// the counts change.
	Converged struct {
		Work uint32
		Convergence
	}
	// Failed reports that a truncation, fetch, epoch bump or stop step failed.
	Failed struct {
		Work  uint32
		Cause Cause
		Hold  messages.Hold // If set, the partition is not retried on a timer.
		Text  string
	}
	// Healthy reports the fetcher's first successful fetch.
	Healthy struct{ Work uint32 }
	// EpochAhead reports that the fetcher stopped at a batch whose epoch exceeds the local leader
	// epoch.
	EpochAhead struct {
		Work       uint32
		BatchEpoch int32
	}
	// Raised reports a finished epoch bump. Epoch is the new local leader epoch, and Min is the
	// value that it had to exceed.
	Raised struct {
		Work       uint32
		Epoch, Min int32
	}
	// FetcherGone reports that the fetcher has no append in flight and cannot start one.
	FetcherGone struct{ Work uint32 }
	// LossObserved reports that the fetcher truncated the log or skipped offsets that the source
	// had deleted. It is processed even if that fetcher has since been replaced, so it has no Work
	// number.
	LossObserved struct {
		Truncation Truncation
		Gap        Gap
	}
	// Sealed reports that the first stop step (StepDetach) has finished: the fetcher is removed,
	// and the log accepts no more mirrored batches.
	Sealed struct {
		Work       uint32
		LastEpoch  int32      // The leader epoch of the last mirrored batch, or NoEpoch.
		ResetEpoch int32      // The leader epoch of this stop's MIRROR_PID_RESET record, or NoEpoch if not yet written.
		Truncation Truncation // What the rollback to the consistent point has removed, if anything.
	}
	// StepDone is the result of every stop step except StepDetach.
	StepDone struct {
		Work  uint32
		Step  StopStep
		Epoch int32 // For StepBump, the new local leader epoch, in which this node must still be the leader.
	}

	// RetryDue reports that the timer from SetTimer fired.
	RetryDue struct{ Timer uint32 }
	// Recover carries an operator's RecoverMirrorTopics request.
	Recover struct {
		By    messages.Requester
		Force bool // The request had --force, which permits removing the records that the present hold protects.
	}
	// PolicyChanged reports that the retry policy changed.
	PolicyChanged struct{}
	// Reconnect reports that the mirror's connection settings changed.
	Reconnect struct{}
	// Refreshed reports whether a refresh of the source metadata succeeded.
	Refreshed struct{ OK bool }
	// Fault reports that a metadata refresh found a problem that retries cannot fix, such as a
	// missing source topic.
	Fault struct {
		Hold messages.Hold
		Text string
	}
	// FaultCleared reports that a metadata refresh found nothing wrong with the topic.
	FaultCleared struct{}
)

func (Lead) input()           {}
func (Resign) input()         {}
func (Loaded) input()         {}
func (DesiredChanged) input() {}
func (Written) input()        {}
func (WriteRefused) input()   {}
func (Truncated) input()      {}
func (Converged) input()      {}
func (Failed) input()         {}
func (Healthy) input()        {}
func (EpochAhead) input()     {}
func (Raised) input()         {}
func (FetcherGone) input()    {}
func (LossObserved) input()   {}
func (Sealed) input()         {}
func (StepDone) input()       {}
func (RetryDue) input()       {}
func (Recover) input()        {}
func (PolicyChanged) input()  {}
func (Reconnect) input()      {}
func (Refreshed) input()      {}
func (Fault) input()          {}
func (FaultCleared) input()   {}

// Truncation describes the records removed from the offset range [From, To).
type Truncation struct{ From, To, Records, Bytes int64 }

// Gap is an offset range [From, To) that the source deleted before it was mirrored. AtMillis is
// the Unix time at which it was detected.
type Gap struct{ From, To, AtMillis int64 }

// StopStep is one step of a failover, requested with [RunStep]. See stop.go for the full sequence.
type StopStep int8

// The stop steps, in execution order.
const (
	StepDetach StopStep = iota + 1 // Remove the fetcher and block further mirrored appends.
	StepBump                       // Raise the leader epoch above the last mirror epoch.
	StepAbort                      // Append an ABORT marker for each open transaction.
	StepReset                      // Append MIRROR_PID_RESET if the log has producer state, and wait for the ISR.
)

// String returns a short lowercase name.
func (s StopStep) String() string {
	switch s {
	case StepDetach:
		return "detach"
	case StepBump:
		return "bump"
	case StepAbort:
		return "abort"
	case StepReset:
		return "reset"
	default:
		return fmt.Sprintf("StopStep(%d)", int8(s))
	}
}

// Output is an instruction to the caller of [Partition.Step]. The caller carries out outputs one
// at a time, in order, and copies an output's Work number into the [Input] that reports its
// result.
type Output interface{ output() }

type (
	// ReadState reads the partition's state from the coordinator. The result is Loaded. After the
	// read, the coordinator rejects writes with a leader epoch below Epoch or a sequence number of
	// at most Number. Again is set if the read follows a rejected write. The caller then backs off
	// before reading, to avoid a busy loop.
	ReadState struct {
		Again  bool
		Epoch  int32
		Number int64
	}
	// PersistWrite sends a write to the coordinator and retries until the response is final. The
	// result is Written or WriteRefused.
	PersistWrite struct{ Write Write }

	// Align prepares the log for mirroring. It blocks appends, checks for a mirror loop, looks up
	// the last mirror epoch on the source and truncates the log to the end of that epoch. The
	// result is Truncated or Failed.
	Align struct{ Work uint32 }
	// AwaitReplicas asks the caller to report how many replicas have truncated, in a Converged input.
	// The caller reports now and whenever the counts change, until the work is cancelled.
	AwaitReplicas struct{ Work uint32 }
	// Fetch makes the log accept mirrored batches and starts or replaces the fetcher at the log end
	// offset. The fetcher may report Healthy, EpochAhead or Failed at any time.
	Fetch struct{ Work uint32 }
	// Unfetch removes the fetcher. It cannot be cancelled. The result is FetcherGone.
	Unfetch struct{ Work uint32 }
	// RaiseEpoch raises the local leader epoch above both the source's current epoch and
	// BatchEpoch (see [BumpTarget]), unless it is already high enough. BatchEpoch is NoEpoch if
	// unknown. The result is Raised or Failed.
	RaiseEpoch struct {
		Work       uint32
		BatchEpoch int32
	}
	// RunStep runs one stop step. The result is Sealed, StepDone or Failed.
	RunStep struct {
		Work uint32
		Step StopStep
		Min  int32 // For StepBump, the value that the new leader epoch must exceed.
	}
	// OpenPartition makes the log writable and then admits client writes. The caller retries until
	// it succeeds or is cancelled.
	OpenPartition struct{ Work uint32 }
	// ClosePartition rejects client writes from now on.
	ClosePartition struct{}
	// Cancel abandons all running background work, except the removal of a fetcher (Unfetch).
	Cancel struct{}
	// SetTimer sets or replaces the partition's retry timer. The result is RetryDue.
	SetTimer struct {
		Timer uint32
		Delay time.Duration
	}
	// StopTimer cancels the retry timer.
	StopTimer struct{}
	// RefreshSource refreshes the mirror's source metadata immediately.
	RefreshSource struct{}

	// Moved reports a completed transition. Moved and the outputs below are used only for logs and
	// metrics.
	Moved Change
	// Refused reports an event that the state machine did not accept.
	Refused struct{ Err error }
	// Permanent reports that the retry attempts are exhausted.
	Permanent struct{ Attempt int16 }
	// WriteRejected reports that the coordinator rejected a write.
	WriteRejected struct{ Text string }
	// Mismatch reports that the last mirror epoch stored at the coordinator differs from the one
	// that a stop computed from the log.
	Mismatch struct{ Stored, Computed int32 }
)

func (ReadState) output()      {}
func (PersistWrite) output()   {}
func (Align) output()          {}
func (AwaitReplicas) output()  {}
func (Fetch) output()          {}
func (Unfetch) output()        {}
func (RaiseEpoch) output()     {}
func (RunStep) output()        {}
func (OpenPartition) output()  {}
func (ClosePartition) output() {}
func (Cancel) output()         {}
func (SetTimer) output()       {}
func (StopTimer) output()      {}
func (RefreshSource) output()  {}
func (Moved) output()          {}
func (Refused) output()        {}
func (Permanent) output()      {}
func (WriteRejected) output()  {}
func (Mismatch) output()       {}
