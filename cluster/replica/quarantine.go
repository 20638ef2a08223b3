package replica

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// sweepInterval is the time between cleanups of the quarantine. It is short because a cleanup also
// frees space when the disk is filling up.
const sweepInterval = 2 * time.Second

// nodeQuarantine is the store for records that mirroring removes from logs. All replicas of a node
// share it.
type nodeQuarantine struct {
	*quarantine.Store
	clock clock.Clock
	log   *zap.Logger
	// earlyOffsets counts the offsets that source clusters removed although the topic's retention
	// settings would have kept them.
	earlyOffsets atomic.Int64
	// These are only used by observe: the quarantined topics at the last drop, and whether that has succeeded.
	keptTopics []metadata.QuarantinedTopic
	hasDropped bool
}

// EarlyRemovals counts the offsets that source clusters removed although the topic's retention
// settings would have kept them. It includes only partitions that this node led at the time.
func (rs *Replicas) EarlyRemovals() int64 { return rs.quarantine.earlyOffsets.Load() }

// quarantineRange saves a range of the log in the quarantine before the caller removes it. First it
// searches the log for the commit or abort markers of transactions that were quarantined while
// still open, and records their outcome. With an empty range, it performs only that search.
func (d *applier) quarantineRange(r quarantine.Request) error {
	if d.quarantine == nil {
		return nil
	}
	err := d.quarantine.Resolve(d.log, d.key, d.state.TruncatedAt)
	if err == nil && r.From < r.To {
		r.Info = persistence.Info{TopicPartition: d.tp, Key: d.key}
		r.Lineage = d.state.TruncatedAt
		if err = d.checkpointLogEnd(); err == nil {
			err = d.quarantine.Keep(d.log, r)
		}
	}
	if r.Removal.Reason == messages.RemovalSourceDeleted && errors.Is(err, syscall.ENOSPC) {
		// Continue without saving the records. On a full disk the quarantine would evict
		// source-deleted records first anyway, and removing them from the log frees space.
		d.quarantine.log.Warn("disk is full: records that the source deleted are not quarantined",
			zap.Stringer("replica", d.tp), zap.Error(err))
		return nil
	}
	return err
}

// checkpointLogEnd flushes the log and checkpoints its end. It does nothing on a single node. It
// must be called before records are quarantined, because the quarantine hard-links the log's
// segment files. Crash recovery truncates the log to its checkpoint, so an older checkpoint would
// shorten the quarantined files too.
func (d *applier) checkpointLogEnd() error {
	if !d.replicated {
		return nil
	}
	if err := d.log.Flush(); err != nil {
		return err
	}
	return d.persist(true, d.state)
}

// quarantineTruncated quarantines the records that op, a Truncate or RestartAt, is about to remove.
func (d *applier) quarantineTruncated(op journal.Operation, next journal.State) error {
	r := quarantine.Request{
		From:    d.log.LogStart(),
		To:      d.log.End(),
		Removal: decodeRemoval(op.Reason),
		Scope:   fmt.Sprint(op.Kind, op.Offset, op.Base),
	}
	if d.quarantine != nil && !d.removesWholeLog(op) {
		reopened, err := quarantine.Reopened(d.log, op.Offset)
		if err != nil && !errors.Is(err, persistence.ErrCorrupt) { // a truncation may be what removes the damage
			return err
		}
		r.From = op.Offset
		r.InPlace = true
		r.Reopened = reopened
		r.NextLineage = next.TruncatedAt
	}
	// The control records that a failover wrote need not be quarantined, unless they commit records. Do not rely
	// on the operation's reason alone: also verify that the range contains no data records.
	if r.Removal.Reason == messages.RemovalStopMarkers && len(r.Reopened) == 0 && onlyMarkersFrom(d.log, r.From) {
		r.From = r.To
	}
	return d.quarantineRange(r)
}

func onlyMarkersFrom(log persistence.Log, offset int64) bool {
	for offset < log.End() {
		chunk, err := log.Read(offset, 1, log.End(), true)
		if err != nil {
			return false
		}
		b, err := chunk.ReadAll()
		chunk.Release()
		if h, invalid := batch.ParseHeader(b); err != nil || invalid != nil || !h.IsControl() {
			return false
		}
		offset = chunk.NextOffset
	}
	return true
}

// quarantineDeleted quarantines the unexpired records that op, a RaiseLogStart, is about to remove.
// The leader has put their range in op. Removals within the same hour share one quarantine entry,
// because some applications delete records continuously.
func (d *applier) quarantineDeleted(op journal.Operation) error {
	r := quarantine.Request{Removal: messages.Removal{Reason: messages.RemovalSourceDeleted}}
	if op.Reason != "" {
		r = quarantine.Request{
			From:    op.Base,
			To:      op.Offset,
			Removal: decodeRemoval(op.Reason),
			Scope:   fmt.Sprint("hour ", op.End/time.Hour.Milliseconds()),
		}
	}
	return d.quarantineRange(r)
}

