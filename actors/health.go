package actors

import (
	"cmp"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
)

// stalledAfter is how long a partition may go without growing or being caught up.
const stalledAfter = time.Minute

// Health is how current the copy of a partition is. Describe, queries, metrics and the
// health endpoint all derive their values from it.
type Health struct {
	// SourceOffset and Lag are -1 unless they are current. End is the local log end
	// while they are current or stale, else -1.
	SourceOffset, End, Lag int64
	// SeenOffset and SeenLag are the last known values, of age SeenAge; -1 if there are none.
	SeenOffset, SeenLag int64
	SeenAge             time.Duration
	// RPO is the time since the copy was last known to be complete. During an initial
	// copy it is the time since this leader began it. It is 0 after a stop.
	RPO time.Duration
	// Stale means that the partition is MIRRORING without a response for fetch.StaleAfter.
	Stale bool
	// Stalled means that the partition should be mirroring, is not known to be caught
	// up, and has not grown for a minute.
	Stalled bool
	// CompactionRisk means that messages.CompactionRiskWarning applies.
	CompactionRisk bool
	// Cause is the current error, or else why the partition is stale or stalled.
	Cause string
}

// Health assesses the partition at the given time.
func (h *PartitionHandle) Health(now time.Time) Health {
	return assess(h.Status(), h.lag.Snapshot(), h.replica.State().End, now)
}

func assess(st PartitionStatus, lag fetch.LagSnapshot, end int64, now time.Time) Health {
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

// MirrorHealth sums up the partitions of one mirror that this node leads.
type MirrorHealth struct {
	// Current counts the partitions with a current lag, and Lag is their sum. Unknown
	// counts those that should be mirroring and have none.
	Current, Unknown int32
	Lag              int64
	// SourceUp means that the source has recently responded about some partition.
	SourceUp bool
	RPO      time.Duration // the largest
	Stalled  int32
	// Problem describes one unhealthy partition, a stalled one if there is any. It is
	// empty if all are healthy.
	Problem string
}

// MirrorHealth returns the health of every mirror of which this node leads a partition.
func (n *Node) MirrorHealth() map[string]MirrorHealth {
	now, v := n.config.Clock.Now(), n.settings()
	lagMax, rpoMillisMax := v.Int64(config.ReadyMaxLagRecords), v.Int64(config.ReadyMaxLagMs)
	out := map[string]MirrorHealth{}
	n.Partitions.Range(func(p *PartitionHandle) bool {
		m, h, st := out[p.Mirror], p.Health(now), p.Status()
		active := st.Desired == messages.DesiredActive
		m.RPO = max(m.RPO, h.RPO)
		m.SourceUp = m.SourceUp || h.SeenAge >= 0 && h.SeenAge <= fetch.StaleAfter
		if h.Lag >= 0 {
			m.Current, m.Lag = m.Current+1, m.Lag+h.Lag
		} else if active {
			m.Unknown++
		}
		switch {
		case h.Stalled:
			if m.Stalled++; m.Stalled == 1 {
				m.Problem = fmt.Sprintf("%s is stalled: %s", p.TopicPartition, h.Cause)
			}
		case m.Problem != "":
		case st.State == messages.StateFailed:
			m.Problem = fmt.Sprintf("%s is FAILED: %s", p.TopicPartition, h.Cause)
		case h.Stale:
			m.Problem = fmt.Sprintf("the lag of %s is unknown: %s", p.TopicPartition, h.Cause)
		case h.Lag > lagMax:
			m.Problem = fmt.Sprintf("%s lags by %d records", p.TopicPartition, h.Lag)
		case active && h.RPO.Milliseconds() > rpoMillisMax:
			m.Problem = fmt.Sprintf("%s has not been complete for %s", p.TopicPartition, h.RPO.Round(time.Second))
		}
		out[p.Mirror] = m
		return true
	})
	return out
}

// logStalls logs when a mirror begins or ceases to have stalled partitions. It takes its
// own previous result.
func (n *Node) logStalls(before map[string]bool) map[string]bool {
	stalled := map[string]bool{}
	for mirror, h := range n.MirrorHealth() {
		stalled[mirror] = h.Stalled > 0
		switch {
		case stalled[mirror] && !before[mirror]:
			n.config.Log.Warn("mirror has stalled partitions", zap.String(messages.FieldMirror, mirror), zap.Int32("partitions", h.Stalled), zap.String("example", h.Problem))
		case !stalled[mirror] && before[mirror]:
			n.config.Log.Info("mirror no longer has stalled partitions", zap.String(messages.FieldMirror, mirror))
		}
	}
	return stalled
}
