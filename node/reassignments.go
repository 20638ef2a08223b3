package node

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal/shard"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// confirmWait is how long a node waits for its replicas to catch up when the controller asks
	// which of them are in sync.
	confirmWait = time.Second
	// journalPlacementWait bounds how long a node with a new rack setting waits at startup for the
	// journal's streams to be spread over the racks.
	journalPlacementWait = 20 * time.Second
)

// serveReassignments starts responding to the controller's in-sync checks, and advances
// reassignments while this node is the controller. It runs late in startup, because once this node
// reports a replica as in sync, the controller may make that replica the leader.
func (n *Node) serveReassignments(ctx context.Context) error {
	if n.journal == nil {
		return nil
	}
	stop, err := n.bus.Serve(n.bus.NodeInSync(n.cfg.NodeID), func(ctx context.Context, payload []byte) []byte {
		var req replica.SyncRequest
		if json.Unmarshal(payload, &req) != nil {
			return nil
		}
		ctx, cancel := context.WithTimeoutCause(ctx, confirmWait, messages.ErrTimedOut)
		defer cancel()
		response, _ := json.Marshal(n.journal.ConfirmInSync(ctx, req)) // on error the response is empty, so no replica counts as in sync
		return response
	})
	if err != nil {
		return err
	}
	n.onStop(stop)
	n.runInBackground(ctx, func(ctx context.Context) {
		var idle *metadata.Image // the last image in which no partition was moving
		for n.clock.Sleep(ctx, reconcileInterval) == nil {
			if img := n.store.Image(); img != idle && img.Controller() == n.cfg.NodeID && !n.advanceReassignments(ctx, img) {
				idle = img
			}
		}
	})
	return nil
}

// advanceReassignments takes a reassignment to its next step once all of its target replicas
// confirm that they are in sync. It reports whether any reassignment is in progress.
func (n *Node) advanceReassignments(ctx context.Context, img *metadata.Image) bool {
	checks := map[messages.NodeID][]replica.SyncCheck{}
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			if !p.Moving() {
				continue
			}
			for _, id := range p.Intended() {
				checks[id] = append(checks[id], n.journal.NewSyncCheck(t.Key(int32(i)), p.LeaderEpoch))
			}
		}
	}
	live := n.activeNodes()
	responses := make([][]messages.PartitionKey, len(live))
	var requests sync.WaitGroup
	for i, id := range live {
		if checks[id] == nil {
			continue
		}
		requests.Go(func() {
			var err error
			if responses[i], err = n.requestConfirmation(ctx, id, replica.SyncRequest{MetadataOffset: img.Offset(), Checks: checks[id]}); err != nil {
				n.log.Debug("checking reassigned replicas failed; will retry", zap.Int32("peer", int32(id)), zap.Error(err))
			}
		})
	}
	requests.Wait()
	var cmd messages.AdvanceReassignments
	confirmations := map[messages.PartitionKey]int{}
	for _, key := range slices.Concat(responses...) {
		confirmations[key]++
		if p := img.TopicByID(key.TopicID).Partitions[key.Partition]; confirmations[key] == len(p.Intended()) && len(cmd.Confirmed) < placementChangesMax {
			cmd.Confirmed = append(cmd.Confirmed, messages.PartitionVersion{Key: key, PartitionEpoch: p.PartitionEpoch})
		}
	}
	if cmd.Confirmed != nil {
		if err := n.controller.Submit(ctx, n.requester("reassignment"), cmd).Err; err != nil && ctx.Err() == nil {
			n.log.Warn("advancing reassignments failed; will retry", zap.Error(err))
		}
	}
	return len(checks) > 0
}

func (n *Node) requestConfirmation(ctx context.Context, id messages.NodeID, req replica.SyncRequest) ([]messages.PartitionKey, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 3*confirmWait, messages.ErrTimedOut)
	defer cancel()
	payload, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	if payload, err = n.bus.Request(ctx, n.bus.NodeInSync(id), payload); err != nil {
		return nil, err
	}
	var confirmed []messages.PartitionKey
	if err := json.Unmarshal(payload, &confirmed); err != nil {
		return nil, err
	}
	return confirmed, nil
}

// journalPeersView returns the cluster state from which the controller chooses the nodes that
// replicate the journal's JetStream streams.
func (n *Node) journalPeersView() shard.PeersView {
	img := n.store.Image()
	v := shard.PeersView{IsController: img.Controller() == n.cfg.NodeID, Racks: img.Racks(), Live: n.activeNodes(), Removed: img.UnregisteredNodes()}
	for _, node := range img.Nodes() {
		if img.Cordoned(node.ID) {
			v.Cordoned = append(v.Cordoned, node.ID)
		}
	}
	return v
}

// awaitJournalPlacement waits until the journal's streams are spread over the racks, so that a new
// cluster tolerates the loss of a rack as soon as it serves clients. The streams are not spread
// initially, because JetStream creates them before any node's rack is known. After
// journalPlacementWait, the node logs a warning and starts anyway.
func (n *Node) awaitJournalPlacement(ctx context.Context) {
	if n.journal == nil || !n.natsServer.Embedded() {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, journalPlacementWait, messages.ErrTimedOut)
	defer cancel()
	for v := n.journalPeersView(); !v.Complete() || !n.journal.StreamsPlaced(ctx, v); v = n.journalPeersView() {
		if n.clock.Sleep(ctx, 2*reconcileInterval) != nil {
			n.log.Warn("the journal's replicas are not yet spread over the racks; they will move once all nodes are live")
			return
		}
	}
}

// journalUse reports how many of the journal's streams still depend on this node, and the minimum
// number of nodes that the journal needs.
func (n *Node) journalUse(ctx context.Context) (use messages.JournalUse) {
	if n.journal == nil || !n.natsServer.Embedded() {
		return use
	}
	use.NodesMin = n.journalReplicas()
	for _, s := range n.journal.States(ctx) {
		if !s.Healthy() || slices.Contains(s.Following, n.cfg.NodeID) {
			use.Streams++
		}
	}
	return use
}
