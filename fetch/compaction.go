package fetch

// The source's log cleaner removes tombstones and transaction markers after delete.retention.ms. A
// mirror that lags by more than that may never receive them. It would then keep deleted keys, and
// could expose aborted records as committed. This file detects that case and copies the partition
// again.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"go.uber.org/zap"

	"kagami/internal/timefmt"
	"kagami/messages"
)

const (
	deleteRetentionKey = "delete.retention.ms"
	// deleteRetentionDefault is Kafka's default for delete.retention.ms. It is assumed if the source
	// topic's value cannot be read.
	deleteRetentionDefault = 24 * time.Hour
	// deleteRetentionTTL is how long the source topic's delete.retention.ms is cached.
	deleteRetentionTTL = 30 * time.Second
)

// appendUnlessCompacted appends a response, unless the source may have compacted away tombstones
// or transaction markers that the mirror never received. In that case it tries to empty the local
// log, so that the partition is copied again.
func (pr *processor) appendUnlessCompacted(
	ctx context.Context, p *partition, local LocalState, queued queuedResponse, d Decision,
) {
	if d.Scan.Batches == 0 {
		pr.appendBatches(ctx, p, queued, d)
		return
	}
	now := pr.clock.Now()
	if local.LogStart == local.End {
		// The local log is empty, so it has no record that a missed tombstone or transaction marker
		// would apply to. Record that a new copy starts now.
		p.lag.Update(now, func(s *messages.Progress) {
			s.CopyStartedAt = queued.sent.UnixMilli()
			s.CompactionRiskAt = 0
			s.MissedRetentionMillis = 0
		})
		pr.appendBatches(ctx, p, queued, d)
		return
	}
	intact := uncompactedPrefix(d.Scan.Good, local.End)
	since, initial, err := p.lastCaughtUpAt(now, local, d.Scan.Good)
	missed := false
	retentionMillis := int64(0)
	if err == nil && len(intact) < len(d.Scan.Good) {
		err = pr.refreshDeleteRetention(ctx, p)
		retentionMillis = cmp.Or(p.lag.Snapshot().Progress.MissedRetentionMillis, p.deleteRetentionMillis)
		missed = now.UnixMilli()-since > retentionMillis
	}
	switch {
	case err != nil:
		pr.retryLater(ctx, p, err)
	case !missed:
		pr.appendBatches(ctx, p, queued, d)
	case initial:
		// Tombstones may have been missed while the partition is being copied for the first time. Only
		// warn, because starting over would take just as long and run the same risk.
		if p.lag.Snapshot().Progress.CompactionRiskAt == 0 {
			p.lag.Update(now, func(s *messages.Progress) { s.CompactionRiskAt = now.UnixMilli() })
			pr.log.Warn(messages.CompactionRiskWarning, p.logField(),
				zap.Int64("delete_retention_ms", p.deleteRetentionMillis))
		}
		pr.appendBatches(ctx, p, queued, d)
	case len(intact) > 0:
		// The local log must be emptied, but the response starts with batches that were not compacted.
		// Append only those now, and empty the log when the next response arrives. The order matters if
		// an operator must approve emptying the log with --force: the approval expires at the first
		// successful append, so no append may come between it and the emptying.
		d.Scan = Scan(p.tp, intact, local.End, frameBytesMax)
		d.Fail = nil
		pr.appendBatches(ctx, p, queued, d)
		p.resumeAtLogEnd()
	case pr.confirmTopic(ctx, p):
		p.lag.Update(now, func(s *messages.Progress) { s.MissedRetentionMillis = max(1, retentionMillis) })
		pr.recopyPartition(ctx, p, max(0, queued.response.LogStart), fmt.Sprintf(
			"tombstones or transaction markers may be missing: the source compacted records from offset %d on, "+
				"and the copy was last complete at %s, more than delete.retention.ms=%d ago",
			local.End, timefmt.Time(time.UnixMilli(since)), retentionMillis))
	}
}

// uncompactedPrefix returns the leading batches that have a record at every offset outside an offset
// jump, starting at nextOffset.
func uncompactedPrefix(batches []byte, nextOffset int64) []byte {
	for n := 0; ; {
		h, size, _ := peekHeader(batches[n:], frameBytesMax) // Scan has already validated the batches.
		if size <= 0 || h.BaseOffset-h.Hole() > nextOffset || h.LacksRecords() {
			return batches[:n]
		}
		n = n + size
		nextOffset = h.LastOffset() + 1
	}
}

// lastCaughtUpAt returns the Unix time in milliseconds at which the mirror last had all of the
// source's records, or at which its initial copy began. initial is true while that copy is
// running. fetched holds the source batches that come after the local log end.
func (p *partition) lastCaughtUpAt(
	now time.Time, local LocalState, fetched []byte,
) (since int64, initial bool, err error) {
	s := p.lag.Snapshot().Progress
	if since = max(s.CompleteAt, s.CopyStartedAt); since > 0 {
		return since, s.CopyStartedAt > 0, nil
	}
	// No time is recorded, as in a failback from a source that has not said when it stopped mirroring. The
	// two logs were last equal at that stop. So if the first fetched batch is from the stop, use its
	// timestamp. Otherwise estimate the time from the last local batch.
	h, _, _ := peekHeader(fetched, frameBytesMax)
	isStopMarker := h.IsControl() && (!h.IsTransactional() || h.BaseOffset <= local.End)
	if fromStop := h.BeginsJump() || isStopMarker; !fromStop {
		last, err := p.sink.ReadBatches(local.End-1, 1)
		if err != nil {
			return 0, false, fmt.Errorf("read the last batch of %s: %w", p.tp, err)
		}
		h, _, _ = peekHeader(last, frameBytesMax)
	}
	since = min(max(h.MaxTimestamp, 1), now.UnixMilli())
	p.lag.Update(now, func(s *messages.Progress) { s.CompleteAt = since })
	return since, false, nil
}

// refreshDeleteRetention reads the topic's delete.retention.ms from the source, unless the value
// cached in p is still fresh. The local topic's value cannot be used, because it is out of date
// after a pause and may be excluded from config sync.
func (pr *processor) refreshDeleteRetention(ctx context.Context, p *partition) error {
	if pr.clock.Now().Before(p.deleteRetentionExpiry) {
		return nil
	}
	ctx, cancel := p.cancelOnRemoval(ctx)
	defer cancel()
	all, err := describeTopicConfigs(ctx, pr.conn.broker(), pr.conn.address, []string{p.tp.Topic},
		[]string{deleteRetentionKey})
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
	} else if millis < 0 {
		millis = math.MaxInt64 // Redpanda keeps tombstones forever
	}
	p.deleteRetentionMillis = millis
	p.deleteRetentionExpiry = pr.clock.Now().Add(deleteRetentionTTL)
	return nil
}

func (pr *processor) recopyPartition(ctx context.Context, p *partition, sourceStart int64, detail string) {
	truncation, err := p.sink.RestartAt(ctx, sourceStart, messages.Removal{
		Reason: messages.RemovalMissedCompaction,
		Detail: detail,
	})
	if err != nil {
		pr.handleSinkError(ctx, p, fmt.Errorf("restart %s at %d: %w", p.tp, sourceStart, err))
		return
	}
	p.lag.Update(pr.clock.Now(), func(s *messages.Progress) {
		s.End = sourceStart
		s.CompleteAt = 0
	})
	pr.reportTruncation(p, truncation, detail)
}
