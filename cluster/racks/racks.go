// Package racks decides which nodes hold the replicas of a partition or a journal stream. It
// spreads replicas over racks first and over nodes second. [Layout] chooses nodes for the replicas
// of one partition, and [Plan] moves the replicas of many. The package is deterministic and does no
// I/O.
package racks

import (
	"cmp"
	"slices"

	"kagami/messages"
)

// Layout describes the nodes of a cluster.
type Layout struct {
	// Racks has the rack of each node. Nodes without a rack count as one rack.
	Racks map[messages.NodeID]string
	// Eligible lists the nodes that may receive replicas. If several are equally good, the one
	// listed first is chosen.
	Eligible []messages.NodeID
}

// rackMates counts the replicas that are in the same rack as node. It ignores the replica on the
// node given as except.
func (l Layout) rackMates(replicas []messages.NodeID, node, except messages.NodeID) (count int) {
	for _, r := range replicas {
		if r != except && l.Racks[r] == l.Racks[node] {
			count++
		}
	}
	return count
}

// rackGain is positive if moving a replica improves the spread over racks, and negative if it
// worsens it.
func (l Layout) rackGain(replicas []messages.NodeID, from, to messages.NodeID) int {
	return l.rackMates(replicas, from, from) - l.rackMates(replicas, to, from)
}

// Fill adds eligible nodes to a copy of replicas until it has factor nodes or none are left, and
// returns the copy. Each added node is from a rack with the fewest replicas so far.
func (l Layout) Fill(replicas []messages.NodeID, factor int) []messages.NodeID {
	out := slices.Clone(replicas)
	for len(out) < factor {
		free := messages.NodesExcept(l.Eligible, out)
		if len(free) == 0 {
			break
		}
		out = append(out, slices.MinFunc(free, func(a, b messages.NodeID) int {
			return cmp.Compare(l.rackMates(out, a, messages.NoNode), l.rackMates(out, b, messages.NoNode))
		}))
	}
	return out
}

// Set lists the nodes that hold the replicas of one partition or stream.
type Set struct {
	// Topic names the topic that the set belongs to. Among equally good moves, a plan prefers the
	// one that spreads the topic's replicas most evenly over the nodes.
	Topic    string
	Replicas []messages.NodeID
}

// Plan computes new replica assignments for several partitions or streams, one move at a time. A
// move replaces one node in a replica list and keeps the order of the list.
type Plan struct {
	// Sets holds the result of the moves so far, in the order given to NewPlan.
	Sets []Set

	layout    Layout
	load      map[messages.NodeID]int
	topicLoad map[string]map[messages.NodeID]int
}

// NewPlan returns a plan without any moves. It copies sets.
func NewPlan(layout Layout, sets ...Set) *Plan {
	p := &Plan{layout: layout, load: map[messages.NodeID]int{}, topicLoad: map[string]map[messages.NodeID]int{}}
	for _, s := range sets {
		p.Sets = append(p.Sets, Set{Topic: s.Topic, Replicas: slices.Clone(s.Replicas)})
		if p.topicLoad[s.Topic] == nil {
			p.topicLoad[s.Topic] = map[messages.NodeID]int{}
		}
		for _, node := range s.Replicas {
			p.load[node]++
			p.topicLoad[s.Topic][node]++
		}
	}
	return p
}

// move replaces the replica on node from with one on node to. Its scores say how much it improves
// the balance of racks, of all replicas per node, and of the topic's replicas per node.
type move struct {
	set                         Set
	from, to                    messages.NodeID
	rackGain, loadGap, topicGap int
}

func (p *Plan) rate(s Set, from, to messages.NodeID) move {
	topic := p.topicLoad[s.Topic]
	return move{
		s, from, to, p.layout.rackGain(s.Replicas, from, to), p.load[from] - p.load[to], topic[from] - topic[to],
	}
}

func (m move) betterThan(o move) bool {
	return cmp.Or(cmp.Compare(m.rackGain, o.rackGain), cmp.Compare(m.loadGap, o.loadGap),
		cmp.Compare(m.topicGap, o.topicGap)) > 0
}

func (p *Plan) apply(m move) {
	m.set.Replicas[slices.Index(m.set.Replicas, m.from)] = m.to
	for _, load := range []map[messages.NodeID]int{p.load, p.topicLoad[m.set.Topic]} {
		load[m.from]--
		load[m.to]++
	}
}

// bestMove returns the best way to move one of the given replicas of s to an eligible node. Among
// equally good moves it prefers to move a later replica, so that the first one, the preferred
// leader, stays.
func (p *Plan) bestMove(s Set, replicas ...messages.NodeID) (best move, ok bool) {
	for _, to := range messages.NodesExcept(p.layout.Eligible, s.Replicas) {
		for _, from := range slices.Backward(replicas) {
			if m := p.rate(s, from, to); !ok || m.betterThan(best) {
				best = m
				ok = true
			}
		}
	}
	return best, ok
}

// Evacuate moves all replicas off a node. A set that already includes every eligible node is left
// unchanged.
func (p *Plan) Evacuate(node messages.NodeID) {
	for _, s := range p.Sets {
		if !slices.Contains(s.Replicas, node) {
			continue
		}
		if m, ok := p.bestMove(s, node); ok {
			p.apply(m)
		}
	}
}

// Spread moves replicas until every set is spread over the racks as evenly as possible.
func (p *Plan) Spread() {
	for _, s := range p.Sets {
		for m, ok := p.bestMove(s, s.Replicas...); ok && m.rackGain > 0; m, ok = p.bestMove(s, s.Replicas...) {
			p.apply(m)
		}
	}
}

// Balance evens out the number of replicas on the eligible nodes as far as the racks allow.
func (p *Plan) Balance() {
	for more := true; more; {
		more = p.BalanceOnce()
	}
}

// BalanceOnce makes one move that evens out the number of replicas per node. It prefers the node
// with the fewest replicas as the target, and the node with the most as the origin. It returns
// false if no move improves the balance without worsening the spread over racks.
func (p *Plan) BalanceOnce() bool {
	nodes := slices.Clone(p.layout.Eligible)
	slices.SortStableFunc(nodes, func(a, b messages.NodeID) int { return cmp.Compare(p.load[a], p.load[b]) })
	for _, to := range nodes {
		for _, from := range slices.Backward(nodes) {
			if p.load[from]-p.load[to] >= 2 && p.moveBetween(from, to) {
				return true
			}
		}
	}
	return false
}

func (p *Plan) moveBetween(from, to messages.NodeID) (ok bool) {
	var best move
	for _, s := range p.Sets {
		if !slices.Contains(s.Replicas, from) || slices.Contains(s.Replicas, to) {
			continue
		}
		if m := p.rate(s, from, to); m.rackGain >= 0 && (!ok || m.betterThan(best)) {
			best = m
			ok = true
		}
	}
	if ok {
		p.apply(best)
	}
	return ok
}
