package shard

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/cluster/journal/stream"
	"kagami/cluster/racks"
	"kagami/internal/clock"
	"kagami/messages"
)

// PeersView describes the cluster's nodes, for deciding where the replicas of the journal streams
// should be placed.
type PeersView struct {
	IsController bool                       // true if this node is the controller; other nodes do not rebalance
	Racks        map[messages.NodeID]string // the rack of every registered node
	Live         []messages.NodeID          // nodes that are alive and not shutting down
	Cordoned     []messages.NodeID          // nodes that must give up their stream replicas
	Removed      []messages.NodeID          // nodes that were removed from the cluster
	// Resting is true while some live node must not be given roles. The load is then left uneven.
	Resting bool
	// Settled is true if every live node reads the same shards as this one, and has no replica that is out
	// of sync. A split then delays none of them.
	Settled bool
}

// streamMove moves a replica of a shard's stream or, if from is NoNode, its leadership.
type streamMove struct {
	shard    int32
	from, to messages.NodeID
}

// planStreams returns the next changes to the placement of the streams. Moves that empty cordoned
// nodes come first, and then moves that spread replicas over racks. placed is true if no move of
// either kind is needed and all streams are healthy. In that case moves has at most one element,
// which evens out the number of replicas per node, or else the number of leaders.
func planStreams(v PeersView, streams map[int32]journal.StreamState) (moves []streamMove, placed bool) {
	var shards []int32
	var sets []racks.Set
	leads := map[messages.NodeID]int{}
	for _, shard := range slices.Sorted(maps.Keys(streams)) {
		if s := streams[shard]; s.Healthy() {
			shards = append(shards, shard)
			sets = append(sets, racks.Set{Replicas: s.Following})
			leads[s.Leader]++
		}
	}
	layout := racks.Layout{Racks: v.Racks, Eligible: messages.NodesExcept(v.Live, v.Cordoned)}
	plan := racks.NewPlan(layout, sets...)
	planned := func() (out []streamMove) {
		// Return at most one move per stream, because a JetStream request can replace only one
		// replica.
		for i, s := range plan.Sets {
			if from := messages.NodesExcept(sets[i].Replicas, s.Replicas); len(from) > 0 {
				out = append(out, streamMove{shards[i], from[0], s.Replicas[slices.Index(sets[i].Replicas, from[0])]})
			}
		}
		return out
	}
	for _, node := range v.Cordoned {
		plan.Evacuate(node)
	}
	if moves = planned(); moves == nil {
		plan.Spread()
		moves = planned()
	}
	if moves != nil || len(shards) < len(streams) {
		return moves, false
	}
	if len(shards) > 2 && shards[0] == journal.MetadataShard {
		// The metadata stream has little traffic. Counting it could leave two data shards on one node.
		shards = shards[1:]
		sets = sets[1:]
		plan = racks.NewPlan(layout, sets...)
	}
	if plan.BalanceOnce() {
		return planned(), true
	}
	for _, shard := range shards {
		for _, to := range streams[shard].Following {
			if leads[streams[shard].Leader]-leads[to] >= 2 {
				return []streamMove{{shard, messages.NoNode, to}}, true
			}
		}
	}
	return nil, true
}

// placementPoll is how often BalanceStreams checks whether stream replicas must move to other racks
// or off cordoned nodes.
const placementPoll = 500 * time.Millisecond

// BalanceStreams keeps the streams' replicas spread over the racks and off cordoned nodes until ctx
// is cancelled. It adds shards as the cluster grows. Once per interval, it also makes one move
// towards an even load. It does nothing with external NATS.
func (set *Set) BalanceStreams(ctx context.Context, interval time.Duration, view func() PeersView) {
	if set.opts.Streams == nil || !set.opts.Streams.Server().Embedded() {
		return
	}
	last := set.clock.Now()
	placedFor := ""
	for clock.Tick(ctx, set.clock, placementPoll) == nil {
		v := view()
		due := set.clock.Now().Sub(last) >= interval
		if !v.IsController || (!due && placedFor == fmt.Sprint(v)) {
			continue
		}
		placed, err := set.balanceOnce(ctx, v, due && !v.Resting)
		placedFor = ""
		if placed {
			placedFor = fmt.Sprint(v)
		}
		if due {
			last = set.clock.Now()
		}
		if due && err != nil && ctx.Err() == nil {
			set.log.Warn("rebalancing journal streams failed; will retry", zap.Error(err))
		}
	}
}

