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

// outOfRange handles OFFSET_OUT_OF_RANGE, which means that retention has overtaken the mirror or
// that the source has lost data. A recreated topic causes the same error, so the topic id is
// verified before any record is removed.
func (w *Worker) outOfRange(ctx context.Context, p *partition, v View, queued queuedResponse) {
	requestCtx, cancel := p.abortable(ctx)
	defer cancel()
	start, err := w.remoteLog(p).listOffset(requestCtx, timestampEarliest)
	if err != nil {
		w.retryLater(ctx, p, err)
		return
	}
	switch offset := v.FetchOffset; {
	case offset < start:
		if w.confirmTopic(ctx, p) {
			w.skipGap(ctx, p, v, start)
		}
	case offset == start && queued.overlap: // Retention removed the batch to compare.
		p.markCompared(queued)
		p.rewind()
	default:
		w.diverged(ctx, p, v.Local, offset, "it reports the end of the copy as out of range")
	}
}

// skipGap restarts the local log at the source's log start, after the source has deleted records
// that were not yet mirrored.
func (w *Worker) skipGap(ctx context.Context, p *partition, v View, start int64) {
	reason := fmt.Sprintf("source log starts at %d, above the local log end %d", start, v.FetchOffset)
	truncation, err := p.sink.RestartAt(ctx, start, messages.Removal{Reason: messages.RemovalSourceGap, Detail: reason})
	if err != nil {
		w.sinkFailed(ctx, p, fmt.Errorf("restart %s at %d: %w", p.tp, start, err))
		return
	}
	fresh := v.Local.End == 0 && v.Local.LogStart == 0
	if fresh {
		w.log.Info("mirroring starts at the source's log start offset", p.logField(), zap.Int64(messages.FieldOffset, start))
	} else {
		w.log.Warn("source deleted records before they were mirrored", p.logField(), zap.Int64("from_offset", v.FetchOffset), zap.Int64("to_offset", start))
	}
	p.notify(GapSkipped{From: v.FetchOffset, To: start, Fresh: fresh, Truncation: truncation})
	p.rewind()
}
