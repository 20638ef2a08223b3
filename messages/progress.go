package messages

import (
	"cmp"
	"fmt"

	"kagami/internal/timefmt"
)

// Progress is what a mirror partition last knew about its source. It survives restarts
// and leader changes. Times are milliseconds since 1970, and 0 means never.
type Progress struct {
	// Version is higher for a newer Progress of the same partition. It is 0 if no progress has
	// been recorded.
	Version int64
	// SourceOffset is the source's high watermark at SeenAt.
	SourceOffset, SeenAt int64
	// PeakRate is the highest recent growth of SourceOffset, in offsets per minute.
	PeakRate int64
	// End is the offset after the last mirrored record.
	End int64
	// CompleteAt is the latest time at which the copy is known to have been caught up, meaning that
	// the source had no records beyond End.
	CompleteAt int64
	// CompleteEpoch is the source's leader epoch when a fetch last found nothing left to copy, or 0.
	CompleteEpoch int32
	// CoveredAt is the start of the partition's window: the copy has every record that the source
	// committed before then. Unlike CompleteAt, which rests on the word of one source broker, it needs a
	// round that confirms the leader and finds no missing partition. It is at most CompleteAt.
	CoveredAt int64
	// CopyStartedAt is when the copy began from an empty log. It is 0 once that copy has caught up.
	CopyStartedAt int64
	// CompactionRiskAt is when the initial copy was found to have taken longer than the source's
	// delete.retention.ms. It is cleared only when the partition is copied again from the start.
	CompactionRiskAt int64
	// MissedRetentionMillis is the source's delete.retention.ms when the copy was found to have been incomplete
	// for longer, or 0. A later, higher value brings no tombstone back. It is cleared like CompactionRiskAt.
	MissedRetentionMillis int64
	// StoppedAt is when the partition was stopped, and LocalWritesFrom is the first offset
	// available to local producers after that. Both are cleared when mirroring resumes.
	StoppedAt, LocalWritesFrom int64
	// Jump is the offset jump of the stop. It is cleared with StoppedAt.
	Jump OffsetJump
	// GroupsUnmoved means that the stop could not move all caught-up groups past its marker. It is cleared with
	// StoppedAt.
	GroupsUnmoved bool
	// PointAt is the time of the consistent point to which the stop has rolled back. It is -1 if that was
	// not possible, and is cleared by the next start.
	PointAt int64
	// CopiedEnd is what End was before the rollback, if that has removed anything. RolledBack counts the committed
	// records that it has made unreadable, and is -1 if that is unknown. The next start clears both.
	CopiedEnd, RolledBack int64
	// DueStart is the log start that the copy would have if the rewind window did not keep older records, or 0. The
	// stop clears it.
	DueStart int64
	// Gap has the last offsets that the source deleted before they were copied, if the log has kept the records before
	// them.
	Gap OffsetJump
	// Replacement is cleared when the copy has caught up.
	Replacement Replacement
}

// Replacement describes records that have moved to the quarantine in order to be copied again.
type Replacement struct {
	// Since is when it began, in milliseconds since 1970, or 0 if none is in progress. An empty log has one too,
	// because the source may have written to it.
	Since int64
	// The records had the offsets [Start, End). Both are 0 if there are none.
	Start, End int64
	// HeldEnd is the highest end that the log has had. It exceeds End if the log had records that the source lacks.
	HeldEnd int64
	// Reversed means that the records have the leader epochs and producer IDs from before a reversal.
	Reversed  bool
	Compacted bool
	// Incomplete means that a stop could not put all of them back. It alone outlasts the stop, until the next start.
	Incomplete bool
}

// Below returns r without the records from an offset on.
func (r Replacement) Below(offset int64) Replacement {
	r.End = min(r.End, offset)
	if r.End <= r.Start {
		r.Start = 0
		r.End = 0
	}
	return r
}

// CompactionRiskWarning explains Progress.CompactionRiskAt to operators.
const CompactionRiskWarning = "the initial copy took longer than the source's delete.retention.ms, " +
	"so tombstones or transaction markers may be missing; check with kagami verify"

// ClearStop removes what describes the stop, except for its rollback.
func (p *Progress) ClearStop() {
	p.StoppedAt = 0
	p.LocalWritesFrom = 0
	p.Jump = OffsetJump{}
	p.GroupsUnmoved = false
}

// Lag returns the last known lag in offsets, or -1 if the source never responded. A rollback does not add to it.
func (p Progress) Lag() int64 {
	if p.SeenAt == 0 {
		return -1
	}
	return max(0, p.SourceOffset-max(p.End, p.CopiedEnd))
}

// StopRecord is what was known about a partition when it failed over.
type StopRecord struct {
	// Lag is the last known lag in records. It accounts for all records that the source committed more
	// than LagAgeMillis before the stop. Both are -1 if the source never responded.
	Lag          int64 `json:"lag"`
	LagAgeMillis int64 `json:"lagAgeMs"`
	// LocalWritesFrom is the offset of the first record produced to this cluster after the
	// failover.
	LocalWritesFrom int64 `json:"localWritesFrom"`
	// CompleteAt is the Unix time in milliseconds that lies LagAgeMillis before the stop, or 0.
	CompleteAt int64 `json:"-"`
	// NeverComplete means that the copy has never been known to be complete, so CompleteAt only says when Lag was
	// measured.
	NeverComplete bool `json:"-"`
	// RolledBack is [Progress.RolledBack].
	RolledBack int64 `json:"rolledBack,omitempty"`
	// Consistent means that the partition was rolled back to the consistent point.
	Consistent bool `json:"consistent,omitempty"`
	// Inconsistent means that it has transactions, and that the stop has asked for the point but not reached it.
	Inconsistent bool `json:"inconsistent,omitempty"`
	// GroupsUnmoved is [Progress.GroupsUnmoved].
	GroupsUnmoved bool `json:"groupsUnmoved,omitempty"`
}

// StopRecord returns the failover details of a STOPPED partition. It returns nil in any other
// state, or if no stop time was recorded.
func (s PartitionState) StopRecord() *StopRecord {
	p := s.Progress
	if s.State != StateStopped || p.StoppedAt == 0 {
		return nil
	}
	r := &StopRecord{
		Lag: p.Lag(), LagAgeMillis: -1, LocalWritesFrom: p.LocalWritesFrom, NeverComplete: p.CoveredAt == 0,
		RolledBack: p.RolledBack, Consistent: p.PointAt > 0, Inconsistent: p.PointAt < 0,
		GroupsUnmoved: p.GroupsUnmoved,
	}
	if p.SeenAt != 0 {
		r.CompleteAt = cmp.Or(p.CoveredAt, p.SeenAt)
		if r.Consistent {
			r.CompleteAt = min(r.CompleteAt, p.PointAt)
		}
		r.LagAgeMillis = max(0, p.StoppedAt-r.CompleteAt)
	}
	return r
}

// String describes the stop for operators.
func (r StopRecord) String() string {
	lag := "lag unknown"
	if r.Lag >= 0 {
		lag = fmt.Sprintf("last known lag %d (%s old)", r.Lag, timefmt.Millis(r.LagAgeMillis))
	}
	if r.RolledBack > 0 {
		lag += fmt.Sprintf(" and %d rolled back", r.RolledBack)
	}
	if r.Consistent {
		lag += " at the consistent point"
	} else if r.Inconsistent {
		lag += ", not at a consistent point"
	}
	return fmt.Sprintf("%s, local writes begin at offset %d", lag, r.LocalWritesFrom)
}
