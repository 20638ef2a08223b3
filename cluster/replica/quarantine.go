package replica

import (
	"context"
	"errors"
	"fmt"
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

// sweepInterval is short because a sweep also reacts to a disk that is filling up.
const sweepInterval = 2 * time.Second

// nodeQuarantine is what the replicas of a node share to quarantine records.
type nodeQuarantine struct {
	*quarantine.Store
	clock clock.Clock
	log   *zap.Logger
	// earlyOffsets counts what the source removed early from partitions led here.
	earlyOffsets atomic.Int64
}

// EarlyRemovals counts the offsets that sources removed before their retention was due,
// in the partitions that this node led at the time.
func (rs *Replicas) EarlyRemovals() int64 { return rs.quarantine.earlyOffsets.Load() }

// quarantineRange quarantines a range of the log before the caller removes it. The range may be
// empty: transaction markers that earlier entries wait for are still evaluated.
func (d *directOrderer) quarantineRange(r quarantine.Request) error {
	if d.quarantine == nil {
		return nil
	}
	err := d.quarantine.Resolve(d.log, d.key, d.state.TruncatedAt)
	if err == nil && r.From < r.To {
		r.Info, r.Lineage = persistence.Info{TopicPartition: d.tp, Key: d.key}, d.state.TruncatedAt
		if err = d.pinLog(); err == nil {
			err = d.quarantine.Keep(d.log, r)
		}
	}
	if r.Removal.Reason == messages.RemovalSourceDeleted && errors.Is(err, syscall.ENOSPC) {
		// These records are the first to be evicted, and removing them frees space.
		d.quarantine.log.Warn("disk is full: records that the source deleted are not quarantined", zap.Stringer("replica", d.tp), zap.Error(err))
		return nil
	}
	return err
}

// pinLog checkpoints the log end. Recovery truncates a replicated log to its checkpoint,
// which would also shorten a file that the quarantine has linked.
func (d *directOrderer) pinLog() error {
	if !d.replicated {
		return nil
	}
	if err := d.log.Flush(); err != nil {
		return err
	}
	return d.persist(true)
}

// quarantineTruncated quarantines what a Truncate or RestartAt is about to remove.
func (d *directOrderer) quarantineTruncated(op journal.Operation) error {
	r := quarantine.Request{From: d.log.LogStart(), To: d.log.End(), Removal: decodeRemoval(op.Reason), Scope: fmt.Sprint(op.Kind, op.Offset, op.Base)}
	if !d.removesWholeLog(op) {
		r.From, r.InPlace = op.Offset, true
	}
	// Only markers may be dropped without quarantine, whatever the reason claims.
	if r.Removal.Reason == messages.RemovalStopMarkers && onlyMarkersFrom(d.log, r.From) {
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

// quarantineDeleted quarantines what the leader judged to be removed early by a RaiseLogStart.
// Removals of the same hour share an entry: some applications delete records all the time.
func (d *directOrderer) quarantineDeleted(op journal.Operation) error {
	r := quarantine.Request{Removal: messages.Removal{Reason: messages.RemovalSourceDeleted}}
	if op.Reason != "" {
		r = quarantine.Request{From: op.Base, To: op.Offset, Removal: decodeRemoval(op.Reason), Scope: fmt.Sprint("hour ", op.End/time.Hour.Milliseconds())}
	}
	return d.quarantineRange(r)
}

// quarantineMissedLocked quarantines what a repair is about to remove below the offset to. The
// operations that the replica missed are gone from the journal, so it judges for itself.
func (s *replicatedOrderer) quarantineMissedLocked(peer journal.State, to int64) error {
	d := &s.local
	if d.quarantine == nil || d.failed != nil || d.state.Sequence == 0 {
		return nil
	}
	r := quarantine.Request{From: d.log.LogStart(), To: to, Scope: fmt.Sprint("repair ", d.state.Sequence, peer.TruncatedAt > d.state.Sequence)}
	switch {
	case peer.TruncatedAt > d.state.Sequence:
		r.Removal = messages.Removal{Reason: messages.RemovalReplicaRepair, Detail: "the whole log of a replica that was copied again after a truncation"}
	case d.state.Mode != messages.ModeWritable || peer.Mode != messages.ModeWritable:
		current, replaced := d.quarantine.Policies(d.tp.Topic)
		r.To = min(to, peer.LogStart)
		r.From = d.quarantine.firstKept(d.log, r.To, peer.LogEnd, append(replaced, current))
		r.Removal = messages.Removal{Reason: messages.RemovalReplicaRepair, Detail: "the log start advanced while this replica was behind"}
	default:
		return nil
	}
	d.incomplete = true
	defer func() { d.incomplete = false }()
	return d.quarantineRange(r)
}

// firstKept returns the first offset below to that one of the policies would keep, or to.
func (q *nodeQuarantine) firstKept(log persistence.Log, to, sourceEnd int64, policies []quarantine.Policy) int64 {
	first := to
	for _, p := range policies {
		offset, err := p.FirstKept(log, to, sourceEnd, q.clock.Now())
		if err != nil { // when in doubt, keep everything
			offset = log.LogStart()
		}
		first = min(first, offset)
	}
	return first
}

// quarantineUncompacted quarantines the log below to before the cleaner rewrites it, if the
// source switched the topic to compaction recently.
func (r *Replica) quarantineUncompacted(to int64) error {
	if r.quarantine == nil {
		return nil
	}
	current, replaced := r.quarantine.Policies(r.tp.Topic)
	replaced = slices.DeleteFunc(replaced, func(p quarantine.Policy) bool { return p.Compacts })
	if !current.Compacts || len(replaced) == 0 {
		return nil
	}
	return r.whileUnchanged(func(d *directOrderer) error {
		return d.quarantineRange(quarantine.Request{
			From: r.quarantine.firstKept(r.log, to, messages.NoOffset, replaced), To: to, Scope: "compaction",
			Removal: messages.Removal{Reason: messages.RemovalSourceDeleted, Detail: "the source enabled compaction; these are the records before it"},
		})
	})
}

// whileUnchanged calls f while no operation is applied to the log. It returns errBehind
// if the log does not match the journal's state.
func (r *Replica) whileUnchanged(f func(*directOrderer) error) error {
	d, ok := r.order.(*directOrderer)
	if ok {
		r.mu.Lock()
		defer r.mu.Unlock()
	} else {
		s := r.order.(*replicatedOrderer)
		s.mu.Lock()
		defer s.mu.Unlock()
		d, ok = &s.local, s.status == inSync && s.origin != originSingleNode
	}
	if !ok || d.failed != nil || r.closed.Load() {
		return errBehind
	}
	return f(d)
}

// updateQuarantine applies an image to the quarantine, before any replica acts on it.
func (rs *Replicas) updateQuarantine(img *metadata.Image, topics map[string]struct{}) {
	if rs.quarantine == nil {
		return
	}
	node := rs.nodeConfig(img)
	v := config.BrokerValues(node, nil)
	rs.quarantine.SetLimits(quarantine.Limits{RetentionMillis: v.Int64(config.QuarantineRetentionMs), DeletedBytesMax: v.Int64(config.QuarantineMaxBytes)})
	for name := range topics {
		t := img.Topic(name)
		if t == nil || t.Desired != messages.DesiredActive && t.Desired != messages.DesiredPaused {
			continue
		}
		// Until the source's settings arrive, a topic that existed before its start has its own.
		// They count as replaced afterwards, so that a failback cannot expire its history.
		if s := rs.settings(t, node); !s.pending || t.Configs[config.MirrorStartPrincipal] != "" {
			p := quarantine.Policy{RetentionMillis: -1, RetentionBytes: -1, Compacts: s.compacts}
			if s.deletes {
				p.RetentionMillis, p.RetentionBytes = max(s.retentionMillis, -1), max(s.retentionBytes, -1)
			}
			rs.quarantine.ObservePolicy(name, t.Key(0), p)
		}
	}
	err := rs.quarantine.DropDeletedTopics(func(key messages.PartitionKey) bool {
		t := img.TopicByID(key.TopicID)
		return key.CreatedAt <= img.Offset() && (t == nil || t.CreatedAt != key.CreatedAt)
	})
	if err = errors.Join(err, rs.quarantine.SavePolicies()); err != nil {
		rs.log.Warn("updating the quarantine failed", zap.Error(err))
	}
}

// sweepQuarantine maintains the quarantine until ctx ends.
func (rs *Replicas) sweepQuarantine(ctx context.Context) {
	for rs.opts.Clock.Sleep(ctx, sweepInterval) == nil {
		err := errors.Join(rs.quarantine.Sweep(), rs.quarantine.SavePolicies())
		for key := range rs.quarantine.Undecided() {
			if r, _, _ := rs.lookup(key); r != nil {
				if failed := r.whileUnchanged(func(d *directOrderer) error { return d.quarantineRange(quarantine.Request{}) }); !errors.Is(failed, errBehind) {
					err = errors.Join(err, failed)
				}
			}
		}
		if err != nil {
			rs.log.Warn("quarantine maintenance failed", zap.Error(err))
		}
	}
}
