package partition

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// stalledAfter is how long a partition that is not caught up may go without new records before it
// counts as stalled.
const stalledAfter = time.Minute

// Health describes how up to date a mirror partition is. Describe, queries, metrics and the health
// endpoint all derive their values from it.
type Health struct {
	// SourceOffset and Lag are -1 unless the partition is MIRRORING and the source has responded
	// recently. End is the local log end offset if Lag is known or Stale is true, and -1
	// otherwise.
	SourceOffset, End, Lag int64
	// SeenOffset and SeenLag are the last known source offset and lag, and SeenAge is how long ago
	// they were measured. All three are -1 if there has been no measurement.
	SeenOffset, SeenLag int64
	SeenAge             time.Duration
	// RPO (recovery point objective) is the partition's window: the age of the newest round that
	// the copy covers. During an initial copy it is the time since this leader began copying. It is 0
	// after a stop.
	RPO time.Duration
	// Stale means that the partition is MIRRORING but the source has not responded for
	// fetch.StaleAfter.
	Stale bool
	// Stalled means that the partition should be mirroring, is not known to be caught
	// up, and has not grown for a minute. A partition whose topic the source no longer lists has nothing to copy.
	Stalled bool
	// CompactionRisk means that the source may have compacted away tombstones or transaction
	// markers before they were mirrored (see messages.CompactionRiskWarning).
	CompactionRisk bool
	// Damaged means that some of the records that were copied cannot be read.
	Damaged bool
	// Cause is the current error, or else why the partition is stale or stalled.
	Cause string
	// Replacement is protection.RecopiedLog or protection.ReplacedLog if the log lacks records that were to be copied
	// again. With the former, SeenLag leaves out those records, because a failover would not lose them.
	Replacement protection.Replacement
	// MustJump means that a stop would make an offset jump whatever the settings.
	MustJump bool

	state         messages.State
	desired       messages.Desired
	coveredAt     int64 // the newest round that the partition has covered, or 0
	stopEnd       int64 // where the mirrored records would end after a stop, apart from a rollback
	transactional bool  // it may have transactions
	fetchFailed   bool  // the latest fetch failed
	leaderChange  bool  // the latest fetch failed as it does while a broker restarts
	diskLow       bool  // the latest fetched records found no disk space
	topicMissing  bool  // the partition is held, because the source no longer lists its topic
	shortfall     *fetch.ISRShortfall
}

// fetchErrorGrace is how long fetches may fail for any reason before a partition is at risk.
const fetchErrorGrace = 5 * time.Second

// isInterrupted reports whether a problem with fetching puts the partition at risk. A silent or missing leader does not
// while the window is within its limit, because the source replaces one only after its session has timed out. If the
// whole source is gone, the mirror's coordinator reports that.
func (h Health) isInterrupted(limits protection.Limits) bool {
	isPastGrace := h.SeenAge < 0 || h.SeenAge > fetchErrorGrace
	failing := h.Stale || (h.fetchFailed && isPastGrace)
	mayPass := !h.fetchFailed || h.leaderChange
	isWithinLimit := h.coveredAt != 0 && h.RPO <= limits.RPO
	return failing && (!mayPass || !isWithinLimit)
}

// CompleteAt returns [protection.Partition].CompleteAt.
func (h Health) CompleteAt() int64 {
	hasFailedOver := h.desired == messages.DesiredStopped && h.state != messages.StateFailed
	if h.Damaged || hasFailedOver {
		return 0
	}
	return h.coveredAt
}

// Protection rates how well the partition is protected if the source fails now: protected, catching
// up, at risk or already failed over. limits is the most lag that still counts as protected.
func (h Health) Protection(limits protection.Limits) protection.Partition {
	p := protection.Partition{
		Level:         protection.AtRisk,
		Lag:           h.Lag,
		RPO:           -1,
		Damaged:       h.Damaged,
		Transactional: h.transactional,
	}
	p.CompleteAt = h.CompleteAt()
	if p.CompleteAt != 0 {
		p.RPO = h.RPO
	}

	// The mirror's coordinator judges a deletion within a round. Until then, an ordinary one must raise no alarm.
	awaitsVerdict := h.topicMissing && h.desired == messages.DesiredActive && !h.Damaged
	switch {
	case awaitsVerdict && h.coveredAt != 0 && h.RPO <= limits.RPO:
		p.Level = protection.Protected
	case h.state == messages.StateFailed:
		p.Reason = "FAILED: " + h.Cause
	case h.desired == messages.DesiredStopped:
		p.Level = protection.FailedOver
	case h.Damaged:
		p.Reason = protection.DamagedLog
		p.Lag = -1
	case h.desired == messages.DesiredPaused:
		p.Reason = "mirroring is paused"
	case h.Stalled, h.diskLow, h.isInterrupted(limits):
		p.Reason = h.Cause
		if h.shortfall != nil { // it holds the high watermark back, which can be what stalls the partition
			p.Reason += "; " + h.shortfall.String()
		}
	case h.shortfall != nil:
		p.Reason = h.shortfall.String()
	case h.state != messages.StateMirroring && h.state != messages.StateEpochFencing, h.Lag < 0 && h.coveredAt == 0:
		p.Level = protection.CatchingUp
		p.Reason = "mirroring is starting"
	case h.coveredAt == 0:
		p.Level = protection.CatchingUp
		p.Reason = "the initial copy is in progress"
	case h.SeenLag > limits.Lag || h.RPO > limits.RPO: // Lag is unknown after each leader change, but these two are not
		p.Level = protection.CatchingUp
		p.Reason = fmt.Sprintf("up to %s and %s behind",
			plural.Count(max(0, h.SeenLag), "record"), timefmt.Duration(h.RPO))
	default:
		p.Level = protection.Protected
	}
	return p
}

