package fetch

import (
	"context"
	"errors"
	"fmt"

	"kagami/messages"
	"kagami/messages/sources"
)

// compareBytes is how many bytes are read from the local log and from the source's log in each step
// of the search for the offset at which they diverge.
const compareBytes = 256 << 10

// Prefix describes the records that the local log and the source's log share.
type Prefix struct {
	// End is the first offset that is not shared. It is never above SourceEnd. If no local record
	// is shared, End is the lower of the two logs' start offsets.
	End int64
	// Proven is true if at least one batch is identical in both logs. Otherwise End was derived from
	// leader epochs alone, which is weak evidence: unrelated logs can have the same epochs.
	Proven bool
	// SourceStart and SourceEnd are the source's log start and high watermark.
	SourceStart, SourceEnd int64
}

// CommonPrefix finds the offset up to which the local log and the source's log have the same
// records. It ignores local records at and above limit. Leader epochs give a first estimate of that
// offset, which is then confirmed or lowered by comparing batch headers and CRCs, in a logarithmic
// number of requests.
//
// It returns a retriable error while the source's high watermark is below the estimate.
func (s *Source) CommonPrefix(
	ctx context.Context, tp messages.TopicPartition, local LocalLog, limit int64,
) (Prefix, error) {
	source, err := s.openLog(ctx, tp)
	if err != nil {
		return Prefix{}, err
	}
	return commonPrefix(ctx, source, local, limit)
}

func commonPrefix(ctx context.Context, source sourceLog, local LocalLog, limit int64) (Prefix, error) {
	state := local.State()
	limit = min(limit, state.End)
	candidate, err := prefixEndByEpochs(ctx, source, local, state.LogStart, limit)
	byEpochs := err == nil
	if err != nil && !errors.Is(err, ErrUnsupported) {
		return Prefix{}, err
	}
	var p Prefix
	if p.SourceStart, p.SourceEnd, err = source.offsetRange(ctx); err != nil {
		return Prefix{}, err
	}
	p.End = min(candidate, p.SourceEnd)
	if limit <= state.LogStart {
		return p, nil
	}
	floor := max(state.LogStart, p.SourceStart)
	found, err := searchDivergence(ctx, source, local, floor, p.End)
	diverged := found.differsAt >= 0
	// If the search found a difference but no equal batch, it may have skipped an equal batch next
	// to a compacted range. Search again below the difference.
	for err == nil && found.differsAt >= 0 && found.equalEnd < 0 {
		found, err = searchDivergence(ctx, source, local, floor, found.differsAt)
	}
	switch {
	case err != nil:
		return Prefix{}, err
	case diverged:
		// Some batches differ although their leader epochs agree. Ignore the epochs, and end the common
		// prefix after the last batch that was found to be equal.
		p.End = found.equalEnd
	case byEpochs && candidate > max(p.SourceEnd, state.LogStart):
		return Prefix{}, fmt.Errorf("compare %s at offset %d: %w", source.tp, candidate-1, errNotReadable)
	}
	p.Proven = found.equalEnd >= 0
	if p.End <= state.LogStart {
		p.End = min(state.LogStart, p.SourceStart)
	}
	return p, nil
}

// retainedLog is a local log together with the records that it retains below its log start.
type retainedLog struct{ LocalLog }

func (l retainedLog) State() LocalState {
	state := l.LocalLog.State()
	state.LogStart -= state.Retained
	state.Retained = 0
	return state
}

// retainedPrefixEnd returns the offset up to which the source has the retained records too, as it can after its own
// failback. Their removal is no loss, because they are copied again. It returns 0 unless a batch proves that.
func retainedPrefixEnd(ctx context.Context, source sourceLog, local LocalLog, limit int64) int64 {
	prefix, err := commonPrefix(ctx, source, retainedLog{local}, limit)
	if err != nil || !prefix.Proven {
		return 0
	}
	return prefix.End
}