// quarantineBeforeRepairLocked quarantines local records below endOffset that a repair is about to
// remove because the peer's log does not have them. Normally the leader's journal operation says
// what to quarantine, but this replica missed that operation. If the peer has truncated its log
// since, all the records are quarantined. If only the log start of a mirror partition has advanced,
// only the records that have not expired are quarantined.
func (o *replicatedOrderer) quarantineBeforeRepairLocked(peer journal.State, endOffset int64) error {
	d := &o.local
	if d.quarantine == nil || d.failed != nil || d.state.Sequence == 0 {
		return nil
	}
	r := quarantine.Request{
		From:  d.log.LogStart(),
		To:    endOffset,
		Scope: fmt.Sprint("repair ", d.state.Sequence, peer.TruncatedAt > d.state.Sequence),
	}
	switch {
	case peer.TruncatedAt > d.state.Sequence:
		r.Removal = messages.Removal{
			Reason: messages.RemovalReplicaRepair,
			Detail: "the whole log of a replica that was copied again after a truncation",
		}
	case (d.state.Mode != messages.ModeWritable || peer.Mode != messages.ModeWritable) && !purgedRoutinely(d.tp.Topic):
		current, policies := d.quarantine.Policies(d.tp.Topic)
		// The records that any of the policies would retain are quarantined below. Add the topic's
		// current retention policy only if it has no size limit. A size limit depends on the
		// source's log end, which only the leader knows, so this replica would quarantine records
		// that expired normally. Omitting the policy is safe, because the replicas that stayed in
		// sync have quarantined any unexpired records.
		if current.RetentionBytes < 0 {
			policies = append(policies, current)
		}
		r.To = min(endOffset, peer.LogStart)
		r.From = d.quarantine.firstRetainedOffset(d.log, r.To, peer.LogEnd, policies)
		r.Removal = messages.Removal{
			Reason: messages.RemovalReplicaRepair,
			Detail: "the log start advanced while this replica was behind",
		}
	default:
		return nil
	}
	d.incomplete = true
	defer func() { d.incomplete = false }()
	return d.quarantineRange(r)
}

// firstRetainedOffset returns the lowest offset that at least one of the retention policies would
// keep. It returns endOffset if all records below endOffset have expired.
func (q *nodeQuarantine) firstRetainedOffset(
	log persistence.Log, endOffset, sourceEnd int64, policies []quarantine.Policy,
) int64 {
	first := endOffset
	for _, p := range policies {
		offset, err := p.FirstKept(log, endOffset, sourceEnd, q.clock.Now())
		if err != nil { // when in doubt, keep everything
			offset = log.LogStart()
		}
		first = min(first, offset)
	}
	return first
}

// quarantineUncompacted quarantines the records below endOffset before the cleaner compacts them,
// if the source topic was recently switched to compaction.
func (r *Replica) quarantineUncompacted(endOffset int64) error {
	if r.quarantine == nil {
		return nil
	}
	current, replaced := r.quarantine.Policies(r.tp.Topic)
	replaced = slices.DeleteFunc(replaced, func(p quarantine.Policy) bool { return p.Compacts })
	if !current.Compacts || len(replaced) == 0 {
		return nil
	}
	return r.quarantineRange(func() quarantine.Request {
		return quarantine.Request{
			From: r.quarantine.firstRetainedOffset(r.log, endOffset, messages.NoOffset, replaced), To: endOffset,
			Scope: "compaction",
			Removal: messages.Removal{
				Reason: messages.RemovalSourceDeleted,
				Detail: "the source enabled compaction; these are the records before it",
			},
		}
	})
}

// quarantineRange calls the applier's method of that name while no journal operation changes the log.
// It returns errBehind instead if the replica is closed or its log is not complete.
func (r *Replica) quarantineRange(request func() quarantine.Request) error {
	err := errBehind
	r.order.withLog(func(d *applier, complete bool) {
		if complete && !r.closed.Load() {
			err = d.quarantineRange(request())
		}
	})
	return err
}

// Quarantined returns this replica's newest matching quarantine entry, if any, and its batches from an offset on.
func (r *Replica) Quarantined(
	from int64, match func(messages.QuarantineEntry) bool,
) (messages.QuarantineEntry, iter.Seq2[[]byte, error]) {
	if r.quarantine == nil {
		return messages.QuarantineEntry{}, func(func([]byte, error) bool) {}
	}
	return r.quarantine.Batches(r.key, from, match)
}