// IsAligned reports whether the partition is being mirrored, and is past LOG_TRUNCATION.
func (h *Handle) IsAligned() bool {
	s := h.Status()
	state := s.State
	if state == messages.StateFailed {
		state = s.Previous
	}
	return slices.Contains([]messages.State{
		messages.StateEpochFencing, messages.StateMirroring, messages.StatePausing, messages.StatePaused,
	}, state)
}

// SourceStart returns the last known log start offset of the source, or NoOffset.
func (h *Handle) SourceStart() int64 { return h.lag.Snapshot().SourceStart }

// Health assesses the partition at the given time.
func (h *Handle) Health(now time.Time) Health {
	lag := h.lag.Snapshot()
	health := assessHealth(h.Status(), lag, h.replica.State().End, now)
	h.assessReplacement(&health, lag.Progress)
	health.Damaged = h.replica.Log().Damaged()
	health.transactional = h.transactions.mayHaveAny()
	return health
}

func assessHealth(st Status, lag fetch.LagSnapshot, end int64, now time.Time) Health {
	h := Health{SourceOffset: -1, End: -1, Lag: -1, SeenOffset: -1, SeenLag: -1, SeenAge: -1, Cause: st.Error}
	if st.DesiredSince.IsZero() {
		return h // the actor has not started yet
	}

	p := lag.Progress
	mirroring := st.State == messages.StateMirroring
	h.state = st.State
	h.desired = st.Desired
	h.coveredAt = p.CoveredAt
	// The error that led to a failover says nothing about the source from which the partition is mirrored again.
	h.fetchFailed = mirroring && lag.LastError != nil && !lag.LastError.At.Before(st.DesiredSince)
	h.CompactionRisk = p.CompactionRiskAt != 0
	h.shortfall = lag.ISRShortfall
	age := func(millis int64) time.Duration {
		return max(0, now.Sub(time.UnixMilli(cmp.Or(millis, st.DesiredSince.UnixMilli()))))
	}

	if mirroring {
		p.End = end
		h.Stale = age(p.SeenAt) > fetch.StaleAfter
	}
	if p.StoppedAt != 0 && p.Replacement.Since != 0 { // a return has given the source this log's records since the stop
		p.End = end
	}
	if p.SeenAt != 0 {
		h.SeenOffset = p.SourceOffset
		h.SeenLag = p.Lag()
		h.SeenAge = age(p.SeenAt)
	}

	if h.Stale {
		h.End = end
	}
	if mirroring && !h.Stale && lag.Lag >= 0 {
		h.SourceOffset = h.SeenOffset
		h.End = end
		h.Lag = h.SeenLag
	}
	if st.Desired != messages.DesiredStopped {
		h.RPO = age(cmp.Or(p.CoveredAt, p.CopyStartedAt))
	}

	h.topicMissing = st.State == messages.StateFailed && st.Hold == messages.HoldTopicMissing
	h.Stalled = st.Desired == messages.DesiredActive && !h.topicMissing &&
		min(now.Sub(st.DesiredSince), now.Sub(lag.AdvancedAt)) >= stalledAfter
	switch {
	case h.fetchFailed:
		h.Cause = lag.LastError.Err.Error()
		// The coordinator reports a deleted topic, unless it is ephemeral.
		h.leaderChange = fetch.IsLeaderChange(lag.LastError.Err) || fetch.IsUnknownToLeader(lag.LastError.Err)
		h.diskLow = errors.Is(lag.LastError.Err, messages.ErrLowDiskSpace)
	case h.Stale:
		h.Cause = cmp.Or(lag.Delay, "the source has not responded")
	case h.Stalled && mirroring:
		h.Cause = cmp.Or(lag.Delay, "the source responds but sends no records")
	case h.Stalled:
		h.Cause = cmp.Or(st.Error, "the partition is still "+st.State.String())
	}
	return h
}
