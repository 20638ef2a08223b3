// Package protection defines the answer to "if the source failed now, what would be lost?".
//
// The leader of each mirror partition assigns it a [Level]. A [Summary] combines the partitions of
// a topic or a mirror with the [Report] of the mirror's coordinator, which accounts for what the source
// has beyond those partitions. "kagami status", the console, the health endpoint and the metrics all
// take their values from a Summary, and a [View] adds what to do next. checks.go has the list of checks, and
// kind_table.go declares every kind of [Finding].
package protection

import (
	"cmp"
	"fmt"
	"time"
)

// Level says how well a partition, topic or mirror is protected against the loss of its source.
// Its values appear in JSON and in DescribeClusterMirrors responses.
type Level string

// The levels. A reader must treat any other value as AtRisk.
const (
	// Protected means that the copy's lag and recovery point are within [Limits], according to a
	// recent response from the source.
	Protected Level = "protected"
	// CatchingUp means that mirroring is starting or making progress, but the copy is further
	// behind the source than [Limits] allow.
	CatchingUp Level = "catching up"
	// AtRisk means that mirroring is not making progress, or that its progress is unknown.
	AtRisk Level = "at risk"
	// FailedOver means that an operator stopped mirroring, so the copy no longer follows the source.
	FailedOver Level = "failed over"
)

func (l Level) String() string { return string(l) }

// Limits say how far a Protected partition may be behind its source.
type Limits struct {
	Lag int64         // in records
	RPO time.Duration // time since the copy was last known to have all of the source's records
}

// OffsetsAgeMax is the age of the mirrored group offsets above which a mirror is AtRisk.
const OffsetsAgeMax = 2 * time.Minute

// Partition is the protection of one partition, as reported by its leader.
type Partition struct {
	Level  Level
	Reason string        // why the level is CatchingUp or AtRisk
	Lag    int64         // records that the copy lacks, or -1 without a recent response from the source
	RPO    time.Duration // time since the copy was last caught up; negative if it never was
	// CompleteAt is the Unix time in milliseconds from which RPO counts, or 0.
	CompleteAt int64
	// TargetLag and TargetDelay are the parts of Lag and RPO by which the mirror's target trails this cluster.
	// TargetLag is -1 if unknown.
	TargetLag   int64         `json:",omitempty"`
	TargetDelay time.Duration `json:",omitempty"`
	// Transactional means that the partition may have transactions, and so a consistent point.
	Transactional bool
	// Damaged means that some records cannot be read. Unlike Reason, it is reported beside other problems and after a
	// failover.
	Damaged bool
	// Replacement is set if the log lacks records that were to be copied again.
	Replacement Replacement `json:",omitempty"`
	// DeletedAt is when the source deleted the topic, in Unix milliseconds, if that deletion is settled (see
	// messages.SourceDeletion). It is otherwise 0. Lag and RPO then describe only the topic itself, and not its mirror.
	DeletedAt int64 `json:",omitempty"`
}

// IsDeleted reports whether DeletedAt is set.
func (p Partition) IsDeleted() bool { return p.DeletedAt != 0 }

// DeletedOnSource is the reason in the row of a deleted topic that is no risk.
const DeletedOnSource = "deleted on the source"

// DamagedLog is the reason for a partition that is Damaged.
const DamagedLog = "its log is damaged, so some records cannot be read; " +
	"follow docs/how-to/troubleshoot.md#a-log-is-damaged"

// Unreported returns the protection of a partition whose leader did not respond.
func Unreported() Partition {
	return Partition{Level: AtRisk, Reason: "its leader did not respond", Lag: -1, RPO: -1}
}

// Summary aggregates the protection of several partitions. The zero value is empty. A Summary can
// be encoded as JSON, and the summaries of several nodes can be combined with [Summary.Merge].
type Summary struct {
	Partitions, CatchingUp, AtRisk, FailedOver int
	// Deleted counts the partitions of deleted topics that have not failed over.
	Deleted int
	// Figures leaves out the partitions that have failed over. It also leaves out the deleted ones, unless there are
	// no others.
	Figures
	// Risk is the first recorded reason for being AtRisk, and Delay is the first recorded reason
	// for being CatchingUp. Each is empty if no such reason was recorded.
	Risk, Delay string
	Damage      string // describes the first damaged partition, if there is one
	// lead is the finding that Risk states, if [Summary.AddMirror] has taken it from one.
	lead *Finding
}

