package replica

import (
	"context"
	"maps"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
)

// renew recovers the log after a disk failure. If the log has lost records, it rolls back to its
// last checkpoint and replays the stream. If that is not possible, it is copied from a peer.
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
	s.shard.log.Warn("log lost unsynced records in a disk failure", zap.Stringer("replica", s.local.key),
		zap.Int64("log_end", end), zap.Int64("journal_end", s.local.state.LogEnd), zap.Bool("replayable", s.pin != unpinned))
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

// renew recovers the checkpoint file and, on a single node, the logs after a disk failure. In a
// multi-node cluster, repair recovers the logs.
func (rs *Replicas) renew(ctx context.Context) {
	if err := rs.opts.Checkpoints.Renew(); err != nil {
		rs.log.Error("checkpoint file is not writable; will retry", zap.Error(err))
	}
	if rs.opts.Replicator != nil {
		return
	}
	each := func(r *Replica) bool {
		if err := r.renew(); err != nil {
			rs.log.Error("log is not writable; will retry", zap.Stringer("replica", r.tp), zap.Error(err))
		}
		return ctx.Err() == nil
	}
	if rs.opts.Metadata != nil {
		each(rs.opts.Metadata)
	}
	rs.Range(each)
}

// renew recovers the log of a single-node replica after a disk failure.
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
		r.logger.Error("log lost unsynced records in a disk failure", zap.Stringer("replica", r.tp), zap.Int64("end", now), zap.Int64("previous_end", end))
		r.order.adoptLogBounds()
		r.publish()
		r.notify()
	}
	return nil
}

// openRetry is the initial backoff for partitions that failed to open. It doubles up to
// RetentionInterval.
const openRetry = 5 * time.Second

// recoveryLoop periodically retries partitions that failed to open and files that became
// unwritable.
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

// retryUnopened queues the partitions that failed to open and reports whether there were any.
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

// unopened returns the local replicas that failed to open.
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
