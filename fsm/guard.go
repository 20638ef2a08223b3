package fsm

import (
	"slices"
	"strings"

	"kagami/messages"
)

// Facts describes a partition, so that a [Guard] can decide whether a transition is allowed.
type Facts struct {
	Desired  messages.Desired
	Previous messages.State // In FAILED, the state from which the partition entered it.
	// Attempts counts consecutive failures. Limit is mirror.failed.retry.max.attempts, where 0
	// means unlimited.
	Attempts int16
	Limit    int32

	LogEmpty    bool // The log end offset is 0.
	Converged   bool // Enough replicas have truncated; see [Convergence.Done].
	EpochRaised bool // The local leader epoch exceeds the minimum that the epoch bump requested.
	ResetAcked  bool // The ISR has acknowledged MIRROR_PID_RESET, or the log needs none.
	StopFailed  bool // The partition went from STOPPING to FAILED under the current leader.
	AllStopped  bool // Every partition of the mirror is STOPPED.
}

func (f Facts) attemptsLeft() bool { return f.Limit == 0 || int32(f.Attempts) < f.Limit }

// failedWhileStopping reports whether the partition entered FAILED from STOPPING. Previous alone
// cannot show this: if the stop interrupted LOG_TRUNCATION, Previous remains LOG_TRUNCATION.
func (f Facts) failedWhileStopping() bool {
	return f.StopFailed || f.Previous == messages.StateStopping
}

// Guard is a named precondition of a transition.
type Guard struct {
	Name string
	ok   func(Facts) bool
}

// Holds reports whether the facts satisfy the guard.
func (g Guard) Holds(f Facts) bool { return g.ok(f) }

var (
	always       = Guard{"", func(Facts) bool { return true }}
	emptyLog     = Guard{"log is empty", func(f Facts) bool { return f.LogEmpty }}
	dataInLog    = Guard{"log is not empty", func(f Facts) bool { return !f.LogEmpty }}
	converged    = Guard{"replicas converged", func(f Facts) bool { return f.Converged }}
	epochRaised  = Guard{"leader epoch above the minimum", func(f Facts) bool { return f.EpochRaised }}
	resetAcked   = Guard{"MIRROR_PID_RESET acknowledged", func(f Facts) bool { return f.ResetAcked }}
	notFromStop  = Guard{"stop itself did not fail", func(f Facts) bool { return !f.failedWhileStopping() }}
	allStopped   = Guard{"all partitions of the mirror STOPPED", func(f Facts) bool { return f.AllStopped }}
	exhausted    = Guard{"attempts exhausted", func(f Facts) bool { return !f.attemptsLeft() }}
	retryStopped = Guard{"attempts left, desired stopped", func(f Facts) bool {
		return f.attemptsLeft() && f.Desired == messages.DesiredStopped
	}}
	retryPaused = Guard{"attempts left, desired paused, previous not LOG_TRUNCATION", func(f Facts) bool {
		return f.attemptsLeft() && f.Desired == messages.DesiredPaused && f.Previous != messages.StateLogTruncation
	}}
	// retryAlign also accepts DesiredPaused, because a partition must finish its truncation before
	// it may pause.
	retryAlign = Guard{"attempts left, desired active or paused, previous LOG_TRUNCATION", func(f Facts) bool {
		staysMirror := f.Desired == messages.DesiredActive || f.Desired == messages.DesiredPaused
		return f.attemptsLeft() && staysMirror && f.Previous == messages.StateLogTruncation
	}}
	retryFencing   = activeRetryGuard(messages.StateEpochFencing)
	retryPausing   = activeRetryGuard(messages.StatePausing)
	retryStopping  = activeRetryGuard(messages.StateStopping)
	retryMirroring = activeRetryGuard(messages.StateMirroring, messages.StatePaused, messages.StateUnknown)
)

func activeRetryGuard(previous ...messages.State) Guard {
	name := "attempts left, desired active, previous " + strings.Join(stateNames(previous), " or ")
	return Guard{name, func(f Facts) bool {
		return f.attemptsLeft() && f.Desired == messages.DesiredActive && slices.Contains(previous, f.Previous)
	}}
}
