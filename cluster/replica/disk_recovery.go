package replica

import (
	"context"
	"maps"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
)

// renew brings the replica's log back after a failure of its disk. A log that has lost
// something by that goes back to its last checkpoint, if the stream still has what came
// since, and is copied otherwise.
func (s *replicatedOrderer) renew() error {
	if err := s.local.log.Renew(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	end, back := s.local.log.End(), s.local.durable
	if s.closed || s.status != buffering || s.local.failed != nil || end >= s.local.state.LogEnd {
		return nil
	}
	s.shard.log.Warn("log has lost its unsynced end with the failure of its disk", zap.Stringer("replica", s.local.key),
		zap.Int64("log_end", end), zap.Int64("journal_end", s.local.state.LogEnd), zap.Bool("read again", s.pin != unpinned))
	s.status = missingOperations
	if s.pin == unpinned || back.LogEnd > end || back.Sequence > s.local.state.Sequence {
		s.pin = unpinned
		return nil
	}
	if _, err := s.local.truncate(journal.Operation{Kind: journal.OpTruncate, Offset: back.LogEnd}); err != nil {
		s.pin = unpinned
		return err
	}
	s.local.state = back
	s.replayFrom = s.shard.firstNeeded()
	return nil
}

// renew brings back what takes no writes since a disk failed: the checkpoint file, and the
// logs of a node that is alone. On one of several the repair of a replica does that.
func (rs *Replicas) renew(ctx context.Context) {
	if err := rs.opts.Checkpoints.Renew(); err != nil {
		rs.log.Error("checkpoint file takes no writes, tried again", zap.Error(err))
	}
	if rs.opts.Journal != nil {
		return
	}
	each := func(r *Replica) bool {
		if err := r.renew(); err != nil {
			rs.log.Error("log takes no writes, tried again", zap.Stringer("replica", r.tp), zap.Error(err))
		}
		return ctx.Err() == nil
	}
	if rs.opts.Metadata != nil {
		each(rs.opts.Metadata)
	}
	rs.Range(each)
}

// renew is that of a replica whose journal is direct.
func (r *Replica) renew() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return nil
	}
	end := r.log.End()
	if err := r.log.Renew(); err != nil {
		return err
	}
	if now := r.log.End(); now != end {
		r.logger.Error("log has lost its unsynced end with the failure of its disk", zap.Stringer("replica", r.tp), zap.Int64("end", now), zap.Int64("end before", end))
		r.order.adoptLogBounds()
		r.publish()
		r.notify()
	}
	return nil
}

// openRetry is the first wait before partitions that couldn't be opened are tried again,
// doubled up to the interval of retention.
const openRetry = 5 * time.Second

// recoveryLoop has partitions that couldn't be opened, and files that take no writes, tried
// again and again.
func (rs *Replicas) recoveryLoop(ctx context.Context) {
	for wait := openRetry; rs.opts.Clock.Sleep(ctx, wait) == nil; {
		rs.renew(ctx)
		if rs.retryUnopened() {
			wait = min(2*wait, max(rs.opts.RetentionInterval, openRetry))
		} else {
			wait = openRetry
		}
	}
}

// retryUnopened has partitions that couldn't be opened tried once more, if there are any.
func (rs *Replicas) retryUnopened() bool {
	again := make(map[string]struct{})
	for _, t := range rs.all() {
		if t.failed != nil {
			again[t.topic.Name] = struct{}{}
		}
	}
	if len(again) == 0 {
		return false
	}
	rs.work.Lock()
	defer rs.work.Unlock()
	if rs.closed {
		return false
	}
	maps.Copy(rs.todo, again)
	rs.target = rs.newest
	rs.wakeLocked()
	return true
}

// unopened are the replicas of this node that couldn't be opened.
func (rs *Replicas) unopened() map[messages.PartitionKey]struct{} {
	out := make(map[messages.PartitionKey]struct{})
	for _, t := range rs.all() {
		for p, err := range t.failed {
			if err != nil {
				out[t.topic.Key(int32(p))] = struct{}{}
			}
		}
	}
	return out
}
