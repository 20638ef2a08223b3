package replica

import (
	"context"
	"time"

	"go.uber.org/zap"
)

// recoverLog makes the log of a replica that is behind writable again after a disk failure. That can
// drop unsynced records, so the replica must not be applying operations.
func (o *replicatedOrderer) recoverLog() error {
	if !o.isBehind() {
		return nil
	}
	if err := o.saveStaged(); err != nil {
		return err
	}
	if err := o.local.log.Renew(); err != nil {
		return err
	}
	return o.update(func() error { return o.catchUp.Renewed(o.replayStartAfterRollback) })
}

// recoverStorage makes the checkpoint file and, on a single node, the logs writable again after a
// disk failure. In a multi-node cluster, the repair workers recover the logs.
func (rs *Replicas) recoverStorage(ctx context.Context) {
	if err := rs.opts.Checkpoints.Renew(); err != nil {
		rs.log.Error("checkpoint file is not writable; will retry", zap.Error(err))
	}
	if rs.opts.Replicator != nil {
		return
	}
	each := func(r *Replica) bool {
		if err := r.recoverLog(); err != nil {
			rs.log.Error("partition log is still not writable after a disk failure; will retry",
				zap.Stringer("replica", r.tp), zap.Error(err))
		}
		return ctx.Err() == nil
	}
	if rs.opts.Metadata != nil {
		each(rs.opts.Metadata)
	}
	rs.Range(each)
}

// recoverLog recovers the log of a single-node replica after a disk failure.
func (r *Replica) recoverLog() error {
	r.lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return nil
	}
	end := r.log.End()
	if err := r.log.Renew(); err != nil {
		return err
	}
	if now := r.log.End(); now != end {
		r.logger.Error("log lost unsynced records in a disk failure", zap.Stringer("replica", r.tp),
			zap.Int64("new_end", now), zap.Int64("old_end", end))
		r.order.withLog(func(d *applier, _ bool) { d.adoptLogBounds() })
		r.publishState()
		r.notifyWatchers()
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
		rs.recoverStorage(ctx)
		if rs.retryUnopened() {
			wait = min(2*wait, max(rs.opts.RetentionInterval, openRetry))
		} else {
			wait = openRetry
		}
	}
}

// retryUnopened schedules another attempt to open the partitions that failed to open, and reports
// whether there were any.
func (rs *Replicas) retryUnopened() bool {
	again := make(map[string]struct{})
	for _, t := range rs.allTopics() {
		if t.failed != nil {
			again[t.topic.Name] = struct{}{}
		}
	}
	if len(again) == 0 {
		return false
	}
	rs.Reopen(again)
	return true
}
