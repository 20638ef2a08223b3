package replica

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"kagami/cluster/journal"
	"kagami/messages"
)

// leadership tracks whether this process leads a partition. Readers need no lock.
type leadership struct {
	pubMu    sync.Mutex    // serializes writes to the fields below and to Replica.published
	claimed  atomic.Bool   // set when this process claims leadership, cleared when it resigns
	resigned atomic.Uint64 // number of resignations
	changes  atomic.Uint64 // counts gains and losses of leadership, so it is odd while leading
}

func (l *leadership) leading() bool { return l.changes.Load()&1 == 1 }

func (l *leadership) setLeadingLocked(leads bool) {
	if leads != l.leading() {
		l.changes.Add(1)
	}
}

// claimant implements reconcile.Replica.
type claimant struct{ *Replica }

func (r claimant) Ready() bool { return r.order.ready() }

func (r claimant) Leads(epoch int32, writable bool) bool {
	s := r.State()
	fitsMode := !writable || s.Mode == messages.ModeWritable
	return r.Replica.Leads() && s.LeaderEpoch == epoch && fitsMode
}

func (r claimant) Lead(ctx context.Context, epoch int32, writable bool) error {
	if !r.order.connected() {
		return fmt.Errorf("the journal is unreachable: %w", messages.ErrNotLeader)
	}
	r.claimMu.Lock()
	defer r.claimMu.Unlock()
	var err error
	if !r.Leads(epoch, false) {
		err = r.Claim(ctx, epoch)
	}
	if err == nil && writable && r.State().Mode != messages.ModeWritable {
		if _, err = r.SetMode(ctx, messages.ModeWritable); err != nil {
			err = fmt.Errorf("allow writes after the mirror was deleted: %w", err)
		}
	}
	if r.closed.Load() {
		return nil // the metadata is outdated
	}
	return err
}

// Leads reports whether this node is the partition's leader and can reach the journal.
func (r *Replica) Leads() bool { return r.leading() && r.order.connected() }

// Readable reports whether consumers may read this replica even if it is a follower: the replica is
// in sync, and this node is receiving the journal. The method waits for a change of the log that is
// in progress. If the result is true, State reflects every truncation that began before the call.
func (r *Replica) Readable() bool {
	return r.InSync() && r.order.connected() && r.order.State().Generation == r.State().Generation
}

// LeadershipVersion returns a counter that increases whenever this node gains or loses leadership,
// and is odd while the node leads. If two calls return the same odd value, no other node has led in
// between. Callbacks registered with Watch are called when it changes. The method does not block.
func (l *leadership) LeadershipVersion() uint64 { return l.changes.Load() }

// Claim makes this node the leader at the given epoch and invalidates all operations that were proposed
// earlier. Claiming the current epoch again needs no disk write. Claim returns
// messages.ErrFencedLeaderEpoch for a lower epoch, and messages.ErrNotLeader if the node resigns
// during the call.
func (r *Replica) Claim(ctx context.Context, epoch int32) error {
	before := r.resigned.Load()
	r.lock()
	_, err := r.proposeLocked(ctx, journal.Operation{Kind: journal.OpClaim, Epoch: epoch, Node: r.node})
	if err == nil && !r.completeClaim(before) {
		err = fmt.Errorf("claim %s: leadership has moved to another node: %w", r.tp, messages.ErrNotLeader)
	}
	r.mu.Unlock()
	r.notifyWatchers()
	return err
}

// resign ends this node's leadership of the partition. A concurrent call of Claim fails, and resign
// does not wait for it.
func (r *Replica) resign() {
	r.pubMu.Lock()
	r.resigned.Add(1)
	r.claimed.Store(false)
	r.setLeadingLocked(false)
	r.pubMu.Unlock()
	r.order.abort(fmt.Errorf("%s is led by another node: %w", r.tp, messages.ErrNotLeader))
	r.notifyWatchers()
}

// completeClaim marks this node as the leader, unless the node resigned while the claim was in
// flight. The argument is the value of r.resigned from when the claim started.
func (r *Replica) completeClaim(resigned uint64) bool {
	r.pubMu.Lock()
	ok := r.resigned.Load() == resigned
	if ok {
		r.claimed.Store(true)
	}
	r.pubMu.Unlock()
	if ok {
		r.publishState()
	}
	return ok
}
