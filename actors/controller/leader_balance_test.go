package controller

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

// countPreferredLeaders counts preferred leaderships per node for one topic, or for all user topics
// if topic is empty.
func (f *fixture) countPreferredLeaders(topic string) map[messages.NodeID]int {
	out := map[messages.NodeID]int{}
	for _, t := range f.img.Topics() {
		for _, p := range t.Partitions {
			if (topic == "" && !messages.IsInternalTopic(t.Name)) || t.Name == topic {
				out[p.Replicas[0]]++
			}
		}
	}
	return out
}

// placeUntilStable repeats a placement command until it changes nothing, and returns the number of
// leader moves. It fails the test if one run moves more leaders than the command allows.
func (f *fixture) placeUntilStable(t *testing.T, cmd messages.PlaceLeaders) (moved int) {
	t.Helper()
	for step := 0; PlacementDue(f.img, cmd, 1, f.env.static); step++ {
		require.Less(t, step, 10_000, "placement does not terminate")
		before := f.img
		f.mustRun(cmd)
		changed := 0
		for _, topic := range f.img.Topics() {
			for i, p := range topic.Partitions {
				if p.Leader != before.TopicByID(topic.ID).Partitions[i].Leader {
					changed++
				}
			}
		}
		require.LessOrEqual(t, changed, cmd.Back)
		moved += changed
	}
	return moved
}

// Leaders of new partitions are spread evenly, both for one large topic and for many small ones.
func TestNewLeadersAreSpread(t *testing.T) {
	for _, factor := range []int16{1, 2, 3} {
		w := newFixture(t, 1, 2, 3)
		w.mustRun(messages.CreateTopics{
			Topics: []messages.NewTopic{{Name: "large", Partitions: 60, ReplicationFactor: factor}},
		})
		require.Equal(t, map[messages.NodeID]int{1: 20, 2: 20, 3: 20}, w.countPreferredLeaders("large"))
		var small []messages.NewTopic
		for i := range 30 {
			small = append(small, messages.NewTopic{
				Name: fmt.Sprint("small-", i), Partitions: 1, ReplicationFactor: factor,
			})
		}
		w.mustRun(messages.CreateTopics{Topics: small[:10]})
		w.mustRun(messages.CreateTopics{Topics: small[10:]})
		require.Equal(t, map[messages.NodeID]int{1: 30, 2: 30, 3: 30}, w.countPreferredLeaders(""))
		w.mustRun(messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "small-3", Count: 7}}})
		for node, n := range w.countPreferredLeaders("small-3") {
			require.Contains(t, []int{2, 3}, n, "node %d", node)
		}
		require.False(t, PlacementDue(w.img, messages.PlaceLeaders{Live: w.env.live, Back: 10}, 1, nil))
	}
}

// When a single-node cluster is expanded, its topics get the configured replication factor. Once
// the new replicas have caught up, leaders are rebalanced in small steps.
func TestLeadersAreRebalancedAfterClusterExpansion(t *testing.T) {
	w := newFixture(t, 1)
	w.env.static = map[string]string{config.DefaultReplicationFactor: "3", config.OffsetsTopicRF: "3"}
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: messages.ConsumerOffsetsTopic}}})
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 60, ReplicationFactor: 1}}})
	for i := range 12 {
		w.mustRun(messages.CreateTopics{
			Topics: []messages.NewTopic{{Name: fmt.Sprint("small-", i), Partitions: 1, ReplicationFactor: 1}},
		})
	}
	singleNodeEnd := w.img.Offset() + 1
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "later", Partitions: 3, ReplicationFactor: 1}}})
	for _, n := range []messages.NodeID{2, 3} {
		w.mustRun(messages.RegisterNode{Node: messages.Node{
			ID: n, Endpoints: []messages.Endpoint{{
				Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "h", Port: 9094,
			}},
		}})
	}
	w.env.live = []messages.NodeID{1, 2, 3}
	cmd := messages.PlaceLeaders{
		Live: w.env.live, Lagging: []messages.NodeID{2, 3}, Alone: singleNodeEnd, Back: 7, Max: 1000,
	}
	require.Zero(t, w.placeUntilStable(t, cmd), "the new nodes are still lagging")
	behind := map[messages.NodeID][]messages.PartitionKey{}
	for _, topic := range w.img.Topics() {
		for i, p := range topic.Partitions {
			require.Equal(t, messages.NodeID(1), p.Leader)
			if topic.Name == "later" {
				require.Len(t, p.Replicas, 1, "a topic created after the expansion must keep its replication factor")
				continue
			}
			require.Len(t, p.Replicas, 3)
			for _, n := range []messages.NodeID{2, 3} {
				behind[n] = append(behind[n], topic.Key(int32(i)))
			}
		}
	}
	cmd.Lagging = nil
	cmd.Behind = behind
	require.Zero(t, w.placeUntilStable(t, cmd), "the new replicas are still incomplete")
	cmd.Behind = nil
	require.Positive(t, w.placeUntilStable(t, cmd))
	require.Equal(t, map[messages.NodeID]int{1: 20, 2: 20, 3: 20}, w.countPreferredLeaders("t"))
	for node, n := range w.countPreferredLeaders("") {
		require.InDelta(t, 25, n, 2.5, "node %d", node)
	}
	for node, n := range w.countPreferredLeaders(messages.ConsumerOffsetsTopic) {
		require.InDelta(t, 16.5, n, 1, "node %d", node)
	}
}

