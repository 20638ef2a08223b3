package fetch

// This file detects that the source has lost records that were already mirrored, and has possibly
// written different records at the same offsets. Leader epochs do not always reveal this: the
// epoch may be unchanged, and brokers before Kafka 2.7 do not report diverging epochs in Fetch
// responses.
//
// The worker therefore fetches the last mirrored batch again and compares it with the local one
// whenever fetching starts, the connection is reopened or the source leader changes. This needs no
// extra request: the regular Fetch simply starts one offset before the local log end.

import (
	"context"
	"errors"
	"fmt"

	"kagami/messages"
)

// requireComparison blocks appends until the last local batch has been compared with the source
// again.
func (p *partition) requireComparison() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.comparisonsRequested++
}

// markCompared records that the comparison of the last local batch with the source found no
// difference. Appends resume, unless requireComparison was called again after the given response
// arrived.
func (p *partition) markCompared(queued queuedResponse) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.comparisonsDone = queued.comparison
}

func (p *partition) needsComparisonLocked() bool {
	return p.comparisonsDone != p.comparisonsRequested && !p.empty
}

// recheckLowHighWatermark handles a partition that an incremental Fetch response omitted while its
// last batch was waiting to be compared with the source. If the last known source high watermark is
// below the local log end, the source may have lost records, but it will not report the unchanged
// high watermark again. The method therefore queues an empty response with that high watermark,
// which triggers the comparison.
func (l *fetchLoop) recheckLowHighWatermark(ctx context.Context, p *partition, requested fetchEntry) {
	end := requested.position.offset + 1
	if !requested.refetchLast || p.reportedHW >= end {
		return
	}
	reply := PartitionResponse{
		HighWatermark:  p.reportedHW,
		DivergingEpoch: messages.NoEpoch,
		DivergingEnd:   messages.NoOffset,
	}
	if _, wake := p.enqueue(queuedResponse{offset: end, refetchLast: true, response: reply}, frameBytesMax); wake {
		l.appenders.schedule(ctx, p)
	}
}

// verifyLastBatch compares the first batch of a response with the last local batch. If it finds no
// divergence, it returns the response's batches without the repeated one. If ok is false, it has
// already dealt with the response, for example by truncating the log, and the caller must stop.
func (pr *processor) verifyLastBatch(
	ctx context.Context, p *partition, local LocalState, queued queuedResponse,
) (rest []byte, ok bool) {
	first, size, err := peekHeader(queued.response.Batches, frameBytesMax)
	switch {
	case err != nil:
		pr.failPartition(p, &CorruptError{TopicPartition: p.tp, Offset: local.End - 1, Reason: err.Error()})
		return nil, false
	case size <= 0:
		pr.handleMissingLastBatch(ctx, p, local, queued, -size)
		return nil, false
	}
	if local.LogStart < local.End {
		last, err := p.sink.ReadBatches(local.End-1, 1)
		if err != nil {
			pr.retryLater(ctx, p, fmt.Errorf("read the last batch of %s: %w", p.tp, err))
			return nil, false
		}
		c := compareBatches(last, queued.response.Batches, local.End)
		if c.differsAt >= 0 {
			pr.resolveDivergence(ctx, p, local, c.differsAt, "it has other records at the end of the copy")
			return nil, false
		}
		if c.equalEnd < 0 && !pr.epochsAgree(ctx, p, local) {
			return nil, false
		}
	}
	p.markCompared(queued)
	p.partialResponses = 0
	if first.LastOffset() < local.End {
		return queued.response.Batches[size:], true
	}
	return queued.response.Batches, true
}

// handleMissingLastBatch handles a response that should have repeated the last local batch but
// contains no complete batch. partial is the declared size of an incomplete batch in the response,
// or zero.
func (pr *processor) handleMissingLastBatch(
	ctx context.Context, p *partition, local LocalState, queued queuedResponse, partial int,
) {
	switch {
	case queued.response.HighWatermark < local.End:
		// Either a new source leader's high watermark has not caught up yet, or the source lost
		// exactly the last record. Leader epochs distinguish the two cases.
		if pr.epochsAgree(ctx, p, local) {
			pr.retryLater(ctx, p, fmt.Errorf("compare %s at offset %d: %w", p.tp, local.End-1, errNotReadable))
		}
	case len(queued.response.Batches) > 0:
		queued.offset--
		pr.handlePartialBatch(p, queued, Scanned{Partial: partial})
	default:
		// The response has no batch to compare with the last local batch: other partitions filled the
		// response, or the source compacted that batch away. Only update the lag.
		p.lag.observeProcessed(queued.fetchTiming, queued.response.HighWatermark, local.End)
	}
}

