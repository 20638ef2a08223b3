package messages

import (
	"fmt"
	"regexp"
)

// RemovalReason says why records are to be removed from a mirror partition. The
// values are stored in the journal, in quarantine manifests and in the audit trail,
// and are shown to operators, so they must not change.
type RemovalReason string

// The reasons for truncating a log, discarding it entirely or advancing its log start offset.
const (
	// RemovalFailback removes, at failback, the local records that the other cluster had not yet
	// mirrored when it took over.
	RemovalFailback RemovalReason = "failback"
	// RemovalStopMarkers removes the transaction markers and the MIRROR_PID_RESET that this cluster wrote
	// when it stopped mirroring.
	RemovalStopMarkers RemovalReason = "stop-markers"
	// RemovalLocalRecords removes local records that the source lacks when mirroring starts, unless
	// RemovalFailback or RemovalStopMarkers applies.
	RemovalLocalRecords RemovalReason = "local-records"
	// RemovalSourceDiverged removes mirrored records that the source has since lost or replaced.
	RemovalSourceDiverged RemovalReason = "source-diverged"
	// RemovalSourceGap removes the whole log, because the source's log start passed the local log
	// end.
	RemovalSourceGap RemovalReason = "source-gap"
	// RemovalSourceDeleted removes the records below the source's log start.
	RemovalSourceDeleted RemovalReason = "source-deleted"
	// RemovalMissedCompaction removes the whole log, because the source may have compacted away
	// tombstones or transaction markers before they were mirrored.
	RemovalMissedCompaction RemovalReason = "missed-compaction"
	// RemovalRecopy removes the whole log so that it is copied again. It applies when the log must
	// be truncated to an offset inside a range that has already been compacted.
	RemovalRecopy RemovalReason = "recopy"
	// RemovalReturn removes the records that a finished return has copied to the source. They are
	// mirrored again, with the leader epoch and producer IDs that they have there.
	RemovalReturn RemovalReason = "handback"
	// RemovalReversal removes a log whose records the target has, once that has become the source. They are mirrored
	// again, with the leader epochs and producer IDs that they have there.
	RemovalReversal RemovalReason = "reversal"
	// RemovalRollback removes the records beyond the consistent point at a failover.
	RemovalRollback RemovalReason = "rollback"
	// RemovalTopicDeleted removes the copy of an ephemeral topic that the source has deleted.
	RemovalTopicDeleted RemovalReason = "topic-deleted"
	// RemovalTopicRetired removes the copy of a deleted or recreated topic at an operator's request.
	RemovalTopicRetired RemovalReason = "topic-retired"
	// RemovalTargetTail labels the records that a return or an adoption removed from a target, and that the
	// cluster that took over never got.
	RemovalTargetTail RemovalReason = "target-tail"
	// RemovalTargetRecopy labels the other records that were removed from a target whose log was replaced as a whole.
	// The cluster that took over once had them, and has since compacted or deleted them.
	RemovalTargetRecopy RemovalReason = "target-recopy"
)

// RemovalReplicaRepair labels records that one replica discarded when it was repaired from a peer.
// It appears only in quarantine entries, because the partition as a whole loses nothing.
const RemovalReplicaRepair = "replica-repair"

// RemovalUncleanElection labels committed records that an unclean election discarded while the
// replicas that had them were down. It appears only in quarantine entries.
const RemovalUncleanElection = "unclean-election"

// Removal describes one request to remove records from a mirror partition.
type Removal struct {
	Reason RemovalReason
	// Principal is the user whose request caused the removal; empty if it is automatic.
	Principal string
	// Detail is one sentence for operators, with the offsets involved.
	Detail string
	// LostFrom is set if the source has the first of the removed records, as for a [RemovalRecopy] that stands in for a
	// truncation. It lacks those from this offset on.
	LostFrom int64
	// SourceEnd is the source's high watermark, or 0 if unknown. Kagami uses it to estimate the
	// size of the source's log, and from that whether retention.bytes made the source delete the
	// records. If so, the removed records are not copied to the quarantine. SourceEnd is not
	// stored.
	SourceEnd int64
}

// String returns the reason and the detail, for logs.
func (r Removal) String() string { return fmt.Sprintf("%s: %s", r.Reason, r.Detail) }

