package controller

import (
	"cmp"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// Partition leaders are balanced at two levels. Balancing within each topic spreads a busy topic
// over all nodes. Balancing across topics (see loadClass) spreads many small topics. The counts use
// each partition's preferred leader (its first replica), because any other replica leads only
// temporarily.

// leaderLoads counts the partitions of which each node is the preferred leader, per topic and per
// group of topics (see loadClass).
type leaderLoads struct {
	class map[string]map[messages.NodeID]int
	topic map[messages.TopicID]map[messages.NodeID]int
	// total counts the partitions of each loadClass: one internal topic, or all user topics.
	total map[string]int
}

// loadClass returns the name of the group of topics over which the given topic's leaders are
// balanced. Each internal topic forms its own group, because its leaders are coordinators. All user
// topics form one group, named "".
func loadClass(topic string) string {
	if messages.IsInternalTopic(topic) {
		return topic
	}
	return ""
}

func countLeaderLoads(img *metadata.Image) *leaderLoads {
	l := &leaderLoads{
		class: map[string]map[messages.NodeID]int{},
		topic: map[messages.TopicID]map[messages.NodeID]int{},
		total: map[string]int{},
	}
	for _, t := range img.Topics() {
		for _, p := range t.Partitions {
			l.add(loadClass(t.Name), t.ID, p.Replicas[0], 1)
		}
	}
	return l
}

func (l *leaderLoads) add(class string, id messages.TopicID, node messages.NodeID, n int) {
	if l.class[class] == nil {
		l.class[class] = map[messages.NodeID]int{}
	}
	if l.topic[id] == nil {
		l.topic[id] = map[messages.NodeID]int{}
	}
	l.class[class][node] += n
	l.topic[id][node] += n
	l.total[class] += n
}

// compareNodes orders nodes by how many of the topic's partitions they lead, and then by how many
// they lead in all topics of the same loadClass.
func (l *leaderLoads) compareNodes(class string, id messages.TopicID, a, b messages.NodeID) int {
	return cmp.Or(cmp.Compare(l.topic[id][a], l.topic[id][b]), cmp.Compare(l.class[class][a], l.class[class][b]))
}

// imbalancePercent is how far a node may exceed its fair share of partition leaderships before
// some are moved away. It equals the default of Kafka's leader.imbalance.per.broker.percentage.
const imbalancePercent = 10

// rebalance returns a record that makes another healthy replica the partition's leader and
// preferred leader, if the current leader's node leads too many partitions. Otherwise it returns
// nil.
//
// Repeated calls cannot move leaders back and forth. Every move either improves the balance within
// the topic, or improves the balance across topics without making the topic's balance worse.
func (pl *placement) rebalance(t *metadata.Topic, n int32, part metadata.Partition) *wire.PartitionChangeRecord {
	if pl.loads == nil || pl.rebalancesLeft <= 0 || part.Leader != part.Replicas[0] {
		return nil
	}
	class := loadClass(t.Name)
	from := part.Leader
	to := messages.NoNode
	topic := pl.loads.topic[t.ID]
	all := pl.loads.class[class]
	tooMany := all[from]*len(pl.live)*100 > pl.loads.total[class]*(100+imbalancePercent)
	for _, node := range part.Replicas[1:] {
		if !pl.live[node] || pl.lagging[node] || pl.behind[node][t.Key(n)] {
			continue
		}
		evensTopic := topic[from]-topic[node] >= 2
		evensClass := tooMany && topic[from] > topic[node] && all[from]-all[node] >= 2
		if !evensTopic && !evensClass {
			continue
		}
		if to == messages.NoNode || pl.loads.compareNodes(class, t.ID, node, to) < 0 {
			to = node
		}
	}
	if to == messages.NoNode {
		return nil
	}
	pl.rebalancesLeft--
	pl.loads.add(class, t.ID, from, -1)
	pl.loads.add(class, t.ID, to, 1)
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = t.ID
	r.PartitionID = n
	r.Leader = int32(to)
	r.Replicas = []int32{int32(to)}
	for _, node := range part.Replicas {
		if node != to {
			r.Replicas = append(r.Replicas, int32(node))
		}
	}
	return r
}

// canRebalance reports whether all registered nodes are live and caught up, and there are at least
// two. Leaders are rebalanced only then, so that a brief outage does not change preferred leaders.
func (pl *placement) canRebalance() bool {
	for node := range pl.registered {
		if !pl.live[node] || pl.lagging[node] {
			return false
		}
	}
	return len(pl.live) > 1
}