// epochsAgree reports whether leader epochs show no divergence between the local log and the
// source's. It is used when there is no batch to compare, and also returns true if epochs are
// unavailable. If it returns false, the partition has been truncated, has failed or is backing off.
func (pr *processor) epochsAgree(ctx context.Context, p *partition, local LocalState) bool {
	requestCtx, cancel := p.cancelOnRemoval(ctx)
	defer cancel()
	end, err := prefixEndByEpochs(requestCtx, pr.conn.sourceLog(p), p.sink, local.LogStart, local.End)
	switch {
	case err != nil && !errors.Is(err, ErrUnsupported):
		pr.retryLater(ctx, p, err)
	case end < local.End:
		pr.resolveDivergence(ctx, p, local, end, "its leader epochs end earlier")
	default:
		return true
	}
	return false
}

// resolveDivergence finds the offset, at most limit, up to which both logs have the same records,
// and truncates the local log to it. symptom tells the operator how the divergence was noticed. The
// topic id is checked first, because a recreated topic also looks like a diverged log.
func (pr *processor) resolveDivergence(
	ctx context.Context, p *partition, local LocalState, limit int64, symptom string,
) {
	// Block appends until the logs have been compared again. Otherwise, if the truncation below
	// fails, new records would be appended after the diverged ones and hide the divergence.
	p.requireComparison()
	if !pr.confirmTopic(ctx, p) {
		return
	}
	requestCtx, cancel := p.cancelOnRemoval(ctx)
	defer cancel()
	prefix, err := commonPrefix(requestCtx, pr.conn.sourceLog(p), p.sink, limit)
	if err != nil {
		pr.retryLater(ctx, p, err)
		return
	}
	if prefix.End <= local.LogStart && local.LatestEpoch >= 0 {
		// The logs have no record in common. Truncate at least down to the source's log start offset,
		// so that all of the source's records are copied.
		prefix.End = min(prefix.End, prefix.SourceStart)
	}
	if prefix.End < local.End {
		why := messages.Removal{
			Reason: messages.RemovalSourceDiverged,
			Detail: fmt.Sprintf("the source's log diverges from the copy at offset %d (%s); "+
				"the copy ends at %d, the source at %d",
				prefix.End, symptom, local.End, prefix.SourceEnd),
		}
		if local.Retained > 0 && prefix.End < local.LogStart {
			why.LostFrom = retainedPrefixEnd(requestCtx, pr.conn.sourceLog(p), p.sink, limit)
		}
		pr.truncate(ctx, p, prefix.End, why)
		return
	}
	err = fmt.Errorf("%w: %s at %d, source has %d to %d",
		ErrSourceRange, p.tp, local.End, prefix.SourceStart, prefix.SourceEnd)
	if p.rangeTries++; p.rangeTries >= rangeTriesMax {
		pr.failPartition(p, err)
		return
	}
	if local.LogStart == local.End && local.LatestEpoch >= 0 {
		pr.forgetEpoch(ctx, p, local.End)
		return
	}
	pr.retryLater(ctx, p, err)
}

// forgetEpoch restarts an empty log where the source's begins. Such a log can still have the leader epoch of an earlier
// stop, and Kafka rejects a fetch after an epoch that is above all of its own.
func (pr *processor) forgetEpoch(ctx context.Context, p *partition, end int64) {
	why := messages.Removal{
		Reason: messages.RemovalSourceGap,
		Detail: "the source does not know the leader epoch of the empty log",
	}
	if _, err := p.sink.RestartAt(ctx, end, why); err != nil {
		pr.handleSinkError(ctx, p, fmt.Errorf("restart %s at %d: %w", p.tp, end, err))
		return
	}
	p.mu.Lock()
	p.epochRejected = true // a log that is already empty at that offset may keep its epoch
	p.mu.Unlock()
	p.resumeAtLogEnd()
}

// truncate removes the local records that diverge from the source. The partition fails instead if
// the removal needs an operator's approval.
func (pr *processor) truncate(ctx context.Context, p *partition, offset int64, why messages.Removal) {
	truncation, err := p.sink.Truncate(ctx, offset, why)
	if err != nil {
		pr.handleSinkError(ctx, p, fmt.Errorf("truncate %s to %d: %w", p.tp, offset, err))
		return
	}
	pr.reportTruncation(p, truncation, why.Detail)
}
