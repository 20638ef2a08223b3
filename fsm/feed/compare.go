package feed

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/sources"
)

// VerifyBytes is the size of one read from a host, unless only a header is needed.
const VerifyBytes = 1 << 20

var errOwnRecords = errors.New("the target has records of its own")

// Prefix identifies the part of a local log that the target also has, so that a truncation of the local log is noticed.
type Prefix struct {
	end        int64
	last       *batch.Header // the last batch below end as the target stores it, or nil if there is none
	generation int64         // the latest generation of the local log that is known to have that batch
	// refills is set if the target's brokers must also remove records that the local log has, and fetch them again.
	refills bool
}

// Comparison compares the logs of one partition. A failed read is an error, never a difference.
type Comparison struct {
	Stored    messages.TargetPartition
	Log       Log
	compacted bool
	// keptSince is a timestamp in Unix milliseconds. The target's retention deletes no record at or after it.
	keptSince int64
}

func newComparison(configs map[string]string, stored messages.TargetPartition, log Log, now time.Time) Comparison {
	c := Comparison{Stored: stored, Log: log, keptSince: math.MaxInt64}
	c.compacted = slices.Contains(messages.ParseList(configs[config.CleanupPolicy]), "compact")

	retention, err := strconv.ParseInt(configs[config.RetentionMs], 10, 64)
	switch {
	case err != nil || c.compacted || configs[config.RetentionBytes] != "-1": // a record of any age may be gone
	case retention < 0:
		c.keptSince = 0
	default:
		c.keptSince = max(0, now.UnixMilli()+messages.ClockSkewMillisMax-retention)
	}
	return c
}

// LocalReader returns at least the header of the local batch at or after an offset, rewritten as the target stores it.
// It fails if the log's generation is no longer that of the [Comparison].
type LocalReader func(offset int64) ([]byte, error)

// HostLog is the committed part of a partition on one of the target's brokers.
type HostLog struct {
	Start, End int64
	// Read returns batches from an offset on. The first is complete even if it exceeds maxBytes.
	Read func(offset int64, maxBytes int32) ([]byte, error)
}

// Compared is the result of [Comparison.With].
type Compared struct {
	Prefix Prefix // what the broker keeps of its log
	End    int64  // the broker's high watermark
	Err    error
}

// With compares the local log with that of a broker.
func (c Comparison) With(local LocalReader, host HostLog) Compared {
	found := Compared{End: host.End}
	found.Prefix, found.Err = c.commonPrefix(local, host)
	return found
}

// hasLost reports whether a host has deleted records that the local log has and that retention would have kept. The
// host's log must not start beyond the end of the local log.
func (c Comparison) hasLost(local LocalReader, host HostLog) (bool, error) {
	if host.Start <= c.Log.Start {
		return false, nil
	}

	b, err := local(host.Start - 1)
	if err != nil || len(b) == 0 {
		return false, err
	}
	h, _ := batch.ParseHeader(b)
	return h.BaseOffset < host.Start && h.MaxTimestamp >= c.keptSince, nil
}

// has reports whether the local log contains a given batch of the target, or may have removed it by retention or
// compaction.
func (c Comparison) has(local LocalReader, theirs batch.Header) (bool, error) {
	if theirs.LastOffset() < c.Log.Start || theirs.LastOffset() >= c.Log.End {
		return theirs.LastOffset() < c.Log.Start, nil
	}

	b, err := local(max(theirs.BaseOffset, c.Log.Start))
	if err != nil || len(b) == 0 {
		return c.compacted, err
	}
	ours, err := batch.ParseHeader(b)
	ours.LeaderEpoch = theirs.LeaderEpoch

	same := ours.BaseOffset == theirs.BaseOffset && ours.CRC == theirs.CRC
	isGoneHere := ours.BaseOffset-ours.Hole() > theirs.LastOffset()
	differsByCompaction := c.compacted && (isGoneHere || sources.SameBeforeCompaction(ours, theirs))
	return same || differsByCompaction, err
}

// StillHas reports whether the local log begins with p.
func (c Comparison) StillHas(local LocalReader, p Prefix) (bool, error) {
	if p.last == nil {
		return p.end <= c.Log.End, nil
	}
	return c.has(local, *p.last)
}

// commonPrefix returns the part of a broker's log that the broker keeps. It fails with errOwnRecords if a producer has
// written to that broker. Transaction markers from the target's own coordinators do not count as such writes, because
// the lock has rejected the records of their transactions.
func (c Comparison) commonPrefix(local LocalReader, host HostLog) (Prefix, error) {
	copied, err := host.search(host.End, func(h batch.Header) (bool, error) {
		return !IsOwnEpoch(c.Stored.Lineage, h.LeaderEpoch), nil
	})
	if err == nil {
		err = host.checkOnlyMarkers(copied.end)
	}
	if err != nil {
		return Prefix{}, err
	}

	// A batch whose offset the lineage has given to a later epoch is removed, even if the local log has an equal batch.
	keeps := func(h batch.Header) (bool, error) {
		if IsReplaced(c.Stored.Lineage, h.LeaderEpoch, h.BaseOffset) {
			return false, nil
		}
		return c.has(local, h)
	}
	common := copied
	if copied.last != nil {
		same, err := keeps(*copied.last)
		if err == nil && !same {
			common, err = host.search(copied.last.BaseOffset, keeps)
		}
		if err != nil {
			return Prefix{}, err
		}
	}

	// A compacted log that has diverged is copied again in full, because the target's cleaner may have removed a record
	// in favor of one that is now truncated.
	diverged := common.end < copied.end
	keepsNothing := diverged && (c.compacted || common.last == nil)
	if keepsNothing || common.end > c.Log.End {
		common = Prefix{refills: common.last != nil}
	}
	common.generation = c.Log.Generation
	return common, nil
}

// search returns the longest prefix of the broker's batches below end that match. Each read costs a whole batch, and
// logs usually differ near their ends, so it goes back from end in growing steps before it bisects.
func (host HostLog) search(end int64, match func(batch.Header) (bool, error)) (Prefix, error) {
	found := Prefix{end: host.Start}
	top := end
	for reads := int64(0); found.end < end; reads++ {
		probe := max(end-max(1, (top-end)*reads), found.end+(end-found.end)/2)
		h, err := host.header(probe)
		if err != nil {
			return found, err
		}

		switch matches, err := match(h); {
		case err != nil:
			return found, err
		case matches && h.LastOffset() >= probe:
			found = Prefix{end: h.LastOffset() + 1, last: &h}
		default:
			end = min(probe, h.BaseOffset)
		}
	}
	return found, nil
}

// header returns the header of the first batch that ends at or after an offset.
func (host HostLog) header(offset int64) (batch.Header, error) {
	b, err := host.Read(offset, 1)
	h, invalid := batch.ParseHeader(b)
	if err = cmp.Or(err, invalid); err != nil {
		return h, fmt.Errorf("read offset %d: %w", offset, err)
	}
	return h, nil
}

func (host HostLog) checkOnlyMarkers(offset int64) error {
	for offset < host.End {
		batches, err := host.Read(offset, VerifyBytes)
		if err != nil {
			return err
		}

		from := offset
		for h, _, rest, err := batch.Next(batches); err == nil; h, _, rest, err = batch.Next(rest) {
			if !h.IsControl() {
				return fmt.Errorf("%w at offset %d", errOwnRecords, h.BaseOffset)
			}
			offset = h.LastOffset() + 1
		}
		if offset <= from {
			return fmt.Errorf("the target returns no batch at offset %d", from)
		}
	}
	return nil
}