// balanceOnce performs one step of stream placement. If a node that was removed from the cluster
// still has a JetStream server, it removes that server. Otherwise it starts the moves that
// planStreams returns, but skips a move that only evens out the load unless evenLoad is set. If the
// cluster has outgrown its shards, it adds one.
// placed is true if all streams are healthy, spread over the racks and off cordoned nodes.
func (set *Set) balanceOnce(ctx context.Context, v PeersView, evenLoad bool) (placed bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, trimTimeout, messages.ErrTimedOut)
	defer cancel()
	server := set.opts.Streams.Server()
	// Find the NATS servers of nodes that were removed from the cluster. Skip any that is
	// connected, because its node may be rejoining and not have sent a heartbeat yet.
	gone, err := server.JournalServers(messages.NodesExcept(v.Removed, slices.Concat(v.Live, server.Connected())))
	if err != nil {
		return false, err
	}
	if len(gone) > 0 {
		// Without a leader, JetStream would continue with the stream's remaining members, whatever they lack.
		for _, s := range set.States(ctx) {
			if s.Err != nil || len(messages.NodesExcept(s.Following, gone)) <= s.Replicas/2 {
				return false, errors.Join(fmt.Errorf("keep node %d in the journal until shard %s has a "+
					"quorum without it", gone[0], s.Name), s.Err)
			}
		}
		set.log.Info("removing the JetStream server of a removed node", zap.Int32("removed_node", int32(gone[0])))
		return false, server.RemoveServer(ctx, gone[0])
	}
	if !v.Complete() {
		return false, nil
	}
	states := set.streamStates(ctx)
	next := set.Layout().Next()
	// The stream of a new shard is created empty, and is spread over the racks before it gets partitions.
	growing := next < journal.ShardsFor(len(messages.NodesExcept(v.Live, v.Cordoned))) && v.Settled &&
		!set.halted.Load()
	if growing {
		states[next], err = set.prepareStream(ctx, next) // after an error, the other streams can still be moved
	}
	moves, placed := planStreams(v, states)
	switch {
	case placed && growing:
		return false, set.Split(ctx, next)
	case placed && !evenLoad:
		return true, nil
	}
	for _, m := range moves {
		err = errors.Join(err, set.startMove(ctx, m))
	}
	return placed, err
}

// prepareStream creates the stream of a future shard if it does not exist, and returns its state.
func (set *Set) prepareStream(ctx context.Context, id int32) (journal.StreamState, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, trimTimeout/2, messages.ErrTimedOut)
	defer cancel()
	st, err := set.opts.OpenStream(ctx, id)
	if err != nil {
		return journal.StreamState{}, err
	}
	return st.State(ctx)
}

// Complete reports whether every live node is registered and every registered node is live or
// cordoned. Streams are moved only if this is true, so that an outage or an unknown rack does not
// affect placement.
func (v PeersView) Complete() bool {
	registered := slices.Collect(maps.Keys(v.Racks))
	return len(messages.NodesExcept(v.Live, registered)) == 0 &&
		len(messages.NodesExcept(registered, slices.Concat(v.Live, v.Cordoned))) == 0
}

// StreamsPlaced reports whether all streams are healthy, spread over the racks and off cordoned nodes.
func (set *Set) StreamsPlaced(ctx context.Context, v PeersView) bool {
	_, placed := planStreams(v, set.streamStates(ctx))
	return placed
}

// streamStates returns the state of each shard's stream. A state that could not be read is the zero
// value.
func (set *Set) streamStates(ctx context.Context) map[int32]journal.StreamState {
	states := map[int32]journal.StreamState{}
	for _, s := range set.States(ctx) {
		states[s.id] = s.StreamState
	}
	return states
}

func (set *Set) startMove(ctx context.Context, m streamMove) error {
	st, err := set.opts.Streams.Lookup(ctx, journal.ShardName(m.shard))
	if err != nil {
		return err
	}
	if m.from == messages.NoNode {
		set.log.Info("moving leadership of a journal stream", zap.Int32("shard", m.shard),
			zap.Int32("new_leader", int32(m.to)))
		return st.StepDown(ctx, m.to)
	}
	set.log.Info("moving a journal stream replica to another node", zap.Int32("shard", m.shard),
		zap.Int32("from_node", int32(m.from)), zap.Int32("to_node", int32(m.to)))
	return st.Move(ctx, m.from, m.to)
}

// This package finds the optional stream methods in these interfaces by type assertion. This check
// makes the build fail if a method is renamed, which would otherwise silently disable the feature.
var _ interface {
	resigner
	scalable
	expandable
} = (*stream.Stream)(nil)
