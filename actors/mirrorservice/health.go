package mirrorservice

import (
	"fmt"
	"math"
	"time"

	"go.uber.org/zap"

	"kagami/actors/partition"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

// MirrorHealth sums up the partitions of one mirror that this node leads.
type MirrorHealth struct {
	// Current counts the partitions whose lag was measured recently, and Lag is the sum of their
	// lags in records. Unknown counts the partitions that should be mirroring but have no recent
	// measurement.
	Current, Unknown int32
	Lag              int64
	// Stalled counts the partitions that make no progress, and Example describes one of them.
	Stalled int32
	Example string
}

// ProtectionLimits returns the configured maximum lag, in records and in time, up to which a
// partition counts as safe to fail over. See [partition.Health.Protection].
func (n *Node) ProtectionLimits() protection.Limits {
	v := n.settings()
	return protection.Limits{
		Lag: v.Int64(config.ReadyMaxLagRecords),
		RPO: time.Duration(min(v.Int64(config.ReadyMaxLagMs),
			math.MaxInt64/int64(time.Millisecond))) * time.Millisecond,
	}
}

// offsetsAge returns the time since a mirror's group offsets were last copied. The result is -1
// unless this node coordinates the mirror and the mirror has a topic that is not stopped.
// It is also -1 until a sync has followed the catch-up of every topic, because earlier syncs lower the
// offsets to the end of an incomplete log. An age above [protection.OffsetsAgeMax] is always reported.
func (n *Node) offsetsAge(mirror string) time.Duration {
	if age, ok := n.Mirrors.OffsetSyncAges()[mirror]; ok &&
		(age > protection.OffsetsAgeMax || n.Mirrors.OffsetsCurrent(mirror)) {
		return age
	}
	return -1
}

// MirrorHealth returns the health of every mirror of which this node leads a partition.
func (n *Node) MirrorHealth() map[string]MirrorHealth {
	now := n.config.Clock.Now()
	out := map[string]MirrorHealth{}
	n.Partitions.Range(func(p *partition.Handle) bool {
		m := out[p.Mirror]
		h := p.Health(now)
		if h.Lag >= 0 {
			m.Current = m.Current + 1
			m.Lag = m.Lag + h.Lag
		} else if p.Status().Desired == messages.DesiredActive && p.Status().Hold != messages.HoldTopicMissing {
			m.Unknown++
		}
		if h.Stalled {
			m.Stalled = m.Stalled + 1
			m.Example = fmt.Sprintf("%s is stalled: %s", p.TopicPartition, h.Cause)
		}
		out[p.Mirror] = m
		return true
	})
	return out
}

// logStalls logs each mirror that has stalled or recovered since the previous call, and returns
// which mirrors are stalled now. wasStalled is the result of the previous call.
func (n *Node) logStalls(wasStalled map[string]bool) map[string]bool {
	stalled := map[string]bool{}
	for mirror, h := range n.MirrorHealth() {
		stalled[mirror] = h.Stalled > 0
		switch {
		case stalled[mirror] && !wasStalled[mirror]:
			n.config.Log.Warn("mirror has stalled partitions", zap.String(messages.FieldMirror, mirror),
				zap.Int32("partitions", h.Stalled), zap.String("example", h.Example))
		case !stalled[mirror] && wasStalled[mirror]:
			n.config.Log.Info("mirror no longer has stalled partitions", zap.String(messages.FieldMirror, mirror))
		}
	}
	return stalled
}