// During an outage only the failed node's leaderships move. They move back once that node has
// returned and caught up.
func TestNoRebalancingWhileANodeIsDown(t *testing.T) {
	w := newFixture(t, 1, 2, 3)
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 60, ReplicationFactor: 3}}})
	before := slices.Clone(w.img.Topic("t").Partitions)
	away := messages.PlaceLeaders{Live: []messages.NodeID{1, 2}, Back: 60, Max: 1000}
	require.Equal(t, 20, w.placeUntilStable(t, away))
	back := messages.PlaceLeaders{Live: []messages.NodeID{1, 2, 3}, Lagging: []messages.NodeID{3}, Back: 60, Max: 1000}
	require.Zero(t, w.placeUntilStable(t, back))
	back.Lagging = nil
	require.Equal(t, 20, w.placeUntilStable(t, back))
	for i, p := range w.img.Topic("t").Partitions {
		require.Equal(t, before[i].Leader, p.Leader)
		require.Equal(t, before[i].Replicas, p.Replicas)
	}
}

// From any initial assignment, rebalancing terminates, makes no topic less balanced and leaves the
// preferred replicas as leaders.
func TestRebalancingTerminates(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		w := newFixture(t, 1, 2, 3, 4)
		for i := range 1 + random.IntN(12) {
			assignment := map[int32][]messages.NodeID{}
			factor := 1 + random.IntN(4)
			first := random.IntN(4)
			for p := range int32(1 + random.IntN(9)) {
				all := []messages.NodeID{1, 2, 3, 4}
				random.Shuffle(4, func(a, b int) { all[a], all[b] = all[b], all[a] })
				if random.IntN(2) == 0 { // skew the leaders towards one node
					at := slices.Index(all, messages.NodeID(first+1))
					all[0], all[at] = all[at], all[0]
				}
				assignment[p] = all[:factor]
			}
			w.mustRun(messages.CreateTopics{
				Topics: []messages.NewTopic{{
					Name: fmt.Sprint("t", i), Partitions: -1, ReplicationFactor: -1, Assignment: assignment,
				}},
			})
		}
		worst := map[string]int{}
		for _, topic := range w.img.Topics() {
			for _, n := range w.countPreferredLeaders(topic.Name) {
				worst[topic.Name] = max(worst[topic.Name], n)
			}
		}
		w.placeUntilStable(t, messages.PlaceLeaders{Live: []messages.NodeID{1, 2, 3, 4}, Back: 3, Max: 1000})
		for _, topic := range w.img.Topics() {
			for node, n := range w.countPreferredLeaders(topic.Name) {
				require.LessOrEqual(t, n, worst[topic.Name], "%s on node %d", topic.Name, node)
			}
			for _, p := range topic.Partitions {
				require.Equal(t, p.Replicas[0], p.Leader)
			}
		}
	}
}

// A node's share of a busy topic's writes is its share of the topic's replicas.
func TestNewFollowersAreSpread(t *testing.T) {
	w := newFixture(t, 1, 2, 3, 4, 5, 6)
	for i := range 20 {
		name := fmt.Sprint("topic-", i)
		w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: name, Partitions: 7, ReplicationFactor: 3}}})
		w.mustRun(messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: name, Count: 24}}})
		replicas := map[messages.NodeID]int{}
		for _, p := range w.img.Topic(name).Partitions {
			for _, node := range p.Replicas {
				replicas[node]++
			}
		}
		for node, n := range replicas {
			require.InDelta(t, 12, n, 1, "replicas of %s on node %d", name, node)
		}
	}
}

func TestFollowersShareThePartitionsOfAFailedLeader(t *testing.T) {
	w := newFixture(t, 1, 2, 3)
	w.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{Name: "earlier", Partitions: 1, ReplicationFactor: 3}},
	})
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 3000, ReplicationFactor: 3}}})
	successors := map[[2]messages.NodeID]int{}
	for _, p := range w.img.Topic("t").Partitions {
		successors[[2]messages.NodeID(p.Replicas)]++
	}
	for pair, n := range successors {
		require.InDelta(t, 500, n, 120, "leader and first follower %v", pair)
	}
}

func TestManualAssignmentKeepsItsOrder(t *testing.T) {
	f := newFixture(t, 1, 2, 3)
	order := []messages.NodeID{3, 1, 2}
	f.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{
			Name: "t", Partitions: -1, ReplicationFactor: -1,
			Assignment: map[int32][]messages.NodeID{0: order, 1: order, 2: order},
		}},
	})
	f.mustRun(messages.CreatePartitions{
		Topics: []messages.PartitionCount{{Topic: "t", Count: 5, Assignment: [][]messages.NodeID{order, order}}},
	})
	require.Zero(t, f.placeUntilStable(t, messages.PlaceLeaders{Live: []messages.NodeID{1, 2, 3}, Max: 10, Back: 10}))
	require.Equal(t, map[messages.NodeID]int{3: 5}, f.countPreferredLeaders("t"))
}