// observe passes the quarantine limits, retention settings and topic deletions in a
// metadata image to the quarantine. It must run before any replica acts on that image.
func (q *nodeQuarantine) observe(img *metadata.Image, topics map[string]struct{}, o *ReplicasOptions) {
	node := o.nodeConfig(img)
	v := config.BrokerValues(node, nil)
	q.SetLimits(quarantine.Limits{
		RetentionMillis: v.Int64(config.QuarantineRetentionMs),
		DeletedBytesMax: v.Int64(config.QuarantineMaxBytes),
	})
	for name := range topics {
		t := img.Topic(name)
		if t == nil {
			continue
		}
		q.ObserveMirror(name, t.Key(0), t.Mirror)
		if t.Desired != messages.DesiredActive && t.Desired != messages.DesiredPaused {
			continue
		}
		// Tell the quarantine the topic's retention settings, so that it can keep records that
		// expire only because the source has a shorter retention. While the source's settings are
		// not copied yet (pending), do so only for a topic that existed before mirroring started,
		// as in a failback. Such a topic still has local settings of its own.
		if s := o.settings(t, node); !s.pending || t.Start.Principal != "" {
			p := quarantine.Policy{RetentionMillis: -1, RetentionBytes: -1, Compacts: s.compacts}
			if s.deletes {
				p.RetentionMillis = max(s.retentionMillis, -1)
				p.RetentionBytes = max(s.retentionBytes, -1)
			}
			q.ObservePolicy(name, t.Key(0), p)
		}
	}
	// Dropping visits every entry, and each new entry causes another image, which has its audit event.
	if len(topics) > 0 || !q.hasDropped || !slices.Equal(q.keptTopics, img.QuarantinedTopics()) {
		q.dropDeletedTopics(img)
	}
	if err := q.SavePolicies(); err != nil {
		q.log.Warn("cannot save the history of the topics' retention settings, from which the quarantine decides "+
			"which removed records to keep", zap.Error(err))
	}
}

func (q *nodeQuarantine) dropDeletedTopics(img *metadata.Image) {
	err := q.DropDeletedTopics(func(key messages.PartitionKey) bool {
		t := img.TopicByID(key.TopicID)
		_, outlivesTopic := img.Quarantined(key)
		topicExists := t != nil && t.CreatedAt == key.CreatedAt
		return !outlivesTopic && key.CreatedAt <= img.Offset() && !topicExists
	})
	q.keptTopics = img.QuarantinedTopics()
	q.hasDropped = err == nil
	if err != nil {
		q.log.Warn("cannot remove the quarantined records of a deleted topic; they stay on disk for now",
			zap.Error(err))
	}
}

// sweepQuarantine periodically deletes expired quarantine entries and records the outcome of
// quarantined transactions, until ctx is cancelled.
func (rs *Replicas) sweepQuarantine(ctx context.Context) {
	for rs.opts.Clock.Sleep(ctx, sweepInterval) == nil {
		if err := errors.Join(rs.quarantine.Sweep(), rs.quarantine.SavePolicies(), rs.ResolveQuarantine()); err != nil {
			rs.log.Warn("periodic cleanup of the quarantine failed; will retry", zap.Error(err))
		}
	}
}

// ResolveQuarantine records the outcome of the quarantined transactions that the logs have ended, and which entries
// have become redundant.
func (rs *Replicas) ResolveQuarantine() (err error) {
	for key := range rs.quarantine.AwaitingCopy() {
		if r, _, _ := rs.lookup(key); r != nil {
			err = errors.Join(err, rs.quarantine.observeCopy(r, rs.opts.Recopied != nil && rs.opts.Recopied(r.tp)))
		}
	}
	for key := range rs.quarantine.Undecided() {
		if r, _, _ := rs.lookup(key); r != nil {
			emptyRequest := func() quarantine.Request { return quarantine.Request{} }
			if failed := r.quarantineRange(emptyRequest); !errors.Is(failed, errBehind) {
				err = errors.Join(err, failed)
			}
		}
	}
	return err
}

func (q *nodeQuarantine) observeCopy(r *Replica, caughtUp bool) (err error) {
	r.order.withLog(func(d *applier, complete bool) {
		if complete && !r.closed.Load() {
			log := quarantine.LogState{
				Lineage:  d.state.TruncatedAt,
				End:      d.state.LogEnd,
				Mode:     d.state.Mode,
				CaughtUp: caughtUp,
			}
			err = q.ObserveCopy(d.key, log)
		}
	})
	return err
}
