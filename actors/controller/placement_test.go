package controller

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func partitionLedBy(leader messages.NodeID, replicas ...messages.NodeID) metadata.Partition {
	return metadata.Partition{Leader: leader, LeaderEpoch: 5, Replicas: replicas, ISR: replicas}
}

func partitionChange(leader messages.NodeID, replicas ...int32) *wire.PartitionChangeRecord {
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = messages.TopicID{7}
	r.PartitionID = 0
	if leader >= 0 {
		r.Leader = int32(leader)
	}
	if len(replicas) > 0 {
		r.Replicas = replicas
		r.Isr = replicas
	}
	return r
}

func TestPlacementChoosesLeaderAndReplicasByNodeHealth(t *testing.T) {
	topic := &metadata.Topic{ID: messages.TopicID{7}, Name: "t", CreatedAt: 3}
	grown := rankNodes(topic.ID, 0, []messages.NodeID{1, 2, 3})
	more := []int32{1}
	for _, n := range grown {
		if n != 1 {
			more = append(more, int32(n))
		}
	}
	for name, row := range map[string]struct {
		part   metadata.Partition
		live   []messages.NodeID
		behind []messages.NodeID
		lags   []messages.NodeID
		back   int
		factor int
		want   *wire.PartitionChangeRecord
	}{
		"nothing to do": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{1, 2, 3}, nil, nil, 1, 3, nil,
		},
		"dead leader: the next replica": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{2, 3}, nil, nil, 0, 3, partitionChange(2),
		},
		"dead leader: not the one that is behind": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{2, 3}, []messages.NodeID{2}, nil, 0, 3, partitionChange(3),
		},
		"dead leader, all others behind: it stays": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{2, 3}, []messages.NodeID{2, 3}, nil, 1, 3, nil,
		},
		"all dead: it stays": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{4}, nil, nil, 1, 3, nil,
		},
		"a live leader that is behind is replaced": {
			partitionLedBy(2, 1, 2, 3), []messages.NodeID{2, 3}, []messages.NodeID{2}, nil, 1, 3, partitionChange(3),
		},
		"a leader behind, the others too: it stays": {
			partitionLedBy(2, 1, 2, 3), []messages.NodeID{1, 2, 3}, []messages.NodeID{1, 2, 3}, nil, 1, 3, nil,
		},
		"the preferred one is back and lags": {
			partitionLedBy(2, 1, 2, 3), []messages.NodeID{1, 2, 3}, nil, []messages.NodeID{1}, 1, 3, nil,
		},
		"dead leader: one that lags comes last": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{2, 3}, nil, []messages.NodeID{2}, 0, 3, partitionChange(3),
		},
		"dead leader: better one that lags than none": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{2, 3}, []messages.NodeID{3}, []messages.NodeID{2}, 0, 3,
			partitionChange(2),
		},
		"a leader that lags stays": {
			partitionLedBy(1, 1, 2, 3), []messages.NodeID{1, 2, 3}, nil, []messages.NodeID{1}, 1, 3, nil,
		},
		"the preferred one is back": {
			partitionLedBy(2, 1, 2, 3), []messages.NodeID{1, 2, 3}, nil, nil, 1, 3, partitionChange(1),
		},
		"the preferred leader is back but behind": {
			partitionLedBy(2, 1, 2, 3), []messages.NodeID{1, 2, 3}, []messages.NodeID{1}, nil, 1, 3, nil,
		},
		"the preferred leader is back but the move limit is reached": {
			partitionLedBy(2, 1, 2, 3), []messages.NodeID{1, 2, 3}, nil, nil, 0, 3, nil,
		},
		"replicas are added as nodes join": {
			partitionLedBy(1, 1), []messages.NodeID{1, 2, 3}, nil, nil, 0, 3, partitionChange(-1, more...),
		},
		"no more replicas than nodes": {
			partitionLedBy(1, 1), []messages.NodeID{1}, nil, nil, 0, 3, nil,
		},
		"no more replicas than configured": {
			partitionLedBy(1, 1, 2), []messages.NodeID{1, 2, 3}, nil, nil, 0, 2, nil,
		},
		"a client's topic keeps its replication factor": {
			partitionLedBy(1, 1), []messages.NodeID{1, 2, 3}, nil, nil, 0, 0, nil,
		},
		"the sole replica's node is dead: no growth": {
			partitionLedBy(1, 1), []messages.NodeID{2, 3}, nil, nil, 1, 3, nil,
		},
		"a replica on a dead node still counts": {
			partitionLedBy(1, 1, 2, 4), []messages.NodeID{1, 2, 3}, nil, nil, 0, 3, nil,
		},
		"dead leader and the only follower is behind": {
			partitionLedBy(1, 1, 2), []messages.NodeID{2}, []messages.NodeID{2}, nil, 1, 2, nil,
		},
		"dead leader: the preferred replica takes over": {
			partitionLedBy(3, 1, 2, 3), []messages.NodeID{1, 2}, nil, nil, 0, 3, partitionChange(1),
		},
	} {
		t.Run(name, func(t *testing.T) {
			pl := placement{
				live: map[messages.NodeID]bool{}, behind: map[messages.NodeID]map[messages.PartitionKey]bool{},
				rebalancesLeft: row.back, changesLeft: 10,
			}
			pl.layout.Eligible = row.live
			pl.lagging = map[messages.NodeID]bool{}
			for _, n := range row.lags {
				pl.lagging[n] = true
			}
			for _, n := range row.live {
				pl.live[n] = true
			}
			for _, n := range row.behind {
				pl.behind[n] = map[messages.PartitionKey]bool{topic.Key(0): true}
			}
			var want metadata.Record
			if row.want != nil {
				want = row.want
			}
			if got := pl.nextPartitionChange(topic, 0, row.part, row.factor); !reflect.DeepEqual(got, want) {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		})
	}
}