// Hold is the reason why a FAILED partition is not retried automatically: a retry could destroy
// data. Such a partition stays readable and read-only, and none of its records are removed. The
// zero value means that there is no such reason. The values are stored in __mirror_state.
type Hold string

// Reasons why a FAILED partition is not retried automatically.
const (
	// HoldSourceDiverged means that the source's log is shorter than the copy or differs from it.
	HoldSourceDiverged Hold = "source-diverged"
	// HoldMissedCompaction means that tombstones or transaction markers may be missing from the copy.
	HoldMissedCompaction Hold = "missed-compaction"
	// HoldLocalRecords means that a start would remove records that only this cluster has.
	HoldLocalRecords Hold = "local-records"
	// HoldSourceInvalid means that the source reported a leader epoch or an offset that is out of range.
	HoldSourceInvalid Hold = "source-invalid"
	// HoldTopicMissing means that the source no longer lists the topic.
	HoldTopicMissing Hold = "topic-missing"
	// HoldTopicMismatch means that the source topic has a different ID or fewer partitions than
	// the local topic.
	HoldTopicMismatch Hold = "topic-mismatch"
	// HoldMirrorLoop means that the source is itself mirroring the topic.
	HoldMirrorLoop Hold = "mirror-loop"
	// HoldSourceChanged means that the source reports a different cluster ID than the one recorded
	// for the mirror.
	HoldSourceChanged Hold = "source-changed"
)

// NeedsOperator reports whether a partition that failed for reason h stays FAILED until an operator
// sends a recover or stop request. For the other reasons, mirroring resumes when a refresh of the
// source's metadata finds that the cause is gone.
func (h Hold) NeedsOperator() bool {
	return h == HoldSourceDiverged || h == HoldMissedCompaction || h == HoldLocalRecords || h == HoldSourceInvalid
}

// YieldsToForce reports whether a recover request with --force resolves h, by removing records.
func (h Hold) YieldsToForce() bool {
	return h == HoldSourceDiverged || h == HoldMissedCompaction || h == HoldLocalRecords
}

// Resolution returns instructions for an operator to get the partition out of FAILED. It returns
// "" for the zero Hold.
func (h Hold) Resolution(mirror, topic string) string {
	if pattern := regexp.QuoteMeta(topic); pattern != topic { // a.b would also select a-b
		topic = "'" + pattern + "'"
	}
	target := fmt.Sprintf("--mirror %s --topics %s", mirror, topic)
	var next string
	switch h {
	case HoldSourceDiverged, HoldLocalRecords:
		next = "To follow the source and quarantine the difference, run kagami mirror recover --force " + target
	case HoldMissedCompaction:
		next = "To copy the partition again, run kagami mirror recover --force " + target
	case HoldSourceInvalid:
		next = "Once the source reports valid values again, run kagami mirror recover " + target
	case HoldTopicMissing:
		next = "Mirroring resumes when the source lists the topic again"
	case HoldTopicMismatch:
		next = "To move the copy to the quarantine and mirror the source's topic instead, " +
			"run kagami retire --quarantine " + target
	case HoldMirrorLoop:
		next = "Mirroring resumes when the topic is stopped on the source"
	case HoldSourceChanged:
		next = "Mirroring resumes when the original cluster responds, or once the mirror config " +
			"mirror.source.cluster.id is set to the new cluster's ID"
	default:
		return ""
	}
	return next + ". To keep the local records and make the topic writable, run kagami failover " + target
}

var plainWord = regexp.MustCompile(`\A[\w.-]+\z`)

// AcceptSourceAdvice tells an operator how to make a mirror accept the cluster with the given ID as its
// source.
func AcceptSourceAdvice(mirror, clusterID string) string {
	if !plainWord.MatchString(clusterID) { // the source chooses it, and the operator pastes the command into a shell
		clusterID = "CLUSTER_ID"
	}
	return fmt.Sprintf("Run kagami mirror alter --mirror %s --set mirror.source.cluster.id=%s if the "+
		"source was rebuilt", mirror, clusterID)
}

// HoldError is a mirroring failure that must not be retried automatically. Hold gives the reason.
type HoldError struct {
	Hold   Hold
	Detail string
}

// Error returns the detail.
func (e *HoldError) Error() string { return e.Detail }
