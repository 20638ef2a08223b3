package shard

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/messages"
)

// PeersView is the cluster state that BalanceStreams needs.
type PeersView struct {
	IsController bool // true if this node is the controller; other nodes do not rebalance
	Nodes,       // all registered nodes
	Live, // nodes that are alive and not shutting down
	Removed []messages.NodeID // nodes that were removed from the cluster
}

// rebalanceStep is one change to the placement of the journal's streams. Exactly one of its node
// fields is set, and the others are NoNode.
type rebalanceStep struct {
	remove messages.NodeID // remove this node's server from JetStream

	shard    int32
	evacuate messages.NodeID // move the shard's stream replica off this node
	lead     messages.NodeID // make this node the leader of the shard's stream
}

// nextRebalanceStep returns the next rebalancing step, if any. It first removes the dead servers of
// removed nodes. Then, only while all servers and stream replicas are healthy, it balances
// replicas and finally leaders.
func nextRebalanceStep(v PeersView, servers []messages.NodeID, streams map[int32]journal.StreamState) (rebalanceStep, bool) {
	none := rebalanceStep{remove: messages.NoNode, evacuate: messages.NoNode, lead: messages.NoNode}
	copies, leads := map[messages.NodeID]int{}, map[messages.NodeID]int{}
	for _, id := range servers {
		if slices.Contains(v.Removed, id) && !slices.Contains(v.Live, id) {
			none.remove = id
			return none, true
		}
		copies[id], leads[id] = 0, 0
	}
	for _, id := range servers {
		if !slices.Contains(v.Live, id) {
			return none, false
		}
	}
	for _, s := range streams {
		if s.Moving || s.Replicas == 0 || len(s.Current) < s.Replicas {
			return none, false
		}
		leads[s.Leader]++
		for _, id := range s.Current {
			copies[id]++
		}
	}
	for _, shard := range slices.Sorted(maps.Keys(streams)) {
		s := streams[shard]
		for _, from := range s.Current {
			for to := range copies {
				if from != s.Leader && !slices.Contains(s.Current, to) && copies[from]-copies[to] >= 2 {
					none.shard, none.evacuate = shard, from
					return none, true
				}
			}
		}
	}
	for _, shard := range slices.Sorted(maps.Keys(streams)) {
		for _, to := range streams[shard].Current {
			if leads[streams[shard].Leader]-leads[to] >= 2 {
				none.shard, none.lead = shard, to
				return none, true
			}
		}
	}
	return none, false
}

// BalanceStreams keeps the streams' replicas and leaders evenly spread over the nodes until ctx is
// cancelled. It does nothing with external NATS.
func (set *Set) BalanceStreams(ctx context.Context, every time.Duration, view func() PeersView) {
	if set.opts.Streams == nil || !set.opts.Streams.Server().Embedded() {
		return
	}
	for set.clock.Sleep(ctx, every) == nil {
		v := view()
		if !v.IsController {
			continue
		}
		if err := set.balanceOnce(ctx, v); err != nil && ctx.Err() == nil {
			set.log.Warn("rebalancing journal streams failed; will retry", zap.Error(err))
		}
	}
}

func (set *Set) balanceOnce(ctx context.Context, v PeersView) error {
	ctx, cancel := context.WithTimeoutCause(ctx, trimTimeout, messages.ErrTimedOut)
	defer cancel()
	// Do not remove a server that is connected: its node may be rejoining and not have sent a
	// heartbeat yet.
	connected := set.opts.Streams.Server().Connected()
	v.Removed = slices.DeleteFunc(slices.Clone(v.Removed), func(id messages.NodeID) bool { return slices.Contains(connected, id) })
	known := slices.Concat(v.Nodes, v.Live, v.Removed)
	slices.Sort(known)
	servers, err := set.opts.Streams.Server().JournalServers(slices.Compact(known))
	if err != nil {
		return err
	}
	states := map[int32]journal.StreamState{}
	for id, s := range set.shards {
		if states[id], err = s.stream.State(ctx); err != nil {
			if a, ok := nextRebalanceStep(v, servers, nil); ok {
				return set.applyRebalanceStep(ctx, a) // a removed node's server may be causing the error
			}
			return err
		}
	}
	if a, ok := nextRebalanceStep(v, servers, states); ok {
		return set.applyRebalanceStep(ctx, a)
	}
	return nil
}

func (set *Set) applyRebalanceStep(ctx context.Context, a rebalanceStep) error {
	switch {
	case a.remove != messages.NoNode:
		set.log.Info("removing the JetStream server of a removed node", zap.Int32("removed_node", int32(a.remove)))
		return set.opts.Streams.Server().RemoveServer(ctx, a.remove)
	case a.evacuate != messages.NoNode:
		st, ok := set.shards[a.shard].stream.(*stream.Stream)
		if !ok {
			return nil
		}
		set.log.Info("moving a journal stream replica to another node", zap.Int32("shard", a.shard), zap.Int32("from_node", int32(a.evacuate)))
		return st.Evacuate(ctx, a.evacuate)
	case a.lead != messages.NoNode:
		st, ok := set.shards[a.shard].stream.(*stream.Stream)
		if !ok {
			return nil
		}
		set.log.Info("moving leadership of a journal stream", zap.Int32("shard", a.shard), zap.Int32("new_leader", int32(a.lead)))
		return st.StepDown(ctx, a.lead)
	default:
		return nil
	}
}

// MaintainServer restarts the local JetStream if a full disk has stopped it. Call it periodically
// from one goroutine.
func (set *Set) MaintainServer() {
	if set.opts.Streams == nil {
		return
	}
	if done, err := set.opts.Streams.Server().RestartJetStream(); err != nil {
		set.log.Error("restarting JetStream failed; will retry", zap.Error(err))
	} else if done {
		set.log.Info("restarted JetStream after disk space became available")
	}
}

// These capabilities are found by type assertion, so a renamed method would silently disable them.
var _ interface {
	resigner
	scalable
	expandable
} = (*stream.Stream)(nil)
