package rebalance

import (
	"fmt"
	"maps"
	"slices"

	"kagami/cluster/racks"
	"kagami/internal/plural"
	"kagami/messages"
)

// move is a partition with its planned replicas.
type move struct {
	partition
	from []messages.NodeID
}

// plan returns the moves that drain a node, or that balance the cluster if draining is NoNode. Each
// internal topic is balanced separately, so that its many small partitions do not hide an imbalance
// of user topics.
func (s *snapshot) plan(draining messages.NodeID) ([]move, error) {
	live := s.nodes()
	layout := racks.Layout{
		Racks:    s.racks,
		Eligible: messages.NodesExcept(live, append([]messages.NodeID{draining}, s.cordoned...)),
	}
	if draining != messages.NoNode && !slices.Contains(live, draining) {
		return nil, fmt.Errorf("node %d is not among the live nodes %v: start it, or unregister it if it is lost",
			draining, live)
	}
	if need := max(s.journal.NodesMin, 1); len(layout.Eligible) < need {
		return nil, fmt.Errorf("the journal needs %d nodes, but only %v would remain: add a node first",
			need, layout.Eligible)
	}
	if err := s.checkReplicasLive(); err != nil {
		return nil, err
	}
	classes := map[string][]partition{}
	for _, p := range s.partitions {
		class := ""
		if messages.IsInternalTopic(p.Topic) {
			class = p.Topic
		}
		classes[class] = append(classes[class], p)
	}
	var moves []move
	for _, class := range slices.Sorted(maps.Keys(classes)) {
		for i, target := range planClass(layout, classes[class], draining) {
			p := classes[class][i]
			if slices.Contains(target.Replicas, draining) {
				return nil, fmt.Errorf("%s has %s, but only the nodes %v would remain: "+
					"add a node, or lower the replication factor",
					p.TopicPartition, plural.Count(len(p.replicas), "replica"), layout.Eligible)
			}
			m := move{p, p.replicas}
			m.replicas = target.Replicas
			m.adding = messages.NodesExcept(target.Replicas, m.from)
			if len(m.adding) > 0 {
				moves = append(moves, m)
			}
		}
	}
	return moves, nil
}

func planClass(layout racks.Layout, partitions []partition, draining messages.NodeID) []racks.Set {
	sets := make([]racks.Set, len(partitions))
	for i, p := range partitions {
		sets[i] = racks.Set{Topic: p.Topic, Replicas: p.replicas}
	}
	plan := racks.NewPlan(layout, sets...)
	if draining != messages.NoNode {
		plan.Evacuate(draining)
	} else {
		plan.Spread()
		plan.Balance()
	}
	return plan.Sets
}

// checkReplicasLive returns an error if any replica's node is down, because a reassignment of that
// replica's partition could not finish.
func (s *snapshot) checkReplicasLive() error {
	live := s.nodes()
	for _, p := range s.partitions {
		if down := messages.NodesExcept(p.replicas, live); len(down) > 0 {
			return fmt.Errorf("node %d has a replica of %s and is down: start it, or unregister it if it is lost",
				down[0], p.TopicPartition)
		}
	}
	return nil
}
