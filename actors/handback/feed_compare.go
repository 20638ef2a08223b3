package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/messages/batch"
)

var errOwnRecords = errors.New("the target has records of its own")

// logComparison compares the logs of one partition. A failed read is an error, never a difference.
type logComparison struct {
	stored    messages.HandbackPartition
	log       fedLog
	compacted bool
	// readLocal and readHost return the batches from an offset on. The local ones have been rewritten for the target.
	readLocal func(offset int64) ([]byte, error)
	readHost  func(offset int64, maxBytes int32) ([]byte, error)
}

func (f *feed) newComparison(ctx context.Context, stored messages.HandbackPartition, log fedLog, compacted bool, host target.Replica) logComparison {
	stored.Reader = messages.NoNode // single batches can come from any node
	return logComparison{
		stored: stored, log: log, compacted: compacted,
		readLocal: func(offset int64) ([]byte, error) {
			b, release, err := f.readCopy(ctx, stored, readRequest{Offset: offset, End: log.End, MaxBytes: 1, AtLeastOne: true, Generation: &log.Generation})
			if err != nil {
				return nil, err
			}
			defer release()
			return append([]byte(nil), b[:min(len(b), batch.HeaderSize)]...), nil
		},
		readHost: func(offset int64, maxBytes int32) ([]byte, error) { return f.cluster.Read(ctx, host, offset, maxBytes) },
	}
}

// has reports whether the local log has a batch of the target, or has removed it by retention or compaction.
func (c logComparison) has(theirs batch.Header) (bool, error) {
	if theirs.LastOffset() < c.log.Start || theirs.LastOffset() >= c.log.End {
		return theirs.LastOffset() < c.log.Start, nil
	}
	b, err := c.readLocal(max(theirs.BaseOffset, c.log.Start))
	if err != nil || len(b) == 0 {
		return c.compacted, err
	}
	ours, err := batch.ParseHeader(b)
	ours.LeaderEpoch = theirs.LeaderEpoch
	same := ours.BaseOffset == theirs.BaseOffset && ours.CRC == theirs.CRC
	return same || c.compacted && (ours.BaseOffset > theirs.LastOffset() || fetch.SameBeforeCompaction(ours, theirs)), err
}

// keeps reports whether a broker keeps a batch. One that the lineage has replaced is removed, even if the local log has it again.
func (c logComparison) keeps(theirs batch.Header) (bool, error) {
	if handback.IsReplaced(c.stored.Lineage, theirs.LeaderEpoch, theirs.BaseOffset) {
		return false, nil
	}
	return c.has(theirs)
}

// stillHas reports whether the local log begins with p.
func (c logComparison) stillHas(p prefix) (bool, error) {
	if p.last == nil {
		return p.end <= c.log.End, nil
	}
	return c.has(*p.last)
}

// commonPrefix returns what a broker keeps of its records between start and end. It fails with errOwnRecords if a
// producer has written to that broker. Transaction markers of the target's own coordinators do not count: the lock has
// kept the records of their transactions out.
func (c logComparison) commonPrefix(start, end int64) (prefix, error) {
	copied, err := c.search(start, end, func(h batch.Header) (bool, error) { return !handback.IsOwnEpoch(c.stored.Lineage, h.LeaderEpoch), nil })
	if err == nil {
		err = c.checkOnlyMarkers(copied.end, end)
	}
	if err != nil {
		return prefix{}, err
	}
	common := copied
	if copied.last != nil {
		same, err := c.keeps(*copied.last)
		if err == nil && !same {
			common, err = c.search(start, copied.last.BaseOffset, c.keeps)
		}
		if err != nil {
			return prefix{}, err
		}
	}
	// The target's cleaner may have removed a record in favor of one that is truncated.
	if diverged := common.end < copied.end; diverged && (c.compacted || common.last == nil) || common.end > c.log.End {
		common = prefix{refills: common.last != nil}
	}
	common.generation = c.log.Generation
	return common, nil
}

// search returns the longest prefix of the broker's batches between start and end that match. It tries the last one first.
func (c logComparison) search(start, end int64, match func(batch.Header) (bool, error)) (prefix, error) {
	found := prefix{end: start}
	for probe := end - 1; found.end < end; probe = found.end + (end-found.end)/2 {
		b, err := c.readHost(probe, 1)
		h, invalid := batch.ParseHeader(b)
		if err = cmp.Or(err, invalid); err != nil {
			return found, fmt.Errorf("read offset %d on the target: %w", probe, err)
		}
		switch matches, err := match(h); {
		case err != nil:
			return found, err
		case matches && h.LastOffset() >= probe:
			found = prefix{end: h.LastOffset() + 1, last: &h}
		default:
			end = min(probe, h.BaseOffset)
		}
	}
	return found, nil
}

func (c logComparison) checkOnlyMarkers(offset, end int64) error {
	for offset < end {
		batches, err := c.readHost(offset, verifyBytes)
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
