package fetch

import (
	"fmt"

	"kagami/messages"
)

// epochBumpMargin is how far the local leader epoch should stay ahead of the source's. A smaller
// difference triggers a bump of the local epoch.
const epochBumpMargin = 3

// PartitionResponse is the part of a Fetch response that concerns one partition.
type PartitionResponse struct {
	Code          int16
	HighWatermark int64
	LogStart      int64 // the source's log start offset; NoOffset before Fetch v5
	Batches       []byte
	// DivergingEpoch is non-negative if the source's log diverges from the local one. DivergingEnd
	// is then the offset at which that epoch ends on the source.
	DivergingEpoch int32
	DivergingEnd   int64
	// Leader is the current leader, if the response names one. Otherwise its ID is NoNode.
	Leader Leader
}

// isData reports whether the response has neither an error code nor a diverging epoch.
func (r PartitionResponse) isData() bool {
	return r.Code == 0 && r.DivergingEpoch < 0 && r.DivergingEnd < 0
}

// View is the state of a partition that [Decide] takes into account when it evaluates a response.
type View struct {
	TopicPartition messages.TopicPartition
	FetchOffset    int64 // offset in the request
	SourceEpoch    int32 // last known leader epoch on the source
	SourceBroker   messages.NodeID
	Local          LocalState
	BatchBytesMax  int
}

// EpochEnds returns the largest local leader epoch that is at most the given one, and the offset
// at which it ends. See [LocalLog.EpochEndOffset].
type EpochEnds func(epoch int32) (e int32, end int64, found bool)

// Verdict is the action that a [Decision] calls for.
type Verdict int8

// The verdicts are listed in the order in which [Decide] checks for them.
const (
	// VerdictDrop discards a response whose fetch offset is no longer the local log end.
	VerdictDrop Verdict = iota + 1
	// VerdictCode means that the response has an error code, to be handled as the errorPolicies table
	// specifies.
	VerdictCode
	// VerdictNewEpoch means that the same source broker is still the leader, with a higher epoch.
	VerdictNewEpoch
	// VerdictMoved means that another source broker now leads the partition.
	VerdictMoved
	// VerdictLeaderUnknown means that the broker is not the leader and did not name one.
	VerdictLeaderUnknown
	// VerdictTruncate means that the logs diverge at or below Decision.Offset.
	VerdictTruncate
	// VerdictAboveLocalEpoch rejects the response because a batch's epoch is above the local
	// leader epoch.
	VerdictAboveLocalEpoch
	// VerdictAboveSourceEpoch rejects the response because a batch's epoch is above the last known
	// source leader epoch.
	VerdictAboveSourceEpoch
	// VerdictAppend appends the valid batches, if any. The partition then fails if Decision.Fail
	// is set.
	VerdictAppend
)

// Decision describes how to handle a partition's response. The caller carries it out.
type Decision struct {
	Verdict Verdict
	Offset  int64 // for VerdictTruncate: the log is truncated to this offset, or lower if its batches differ earlier
	Reason  string
	Scan    Scanned
	// Near is true if a batch's leader epoch is almost as high as the local leader epoch. The local
	// epoch should then be bumped, because batches with a higher epoch are rejected.
	Near     bool
	Fail     error // if set, the partition fails after the append
	LogStart int64 // log start to set after the append, or NoOffset
	// Restart is NoOffset, or tells the caller to empty the local log before the append and to make
	// it begin at this offset.
	Restart int64
}

