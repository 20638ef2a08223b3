package fsm

import (
	"fmt"
	"math"
	"time"

	"kagami/messages"
)

// RetryPolicy controls how FAILED partitions are retried.
type RetryPolicy struct {
	Initial     time.Duration // mirror.failed.retry.initial.backoff.ms; 0 means 1 s.
	Max         time.Duration // mirror.failed.retry.max.backoff.ms; 0 means 300 s.
	MaxAttempts int32         // mirror.failed.retry.max.attempts; 0 means unlimited.
}

// DefaultRetryPolicy returns the policy that applies when nothing is configured.
func DefaultRetryPolicy() RetryPolicy {
	return RetryPolicy{Initial: time.Second, Max: 300 * time.Second, MaxAttempts: 10}
}

// Delay returns the backoff after the given number of consecutive failures: min(Max, Initial *
// 2^attempt) with 20% jitter. random must be in [0, 1).
func (p RetryPolicy) Delay(attempt int16, random float64) time.Duration {
	initial := p.Initial
	limit := p.Max
	if initial <= 0 {
		initial = time.Second
	}
	if limit <= 0 {
		limit = 300 * time.Second
	}

	d := float64(limit)
	if n := max(attempt, 1); n < 62 {
		d = math.Min(d, float64(initial)*math.Pow(2, float64(n)))
	}
	return time.Duration(d * (0.8 + 0.4*random))
}

// Permanent reports whether the given number of consecutive failures has reached MaxAttempts.
func (p RetryPolicy) Permanent(attempt int16) bool {
	return p.MaxAttempts > 0 && int32(attempt) >= p.MaxAttempts
}

// The local leader epoch must never be below the epoch of a mirrored batch (KIP-1279). The local
// epoch is therefore bumped before the source's epoch reaches it, and by more than one, so that an
// election on the source rarely interrupts fetching.
const (
	BumpThreshold int32 = 3  // Bump the local leader epoch when a fetched batch's epoch is this close to it.
	BumpIncrement int32 = 10 // A bump raises the local leader epoch this far beyond the source's.
)

// BumpTarget returns the minLeaderEpoch to request for a source epoch. It fails if that epoch is above
// [messages.SourceEpochMax].
func BumpTarget(sourceEpoch int32) (int32, error) {
	if sourceEpoch > messages.SourceEpochMax {
		return 0, fmt.Errorf("source leader epoch %d is too high: the local epoch would overflow", sourceEpoch)
	}
	return sourceEpoch + BumpIncrement, nil
}

// Convergence counts the replicas that have applied a truncation. A partition stays in
// LOG_TRUNCATION until [Convergence.Done] is true.
type Convergence struct {
	Assigned          int  // The number of assigned replicas.
	InSync            int  // The size of the ISR.
	InSyncTruncated   int  // The ISR members that have truncated.
	AssignedTruncated int  // The assigned replicas that have truncated.
	MinInSync         int  // The topic's min.insync.replicas.
	Unclean           bool // The topic's mirror.support.unclean.leader.election.
}

// Done reports whether enough replicas have truncated for the partition to enter MIRRORING. The ISR
// must have its minimum size and all its members must have truncated. With unclean leader elections
// any replica can become the leader, so all assigned replicas must have truncated and be in sync. A
// partition with a single replica never waits.
func (c Convergence) Done() bool {
	switch {
	case c.Assigned <= 1:
		return true
	case c.Unclean:
		return c.AssignedTruncated >= c.Assigned && c.InSync >= c.Assigned
	default:
		return c.InSync >= c.MinInSync && c.InSyncTruncated >= c.InSync
	}
}

// Cause classifies the failure that led to FAILED. Only CauseConnection and holds are persisted.
type Cause int8

// The failure causes. CauseUnknown means that the FAILED state was read from the coordinator,
// without a cause.
const (
	CauseUnknown  Cause = iota + 1
	CauseInternal       // A general error, retried according to the RetryPolicy.
	// CauseConnection means that the source was unreachable. The partition recovers when the source
	// is reachable again, even if it has no retry attempts left.
	CauseConnection
	CauseHeld // A problem that retries cannot fix; PartitionState.Hold says which.
)

// String returns a short lowercase name.
func (c Cause) String() string {
	switch c {
	case CauseUnknown:
		return "unknown"
	case CauseInternal:
		return "internal"
	case CauseConnection:
		return "connection"
	case CauseHeld:
		return "held"
	default:
		return fmt.Sprintf("Cause(%d)", int8(c))
	}
}
