package controller

import (
	"cmp"
	"fmt"
	"slices"

	"kagami/cluster/racks"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// replicaAssigner chooses and checks the replicas of the partitions that one command creates. It writes no records.
type replicaAssigner struct {
	img      *metadata.Image
	live     []messages.NodeID
	settings func() config.Values

	// Partitions in the cluster and in this command, without internal topics; counted on first use.
	partitions int
	nodes      *racks.Layout // built on first use
	// Leader counts per node, including partitions that this command creates; built on first use.
	loads *leaderLoads
	// followers has the result of followerCounts for the topic that was placed last.
	followers map[string]map[messages.NodeID]int
}

// assignReplicas returns the replicas of every partition of a new topic.
func (ra *replicaAssigner) assignReplicas(t messages.NewTopic) ([][]messages.NodeID, error) {
	if len(t.Assignment) > 0 {
		return ra.assignManually(t)
	}
	count := t.Partitions
	factor := int(t.ReplicationFactor)
	if count == -1 {
		count = int32(ra.settings().Int(config.NumPartitions))
	}
	if count < 1 || count > partitionsMax {
		return nil, fmt.Errorf("%w: %d, want 1 to %d, or -1 for the default",
			messages.ErrInvalidPartitions, t.Partitions, partitionsMax)
	}
	if factor == -1 {
		factor = ra.fitToCluster(ra.settings().Int(config.DefaultReplicationFactor))
	}
	if err := ra.checkReplicationFactor(factor); err != nil {
		return nil, err
	}
	if err := ra.reservePartitions(t.Name, int(count)); err != nil {
		return nil, err
	}
	out := make([][]messages.NodeID, count)
	for n := range out {
		out[n] = ra.chooseReplicas(t.Name, t.ID, int32(n), factor)
	}
	return out, nil
}

// fitToCluster caps a replication factor at the number of nodes that can be assigned a replica,
// including those that are down.
func (ra *replicaAssigner) fitToCluster(factor int) int {
	return min(factor, max(1, len(ra.layout().Eligible)+len(ra.downNodes())))
}

func (ra *replicaAssigner) checkReplicationFactor(factor int) error {
	switch {
	case factor < 1:
		return fmt.Errorf("%w: %d, want at least 1, or -1 for the default", messages.ErrInvalidReplication, factor)
	case len(ra.layout().Eligible) == 0:
		return fmt.Errorf("%w: no node is live and not cordoned", messages.ErrInvalidReplication)
	case factor > ra.fitToCluster(factor):
		return fmt.Errorf("%w: %s wanted, but the cluster has %s not cordoned",
			messages.ErrInvalidReplication, plural.Count(factor, "replica"),
			plural.Phrase(ra.fitToCluster(factor), "node that is", "nodes that are"))
	}
	return nil
}

func (ra *replicaAssigner) assignManually(t messages.NewTopic) ([][]messages.NodeID, error) {
	if t.Partitions != -1 || t.ReplicationFactor != -1 {
		return nil, fmt.Errorf("%w: with an assignment, partitions and replication factor must be -1",
			messages.ErrInvalidRequest)
	}
	if err := ra.reservePartitions(t.Name, len(t.Assignment)); err != nil {
		return nil, err
	}
	out := make([][]messages.NodeID, len(t.Assignment))
	for n := range out {
		replicas, ok := t.Assignment[int32(n)]
		if !ok {
			return nil, fmt.Errorf("%w: partitions must be numbered consecutively from 0, but %d is missing",
				messages.ErrInvalidAssignment, n)
		}
		if len(replicas) != len(t.Assignment[0]) {
			return nil, fmt.Errorf("%w: partition %d has %s, partition 0 has %d",
				messages.ErrInvalidAssignment, n, plural.Count(len(replicas), "replica"), len(t.Assignment[0]))
		}
		for _, id := range replicas {
			// KIP-1279 has its own error for a topic with a given ID and an inactive replica.
			if !t.ID.IsZero() && ra.img.Node(id) != nil && !slices.Contains(ra.live, id) {
				return nil, fmt.Errorf("%w: node %d is not live, and a topic with a given id needs all of its replicas",
					messages.ErrInvalidReplication, id)
			}
		}
		if err := ra.checkReplicas(n, replicas); err != nil {
			return nil, err
		}
		out[n] = replicas
	}
	return out, nil
}

func (ra *replicaAssigner) checkReplicas(partition int, replicas []messages.NodeID) error {
	if len(replicas) == 0 {
		return fmt.Errorf("%w: partition %d has no replicas", messages.ErrInvalidAssignment, partition)
	}
	for i, n := range replicas {
		switch {
		case slices.Contains(replicas[:i], n):
			return fmt.Errorf("%w: partition %d names node %d twice", messages.ErrInvalidAssignment, partition, n)
		case ra.img.Cordoned(n):
			return cordonedError(n)
		case !slices.Contains(ra.live, n):
			return fmt.Errorf("%w: node %d of partition %d is not live", messages.ErrInvalidAssignment, n, partition)
		}
	}
	return nil
}

// reservePartitions counts n new partitions of a topic against the cluster's limit. Call it before
// doing any work per partition. The partitions stay counted for the rest of the command even if the
// topic is rejected later, so that the limit also bounds the command's work.
func (ra *replicaAssigner) reservePartitions(topic string, n int) error {
	if messages.IsInternalTopic(topic) {
		return nil
	}
	if ra.partitions == 0 {
		for _, t := range ra.img.Topics() {
			if !messages.IsInternalTopic(t.Name) {
				ra.partitions += len(t.Partitions)
			}
		}
	}
	if limit := ra.settings().Int(config.PartitionsMax); ra.partitions+n > limit {
		return fmt.Errorf("%w: %s for topic %s would exceed the cluster's limit of %d, of which %d are used: "+
			"delete topics or raise %s",
			messages.ErrPolicyViolation, plural.Count(n, "more partition"), topic, limit, ra.partitions,
			config.PartitionsMax)
	}
	ra.partitions += n
	return nil
}

// chooseReplicas chooses the replicas of a new partition, taking into account the partitions that
// this command has already placed. The least loaded node becomes the preferred leader. The followers are
// spread over the racks, and then go to the nodes with the fewest followers of the topic. Rendezvous hashing
// breaks ties. As in Kafka, nodes that are down become followers if too few are live, so that an outage
// does not lower the replication factor.
func (ra *replicaAssigner) chooseReplicas(topic string, id messages.TopicID, n int32, replicas int) []messages.NodeID {
	if ra.loads == nil {
		ra.loads = countLeaderLoads(ra.img)
	}
	class := loadClass(topic)
	layout := rankedFor(ra.layout(), id, n)
	leader := slices.MinFunc(layout.Eligible, func(a, b messages.NodeID) int {
		return ra.loads.compareNodes(class, id, a, b)
	})
	ra.loads.add(class, id, leader, 1)
	followers := ra.followerCounts(topic)
	ranked := slices.Clone(layout.Eligible)
	slices.SortStableFunc(layout.Eligible, func(a, b messages.NodeID) int {
		return cmp.Compare(followers[a], followers[b])
	})
	// The hash orders the chosen followers, so that they share the partitions of a leader that fails.
	followersAndLeader := layout.Fill([]messages.NodeID{leader}, replicas)
	layout.Eligible = slices.DeleteFunc(ranked, func(node messages.NodeID) bool {
		return !slices.Contains(followersAndLeader, node)
	})
	chosen := layout.Fill([]messages.NodeID{leader}, replicas)
	if len(chosen) < replicas {
		layout.Eligible = ra.downNodes()
		chosen = rankedFor(layout, id, n).Fill(chosen, replicas)
	}
	for _, node := range chosen[1:] {
		followers[node]++
	}
	return chosen
}

// followerCounts returns the number of a topic's followers on each node. The caller adds those that it places.
func (ra *replicaAssigner) followerCounts(topic string) map[messages.NodeID]int {
	if ra.followers[topic] != nil {
		return ra.followers[topic]
	}
	counts := map[messages.NodeID]int{}
	if t := ra.img.Topic(topic); t != nil {
		for _, part := range t.Partitions {
			for _, node := range part.Replicas[1:] {
				counts[node]++
			}
		}
	}
	ra.followers = map[string]map[messages.NodeID]int{topic: counts} // a command places one topic after another
	return counts
}

func (ra *replicaAssigner) layout() racks.Layout {
	if ra.nodes == nil {
		ra.nodes = new(layoutOf(ra.img, ra.live))
	}
	return *ra.nodes
}

// downNodes returns the registered nodes that are neither live nor cordoned.
func (ra *replicaAssigner) downNodes() (down []messages.NodeID) {
	for _, n := range ra.img.Nodes() {
		if !slices.Contains(ra.live, n.ID) && !ra.img.Cordoned(n.ID) {
			down = append(down, n.ID)
		}
	}
	return down
}
