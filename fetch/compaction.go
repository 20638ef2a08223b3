package fetch

// The source's log cleaner removes tombstones and transaction markers after
// delete.retention.ms. A copy that is further behind may never receive them: a deleted key
// then lives on, and an aborted record can read as committed.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"go.uber.org/zap"

	"kagami/messages"
)

const (
	deleteRetentionKey = "delete.retention.ms"
	// deleteRetentionDefault is Kafka's default, for a source that does not reveal the setting.
	deleteRetentionDefault = 24 * time.Hour
	// deleteRetentionTTL is how long the source's setting is cached.
	deleteRetentionTTL = 30 * time.Second
)

// appendUnlessCompacted appends a response, unless the copy may have missed what the source
// compacted away. In that case it asks the sink to copy the partition again.
func (w *Worker) appendUnlessCompacted(ctx context.Context, p *partition, local LocalState, queued queuedResponse, d Decision) {
	if d.Scan.Batches == 0 {
		w.append(ctx, p, queued, d)
		return
	}
	now := w.clock.Now()
	if local.LogStart == local.End { // No local record can be waiting for a tombstone or marker.
		p.lag.Update(now, func(s *messages.Progress) { s.CopyStartedAt, s.CompactionRiskAt = queued.sent.UnixMilli(), 0 })
		w.append(ctx, p, queued, d)
		return
	}
	intact := uncompacted(d.Scan.Good, local.End)
	since, initial, err := p.currentAsOf(now, local, d.Scan.Good)
	missed := false
	if err == nil && len(intact) < len(d.Scan.Good) {
		err = w.refreshDeleteRetention(ctx, p)
		missed = now.UnixMilli()-since > p.deleteRetentionMillis
	}
	switch {
	case err != nil:
		w.retryLater(ctx, p, err)
	case !missed:
		w.append(ctx, p, queued, d)
	case initial: // Copying again would take just as long.
		if p.lag.Snapshot().Progress.CompactionRiskAt == 0 {
			p.lag.Update(now, func(s *messages.Progress) { s.CompactionRiskAt = now.UnixMilli() })
			w.log.Warn(messages.CompactionRiskWarning, p.logField(), zap.Int64("delete_retention_ms", p.deleteRetentionMillis))
		}
		w.append(ctx, p, queued, d)
	case len(intact) > 0:
		// Advance to the compacted range, so that a forced recovery meets it in its first batch.
		d.Scan, d.Fail = Scan(p.tp, intact, local.End, frameBytesMax), nil
		w.append(ctx, p, queued, d)
		p.rewind()
	case w.confirmTopic(ctx, p):
		w.copyAgain(ctx, p, max(0, queued.response.LogStart), fmt.Sprintf(
			"tombstones or transaction markers may be missing: the source compacted records from offset %d on, and the copy was last complete at %s, more than delete.retention.ms=%d ago",
			local.End, time.UnixMilli(since).UTC().Format(time.RFC3339), p.deleteRetentionMillis))
	}
}

// uncompacted returns the leading batches that have a record for every offset from next on.
func uncompacted(batches []byte, next int64) []byte {
	for n := 0; ; {
		h, size, _ := peek(batches[n:], frameBytesMax) // They were validated by Scan.
		if size <= 0 || h.BaseOffset > next || h.Records <= h.LastOffsetDelta {
			return batches[:n]
		}
		n, next = n+size, h.LastOffset()+1
	}
}

// currentAsOf returns the time (ms) from which delete.retention.ms counts, and whether the
// initial copy is still running. fetched are the batches that follow the local log.
func (p *partition) currentAsOf(now time.Time, local LocalState, fetched []byte) (since int64, initial bool, err error) {
	s := p.lag.Snapshot().Progress
	if since = max(s.CompleteAt, s.CopyStartedAt); since > 0 {
		return since, s.CopyStartedAt > 0, nil
	}
	// This log was not a copy until now, as in a failback. The source's stop markers follow it
	// and carry the time of the failover. Without them, the last local batch gives an estimate.
	h, _, _ := peek(fetched, frameBytesMax)
	if !h.IsControl() || (h.IsTransactional() && h.BaseOffset > local.End) {
		last, err := p.sink.ReadBatches(local.End-1, 1)
		if err != nil {
			return 0, false, fmt.Errorf("read the last batch of %s: %w", p.tp, err)
		}
		h, _, _ = peek(last, frameBytesMax)
	}
	since = min(max(h.MaxTimestamp, 1), now.UnixMilli())
	p.lag.Update(now, func(s *messages.Progress) { s.CompleteAt = since })
	return since, false, nil
}

// refreshDeleteRetention reads the setting from the source, because the local topic's value
// is out of date after a pause and may be excluded from config sync.
func (w *Worker) refreshDeleteRetention(ctx context.Context, p *partition) error {
	if w.clock.Now().Before(p.deleteRetentionExpiry) {
		return nil
	}
	ctx, cancel := p.abortable(ctx)
	defer cancel()
	all, err := describeTopicConfigs(ctx, w.client.SeedBrokers()[0], w.cfg.Address, []string{p.tp.Topic}, []string{deleteRetentionKey})
	if err != nil {
		return err
	}
	c := all[p.tp.Topic]
	if c.Err != nil && !errors.Is(c.Err, kerr.TopicAuthorizationFailed) {
		return c.Err
	}
	millis, err := strconv.ParseInt(cmp.Or(c.Overrides[deleteRetentionKey], c.Defaults[deleteRetentionKey]), 10, 64)
	if err != nil {
		millis = deleteRetentionDefault.Milliseconds()
	}
	p.deleteRetentionMillis, p.deleteRetentionExpiry = millis, w.clock.Now().Add(deleteRetentionTTL)
	return nil
}

func (w *Worker) copyAgain(ctx context.Context, p *partition, sourceStart int64, detail string) {
	truncation, err := p.sink.RestartAt(ctx, sourceStart, messages.Removal{Reason: messages.RemovalMissedCompaction, Detail: detail})
	if err != nil {
		w.sinkFailed(ctx, p, fmt.Errorf("restart %s at %d: %w", p.tp, sourceStart, err))
		return
	}
	p.lag.Update(w.clock.Now(), func(s *messages.Progress) { s.End, s.CompleteAt = sourceStart, 0 })
	w.reportTruncation(p, truncation, detail)
}
