package fetch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
)

// partialResponsesMax is the number of consecutive responses with only a partial batch after which
// the batch's length field is considered corrupt.
const partialResponsesMax = 3

// idCheckEvery is the number of consecutive unknown-topic errors between checks of the topic id.
// The topic may have been recreated in the meantime.
const idCheckEvery = 4

// processor applies the responses of a worker's partitions to their local logs. All appender goroutines share it, so
// its fields never change. What it remembers between responses is stored in each partition.
type processor struct {
	log            *zap.Logger
	clock          clock.Clock
	conn           *connection   // for the requests that verify a topic or locate a divergence
	partitions     *partitionSet // from which it evicts a partition that cannot continue
	gate           ProgressGate  // may be nil
	sourceBroker   messages.NodeID
	backoff        time.Duration
	appendBytesMax int
}

// processResponse carries out the [Decision] for one response. It runs on an appender goroutine,
// and never concurrently for the same partition.
func (pr *processor) processResponse(ctx context.Context, p *partition, queued queuedResponse) {
	if queued.fail != nil {
		pr.failPartition(p, queued.fail)
		return
	}
	local := p.sink.State()
	if queued.refetchLast && queued.response.isData() && queued.offset == local.End {
		rest, ok := pr.verifyLastBatch(ctx, p, local, queued)
		if !ok {
			return
		}
		queued.response.Batches = rest
		if _, size, err := peekHeader(rest, frameBytesMax); err == nil && size <= 0 {
			// No complete batch follows the one that was just compared. That is normal, because a broker
			// may cut off any batch but the first. Treat the rest of the response as empty.
			queued.response.Batches = nil
		}
		defer p.resumeAtLogEnd()
	}
	view := View{
		TopicPartition: p.tp, FetchOffset: queued.offset, SourceEpoch: p.sourceEpoch(), SourceBroker: pr.sourceBroker,
		Local: local, BatchBytesMax: frameBytesMax,
	}
	d := Decide(view, queued.response, p.sink.EpochEndOffset)
	switch d.Verdict {
	case VerdictDrop:
		p.resumeAtLogEnd()
	case VerdictCode:
		pr.handleErrorCode(ctx, p, view, queued)
	case VerdictNewEpoch:
		pr.log.Info("source leader was re-elected with a higher epoch", p.logField(),
			zap.Int32("source_leader_epoch", queued.response.Leader.Epoch))
		p.setSourceEpoch(queued.response.Leader.Epoch)
		p.requireComparison()
		p.resumeAtLogEnd()
		if queued.response.Leader.Epoch > local.LeaderEpoch-epochBumpMargin {
			p.notify(NearEpoch{
				BatchEpoch:  messages.NoEpoch,
				SourceEpoch: queued.response.Leader.Epoch,
				LeaderEpoch: local.LeaderEpoch,
			})
		}
	case VerdictMoved:
		pr.partitions.evict(p, SourceLeaderMoved{Leader: queued.response.Leader})
	case VerdictLeaderUnknown:
		pr.partitions.evict(p, LeaderUnknown{Err: codeError("Fetch of "+p.tp.String(), queued.response.Code, nil)})
	case VerdictTruncate:
		pr.resolveDivergence(ctx, p, local, d.Offset, d.Reason)
	case VerdictAboveLocalEpoch:
		pr.partitions.evict(p, BatchEpochAboveLocal{BatchEpoch: d.Scan.MaxEpoch, LeaderEpoch: local.LeaderEpoch})
	case VerdictAboveSourceEpoch:
		pr.partitions.evict(p, BatchEpochAboveSource{BatchEpoch: d.Scan.MaxEpoch, SourceEpoch: view.SourceEpoch})
	case VerdictAppend:
		pr.appendAllowed(ctx, p, local, queued, d)
	}
}

// appendBatches writes the valid batches to the local log, advances the log start and updates the
// lag.
func (pr *processor) appendBatches(ctx context.Context, p *partition, queued queuedResponse, d Decision) {
	changesLog := d.Scan.Batches > 0 || d.Restart >= 0 || d.LogStart > p.sink.State().LogStart
	// A response without topic ids may belong to a recreated topic, so confirm the topic id before
	// changing the log. A reconnect clears topicVerified. The flag is set before the confirmation
	// rather than after it, so that a reconnect in between forces another confirmation.
	needsConfirmation := changesLog && queued.version <= fetchVersionByName
	if needsConfirmation && !p.topicVerified.Swap(true) && !pr.confirmTopic(ctx, p) {
		p.topicVerified.Store(false)
		return
	}
	at := queued.offset
	if d.Restart >= 0 {
		at = d.Restart
		why := messages.Removal{
			Reason: messages.RemovalSourceGap,
			Detail: fmt.Sprintf("log start %d lies within a batch", queued.offset),
		}
		if _, err := p.sink.RestartAt(ctx, at, why); err != nil {
			pr.handleSinkError(ctx, p, fmt.Errorf("restart %s at %d: %w", p.tp, at, err))
			return
		}
	}
	end := queued.offset
	for rest := d.Scan.Good; len(rest) > 0; at = end {
		if p.isRemoved() {
			return // Stop here, so that Worker.Remove waits for one append rather than the entire response.
		}
		var head []byte
		head, rest = batch.Split(rest, pr.appendBytesMax)
		got, err := p.sink.AppendMirror(ctx, at, head)
		if errors.Is(err, messages.ErrLowDiskSpace) {
			pr.awaitDiskSpace(ctx, p, queued, d, err)
			return
		}
		if err != nil {
			if end := p.sink.State().End; end != at {
				// Another writer moved the log end, so this response is stale.
				pr.log.Debug("discarded fetched batches because the local log end offset changed; "+
					"fetching from the new end", p.logField(), zap.Int64(messages.FieldOffset, end), zap.Error(err))
				p.resumeAtLogEnd()
				return
			}
			pr.handleSinkError(ctx, p, fmt.Errorf("append %s at %d: %w", p.tp, at, err))
			return
		}
		end = got.End
		p.lag.recordAppend(pr.clock.Now(), len(head))
		p.partialResponses = 0
		p.rangeTries = 0
		p.setMaxSize(p.baseBytes)
	}
	if err := pr.raiseLogStart(ctx, p, d.LogStart, queued.response.HighWatermark); err != nil {
		pr.handleSinkError(ctx, p, fmt.Errorf("raise log start of %s to %d: %w", p.tp, d.LogStart, err))
		return
	}
	if d.Restart >= 0 {
		// The local log was emptied and restarted at the base offset of the first batch. Fetching was
		// suspended until then, so resume it at the new log end.
		p.resumeAtLogEnd()
	}
	p.lag.observeProcessed(queued.fetchTiming, queued.response.HighWatermark, end)
	p.errorCount = 0
	p.refreshSent = false
	if d.Near && d.Scan.MaxEpoch != p.nearEpoch {
		p.nearEpoch = d.Scan.MaxEpoch
		p.notify(NearEpoch{
			BatchEpoch:  d.Scan.MaxEpoch,
			SourceEpoch: messages.NoEpoch,
			LeaderEpoch: p.sink.State().LeaderEpoch,
		})
	}
	if d.Fail != nil {
		pr.failPartition(p, d.Fail)
		return
	}
	if !p.succeeded && (d.Scan.Batches > 0 || queued.response.HighWatermark <= end) {
		p.succeeded = true
		p.notify(FirstSuccess{})
	}
	if d.Scan.Batches == 0 && d.Scan.Partial != 0 {
		pr.handlePartialBatch(p, queued, d.Scan)
	}
}

// diskBackoffMax limits the pause before records that found no disk space are fetched again. It is
// below StaleAfter, so that the lag stays known.
const diskBackoffMax = 8 * time.Second

// awaitDiskSpace drops batches for which there is no disk space, and fetches them again later. The
// partition does not fail, so it resumes by itself however long the shortage lasts. It still follows
// the source's log start, which frees space.
func (pr *processor) awaitDiskSpace(ctx context.Context, p *partition, queued queuedResponse, d Decision, cause error) {
	if err := pr.raiseLogStart(ctx, p, d.LogStart, queued.response.HighWatermark); err != nil {
		pr.handleSinkError(ctx, p, fmt.Errorf("raise log start of %s to %d: %w", p.tp, d.LogStart, err))
		return
	}
	p.errorCount++
	now := pr.clock.Now()
	p.lag.recordError(now, cause)
	p.backoff(now.Add(min(time.Duration(p.errorCount)*time.Second, diskBackoffMax)))
	p.resumeAtLogEnd()
}

// raiseLogStart advances the local log start offset towards the source's, but not beyond the local
// high watermark. Later responses advance it the rest of the way.
func (pr *processor) raiseLogStart(ctx context.Context, p *partition, newStart, sourceEnd int64) error {
	if newStart < 0 {
		return nil
	}
	local := p.sink.State()
	newStart = min(newStart, local.HighWatermark)
	if newStart <= local.LogStart {
		return nil
	}
	err := p.sink.RaiseLogStart(ctx, newStart, messages.Removal{
		Reason:    messages.RemovalSourceDeleted,
		SourceEnd: sourceEnd,
	})
	if errors.Is(err, ErrRetained) {
		p.purgeWait.CompareAndSwap(nil, &sighting{offset: newStart}) // try again, even if the partition is idle
		return nil
	}
	return err
}