// prefixEndByEpochs returns the highest offset, at most endOffset, up to which the leader epochs of
// both logs agree (KIP-279). It returns ErrUnsupported if either log cannot report its epochs. The
// returned offset is then only an upper bound.
func prefixEndByEpochs(
	ctx context.Context, source sourceLog, local LocalLog, startOffset, endOffset int64,
) (int64, error) {
	for endOffset > startOffset {
		epoch := local.EpochForOffset(endOffset - 1)
		if epoch < 0 {
			return endOffset, ErrUnsupported
		}
		sourceEpoch, sourceEnd, err := source.epochEnd(ctx, epoch)
		if err != nil {
			return endOffset, err
		}
		if sourceEnd < 0 {
			// The source has not reached this epoch. Continue with the local log's previous epoch.
			sourceEpoch = epoch - 1
			sourceEnd = endOffset
		}
		_, localEnd, ok := local.EpochEndOffset(sourceEpoch)
		if !ok {
			return startOffset, nil
		}
		next := min(sourceEnd, localEnd)
		if next >= endOffset {
			break
		}
		endOffset = next
	}
	return endOffset, nil
}

// searchDivergence looks for the last equal and the first differing batch in the offset range
// [low, high). It compares the newest batch first, which usually matches. Otherwise it moves
// backwards in growing steps and finishes with a binary search.
func searchDivergence(ctx context.Context, source sourceLog, local LocalLog, low, high int64) (comparison, error) {
	found := comparison{equalEnd: messages.NoOffset, differsAt: messages.NoOffset}
	for step := int64(1); low < high; step = 8 * min(step, high/8+1) {
		at := max(high-step, low+(high-low)/2)
		size := compareBytes
		if at == high-1 {
			size = 1 // Even a 1-byte read returns one complete batch.
		}
		ours, err := local.ReadBatches(at, size)
		if err != nil {
			return found, fmt.Errorf("read %s at offset %d: %w", source.tp, at, err)
		}
		theirs, err := source.readBatches(ctx, at, size)
		if err != nil {
			return found, err
		}
		c := compareBatches(ours, theirs, high)
		found.equalEnd = max(found.equalEnd, c.equalEnd)
		low = max(low, c.equalEnd)
		switch {
		case c.differsAt >= 0:
			found.differsAt = c.differsAt
			high = c.differsAt
		case c.equalEnd >= 0 || found.differsAt >= 0:
			low = max(low, at+1)
		default:
			high = at
		}
	}
	return found, nil
}

// comparison is the result of comparing local batches with the source's. equalEnd is NoOffset if no
// batch is equal, and differsAt is NoOffset if no batch differs.
type comparison struct {
	equalEnd  int64 // offset after the last equal batch
	differsAt int64 // base offset of the first local batch that differs
}

// compareBatches compares local and source batches that cover the same offsets, up to the first
// difference. It ignores local batches that start at or above limit. A batch that only one log has
// is not a difference, because compaction may have removed it from the other, unless the other has the
// hole of an offset jump there.
func compareBatches(ours, theirs []byte, limit int64) comparison {
	c := comparison{equalEnd: messages.NoOffset, differsAt: messages.NoOffset}
	for {
		a, sizeA, errA := peekHeader(ours, frameBytesMax)
		b, sizeB, errB := peekHeader(theirs, frameBytesMax)
		hasOurs := errA == nil && sizeA > 0
		hasTheirs := errB == nil && sizeB > 0
		switch {
		case !hasOurs || !hasTheirs || a.BaseOffset >= limit:
			return c
		case b.LastOffset() < a.BaseOffset-a.Hole():
			theirs = theirs[sizeB:]
			continue
		case a == b:
			c.equalEnd = a.LastOffset() + 1
		case a.LastOffset() >= b.BaseOffset-b.Hole() && !sources.SameBeforeCompaction(a, b):
			c.differsAt = a.BaseOffset
			return c
		}
		ours = ours[sizeA:]
	}
}
