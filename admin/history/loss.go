package history

import (
	"fmt"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// Loss sums up what the partitions of a failover lacked when they stopped. The zero value has no
// partitions. Times are Unix milliseconds.
type Loss struct {
	Partitions int   `json:"partitions"`
	StoppedAt  int64 `json:"stoppedAtMs"` // when the last partition stopped
	// Deleted counts the partitions of topics that the source had deleted earlier. Records, Unbounded, CompleteAt,
	// WindowMillis and Inconsistent leave them out, unless there are no others.
	Deleted int `json:"deletedPartitions,omitempty"`
	// Records is the sum of the last known lags, and RolledBack counts the copied records that a rollback made
	// unreadable.
	Records    int64 `json:"records"`
	RolledBack int64 `json:"rolledBack,omitempty"`
	// Unbounded counts the partitions that were promoted, damaged or never known to be complete. The others have
	// everything that the source committed before CompleteAt, apart from Records. WindowMillis is the longest time from
	// a partition's last complete state to its stop.
	Unbounded    int   `json:"unboundedPartitions"`
	CompleteAt   int64 `json:"completeAtMs"`
	WindowMillis int64 `json:"windowMs"`
	// Consistent counts the partitions that were rolled back to a consistent point, and PointAt is the
	// oldest such point, or 0. Inconsistent counts those with transactions that should have been, but were not.
	Consistent   int   `json:"consistentPartitions"`
	PointAt      int64 `json:"pointAtMs"`
	Inconsistent int   `json:"inconsistentPartitions"`
}

// Add adds a STOPPED partition. deleted means that the source had deleted its topic.
func (l *Loss) Add(p messages.Progress, deleted bool) {
	one := Loss{
		Partitions: 1,
		StoppedAt:  p.StoppedAt,
		Records:    max(0, p.Lag()),
		RolledBack: max(0, p.RolledBack),
		PointAt:    max(0, p.PointAt),
	}
	if deleted {
		one.Deleted = 1
	}
	if p.PointAt > 0 {
		one.Consistent = 1
	} else if p.PointAt < 0 {
		one.Inconsistent = 1
	}
	hasTimes := p.CoveredAt != 0 && p.SeenAt != 0 && p.StoppedAt != 0
	if !hasTimes || p.RolledBack < 0 {
		one.Unbounded = 1
	} else {
		one.CompleteAt = protection.Earliest(p.CoveredAt, one.PointAt)
		one.WindowMillis = max(0, p.StoppedAt-one.CompleteAt)
	}
	l.Merge(one)
}

// Merge adds the partitions of other.
func (l *Loss) Merge(other Loss) {
	if other.Partitions > other.Deleted {
		l.forgetDeleted()
	}
	if l.Partitions > l.Deleted {
		other.forgetDeleted()
	}
	l.Partitions = l.Partitions + other.Partitions
	l.Deleted += other.Deleted
	l.Records = l.Records + other.Records
	l.Unbounded = l.Unbounded + other.Unbounded
	l.RolledBack += other.RolledBack
	l.Consistent = l.Consistent + other.Consistent
	l.Inconsistent = l.Inconsistent + other.Inconsistent
	l.StoppedAt = max(l.StoppedAt, other.StoppedAt)
	l.WindowMillis = max(l.WindowMillis, other.WindowMillis)
	l.CompleteAt = protection.Earliest(l.CompleteAt, other.CompleteAt)
	l.PointAt = protection.Earliest(l.PointAt, other.PointAt)
}

// forgetDeleted clears what the partitions lacked, if all of them belong to deleted topics.
func (l *Loss) forgetDeleted() {
	if l.Deleted == l.Partitions {
		l.Records = 0
		l.Unbounded = 0
		l.Inconsistent = 0
		l.CompleteAt = 0
		l.WindowMillis = 0
	}
}

// Describe says what was lost, in one or more sentences without a final period. partitions is how many
// the failover included. The loss is reported as unknown if l has data for fewer.
func (l Loss) Describe(partitions int) []string {
	var out []string
	known := "known to be missing: " + plural.Count(l.Records, "record")
	switch {
	case l.Partitions < partitions:
		out = append(out, fmt.Sprintf("unknown, because %d of %s did not report a completed stop; %s",
			partitions-l.Partitions, plural.Count(partitions, "partition"), known))
	case l.Unbounded > 0:
		out = append(out, fmt.Sprintf(
			"unknown, because the copy of %s was promoted, damaged or never known to be complete; %s",
			plural.Count(l.Unbounded, "partition"), known))
	default:
		out = append(out,
			fmt.Sprintf("%s known to be missing, and any that the source accepted after %s (%s before the stop)",
				plural.Count(l.Records, "record"), timefmt.Time(time.UnixMilli(l.CompleteAt)),
				timefmt.Millis(l.WindowMillis)))
	}
	if l.Deleted > 0 && l.Deleted < l.Partitions {
		out = append(out, "that leaves out "+plural.Count(l.Deleted, "partition")+
			" of topics that the source had deleted earlier")
	}
	if l.Consistent > 0 {
		out = append(out, fmt.Sprintf("%s rolled back to the consistent point of %s",
			plural.Count(l.Consistent, "partition"), timefmt.Time(time.UnixMilli(l.PointAt))))
	}
	if l.RolledBack > 0 {
		out = append(out, "the rollback moved "+plural.Count(l.RolledBack, "committed record")+" to the quarantine")
	}
	if l.Inconsistent > 0 {
		out = append(out, plural.Count(l.Inconsistent, "partition")+
			" with transactions did NOT reach a consistent point, so exactly-once applications may repeat work")
	}
	return out
}

// WithReclaimed returns the lines that describe a loss, after one about the given number of topics that were taken back
// from a lost cluster. No stop has measured what those lack.
func WithReclaimed(topics int, lines []string) []string {
	if topics == 0 {
		return lines
	}
	out := append([]string{"unknown, because " + plural.Phrase(topics, "topic was", "topics were") +
		" taken back from another cluster without the records that were written there"}, lines...)
	if len(lines) > 0 {
		out[1] = "lost when mirroring stopped: " + out[1]
	}
	return out
}
