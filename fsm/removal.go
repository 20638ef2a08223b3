package fsm

import "kagami/messages"

// RemovalFacts holds the settings and log properties from which [DecideRemoval] decides whether
// records may be removed.
type RemovalFacts struct {
	// Force is set if the start or recover request being executed carried --force.
	Force bool
	// FollowUnclean is the topic's mirror.support.unclean.leader.election. It allows truncating the
	// log when the source's log has diverged.
	FollowUnclean bool
	// FollowLogStart is the mirror's mirror.log.start.follow. It allows deleting the records that
	// the source has deleted.
	FollowLogStart bool
	// Compacted is set if compaction has discarded older records because of records or transaction
	// markers that the truncation would remove. A truncation cannot bring the older records back,
	// so the whole log must be copied again.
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

// DecideRemoval decides whether mirroring may remove records from a partition, by truncating the
// log, restarting it at a new offset or advancing its start offset. If the returned Hold is not
// empty, the records are kept and mirroring cannot continue until an operator intervenes.
func DecideRemoval(reason messages.RemovalReason, f RemovalFacts) (RemovalAction, messages.Hold) {
	truncate := RemoveRecords
	if f.Compacted {
		truncate = RemoveLog
	}

	switch reason {
	case messages.RemovalFailback, messages.RemovalStopMarkers, messages.RemovalReturn, messages.RemovalReversal:
		return truncate, ""
	case messages.RemovalSourceGap:
		return RemoveRecords, ""
	case messages.RemovalRollback:
		if f.Compacted { // nothing can be copied again, and a failover never waits for an operator
			return KeepRecords, ""
		}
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
	case messages.QuarantineDamaged, messages.RemovalTargetTail, messages.RemovalTargetRecopy,
		messages.RemovalTopicDeleted, messages.RemovalTopicRetired,
		messages.RemovalDeleteRecords, messages.RemovalDeleteTopic:
		// These reasons only label entries and audit events.
	}
	return KeepRecords, messages.HoldLocalRecords
}

// Lineage holds the last mirror epochs (KIP-1279) of one topic on both clusters. The cluster with
// the higher epoch is the one that the most recent failover made writable.
type Lineage struct {
	// Source holds the epochs that the source stored when it stopped mirroring the topic from this
	// cluster.
	Source messages.Epochs
	// Reached holds the latest of this cluster's leader epochs in which the source had caught up by then.
	// It exceeds Source for a partition that has had no batch since this cluster's last stop.
	Reached messages.Epochs
	// Own holds the epochs that this cluster stored when it last stopped mirroring the topic.
	Own messages.Epochs
}

// IsFailback reports whether mirroring the partition would reverse the latest failover, which is
// the case if the source's last mirror epoch is higher than this cluster's. The source has no such
// epoch for a partition that was empty or was added later. The result is then true if the source's
// epoch is higher for some other partition of the topic and lower for none.
func (l Lineage) IsFailback(partition int32) bool {
	if source := l.sourceEpoch(partition); source != messages.NoEpoch {
		return source > l.Own.At(partition)
	}

	newer := false
	for p := range int32(len(l.Source)) {
		source := l.sourceEpoch(p)
		own := l.Own.At(p)
		if source != messages.NoEpoch && source < own {
			return false
		}
		newer = newer || source > own
	}
	return newer
}

// sourceEpoch returns the epoch to compare with this cluster's. A stop need not write a batch, so the
// source's last mirror epoch can be older than this cluster's last stop although the source mirrored
// the partition after that stop.
func (l Lineage) sourceEpoch(partition int32) int32 {
	own := l.Own.At(partition)
	reached := l.Reached.At(partition)
	if own != messages.NoEpoch && reached > own {
		return reached
	}
	return l.Source.At(partition)
}
