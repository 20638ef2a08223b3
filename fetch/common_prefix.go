package fetch

import (
	"context"
	"errors"
	"fmt"

	"kagami/messages"
	"kagami/messages/batch"
)

// compareBytes is how much of each log one step of the prefix search reads.
const compareBytes = 256 << 10

// Prefix describes the records that the local log and the source's log share.
type Prefix struct {
	// End is the first offset that is not shared. It is never above SourceEnd. If none of
	// the local records is shared, it is the lower of the two log starts.
	End int64
	// Proven is true if at least one batch compared equal. Otherwise End rests on leader
	// epochs alone, and unrelated logs can have the same epochs.
	Proven bool
	// SourceStart and SourceEnd are the source's log start and high watermark.
	SourceStart, SourceEnd int64
}

// CommonPrefix finds where the local log stops matching the source's log. It ignores local
// records at and above limit. Leader epochs give a candidate, which is then confirmed or
// lowered by comparing batch headers and CRCs, in a logarithmic number of requests.
//
// It returns a retriable error while the source's high watermark trails the candidate.
func (s *Source) CommonPrefix(ctx context.Context, tp messages.TopicPartition, local LocalLog, limit int64) (Prefix, error) {
	remote, err := s.leaderLog(ctx, tp)
	if err != nil {
		return Prefix{}, err
	}
	return commonPrefix(ctx, remote, local, limit)
}

func commonPrefix(ctx context.Context, remote remoteLog, local LocalLog, limit int64) (Prefix, error) {
	state := local.State()
	limit = min(limit, state.End)
	candidate, err := epochCandidate(ctx, remote, local, state.LogStart, limit)
	byEpochs := err == nil
	if err != nil && !errors.Is(err, ErrUnsupported) {
		return Prefix{}, err
	}
	var p Prefix
	if p.SourceStart, p.SourceEnd, err = remote.extent(ctx); err != nil {
		return Prefix{}, err
	}
	p.End = min(candidate, p.SourceEnd)
	if limit <= state.LogStart {
		return p, nil
	}
	floor := max(state.LogStart, p.SourceStart)
	found, err := search(ctx, remote, local, floor, p.End)
	diverged := found.differsAt >= 0
	// A search that finds a difference skips compacted ranges, which may contain a match.
	for err == nil && found.differsAt >= 0 && found.equalEnd < 0 {
		found, err = search(ctx, remote, local, floor, found.differsAt)
	}
	switch {
	case err != nil:
		return Prefix{}, err
	case diverged: // The epochs were misleading, so only a matching batch counts.
		p.End = found.equalEnd
	case byEpochs && candidate > max(p.SourceEnd, state.LogStart):
		return Prefix{}, fmt.Errorf("compare %s at offset %d: %w", remote.tp, candidate-1, errNotReadable)
	}
	p.Proven = found.equalEnd >= 0
	if p.End <= state.LogStart {
		p.End = min(state.LogStart, p.SourceStart)
	}
	return p, nil
}

// epochCandidate lowers end until both logs have the same leader epoch just below it
// (KIP-279). With ErrUnsupported, the result is only an upper bound.
func epochCandidate(ctx context.Context, remote remoteLog, local LocalLog, start, end int64) (int64, error) {
	for end > start {
		epoch := local.EpochForOffset(end - 1)
		if epoch < 0 {
			return end, ErrUnsupported
		}
		sourceEpoch, sourceEnd, err := remote.epochEnd(ctx, epoch)
		if err != nil {
			return end, err
		}
		if sourceEnd < 0 { // The source has not reached this epoch.
			sourceEpoch, sourceEnd = epoch-1, end
		}
		_, localEnd, ok := local.EpochEndOffset(sourceEpoch)
		if !ok {
			return start, nil
		}
		next := min(sourceEnd, localEnd)
		if next >= end {
			break
		}
		end = next
	}
	return end, nil
}

// search looks for the last equal and the first differing batch in [low, high). It starts
// at the top, where one comparison usually settles it, and takes growing steps down until
// it becomes a binary search.
func search(ctx context.Context, remote remoteLog, local LocalLog, low, high int64) (comparison, error) {
	found := comparison{equalEnd: messages.NoOffset, differsAt: messages.NoOffset}
	for step := int64(1); low < high; step = 8 * min(step, high/8+1) {
		at := max(high-step, low+(high-low)/2)
		size := compareBytes
		if at == high-1 {
			size = 1 // Both sides return at least one whole batch.
		}
		ours, err := local.ReadBatches(at, size)
		if err != nil {
			return found, fmt.Errorf("read %s at offset %d: %w", remote.tp, at, err)
		}
		theirs, err := remote.read(ctx, at, size)
		if err != nil {
			return found, err
		}
		c := compareBatches(ours, theirs, high)
		found.equalEnd = max(found.equalEnd, c.equalEnd)
		low = max(low, c.equalEnd)
		switch {
		case c.differsAt >= 0:
			found.differsAt, high = c.differsAt, c.differsAt
		case c.equalEnd >= 0 || found.differsAt >= 0:
			low = max(low, at+1)
		default:
			high = at
		}
	}
	return found, nil
}

// comparison is the result of comparing two runs of batches. NoOffset means "none".
type comparison struct {
	equalEnd  int64 // offset after the last equal batch
	differsAt int64 // base offset of the first local batch that differs
}

// compareBatches compares the batches that overlap, up to the first difference. It ignores
// local batches that start at or above limit. A batch without a counterpart proves nothing,
// because compaction may have removed the counterpart.
func compareBatches(ours, theirs []byte, limit int64) comparison {
	c := comparison{equalEnd: messages.NoOffset, differsAt: messages.NoOffset}
	for {
		a, sizeA, errA := peek(ours, frameBytesMax)
		b, sizeB, errB := peek(theirs, frameBytesMax)
		switch {
		case errA != nil || errB != nil || sizeA <= 0 || sizeB <= 0 || a.BaseOffset >= limit:
			return c
		case b.LastOffset() < a.BaseOffset:
			theirs = theirs[sizeB:]
			continue
		case a == b:
			c.equalEnd = a.LastOffset() + 1
		case a.LastOffset() >= b.BaseOffset && !sameBeforeCompaction(a, b):
			c.differsAt = a.BaseOffset
			return c
		}
		ours = ours[sizeA:]
	}
}

// sameBeforeCompaction reports whether compaction can explain why two headers differ.
// The log cleaner preserves a batch's offset range, leader epoch and producer fields.
func sameBeforeCompaction(a, b batch.Header) bool {
	return (rewritten(a) || rewritten(b)) &&
		a.BaseOffset == b.BaseOffset && a.LastOffsetDelta == b.LastOffsetDelta && a.LeaderEpoch == b.LeaderEpoch &&
		a.ProducerID == b.ProducerID && a.ProducerEpoch == b.ProducerEpoch && a.BaseSequence == b.BaseSequence
}

// rewritten reports whether a log cleaner has changed the batch.
func rewritten(h batch.Header) bool {
	_, hasHorizon := h.DeleteHorizon()
	return hasHorizon || h.Records <= h.LastOffsetDelta
}
