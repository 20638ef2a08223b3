package source

import (
	"fmt"
	"time"

	"kagami/messages"
	"kagami/messages/sources"
)

// Rounds is what a mirror's coordinator has observed of the source, and how much of it has been
// copied. A round reads the source's topics, leaders and ISRs, and then their end offsets. See
// docs/design/protection.md. A Rounds is immutable, and its times are from this node's clock.
type Rounds struct {
	// Newest is when the newest round that the source answered began. It is zero if there is none.
	Newest time.Time
	// Err says why the latest round got no answer from the source. UnreachableSince is when the source
	// last answered, or the first failure if it never did. Both are zero while the source answers.
	Err              error
	UnreachableSince time.Time
	cause            messages.OutageCause // classifies Err, if that is set
	// Unconfirmed means that only one of the source's brokers answered the newest round. Its
	// metadata may be stale, so the round has no end offsets and covers nothing.
	Unconfirmed bool
	// Topics has all topics of the newest round: the source's whole list if the mirror has include
	// patterns, and otherwise the mirror's topics. A mirrored topic that the list lacks has the error that
	// the source returns for its name, if any. Topics is kept while the source is unreachable.
	Topics map[string]sources.Topic
	// Gone has the mirror's topics that the source has deleted, whether or not it has used their names again. A topic
	// that is merely not listed may be hidden from the mirror's user. Like Topics, Gone is kept while the source is
	// unreachable.
	Gone map[string]bool
	// Partitions has the partitions of the mirror's active and paused topics, and the selected
	// partitions that have appeared on the source and do not exist here yet.
	Partitions map[messages.TopicPartition]Coverage
}

// Coverage says how far the copy of one partition has followed the rounds.
type Coverage struct {
	// Round is the start of the newest round whose end offset the copy has reached. It is zero if the copy has reached
	// none of this coordinator's rounds. For a partition that has newly appeared on the source, it starts as the last
	// round in which the source lacked the partition.
	Round time.Time
	// Seen is the start of the newest round that has read the partition's end offset, or zero.
	Seen time.Time
	// GoneSince is the start of the first round that has found its topic in [Rounds.Gone], or zero.
	GoneSince time.Time
	// WithinLimitsUntil is that of [CoveredPartition]. It is zero until the partition's leader has reported it.
	WithinLimitsUntil time.Time
	// FirstCopy means that the partition's leader reports that the copy has never caught up with the source. It is
	// false for a partition that has newly appeared on the source, because such a partition has no backlog.
	FirstCopy bool
	// Replaced means that the log is being copied again, and has not caught up since (see [messages.Replacement]).
	Replaced bool
	// ISRShortfall is nil unless the source's ISR is below min.insync.replicas.
	ISRShortfall *sources.ISRShortfall

	// Appeared means that the source lacked the partition in an earlier round of this coordinator.
	Appeared bool
}

// IsEmpty reports whether no round has ended yet.
func (r *Rounds) IsEmpty() bool { return r.Newest.IsZero() && r.Err == nil }

// outageMin is how long a source must be down before that is stored, so that a brief network error
// does not appear in the audit trail.
const outageMin = 5 * time.Second

// Outage returns the outage of the source, if any. r is nil until this node has observed the source, and the
// stored outage then decides.
func (r *Rounds) Outage(stored messages.SourceOutage) messages.SourceOutage {
	switch {
	case r == nil:
		return stored
	case r.Err == nil:
		return messages.SourceOutage{}
	case !stored.Down():
		stored.Since = r.UnreachableSince.UnixMilli()
	}
	stored.Cause = r.cause
	stored.Error = fmt.Sprintf("%.1000v", r.Err)
	return stored
}

// OutageToStore returns what must replace the stored outage, because the source was lost or regained, or the cause has
// changed.
func (r *Rounds) OutageToStore(stored messages.SourceOutage, now time.Time) (outage messages.SourceOutage, due bool) {
	outage = r.Outage(stored)
	changed := outage.Down() != stored.Down() || outage.Cause != stored.Cause
	return outage, changed && (!outage.Down() || now.Sub(r.UnreachableSince) >= outageMin)
}

// ObservedPartition is what a round found about one source partition.
type ObservedPartition struct {
	messages.TopicPartition
	sources.RoundEnd
	Leader       messages.NodeID       // on the source, or messages.NoNode
	ISRShortfall *sources.ISRShortfall `json:",omitempty"`
}

// CoveredPartition is what a partition's leader reports about its copy.
type CoveredPartition struct {
	Round  int64 // the newest round that the copy has reached, or 0
	SeenAt int64 // when the source last responded to a fetch, in Unix milliseconds, or 0
	// WithinLimitsUntil is the Unix time in milliseconds until which the copy is within the limits for a protected
	// partition if nothing more is copied. It is 0 while the leader is loading the partition's state.
	WithinLimitsUntil int64 `json:",omitempty"`
	FirstCopy         bool  `json:",omitempty"`
	Replaced          bool  `json:",omitempty"`
}
