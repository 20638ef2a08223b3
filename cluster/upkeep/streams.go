package upkeep

import (
	"context"
	"slices"
	"time"

	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/cluster/replica"
	"kagami/messages"
)

// A node with a new rack setting waits at most placementWait at startup for the journal's streams to
// be spread over the racks, and checks every placementPoll.
const (
	placementWait = 20 * time.Second
	placementPoll = 500 * time.Millisecond
)

// PeersView returns the cluster state from which the controller chooses the nodes that
// replicate the journal's JetStream streams.
func (k *Keeper) PeersView() shard.PeersView {
	img := k.Image()
	v := shard.PeersView{
		IsController: img.Controller() == k.Members.Self(),
		Racks:        img.Racks(),
		Live:         k.Members.Active(),
		Removed:      img.UnregisteredNodes(),
	}
	for _, node := range img.Nodes() {
		if img.Cordoned(node.ID) {
			v.Cordoned = append(v.Cordoned, node.ID)
		}
	}
	v.Resting = len(k.Resting()) > 0
	v.Settled = !v.Resting && !slices.ContainsFunc(v.Live, func(id messages.NodeID) bool {
		b, _, _ := k.Members.LastHeartbeat(id)
		return b.CatchingUp || len(replica.DecodeBehind(b.Extension)) > 0 ||
			journal.LayoutOf(b.Shards) != k.Journal.Layout()
	})
	return v
}

// AwaitPlacement waits until the journal's streams are spread over the racks, so that a new
// cluster tolerates the loss of a rack as soon as it serves clients. The streams are not spread
// initially, because JetStream creates them before any node's rack is known. After
// placementWait, the node logs a warning and starts anyway.
func (k *Keeper) AwaitPlacement(ctx context.Context) {
	ctx, cancel := context.WithTimeoutCause(ctx, placementWait, messages.ErrTimedOut)
	defer cancel()
	for v := k.PeersView(); !v.Complete() || !k.Journal.StreamsPlaced(ctx, v); v = k.PeersView() {
		if k.Clock.Sleep(ctx, placementPoll) != nil {
			k.Log.Warn("the journal's replicas are not yet spread over the racks; " +
				"they will move once all nodes are live")
			return
		}
	}
}

// Use reports how many of the journal's streams still depend on this node, and the minimum
// number of nodes that the journal needs.
func (k *Keeper) Use(ctx context.Context) (use messages.JournalUse) {
	use.NodesMin = k.Replicas
	for _, s := range k.Journal.States(ctx) {
		if !s.Healthy() || slices.Contains(s.Following, k.Members.Self()) {
			use.Streams++
		}
	}
	return use
}