// Figures says how far some partitions are behind their source.
type Figures struct {
	// KnownLag is the total lag of the partitions whose lag is known, and KnownRPO is the longest
	// known RPO. UnknownLags and UnknownRPOs count the partitions for which that value is unknown.
	KnownLag                 int64
	KnownRPO                 time.Duration
	UnknownLags, UnknownRPOs int
	// CompleteAt is the Unix time in milliseconds from which KnownRPO counts, or 0.
	CompleteAt int64
	// Transactional means that one of the partitions is.
	Transactional bool
}

func (f *Figures) merge(other Figures) {
	f.KnownLag += other.KnownLag
	f.KnownRPO = max(f.KnownRPO, other.KnownRPO)
	f.CompleteAt = Earliest(f.CompleteAt, other.CompleteAt)
	f.Transactional = f.Transactional || other.Transactional
	f.UnknownLags += other.UnknownLags
	f.UnknownRPOs += other.UnknownRPOs
}

// Add adds partition p to the summary. name, such as "orders-3", is prefixed to p's reason.
func (s *Summary) Add(name fmt.Stringer, p Partition) {
	one := Summary{Partitions: 1}
	if p.Damaged && s.Damage == "" {
		one.Damage = name.String() + ": " + DamagedLog
	}
	switch p.Level {
	case FailedOver:
		one.FailedOver = 1
		s.Merge(one)
		return
	case Protected:
	case CatchingUp:
		one.CatchingUp = 1
		if s.Delay == "" {
			one.Delay = name.String() + ": " + p.Reason
		}
	case AtRisk:
		fallthrough
	default:
		one.AtRisk = 1
		if s.Risk == "" {
			one.Risk = name.String() + ": " + p.Reason
		}
	}
	one.Figures = Figures{
		KnownLag: max(0, p.Lag), KnownRPO: max(0, p.RPO), CompleteAt: p.CompleteAt, Transactional: p.Transactional,
	}
	if p.Lag < 0 {
		one.UnknownLags = 1
	}
	if p.RPO < 0 {
		one.UnknownRPOs = 1
	}
	if p.IsDeleted() {
		one.Deleted = 1
	}
	s.Merge(one)
}

// Merge adds the partitions of other to s.
func (s *Summary) Merge(other Summary) {
	switch {
	case s.HasOnlyDeleted() && other.live() > 0:
		s.Figures = other.Figures
	case other.HasOnlyDeleted() && s.live() > 0:
	default:
		s.merge(other.Figures)
	}
	s.Partitions += other.Partitions
	s.CatchingUp += other.CatchingUp
	s.AtRisk += other.AtRisk
	s.FailedOver += other.FailedOver
	s.Deleted += other.Deleted
	s.Risk = cmp.Or(s.Risk, other.Risk)
	s.Delay = cmp.Or(s.Delay, other.Delay)
	s.Damage = cmp.Or(s.Damage, other.Damage)
}

// live counts the partitions that have neither failed over nor been deleted.
func (s *Summary) live() int { return s.Partitions - s.FailedOver - s.Deleted }

// HasOnlyDeleted reports whether the figures are those of deleted topics.
func (s *Summary) HasOnlyDeleted() bool { return s.Deleted > 0 && s.live() == 0 }

// Level returns the combined level, and a reason if that is CatchingUp or AtRisk, if a log is damaged, or if all
// topics have been deleted.
func (s *Summary) Level() (level Level, reason string) {
	if level, reason = s.levelWithoutDamage(); reason == "" || s.Damage == "" || reason == s.Damage {
		return level, cmp.Or(reason, s.Damage)
	}
	return level, s.Damage + "; " + reason
}

func (s *Summary) levelWithoutDamage() (level Level, reason string) {
	switch {
	case s.Risk != "":
		return AtRisk, s.Risk
	case s.Partitions == 0:
		return AtRisk, "no topic is mirrored"
	case s.Delay != "":
		return CatchingUp, s.Delay
	case s.FailedOver == s.Partitions:
		return FailedOver, ""
	case s.HasOnlyDeleted():
		return Protected, DeletedOnSource
	}
	return Protected, ""
}

// Lag returns the number of records that the copy lacks. The result is -1 if the lag of any
// partition is unknown, or if no partition is being mirrored.
func (s *Summary) Lag() int64 {
	if s.UnknownLags > 0 || s.FailedOver == s.Partitions {
		return -1
	}
	return s.KnownLag
}

// RPO returns the longest time since any partition was last known to be caught up with the source.
// The result is -1 if that time is unknown for any partition, or if no partition is being mirrored.
func (s *Summary) RPO() time.Duration {
	if s.UnknownRPOs > 0 || s.FailedOver == s.Partitions {
		return -1
	}
	return s.KnownRPO
}

// Earliest returns the earlier of two Unix times, of which 0 means none.
func Earliest(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }
