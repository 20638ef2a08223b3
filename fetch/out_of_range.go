package fetch

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"kagami/messages"
)

// rangeTriesMax is how many times the source may reject an offset within its log before the
// partition fails.
const rangeTriesMax = 3

// These special ListOffsets timestamps select the end and the start of a log.
const (
	timestampLatest   int64 = -1
	timestampEarliest int64 = -2
)

// handleOutOfRange handles OFFSET_OUT_OF_RANGE, which means that retention has overtaken the mirror or
// that the source has lost data. A recreated topic causes the same error, so the topic id is
// verified before any record is removed.
func (pr *processor) handleOutOfRange(ctx context.Context, p *partition, v View, queued queuedResponse) {
	requestCtx, cancel := p.cancelOnRemoval(ctx)
	defer cancel()
	start, err := pr.conn.sourceLog(p).listOffset(requestCtx, timestampEarliest)
	if err != nil {
		pr.retryLater(ctx, p, err)
		return
	}
	switch offset := v.FetchOffset; {
	case offset < start:
		if pr.confirmTopic(ctx, p) {
			pr.skipDeletedOffsets(ctx, p, v, start)
		}
	case offset == start && queued.refetchLast:
		// The request asked for the last local batch again, to compare it with the source's. The source
		// has deleted that batch, so skip the comparison and continue at the log end.
		p.markCompared(queued)
		p.resumeAtLogEnd()
	default:
		pr.resolveDivergence(ctx, p, v.Local, offset, "it reports the end of the copy as out of range")
	}
}

// skipDeletedOffsets empties the local log and makes it begin at start, the source's log start
// offset. It is called when the source has deleted records that were not yet mirrored.
func (pr *processor) skipDeletedOffsets(ctx context.Context, p *partition, v View, start int64) {
	reason := fmt.Sprintf("source log starts at %d, above the local log end %d", start, v.FetchOffset)
	truncation, err := p.sink.RestartAt(ctx, start, messages.Removal{Reason: messages.RemovalSourceGap, Detail: reason})
	if err != nil {
		pr.handleSinkError(ctx, p, fmt.Errorf("restart %s at %d: %w", p.tp, start, err))
		return
	}
	fresh := v.Local.End == 0 && v.Local.LogStart == 0
	if fresh {
		pr.log.Info("mirroring starts at the source's log start offset", p.logField(),
			zap.Int64(messages.FieldOffset, start))
	} else {
		pr.log.Warn("source deleted records before they were mirrored; resumed at the source's log start offset",
			p.logField(), zap.Int64("first_missed_offset", v.FetchOffset), zap.Int64("source_log_start", start))
	}
	p.notify(GapSkipped{From: v.FetchOffset, To: start, Fresh: fresh, Truncation: truncation})
	p.resumeAtLogEnd()
}
