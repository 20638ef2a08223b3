package partition

import (
	"cmp"
	"time"

	"kagami/fetch"
	"kagami/messages"
)

// stalledAfter is how long a partition may neither grow nor be caught up before it counts as
// stalled.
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
	// RPO (recovery point objective) is the time since the copy was last known to be complete.
	// During an initial copy it is the time since this leader began copying. It is 0 after a stop.
	RPO time.Duration
	// Stale means that the partition is MIRRORING but the source has not responded for
	// fetch.StaleAfter.
	Stale bool
	// Stalled means that the partition should be mirroring, is not known to be caught
	// up, and has not grown for a minute.
	Stalled bool
	// CompactionRisk means that the source may have compacted away tombstones or transaction
	// markers before they were mirrored (see messages.CompactionRiskWarning).
	CompactionRisk bool
	// Cause is the current error, or else why the partition is stale or stalled.
	Cause string
}

// Health assesses the partition at the given time.
func (h *Handle) Health(now time.Time) Health {
	return assessHealth(h.Status(), h.lag.Snapshot(), h.replica.State().End, now)
}

func assessHealth(st Status, lag fetch.LagSnapshot, end int64, now time.Time) Health {
	h := Health{SourceOffset: -1, End: -1, Lag: -1, SeenOffset: -1, SeenLag: -1, SeenAge: -1, Cause: st.Error}
	if st.DesiredSince.IsZero() {
		return h // the actor has not started yet
	}
	p, mirroring := lag.Progress, st.State == messages.StateMirroring
	h.CompactionRisk = p.CompactionRiskAt != 0
	age := func(millis int64) time.Duration {
		return max(0, now.Sub(time.UnixMilli(cmp.Or(millis, st.DesiredSince.UnixMilli()))))
	}
	if mirroring {
		p.End, h.Stale = end, age(p.SeenAt) > fetch.StaleAfter
	}
	if p.SeenAt != 0 {
		h.SeenOffset, h.SeenLag, h.SeenAge = p.SourceOffset, p.Lag(), age(p.SeenAt)
	}
	if h.Stale {
		h.End = end
	}
	if mirroring && !h.Stale && lag.Lag >= 0 {
		h.SourceOffset, h.End, h.Lag = h.SeenOffset, end, h.SeenLag
	}
	if st.Desired != messages.DesiredStopped {
		h.RPO = age(cmp.Or(p.CompleteAt, p.CopyStartedAt))
	}
	h.Stalled = st.Desired == messages.DesiredActive && min(now.Sub(st.DesiredSince), now.Sub(lag.AdvancedAt)) >= stalledAfter
	switch {
	case mirroring && lag.LastError != nil:
		h.Cause = lag.LastError.Err.Error()
	case h.Stale:
		h.Cause = cmp.Or(lag.Delay, "the source has not responded")
	case h.Stalled && mirroring:
		h.Cause = cmp.Or(lag.Delay, "the source responds but sends no records")
	case h.Stalled:
		h.Cause = cmp.Or(st.Error, "the partition is still "+st.State.String())
	}
	return h
}
