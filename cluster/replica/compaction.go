package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"kagami/cluster"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/compact"
)

// CompactionSettings holds a topic's log cleaner configs. Callers can detect changes by comparing
// values with ==.
type CompactionSettings struct {
	DeleteRetentionMillis int64
	MinLagMillis          int64
	MaxLagMillis          int64
	MinDirtyRatio         float64
	// Mirrored means that the topic was being mirrored when it had these configs.
	Mirrored bool
	// MirrorStates selects the compaction rule of __mirror_state, which retains superseded records
	// for AuditMillis as an audit trail.
	MirrorStates bool
	AuditMillis  int64
}

// Policy returns the policy for [Replica.Compact]. The caller adds the current time, the offset
// map size and the throttle.
func (s CompactionSettings) Policy() persistence.CompactionPolicy {
	p := persistence.CompactionPolicy{
		DeleteRetentionMillis: s.DeleteRetentionMillis, MinLagMillis: s.MinLagMillis, MaxLagMillis: s.MaxLagMillis,
		MinDirtyRatio: s.MinDirtyRatio, Rule: compact.ByKey(),
	}
	if s.MirrorStates {
		p.Rule = compact.MirrorState(s.AuditMillis)
	}
	return p
}

// setCompaction reads the compaction configs. As in Kafka, max.compaction.lag.ms also bounds the
// segment roll time, because the active segment is never cleaned.
func (s *topicSettings) setCompaction(topic string, v config.Values, node map[string]string) {
	s.compacts = slices.Contains(v.List(config.CleanupPolicy), "compact")
	if !s.compacts {
		return
	}
	s.compaction = CompactionSettings{
		DeleteRetentionMillis: v.Int64(config.DeleteRetentionMs), MinLagMillis: v.Int64(config.MinCompactionLagMs),
		MaxLagMillis: v.Int64(config.MaxCompactionLagMs), MinDirtyRatio: v.Float(config.MinCleanableDirtyRatio),
	}
	if topic == messages.MirrorStateTopic {
		s.compaction.MirrorStates = true
		s.compaction.AuditMillis = config.BrokerValues(node, nil).Int64(config.MirrorStateAuditRetention)
	}
	s.log.SegmentMillis = min(s.log.SegmentMillis, s.compaction.MaxLagMillis)
}

// Compacted calls f for every replica that is eligible for compaction, in no particular order,
// until f returns false.
func (rs *Replicas) Compacted(f func(*Replica, CompactionSettings) bool) {
	for _, t := range rs.allTopics() {
		if !t.settings.compacts || t.settings.pending || t.settings.handsOver {
			continue
		}
		for _, r := range t.replicas {
			if r != nil && !r.cleanupSuspended() && !f(r, t.settings.compaction) {
				return
			}
		}
	}
}

