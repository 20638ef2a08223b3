package cut

import (
	"math"

	"kagami/messages"
)

// Witness is what one mirror partition knows about the commit that a producer of the source repeats.
type Witness struct {
	Trace
	Stopped bool `json:",omitempty"`
	// AtPoint means that the stop has rolled back to the consistent point.
	AtPoint bool `json:",omitempty"`
	// Transactional means that the partition is known to have had transactions.
	Transactional bool `json:",omitempty"`
	// Complete means that the source confirmed, at the time of the stop, that the copy lacked none of its records.
	Complete bool `json:",omitempty"`
	// CoveredAt is a time before which the copy has everything that the source wrote.
	CoveredAt int64 `json:",omitempty"`
	// Unread means that the log has earlier batches, which a deeper search would read.
	Unread bool `json:",omitempty"`
}

// Verdict is the result of [Judge].
type Verdict uint8

// The verdicts. All but the first two refuse the commit.
const (
	Confirmed   Verdict = iota + 1
	Undecided           // the logs must be searched further back
	NotCopied           // no stopped partition has records of the transaction
	Uncommitted         // a partition has uncommitted records of the transaction
	MaybePartly         // a partition may lack records of the transaction
	MaybeLater          // the request may be for a later transaction of the same epoch, which the copy lacks
)

// String returns the verdict as a statement about the transaction.
func (v Verdict) String() string {
	switch v {
	case Confirmed:
		return "the copy holds it as committed"
	case Undecided:
		return "the search for it has not finished"
	case NotCopied:
		return "the stopped topics have none of its records"
	case Uncommitted:
		return "the copy has records of it that are not committed"
	case MaybePartly:
		return "some of its records may not have been copied"
	case MaybeLater:
		return "its producer may have had several transactions in this epoch, and the last one may not have been copied"
	}
	return "unknown verdict"
}

// Judge decides whether the copy holds the last transaction of a producer ID and epoch as committed, in all of its
// partitions. It needs a witness for every partition that is mirrored from the producer's cluster.
func Judge(witnesses []Witness) Verdict {
	var (
		found, bumped, unread, several, unfinished bool
		atomic, complete                           = true, true
		offPoint, lossy                            bool
		committedAt, abortedAt                     int64
		coveredAt                                  = int64(math.MaxInt64)
	)
	for _, w := range witnesses {
		unread = unread || w.Unread
		if !w.Complete {
			coveredAt = min(coveredAt, w.CoveredAt)
		}
		// This partition may have lost all of its records of the transaction, or of a later one.
		if w.Stopped && !w.Complete {
			lossy = true
			atomic = atomic && (w.AtPoint || !w.Transactional)
			complete = complete && !w.Transactional
		}
		if w.Runs == 0 {
			continue
		}
		if w.Committed {
			found = found || w.Stopped
			bumped = bumped || w.Bumped
			committedAt = max(committedAt, w.EndedAt)
		} else {
			abortedAt = max(abortedAt, w.abortedAt())
		}
		atomic = atomic && (w.AtPoint || w.Complete)
		complete = complete && w.Complete
		offPoint = offPoint || !w.AtPoint
		mayHaveEarlierRuns := !w.FromStart && !w.Unread
		several = several || !w.Committed || w.Runs > 1 || mayHaveEarlierRuns
		unfinished = unfinished || !w.FromStart
	}
	atomic = atomic && (!offPoint || !lossy) // only the point says which other partitions the transaction has
	switch {
	case abortedAt == math.MaxInt64:
		return Uncommitted
	case !found && unread:
		return Undecided
	case abortedAt > 0 && abortedAt >= committedAt:
		return Uncommitted
	case !found:
		return NotCopied
	case !atomic && (committedAt == 0 || committedAt > coveredAt-messages.ClockSkewMillisMax):
		return MaybePartly
	case bumped, !several && !unfinished: // the epoch identifies the transaction
		return Confirmed
	case several && !complete:
		return MaybeLater
	case unread: // a deeper search may find the epoch's first batch, or the abort of a later transaction
		return Undecided
	default:
		return Confirmed
	}
}
