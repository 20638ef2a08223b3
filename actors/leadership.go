package actors

import (
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
)

// Leadership is the part of a replica that reports whether this node is actually the partition's
// leader. The metadata only says which node should lead. That node may not have finished taking
// over, may already have been replaced, or may be cut off from the cluster.
type Leadership interface {
	// LeadershipVersion is incremented whenever this node gains or loses leadership. The version
	// is odd while this node is the leader.
	LeadershipVersion() uint64
	// Watch calls f after every change of the replica's state, until cancel is called.
	Watch(f func()) (cancel func())
}

// Leading returns the replica's LeadershipVersion and whether this node is the partition's leader.
func Leading(r Leadership) (term uint64, leads bool) {
	term = r.LeadershipVersion()
	return term, term&1 == 1
}

// WatchLeadership sends message to the calling actor whenever this node gains or loses
// leadership of a replica. Spurious notifications are possible.
func WatchLeadership(c actor.Context, r Leadership, message any) (cancel func()) {
	root := c.ActorSystem().Root
	self := c.Self()
	var notified atomic.Uint64
	notified.Store(r.LeadershipVersion())
	return r.Watch(func() {
		if term := r.LeadershipVersion(); notified.Swap(term) != term {
			root.Send(self, message)
		}
	})
}
