package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

const (
	// damagePoll is the interval between checks for logs that have been marked as damaged.
	damagePoll = 200 * time.Millisecond
	// damageRetryMax limits the backoff between repair attempts. It is long because an attempt may
	// read a whole log from each peer.
	damageRetryMax = 30 * time.Second
)

// RepairDamage restores damaged segments from other replicas until ctx is cancelled.
//
// A damaged replica keeps applying the journal and serving its intact batches. Replicas that are
// damaged in different places can therefore repair each other, and damage that nobody can repair
// blocks neither writes nor a failover.
func (rep *Replicator) RepairDamage(ctx context.Context, logs *persistence.Manager, peers *PeerClient) {
	var workers sync.WaitGroup
	defer workers.Wait()
	var active sync.Map
	slots := make(chan struct{}, repairWorkers)
	for clock.Tick(ctx, rep.clock, damagePoll) == nil {
		for _, tp := range logs.Damaged() {
			r, data := rep.attachedReplicas()
			if tp.Topic != messages.ClusterMetadataTopic && data != nil {
				r, _ = data.Get(tp)
			}
			if r == nil || r.tp != tp {
				continue
			}
			o := rep.replica(r.key)
			if o == nil {
				continue
			}
			if _, running := active.LoadOrStore(o, nil); !running {
				workers.Go(func() {
					defer active.Delete(o)
					damageRepair{rep, o, logs, peers}.run(ctx, slots)
				})
			}
		}
	}
}

// damageRepair is the repair of one damaged replica.
type damageRepair struct {
	rep     *Replicator
	replica *replicatedOrderer
	logs    *persistence.Manager
	peers   *PeerClient
}

func (d damageRepair) run(ctx context.Context, slots chan struct{}) {
	for wait := d.rep.opts.RepairRetry; !d.replica.isClosed(); wait = min(2*wait, damageRetryMax) {
		slots <- struct{}{}
		err := d.attempt(ctx, wait == d.rep.opts.RepairRetry)
		<-slots
		if err == nil || ctx.Err() != nil {
			return
		}
		d.rep.log.Error("repairing a damaged log failed; will retry", zap.Stringer("replica", d.replica.local.tp),
			zap.Duration("backoff", wait), zap.Error(err))
		if d.rep.clock.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// attempt tries once to repair the log, in place if possible and otherwise by copying a peer's
// entire log. If yield is set, the replica leaves the ISR while a peer is supplying batches, so
// that the peer can lead. The caller sets yield only on the first attempt, because irreparable
// damage would otherwise move the leadership on every retry.
func (d damageRepair) attempt(ctx context.Context, yield bool) error {
	o := d.replica
	key := d.replica.local.key
	tp := d.replica.local.tp
	if o.isCopying() {
		return nil
	}
	defer d.rep.yielding.Delete(key)
	err := d.logs.Repair(tp, func(offset int64) ([]byte, error) {
		p, err := d.peers.Copy(ctx, key, offset, o.shard().Applied())
		if err == nil && yield {
			d.rep.yielding.Store(key, nil)
		}
		return p.batches, err
	})
	switch {
	case errors.Is(err, persistence.ErrDifferentBatches):
		return d.copyWholeLog(ctx)
	case err != nil || o.isBehind():
		return err
	default:
		return d.logs.DiscardPreserved(tp)
	}
}

// copyWholeLog schedules the replacement of the whole log with a peer's, after verifying that all
// of the peer's log is readable. Replacing only the damaged part could bring deleted keys back,
// because the replicas may have been compacted differently.
func (d damageRepair) copyWholeLog(ctx context.Context) error {
	o := d.replica
	err := ErrNoReplica
	for _, node := range d.peers.holders(o.local.key) {
		peer := NewPeerClient(d.peers.link, func(messages.PartitionKey) []messages.NodeID {
			return []messages.NodeID{node}
		}, d.peers.live)
		if failed := o.readWholeLog(ctx, peer); failed != nil {
			err = errors.Join(err, failed)
			continue
		}
		if err := d.logs.Preserve(o.local.tp); err != nil {
			return err
		}
		d.rep.log.Warn("damaged log cannot be repaired in place; copying all of it from a peer",
			zap.Stringer("replica", o.local.tp), zap.Int32("peer", int32(node)))
		return o.update(func() error {
			o.intactPeer = peer
			o.catchUp.Replace(o.shard().Applied())
			return nil
		})
	}
	return err
}

// readWholeLog verifies that a peer's log is readable up to the local log end. It fetches the
// batches, checks their CRCs and discards them.
func (o *replicatedOrderer) readWholeLog(ctx context.Context, peer copier) error {
	for offset, end := int64(0), o.local.log.End(); offset < end; {
		p, err := peer.Copy(ctx, o.local.key, offset, o.shard().Applied())
		if err != nil {
			return err
		}
		next := p.state.LogStart
		verify := func(h batch.Header, b []byte) error {
			next = h.LastOffset() + 1
			return batch.CheckCRC(b)
		}
		if err := eachBatch(p.batches, verify); err != nil && len(p.batches) > 0 {
			// Only a non-empty response can be corrupt. A request below the peer's log
			// start legitimately returns no batches.
			return err
		}
		if end = min(end, p.state.LogEnd); next <= offset && offset < end {
			return fmt.Errorf("node %d returned no data at offset %d", p.from, offset)
		}
		offset = next
	}
	return nil
}

// isCopying reports whether the replica is catching up from a peer's log.
func (o *replicatedOrderer) isCopying() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.catchUp.NeedsPeer()
}