// Leadership moves off a dead node, and back after the node returns, a limited number of partitions
// per command. Every move raises the leader epoch.
func TestLeadersMoveInBoundedSteps(t *testing.T) {
	w := newFixture(t, 1, 2, 3)
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 60, ReplicationFactor: 3}}})
	before := countLeaders(w.img)
	epochs := func() (out []int32) {
		for _, p := range w.img.Topic("t").Partitions {
			out = append(out, p.LeaderEpoch)
		}
		return out
	}
	at := epochs()
	dead := messages.PlaceLeaders{Live: []messages.NodeID{1, 2}, Back: 5, Max: 7}
	moved := 0
	for PlacementDue(w.img, dead, 1, nil) {
		n := int(w.mustRun(dead).Items[0].Count)
		if n > 7 {
			t.Fatalf("%d changes in one command", n)
		}
		if moved += n; moved > before[3] {
			t.Fatalf("%d moves for %d partitions", moved, before[3])
		}
	}
	if led := countLeaders(w.img); moved != before[3] || led[3] != 0 || led[1] <= before[1] || led[2] <= before[2] {
		t.Fatalf("%d moves, leaders %v were %v", moved, led, before)
	}
	raised := 0
	for i, e := range epochs() {
		if e > at[i] {
			raised++
		}
	}
	if raised != moved {
		t.Fatalf("%d epochs raised by %d moves", raised, moved)
	}
	back := messages.PlaceLeaders{Live: []messages.NodeID{1, 2, 3}, Back: 5, Max: 100}
	steps := 0
	for PlacementDue(w.img, back, 1, nil) {
		if n := w.mustRun(back).Items[0].Count; n > 5 {
			t.Fatalf("%d leaders went back at once", n)
		}
		steps++
	}
	if d := cmp.Diff(before, countLeaders(w.img)); d != "" || steps != (before[3]+4)/5 {
		t.Fatalf("%d steps: %s", steps, d)
	}
}

