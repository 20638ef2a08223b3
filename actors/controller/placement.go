package controller

import (
	"cmp"
	"encoding/binary"
	"slices"

	"kagami/cluster/racks"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// partitionPlanner changes the leaders, replicas and leader epochs of existing partitions.
type partitionPlanner struct {
	*draft
	live     []messages.NodeID
	settings func() config.Values
}

// placement holds the state of one PlaceLeaders command: the health of the nodes and how many more
// changes the command may make.
type placement struct {
	layout     racks.Layout
	live       map[messages.NodeID]bool
	behind     map[messages.NodeID]map[messages.PartitionKey]bool
	lagging    map[messages.NodeID]bool
	full       []messages.NodeID
	unfit      []messages.NodeID
	registered map[messages.NodeID]bool // nodes that are registered in the metadata; nil means all
	loads      *leaderLoads             // leader counts per node; nil if rebalancing is not possible (see canRebalance)
	// rebalancesLeft is how many more partitions this command may take from healthy leaders in
	// order to balance the load.
	rebalancesLeft int
	changesLeft    int // how many more partitions this command may change
}

// PlacementDue reports whether cmd would move any partition leader or replica. The node id and
// static settings are those of the controller.
func PlacementDue(img *metadata.Image, cmd messages.PlaceLeaders, node messages.NodeID, static map[string]string) bool {
	cmd.Max = 1
	return len(decide(img, cmd, environment{node: node, live: cmd.Live, static: static}).records) > 0
}

// placeLeaders replaces failed leaders, moves leadership back to preferred leaders, adds missing
// replicas and evens out the number of leaders per node. It changes at most c.Max partitions.
func (p *partitionPlanner) placeLeaders(c messages.PlaceLeaders) {
	pl := placement{
		live:           make(map[messages.NodeID]bool, len(c.Live)),
		behind:         make(map[messages.NodeID]map[messages.PartitionKey]bool),
		lagging:        make(map[messages.NodeID]bool),
		full:           c.Full,
		unfit:          c.Unfit,
		rebalancesLeft: c.Back,
		changesLeft:    c.Max,
	}
	for _, n := range c.Live {
		pl.live[n] = true
	}
	pl.layout = layoutOf(p.img, c.Live)
	pl.registered = make(map[messages.NodeID]bool, len(p.img.Nodes()))
	for _, n := range p.img.Nodes() {
		pl.registered[n.ID] = true
	}
	for _, n := range c.Lagging {
		pl.lagging[n] = true
	}
	for n, keys := range c.Behind {
		pl.behind[n] = make(map[messages.PartitionKey]bool, len(keys))
		for _, k := range keys {
			pl.behind[n][k] = true
		}
	}
	if pl.canRebalance() {
		pl.loads = countLeaderLoads(p.img)
	}
	for _, t := range p.img.Topics() {
		factor := p.targetReplicationFactor(t, c.Alone)
		for n, part := range t.Partitions {
			if pl.changesLeft == 0 {
				break
			}
			if r := pl.nextPartitionChange(t, int32(n), part, factor); r != nil {
				pl.changesLeft--
				p.addRecords(r)
			}
		}
	}
	p.items = []messages.Item{{Count: int32(len(p.records))}}
}

// targetReplicationFactor returns the number of replicas that a topic should get as nodes join, or
// 0 to leave it unchanged. Internal topics and mirror topics get the configured factor. So do
// topics that were created while the cluster had a single node, that is, before the metadata offset
// singleNodeEnd.
func (p *partitionPlanner) targetReplicationFactor(t *metadata.Topic, singleNodeEnd int64) int {
	switch spec, internal := internalTopics[t.Name]; {
	case internal:
		return p.settings().Int(spec.replicasKey)
	case t.Mirror != "", t.CreatedAt < singleNodeEnd:
		return p.settings().Int(config.DefaultReplicationFactor)
	default:
		return 0
	}
}

// nextPartitionChange returns the next change for one partition, or nil if it needs none. In order
// of priority, it replaces a leader that is down, behind, unfit or out of disk space, moves leadership back
// to the preferred leader, or changes the replica list.
func (pl *placement) nextPartitionChange(
	t *metadata.Topic, n int32, part metadata.Partition, factor int,
) metadata.Record {
	key := t.Key(n)
	complete := func(node messages.NodeID) bool { return pl.live[node] && !pl.behind[node][key] }
	eligible := func(node messages.NodeID) bool { return complete(node) && !slices.Contains(pl.unfit, node) }
	if !eligible(part.Leader) {
		i := slices.IndexFunc(part.Replicas, func(node messages.NodeID) bool {
			return eligible(node) && !pl.lagging[node]
		})
		if i < 0 {
			i = slices.IndexFunc(part.Replicas, eligible)
		}
		if i < 0 && !complete(part.Leader) {
			i = slices.IndexFunc(part.Replicas, complete)
		}
		if i >= 0 {
			return leaderChangeRecord(t.ID, n, part.Replicas[i])
		}
		if !complete(part.Leader) {
			return nil // no other replica can lead, so wait for the old leader
		}
	}
	if slices.Contains(pl.full, part.Leader) {
		others := slices.DeleteFunc(slices.Clone(part.Replicas), func(node messages.NodeID) bool {
			return !eligible(node) || slices.Contains(pl.full, node)
		})
		if 2*len(others) > len(part.Established()) {
			i := slices.IndexFunc(others, func(node messages.NodeID) bool { return !pl.lagging[node] })
			return leaderChangeRecord(t.ID, n, others[max(0, i)])
		}
	}
	preferred := part.Replicas[0]
	canTakeOver := preferred != part.Leader && eligible(preferred) && !pl.lagging[preferred]
	if canTakeOver && pl.rebalancesLeft > 0 {
		pl.rebalancesLeft--
		return leaderChangeRecord(t.ID, n, preferred)
	}
	if r := pl.nextReplicaChange(t, n, part, factor); r != nil {
		return r
	}
	return nil
}

// nextReplicaChange returns the next change to the replica list of a partition whose leader is
// healthy, or nil. In order of priority, it replaces replicas on unregistered nodes, adds missing
// replicas, spreads an internal topic over the racks, or picks a less loaded preferred leader.
func (pl *placement) nextReplicaChange(
	t *metadata.Topic, n int32, part metadata.Partition, factor int,
) *wire.PartitionChangeRecord {
	removed := func(node messages.NodeID) bool { return pl.registered != nil && !pl.registered[node] && !pl.live[node] }
	if intended := part.Intended(); slices.ContainsFunc(intended, removed) {
		// Replace the replicas on unregistered nodes. Such a node never returns with its data, so the
		// change need not wait for it.
		replaced := rankedFor(pl.layout, t.ID, n).Fill(slices.DeleteFunc(slices.Clone(intended), removed),
			len(intended))
		switch {
		case len(replaced) == 0:
			return nil
		case part.Target != nil:
			return startReassignment(t.ID, n, part, replaced)
		}
		return replicaChangeRecord(t.ID, n, replaced)
	}
	if part.Manual || part.Moving() {
		return nil
	}
	if len(part.Replicas) < min(factor, len(pl.layout.Eligible)) {
		return replicaChangeRecord(t.ID, n, rankedFor(pl.layout, t.ID, n).Fill(part.Replicas, factor))
	}
	if messages.IsInternalTopic(t.Name) && pl.loads != nil {
		// Spread the replicas over the racks. An internal topic is created on first use, possibly
		// before every rack has a node.
		spread := racks.NewPlan(rankedFor(pl.layout, t.ID, n), racks.Set{Replicas: part.Replicas})
		spread.Spread()
		if target := spread.Sets[0].Replicas; !slices.Equal(target, part.Replicas) {
			return startReassignment(t.ID, n, part, target)
		}
	}
	return pl.rebalance(t, n, part)
}

func replicaChangeRecord(id messages.TopicID, n int32, replicas []messages.NodeID) *wire.PartitionChangeRecord {
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = id
	r.PartitionID = n
	for _, node := range replicas {
		r.Replicas = append(r.Replicas, int32(node))
	}
	r.Isr = r.Replicas
	return r
}

// rankNodes orders the live nodes for a partition by rendezvous hashing, highest score first. Adding or
// removing a node does not change the relative order of the others.
func rankNodes(id messages.TopicID, partition int32, live []messages.NodeID) []messages.NodeID {
	return slices.SortedFunc(slices.Values(live), func(a, b messages.NodeID) int {
		byScore := cmp.Compare(rendezvousScore(id, partition, b), rendezvousScore(id, partition, a))
		return cmp.Or(byScore, cmp.Compare(a, b))
	})
}

func rendezvousScore(id messages.TopicID, partition int32, node messages.NodeID) uint64 {
	h := mix64(binary.BigEndian.Uint64(id[:8]))
	h = mix64(h ^ binary.BigEndian.Uint64(id[8:]))
	return mix64(h ^ uint64(uint32(partition))<<32 ^ uint64(uint32(node)))
}

// mix64 is the splitmix64 finalizer, in which every input bit affects every output bit.
func mix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