// handlePartialBatch handles a response that contains only an incomplete batch. Brokers normally
// return the first batch in full, so either this broker needs a larger fetch size or the batch's
// length field is corrupt.
func (pr *processor) handlePartialBatch(p *partition, queued queuedResponse, s Scanned) {
	until := pr.clock.Now().Add(pr.backoff)
	if queued.response.HighWatermark > queued.offset {
		p.partialResponses++
		if s.Partial > 0 && p.raiseMaxSize(int32(s.Partial)) {
			until = pr.clock.Now() // Retry immediately with the larger size.
		}
	}
	if p.partialResponses >= partialResponsesMax {
		pr.failPartition(p, &CorruptError{
			TopicPartition: p.tp, Offset: queued.offset,
			Reason: fmt.Sprintf("batch declares %d bytes, but the source sent only %d in %d consecutive responses",
				s.Partial, len(queued.response.Batches), p.partialResponses),
		})
		return
	}
	p.backoff(until)
	p.resumeAtLogEnd()
}

// handleSinkError handles an error from the local log. If the local leader has changed or the log
// no longer accepts mirrored batches, it drops the fetched data and backs off, because the
// partition is about to be removed from this worker anyway. Other errors fail the partition.
func (pr *processor) handleSinkError(ctx context.Context, p *partition, err error) {
	switch {
	case ctx.Err() != nil:
		return
	case errors.Is(err, messages.ErrNotLeader), errors.Is(err, messages.ErrFencedLeaderEpoch), errors.Is(err,
		messages.ErrReadOnlyTopic):
		pr.log.Debug("local log rejected fetched batches after a leader or mode change; retrying after a backoff",
			p.logField(), zap.Error(err))
		p.lag.recordError(pr.clock.Now(), err)
		p.backoff(pr.clock.Now().Add(pr.backoff))
		p.resumeAtLogEnd()
	default:
		pr.failPartition(p, err)
	}
}

// failPartition removes the partition from the worker and reports err in a Failed event.
func (pr *processor) failPartition(p *partition, err error) {
	pr.log.Error("partition failed during fetching and was removed from its fetcher", p.logField(), zap.Error(err))
	pr.partitions.evict(p, Failed{Err: err})
	p.lag.recordError(pr.clock.Now(), err)
}

// reportTruncation logs a truncation, sends a Truncated event and resumes fetching at the new log
// end.
func (pr *processor) reportTruncation(p *partition, truncation Truncation, reason string) {
	pr.log.Warn("removed records from the local log to match the source", p.logField(), zap.String("reason", reason),
		zap.Int64("old_end", truncation.To), zap.Int64("first_removed_offset", truncation.From),
		zap.Int64("removed_records", truncation.Records))
	p.held = heldProgress{} // the source may write other records at the offsets that it reported
	p.purgeWait.Store(nil)
	p.notify(Truncated{Truncation: truncation, Reason: reason})
	p.resumeAtLogEnd()
}

// handleErrorCode applies the errorPolicy for a partition's error code.
func (pr *processor) handleErrorCode(ctx context.Context, p *partition, v View, queued queuedResponse) {
	policy := policyFor(queued.response.Code)
	err := codeError("Fetch of "+p.tp.String(), queued.response.Code, nil)
	now := pr.clock.Now()
	p.lag.recordError(now, err)
	p.errorCount++
	if policy.Action != actionOutOfRange {
		// The source may have lost records by the time the error clears, so compare the last local
		// batch with the source's before appending again.
		p.requireComparison()
	}
	level := policy.Level
	if p.errorCount > 1 && level > zapcore.DebugLevel {
		level = zapcore.DebugLevel // Repeated errors would flood the log.
	}
	pr.log.Log(level, "source broker returned a fetch error for a partition", p.logField(),
		zap.String("error_name", policy.Name), zap.Int16("error_code", queued.response.Code),
		zap.Int64(messages.FieldOffset, queued.offset))
	if policy.Action == actionRefresh {
		p.topicVerified.Store(false)
	}
	if policy.CheckID {
		if (p.errorCount-1)%idCheckEvery == 0 && !pr.checkNotRecreated(ctx, p) {
			return
		}
	}
	switch policy.Action {
	case actionOutOfRange:
		pr.handleOutOfRange(ctx, p, v, queued)
		return
	case actionRefresh:
		if !p.refreshSent {
			p.refreshSent = true
			p.notify(RefreshWanted{Err: err})
		}
	case actionBackoff, actionLeader, actionNewSession:
	}
	p.backoff(pr.clock.Now().Add(pr.backoff))
	p.resumeAtLogEnd()
}

// retryLater records a transient error and fetches the partition again after a backoff. It fails the
// partition instead if the error calls for a hold.
func (pr *processor) retryLater(ctx context.Context, p *partition, err error) {
	if ctx.Err() != nil {
		return
	}
	if isHold(err) {
		pr.failPartition(p, err)
		return
	}
	now := pr.clock.Now()
	p.lag.recordError(now, err)
	p.backoff(now.Add(pr.backoff))
	p.resumeAtLogEnd()
}
