// Package logstart decides whether a standby lacks records, below its log end, that its source still has and keeps.
//
// Log start offsets alone cannot tell, because every broker applies retention at its own times and segment boundaries.
// [Retention] therefore judges the source's records in a range one batch at a time. A [Checker] does that for all
// ranges of a topic, and remembers enough to read each only once. Its caller owns it, and provides all I/O. See
// docs/design/protection.md#the-start-of-the-log.
package logstart

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
)

// Retention says which records a topic of the source keeps. The zero value keeps all.
type Retention struct {
	millis, bytes  int64
	byTime, bySize bool
	compacts       bool
}

// RetentionOf interprets a topic's effective configs. A limit that is missing counts as none.
func RetentionOf(configs map[string]string) Retention {
	policy, known := configs[config.CleanupPolicy]
	deletes := !known || slices.Contains(messages.ParseList(policy), "delete")
	limit := func(key string) (int64, bool) {
		n, err := strconv.ParseInt(strings.TrimSpace(configs[key]), 10, 64)
		return n, deletes && err == nil && n >= 0
	}
	r := Retention{compacts: slices.Contains(messages.ParseList(policy), "compact")}
	r.millis, r.byTime = limit(config.RetentionMs)
	r.bytes, r.bySize = limit(config.RetentionBytes)
	return r
}

// IsFilledBy reports whether records have expired by size if the batches after them have the given size.
func (r Retention) IsFilledBy(bytes int64) bool { return r.bySize && bytes >= r.bytes }

// Keeps reports whether a batch has data records that have not expired by time.
func (r Retention) Keeps(h batch.Header, now time.Time) bool {
	hasData := !h.IsControl() && h.Records > 0
	return hasData && (!r.byTime || h.MaxTimestamp >= r.keptSince(now))
}

// keptSince allows for a broker whose clock is ahead.
func (r Retention) keptSince(now time.Time) int64 {
	return max(0, now.UnixMilli()+messages.ClockSkewMillisMax-r.millis)
}

// Source reads a topic of the source.
type Source struct {
	// OffsetAt returns the first offset whose timestamp is at least millis, or NoOffset.
	OffsetAt func(partition int32, millis int64) (int64, error)
	// Read returns batches from an offset on, of which the first is complete. It returns none if there are no more.
	Read func(partition int32, offset int64) ([]byte, error)
}

// Suspect is a range that a standby lacks, and in which the source may have records.
type Suspect struct {
	messages.MissingRange
	// BytesAfter is the size of this cluster's batches after the range. It is needed only if [Checker.NeedsSizes].
	BytesAfter int64
}

// hasExpiredBySize reports whether the size limit explains the whole range. The size that a compacted log had on
// another broker is unknown, because each compacts at its own times.
func (r Retention) hasExpiredBySize(s Suspect) bool {
	isSizeUnknown := r.compacts && s.Cause == messages.LossOnTarget
	return r.IsFilledBy(s.BytesAfter) || (r.bySize && isSizeUnknown)
}

// findKept returns the first of the source's batches in s that r keeps.
func (r Retention) findKept(source Source, s Suspect, now time.Time) (none batch.Header, found bool, _ error) {
	if r.hasExpiredBySize(s) {
		return none, false, nil
	}
	next := s.From
	if r.byTime {
		first, err := source.OffsetAt(s.Partition, r.keptSince(now))
		if err != nil || first < 0 {
			return none, false, err
		}
		next = max(next, first)
	}
	for next < s.To {
		batches, err := source.Read(s.Partition, next)
		if err != nil || len(batches) == 0 {
			return none, false, err
		}
		from := next
		for h, _, rest, end := batch.Next(batches); end == nil; h, _, rest, end = batch.Next(rest) {
			if s.overlaps(h) && r.Keeps(h, now) {
				return h, true, nil
			}
			next = max(next, h.LastOffset()+1)
		}
		if next == from {
			return none, false, fmt.Errorf("the source returns no batch at offset %d", from)
		}
	}
	return none, false, nil
}

func (s Suspect) overlaps(h batch.Header) bool {
	return h.LastOffset() >= s.From && h.BaseOffset < s.To
}
