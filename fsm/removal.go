package fsm

import "kagami/messages"

// RemovalFacts holds the settings and log properties from which [DecideRemoval] decides whether
// records may be removed.
type RemovalFacts struct {
	// Force is set if the start or recover request being executed carried --force.
	Force bool
	// FollowUnclean is the topic's mirror.support.unclean.leader.election.
	FollowUnclean bool
	// FollowLogStart is the mirror's mirror.log.start.follow.
	FollowLogStart bool
	// Compacted is set if a truncation would remove records or markers that the local
	// cleaner relied on when it removed earlier records.
	Compacted bool
}

// RemovalAction is what [DecideRemoval] allows to happen to the local log.
type RemovalAction int8

// The possible outcomes of a request to remove records.
const (
	// KeepRecords leaves the log unchanged.
	KeepRecords RemovalAction = iota + 1
	// RemoveRecords performs the removal as requested.
	RemoveRecords
	// RemoveLog removes the whole log, so that the partition is copied again.
	RemoveLog
)

// DecideRemoval is the policy for every truncation, log restart and log start advance of a mirror
// partition. A non-empty hold means that the records are kept and mirroring cannot continue until
// an operator decides.
func DecideRemoval(reason messages.RemovalReason, f RemovalFacts) (RemovalAction, messages.Hold) {
	truncate := RemoveRecords
	if f.Compacted {
		truncate = RemoveLog
	}
	switch reason {
	case messages.RemovalFailback, messages.RemovalStopMarkers:
		return truncate, ""
	case messages.RemovalSourceGap:
		return RemoveRecords, ""
	case messages.RemovalSourceDeleted:
		if f.FollowLogStart {
			return RemoveRecords, ""
		}
		return KeepRecords, ""
	case messages.RemovalSourceDiverged:
		if f.Force || f.FollowUnclean {
			return truncate, ""
		}
		return KeepRecords, messages.HoldSourceDiverged
	case messages.RemovalMissedCompaction:
		if f.Force {
			return RemoveRecords, ""
		}
		return KeepRecords, messages.HoldMissedCompaction
	case messages.RemovalLocalRecords, messages.RemovalRecopy:
		if f.Force {
			return truncate, ""
		}
	case messages.QuarantineDamaged: // describes a quarantine entry, and never causes a removal
	}
	return KeepRecords, messages.HoldLocalRecords
}

// Lineage holds the last mirror epochs (KIP-1279) of one topic on both clusters. The
// cluster with the newer epoch took over from the other one most recently.
type Lineage struct {
	// Source holds the epochs that the source stored when it stopped mirroring the topic from this
	// cluster.
	Source messages.Epochs
	// Own holds the epochs that this cluster stored when it last stopped mirroring the topic.
	Own messages.Epochs
}

// IsFailback reports whether the latest failover moved the partition from this cluster to the
// source. If the source has no last mirror epoch for the partition, because the partition was
// empty or was added later, the topic's other partitions decide.
func (l Lineage) IsFailback(partition int32) bool {
	if source := l.Source.At(partition); source != messages.NoEpoch {
		return source > l.Own.At(partition)
	}
	newer := false
	for p, source := range l.Source {
		own := l.Own.At(int32(p))
		if source != messages.NoEpoch && source < own {
			return false
		}
		newer = newer || source > own
	}
	return newer
}