// Decide determines how to handle one partition's response. It has no side effects. The order of
// its checks matters: a stale response is dropped even if it carries an error, and one batch with
// too high an epoch causes the batches before it to be rejected as well.
func Decide(v View, r PartitionResponse, ends EpochEnds) Decision {
	if v.FetchOffset != v.Local.End {
		return Decision{
			Verdict: VerdictDrop,
			Reason:  fmt.Sprintf("fetched at %d, log end is %d", v.FetchOffset, v.Local.End),
		}
	}
	if r.Code != 0 {
		return decideOnErrorCode(v, r)
	}
	if r.DivergingEpoch >= 0 || r.DivergingEnd >= 0 {
		return decideOnDivergingEpoch(v, r, ends)
	}
	s := Scan(v.TopicPartition, r.Batches, v.FetchOffset, v.BatchBytesMax)
	d := Decision{Verdict: VerdictAppend, Scan: s, LogStart: messages.NoOffset, Restart: messages.NoOffset}
	switch {
	case s.MaxEpoch > v.Local.LeaderEpoch:
		d.Verdict = VerdictAboveLocalEpoch
		return d
	case v.SourceEpoch >= 0 && s.MaxEpoch > v.SourceEpoch:
		d.Verdict = VerdictAboveSourceEpoch
		return d
	case s.MinEpoch >= 0 && s.MinEpoch < v.Local.LatestEpoch && v.Local.LogStart < v.Local.End:
		_, end, _ := ends(s.MinEpoch)
		return Decision{
			Verdict: VerdictTruncate, Offset: max(end, v.Local.LogStart),
			Reason: fmt.Sprintf("its leader epoch went back from %d to %d", v.Local.LatestEpoch, s.MinEpoch),
		}
	}
	d.Near = s.Batches > 0 && s.MaxEpoch > v.Local.LeaderEpoch-epochBumpMargin
	if s.Err != nil {
		d.Fail = s.Err
	}
	if s.Below >= 0 {
		// The first batch begins before the fetch offset. That is expected if the local or the source's
		// log start offset lies inside the batch, at or above the local log end. No local record is
		// then worth keeping. Like a Kafka follower (Partition.appendRecordsToFollowerOrFutureReplica),
		// restart the local log at the batch's base offset and then restore the log start offset. In
		// any other case the logs have diverged.
		start := max(v.Local.LogStart, r.LogStart)
		if start < v.Local.End {
			return Decision{
				Verdict: VerdictTruncate,
				Offset:  s.Below,
				Reason:  "one of its batches spans the end of the copy",
			}
		}
		d.Restart = s.Below
		d.LogStart = start
	}
	// Adopt the source's log start offset. The caller caps it at the local high watermark.
	if r.LogStart > v.Local.LogStart {
		d.LogStart = r.LogStart
	}
	return d
}

func decideOnErrorCode(v View, r PartitionResponse) Decision {
	d := Decision{Verdict: VerdictCode, Offset: v.FetchOffset}
	if policyFor(r.Code).Action != actionLeader {
		return d
	}
	switch {
	case r.Leader.ID < 0:
		d.Verdict = VerdictLeaderUnknown
	case r.Leader.ID == v.SourceBroker && r.Leader.Epoch > v.SourceEpoch:
		d.Verdict = VerdictNewEpoch
	case r.Leader.ID == v.SourceBroker:
		// The broker returned a leadership error, yet names itself as the leader with no newer epoch.
		// An election is in progress, so handle the response like any other error code.
		d.Verdict = VerdictCode
	default:
		d.Verdict = VerdictMoved
	}
	return d
}

// decideOnDivergingEpoch decides to truncate to the lower of two offsets: the end of the diverging
// epoch on the source, and the end of the latest local epoch that is at most the diverging epoch.
// Using only the source's offset would leave divergent records after two quick elections (KIP-279).
// If every local epoch is above the diverging epoch, the entire local log diverges.
func decideOnDivergingEpoch(v View, r PartitionResponse, ends EpochEnds) Decision {
	d := Decision{Verdict: VerdictTruncate, Offset: v.Local.LogStart}
	e, end, found := ends(r.DivergingEpoch)
	if found {
		d.Offset = min(end, r.DivergingEnd)
		d.Reason = fmt.Sprintf("its epoch %d ends at %d, local epoch %d ends at %d",
			r.DivergingEpoch, r.DivergingEnd, e, end)
	} else {
		d.Reason = fmt.Sprintf("its epoch %d ends at %d, and the local log has no epoch that old",
			r.DivergingEpoch, r.DivergingEnd)
	}
	d.Offset = max(0, min(d.Offset, v.Local.End))
	return d
}
