package replica

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// idlePasses is the number of retention intervals over which the checks of idle logs are spread. A
// check loads the log's files and indexes, so checking all logs soon after startup would be
// expensive. With the default interval, records expire at most an hour late.
const idlePasses = 12

// retentionLoop periodically applies retention and expires producers until ctx is cancelled. The
// first pass runs after a tenth of the interval, which by default is Kafka's initial delay of 30
// s. A node that restarts often therefore still deletes expired records. The first pass has the
// number -1, so it checks no idle logs.
func (rs *Replicas) retentionLoop(ctx context.Context) {
	wait := rs.opts.RetentionInterval / 10
	for pass := -1; rs.opts.Clock.Sleep(ctx, wait) == nil; pass++ {
		wait = rs.opts.RetentionInterval
		rs.expireProducers(ctx)
		rs.applyRetentionWhere(ctx, func(r *Replica) bool {
			return r.retained.Load() != r.State().End ||
				(int(r.key.TopicID[0])+int(r.key.Partition))%idlePasses == pass%idlePasses
		})
	}
}

// expireProducers expires idle producer state in all logs, including those with unlimited
// retention.
func (rs *Replicas) expireProducers(ctx context.Context) {
	now := rs.opts.Clock.Now().UnixMilli()
	for r := range rs.Range {
		if ctx.Err() != nil {
			return
		}
		if r.log.SizeBytes() > 0 {
			r.log.ExpireProducers(now)
		}
	}
}

// RetainNow applies retention to all logs and returns the number of deleted segments. Errors are
// logged.
func (rs *Replicas) RetainNow(ctx context.Context) (deleted int) {
	return rs.applyRetentionWhere(ctx, func(*Replica) bool { return true })
}

func (rs *Replicas) applyRetentionWhere(ctx context.Context, due func(*Replica) bool) (deleted int) {
	for _, t := range rs.allTopics() {
		if t.settings.pending &&
			(t.topic.Desired == messages.DesiredStopped || t.topic.Desired == messages.DesiredNone) {
			rs.log.Warn("retention and compaction are suspended because the source's settings were never copied: "+
				"set them on the topic, then delete its config "+config.MirrorConfigsPending,
				zap.String(messages.FieldTopic, t.topic.Name))
		}
		if !t.settings.hasRetentionLimit() {
			continue
		}
		for _, r := range t.replicas {
			if ctx.Err() != nil {
				return deleted
			}
			if r != nil && t.settings.mayExpire(r.log.SizeBytes()) && due(r) {
				deleted += rs.applyTopicRetention(ctx, r, t)
			}
		}
	}
	return deleted
}

// applyTopicRetention applies a topic's retention settings to one log and returns the number of
// deleted segments. A mirror partition normally keeps every record that the source still has. Only
// retention settings that the operator excluded from config sync may remove such records.
func (rs *Replicas) applyTopicRetention(ctx context.Context, r *Replica, t *topicReplicas) int {
	p := persistence.RetentionPolicy{
		NowMillis: rs.opts.Clock.Now().UnixMilli(),
		Millis:    t.settings.retentionMillis,
		Bytes:     t.settings.retentionBytes,
	}
	n, err := r.applyRetention(ctx, p, t.topic, true)
	mirror := rs.latestImage().Mirror(t.topic.Mirror)
	if mirror != nil && err == nil {
		if !config.CopyExcluded(mirror.Configs, config.RetentionMs) {
			p.Millis = -1
		}
		if !config.CopyExcluded(mirror.Configs, config.RetentionBytes) {
			p.Bytes = -1
		}
		if p.Millis >= 0 || p.Bytes >= 0 {
			var more int
			more, err = r.applyRetention(ctx, p, t.topic, false)
			n += more
		}
	}
	if err != nil && !errors.Is(err, cluster.ErrClosed) && ctx.Err() == nil {
		rs.log.Warn("applying retention failed", zap.Stringer("log", r.tp), zap.Error(err))
	}
	return n
}

// SetSourceLogStart records the log start offset of the source partition. Local retention may then
// remove the records below that offset.
func (r *Replica) SetSourceLogStart(offset int64) {
	if r.sourceStart.Swap(offset) != offset {
		r.retained.Store(messages.NoOffset) // makes the next retention pass check this log
	}
}

// ExpiredBelow returns the offset, at most sourceStart, below which the topic's retention settings
// explain that the source has removed the records. sourceEnd is the source's log end.
func (r *Replica) ExpiredBelow(sourceStart, sourceEnd int64) int64 {
	if r.quarantine == nil { // the settings are unknown
		return min(sourceStart, r.State().LogStart)
	}
	current, _ := r.quarantine.Policies(r.tp.Topic)
	return r.quarantine.firstRetainedOffset(r.log, min(sourceStart, r.State().End), sourceEnd,
		[]quarantine.Policy{current})
}

// Expired returns the offset below which retention would have removed the records if the rewind window did not keep
// them, or 0.
func (r *Replica) Expired() int64 { return r.expired.Load() }

// ApplyRetention deletes the segments that have expired under policy p and returns their number. It
// sets p.HighWatermark itself. It does nothing on a follower, or while cleanup is suspended, as it
// is while mirroring starts or stops.
func (r *Replica) ApplyRetention(ctx context.Context, p persistence.RetentionPolicy) (int, error) {
	return r.applyRetention(ctx, p, nil, false)
}

// applyRetention implements ApplyRetention. If keepSource is set, a mirror partition keeps the
// records that its source may still have. from is the version of the topic that p comes from, or nil.
func (r *Replica) applyRetention(
	ctx context.Context, p persistence.RetentionPolicy, from *metadata.Topic, keepSource bool,
) (int, error) {
	r.lock()
	if r.closed.Load() {
		r.mu.Unlock()
		return 0, fmt.Errorf("retention of %s: %w", r.tp, cluster.ErrClosed)
	}
	// A rewind may have replaced the configs since they were read, and the window no longer protects the log from them.
	isOutdated := from.IsMirrored() && r.State().Mode == messages.ModeWritable
	// Followers receive the leader's log start through the journal.
	if isOutdated || r.cleanupSuspended() || (r.replicated && !r.Leads()) {
		r.mu.Unlock()
		return 0, nil
	}
	p.HighWatermark = min(r.order.State().LogEnd, r.RetainFrom())
	if keepSource && r.State().ReadOnly {
		p.HighWatermark = min(p.HighWatermark, r.sourceStart.Load())
	}
	if held := r.WindowFrom(); held < p.HighWatermark {
		if start, err := r.log.PlanRetention(ctx, p); err == nil {
			r.expired.Store(max(r.expired.Load(), start))
		}
		p.HighWatermark = held
	}
	n, err := r.expireLocked(ctx, p)
	r.order.withLog(func(d *applier, _ bool) { d.adoptLogBounds() })
	if s := r.order.State(); r.log.LogStart() > s.LogStart {
		_, raised := r.proposeLocked(ctx, journal.Operation{
			Kind:       journal.OpRaiseLogStart,
			Generation: s.Generation,
			Offset:     r.log.LogStart(),
		})
		err = errors.Join(err, raised)
	}
	r.publishState()
	r.retained.Store(r.State().End)
	r.mu.Unlock()
	if n > 0 {
		r.notifyWatchers()
	}
	if err != nil {
		return n, fmt.Errorf("retention of %s: %w", r.tp, err)
	}
	return n, nil
}