// Internal topics and mirror topics gain replicas as nodes join. A topic that a client created
// with one replica does not.
func TestReplicasAreAddedAsNodesJoin(t *testing.T) {
	w := newFixture(t, 1)
	w.env.static = map[string]string{config.DefaultReplicationFactor: "3"}
	w.mustRun(messages.CreateMirror{Name: "m", Configs: set("bootstrap.servers", "h:1")})
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: messages.ConsumerOffsetsTopic}}})
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "own", Partitions: 2, ReplicationFactor: 1}}})
	w.mustRun(messages.StartMirrorTopics{
		Mirror: "m", Topics: []messages.MirrorTopic{{ID: messages.TopicID{1, 2}, Name: "copied", NumPartitions: 2}},
	})
	for _, n := range []messages.NodeID{2, 3, 4} {
		w.mustRun(messages.RegisterNode{Node: messages.Node{
			ID: n, Endpoints: []messages.Endpoint{{
				Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "h", Port: 9094,
			}},
		}})
		live := make([]messages.NodeID, n)
		for i := range live {
			live[i] = messages.NodeID(i + 1)
		}
		cmd := messages.PlaceLeaders{Live: live, Max: 1000}
		w.mustRun(cmd)
		if PlacementDue(w.img, cmd, 1, w.env.static) {
			t.Fatalf("%d nodes: more to do", n)
		}
		want := map[string]int{
			"own": 1, "copied": min(int(n), 3), messages.MirrorStateTopic: min(int(n), 3),
			messages.ConsumerOffsetsTopic: min(int(n), 3),
		}
		for _, topic := range w.img.Topics() {
			for i, p := range topic.Partitions {
				distinct := slices.Compact(slices.Sorted(slices.Values(p.Replicas)))
				if len(p.Replicas) != want[topic.Name] || len(distinct) != len(p.Replicas) || p.Leader != 1 ||
					p.Replicas[0] != 1 {
					t.Fatalf("%d nodes: %s-%d has %s, want %d",
						n, topic.Name, i, fmt.Sprint(p.Replicas), want[topic.Name])
				}
			}
		}
	}
}

func TestNodeRankingIsEvenAndStable(t *testing.T) {
	nodes := []messages.NodeID{1, 2, 3, 4}
	led := map[messages.NodeID]int{}
	moved := 0
	for topic := range 100 {
		id := messages.TopicID{byte(topic), 15: byte(topic * 7)}
		for p := range int32(100) {
			r := rankNodes(id, p, nodes)[:3]
			led[r[0]]++
			if len(r) != 3 || r[0] == r[1] || r[1] == r[2] || r[0] == r[2] {
				t.Fatalf("replicas %v", r)
			}
			without := rankNodes(id, p, nodes[:3])
			if r[0] != 4 && without[0] != r[0] {
				moved++
			}
		}
	}
	for n, count := range led {
		if count < 2300 || count > 2700 {
			t.Errorf("node %d leads %d of 10,000", n, count)
		}
	}
	if moved != 0 {
		t.Errorf("%d leaders moved though their node stayed", moved)
	}
	if slices.Equal(rankNodes(messages.TopicID{1}, 0, nodes), rankNodes(messages.TopicID{1}, 1, nodes)) &&
		slices.Equal(rankNodes(messages.TopicID{1}, 1, nodes), rankNodes(messages.TopicID{1}, 2, nodes)) {
		t.Error("partitions of a topic have the same order")
	}
}

func TestUnfitNodeLeadsOnlyIfNoOtherReplicaCan(t *testing.T) {
	topic := &metadata.Topic{ID: messages.TopicID{7}, Name: "t"}
	for name, row := range map[string]struct {
		part metadata.Partition
		want *wire.PartitionChangeRecord
	}{
		"it is replaced":                         {partitionLedBy(1, 1, 2), partitionChange(2)},
		"it is not preferred again":              {partitionLedBy(2, 1, 2), nil},
		"it is passed over":                      {partitionLedBy(4, 4, 1, 2), partitionChange(2)},
		"it keeps its only replica":              {partitionLedBy(1, 1), nil},
		"it keeps the last complete replica":     {partitionLedBy(1, 1, 3, 4), nil},
		"it takes over as the last complete one": {partitionLedBy(4, 4, 3, 1), partitionChange(1)},
	} {
		t.Run(name, func(t *testing.T) { // node 1 is unfit, node 3 is behind and node 4 is dead
			pl := placement{
				live: map[messages.NodeID]bool{1: true, 2: true, 3: true}, unfit: []messages.NodeID{1},
				rebalancesLeft: 1, changesLeft: 1,
				behind: map[messages.NodeID]map[messages.PartitionKey]bool{3: {topic.Key(0): true}},
			}
			got, _ := pl.nextPartitionChange(topic, 0, row.part, 0).(*wire.PartitionChangeRecord)
			if !reflect.DeepEqual(got, row.want) {
				t.Fatalf("got %+v", got)
			}
		})
	}
}