// Compact runs the log cleaner on the local log if the thresholds in p are reached. It sets
// p.HighWatermark and p.Durable itself, and may run concurrently with appends. It does nothing if
// the replica is out of sync or its cleanup is suspended, as it is while mirroring starts or stops.
// The result is then due again at once, because no further append may follow to trigger a retry.
//
// As in Kafka, replicas compact independently. They agree on offsets and on the latest value of
// each key, but remove superseded records and tombstones at different times.
func (r *Replica) Compact(ctx context.Context, p persistence.CompactionPolicy) (persistence.Compaction, error) {
	if r.closed.Load() {
		return persistence.Compaction{}, fmt.Errorf("compact %s: %w", r.tp, cluster.ErrClosed)
	}
	end := r.State().End
	p.HighWatermark = end
	if p.Pin != nil && r.State().Mode == messages.ModeMirroring {
		p.HighWatermark = min(end, p.Pin(ctx))
	}
	p.Durable = func(offset int64) error {
		return errors.Join(r.order.checkpointThrough(offset), r.quarantineUncompacted(offset))
	}
	postponed := persistence.Compaction{NextDue: p.NowMillis}
	if !r.InSync() {
		return postponed, nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer r.Watch(func() {
		if r.cleanupSuspended() {
			cancel(errSealed)
		}
	})()
	if r.cleanupSuspended() {
		return postponed, nil
	}
	appending := r.log.End() > p.HighWatermark // the high watermark advances just after the log end, and a pin later
	done, err := r.log.Compact(ctx, p)
	if errors.Is(err, errSealed) || (err == nil && appending) {
		done.NextDue = p.NowMillis
		err = nil
	}
	return done, err
}

var errSealed = errors.New("the replica was sealed")

// cleanupSuspended reports whether retention and compaction must leave the log alone. That is the
// case after SuspendCleanup, and while the partition is sealed (closed to mirrored and client
// writes) because mirroring is starting, is stopping or has halted to avoid data loss. The sealed
// mode is replicated and durable, so followers and restarted nodes see it too.
func (r *Replica) cleanupSuspended() bool {
	return r.suspensions.Load() > 0 || r.State().Mode == messages.ModeSealed
}

// SuspendCleanup stops compaction and retention on this replica until resume is called. Callers use
// it to keep the log unchanged between planning a truncation (see TruncationNeedsRecopy) and
// performing it.
func (r *Replica) SuspendCleanup() (resume func()) {
	r.suspensions.Add(1)
	// A running compaction watches the replica, so this makes it notice the suspension and stop.
	r.notifyWatchers()
	return func() { r.suspensions.Add(-1) }
}

// InSync reports whether the log holds only committed records and lacks none below its end. The
// replica need not be the leader.
func (r *Replica) InSync() bool { return r.order.inSync() }

// checkpointThrough writes a durable checkpoint whose log end is at least the given offset. It must
// be called before compaction or retention removes records below that offset, because crash
// recovery needs the batches after the checkpoint to be unchanged.
func (o *replicatedOrderer) checkpointThrough(offset int64) error {
	if err := o.local.log.Flush(); err != nil { // do most of the I/O before taking the lock
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.inSyncLocked() || o.local.state.LogEnd < offset {
		return fmt.Errorf("checkpoint %s: %w", o.local.key, errBehind)
	}
	return o.local.checkpointLogEnd()
}

// padLogTo appends empty batches until the log reaches endOffset. After a truncation all replicas
// must end at the same offset, even if compaction has removed the preceding records from this
// replica.
func padLogTo(log persistence.Log, endOffset int64) error {
	const most = 1<<31 - 1
	for base := log.End(); base < endOffset; base = log.End() {
		b := batch.Filler(base, min(endOffset-1, base+most), log.LatestEpoch(), -1)
		if _, err := log.Append(b, persistence.AppendOptions{}); err != nil {
			return fmt.Errorf("fill %d to %d: %w", base, endOffset, err)
		}
	}
	return nil
}

// copyOrigin identifies the peer that a log is being copied from.
type copyOrigin struct {
	node   messages.NodeID // NoNode if parts of the log were copied from different peers
	purged int64           // when the copy began, the peer had removed tombstones only below this offset
}

// missesTombstones reports whether the peer that sent chunk p has removed tombstones or transaction
// markers above the local log end. Appending its log would leave deleted keys or open transactions
// here forever, so the copy must start over. The result is false if the local log is empty, or if
// all of it came from that peer and the peer has removed no more since the copy began.
func (c copyOrigin) missesTombstones(log persistence.Log, p copyChunk) bool {
	end := log.End()
	return p.purged > end && end > log.LogStart() && c != copyOrigin{p.from, p.purged}
}

// notePeer tracks where the local log's batches came from, before chunk p is appended. If the log
// is empty, p's sender becomes the origin. If p is from a different peer, the log has no single
// origin.
func (c *copyOrigin) notePeer(log persistence.Log, p copyChunk) {
	switch {
	case log.End() == log.LogStart():
		*c = copyOrigin{p.from, p.purged}
	case p.from != c.node:
		*c = copyOrigin{messages.NoNode, 0}
	}
}
