package fetch

// A source can lose records that were already mirrored, and write others in their place.
// Leader epochs do not always show that: the epoch may be unchanged, and a source before
// Kafka 2.7 does not check them in a fetch. So when fetching begins, after a reconnect and
// after a source leader change, the partition is fetched from one offset below its log end
// until the batch there has been compared. This overlap travels in the normal fetch request.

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
	p.generation++
}

// markCompared records that the response showed the source's log to continue the local one.
func (p *partition) markCompared(queued queuedResponse) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.compared = queued.generation
}

func (p *partition) needsOverlapLocked() bool { return p.compared != p.generation && !p.empty }

// noteConnection runs before a successful response is delivered. The client reconnects
// without reporting it, and only a fetch session that survived rules out a broker restart.
func (w *Worker) noteConnection(incremental bool) {
	dials := w.latency.dials.Load()
	if dials != w.seenDials && !incremental {
		for _, p := range w.order {
			p.requireComparison()
		}
	}
	w.seenDials = dials
}

// repeatShortResponse handles a partition that an incremental response omits. A fetch session
// reports a high watermark below our end only once, but the check of its cause may have failed.
func (w *Worker) repeatShortResponse(ctx context.Context, p *partition, requested fetchEntry) {
	end := requested.position.offset + 1
	if !requested.overlap || p.reportedHW >= end {
		return
	}
	reply := PartitionResponse{HighWatermark: p.reportedHW, DivergingEpoch: messages.NoEpoch, DivergingEnd: messages.NoOffset}
	if _, wake := p.enqueue(queuedResponse{offset: end, overlap: true, response: reply}, frameBytesMax); wake {
		w.schedule(ctx, p)
	}
}

// checkOverlap compares the start of a response with the last local batch. If the logs
// agree, it returns the batches that follow. Otherwise it has dealt with the response.
func (w *Worker) checkOverlap(ctx context.Context, p *partition, local LocalState, queued queuedResponse) (rest []byte, ok bool) {
	first, size, err := peek(queued.response.Batches, frameBytesMax)
	switch {
	case err != nil:
		w.fail(p, &CorruptError{TopicPartition: p.tp, Offset: local.End - 1, Reason: err.Error()})
		return nil, false
	case size <= 0:
		w.awaitOverlap(ctx, p, local, queued, -size)
		return nil, false
	}
	if local.LogStart < local.End {
		last, err := p.sink.ReadBatches(local.End-1, 1)
		if err != nil {
			w.retryLater(ctx, p, fmt.Errorf("read the last batch of %s: %w", p.tp, err))
			return nil, false
		}
		c := compareBatches(last, queued.response.Batches, local.End)
		if c.differsAt >= 0 {
			w.diverged(ctx, p, local, c.differsAt, "it has other records at the end of the copy")
			return nil, false
		}
		if c.equalEnd < 0 && !w.epochsAgree(ctx, p, local) {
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

// awaitOverlap handles a response that has no complete batch to compare. partial is the declared
// size of an incomplete batch in it, or zero.
func (w *Worker) awaitOverlap(ctx context.Context, p *partition, local LocalState, queued queuedResponse, partial int) {
	switch {
	case queued.response.HighWatermark < local.End:
		// Either a new leader's high watermark trails, or its log lacks exactly one record.
		if w.epochsAgree(ctx, p, local) {
			w.retryLater(ctx, p, fmt.Errorf("compare %s at offset %d: %w", p.tp, local.End-1, errNotReadable))
		}
	case len(queued.response.Batches) > 0:
		queued.offset--
		w.handlePartialBatch(p, queued, Scanned{Partial: partial})
	default: // The response was full, or compaction removed the end of the source's log.
		p.lag.observeProcessed(queued.exchange, queued.response.HighWatermark, local.End)
	}
}

// epochsAgree compares the logs by leader epoch when there is no batch to compare. If it returns
// false, the partition has been truncated, has failed or is backing off.
func (w *Worker) epochsAgree(ctx context.Context, p *partition, local LocalState) bool {
	requestCtx, cancel := p.abortable(ctx)
	defer cancel()
	end, err := epochCandidate(requestCtx, w.remoteLog(p), p.sink, local.LogStart, local.End)
	switch {
	case err != nil && !errors.Is(err, ErrUnsupported):
		w.retryLater(ctx, p, err)
	case end < local.End:
		w.diverged(ctx, p, local, end, "its leader epochs end earlier")
	default:
		return true
	}
	return false
}

// diverged finds the common prefix at or below limit and asks the sink to truncate to it.
// symptom says what raised the suspicion. A topic that was recreated under the same name
// has the same symptoms, so its id is checked first.
func (w *Worker) diverged(ctx context.Context, p *partition, local LocalState, limit int64, symptom string) {
	p.requireComparison() // The symptom may vanish before a retry, when the source grows.
	if !w.confirmTopic(ctx, p) {
		return
	}
	requestCtx, cancel := p.abortable(ctx)
	defer cancel()
	prefix, err := commonPrefix(requestCtx, w.remoteLog(p), p.sink, limit)
	if err != nil {
		w.retryLater(ctx, p, err)
		return
	}
	if prefix.End <= local.LogStart && local.LatestEpoch >= 0 { // No local record is kept, so restart from the source's log start.
		prefix.End = min(prefix.End, prefix.SourceStart)
	}
	if prefix.End < local.End {
		w.truncate(ctx, p, prefix.End, fmt.Sprintf("the source's log diverges from the copy at offset %d (%s); the copy ends at %d, the source at %d",
			prefix.End, symptom, local.End, prefix.SourceEnd))
		return
	}
	err = fmt.Errorf("%w: %s at %d, source has %d to %d", ErrSourceRange, p.tp, local.End, prefix.SourceStart, prefix.SourceEnd)
	if p.rangeTries++; p.rangeTries >= rangeTriesMax {
		w.fail(p, err)
		return
	}
	w.retryLater(ctx, p, err)
}

// truncate removes the local records that diverge from the source, if the sink allows it.
func (w *Worker) truncate(ctx context.Context, p *partition, offset int64, detail string) {
	truncation, err := p.sink.Truncate(ctx, offset, messages.Removal{Reason: messages.RemovalSourceDiverged, Detail: detail})
	if err != nil {
		w.sinkFailed(ctx, p, fmt.Errorf("truncate %s to %d: %w", p.tp, offset, err))
		return
	}
	w.reportTruncation(p, truncation, detail)
}
