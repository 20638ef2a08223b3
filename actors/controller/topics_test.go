package controller

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestCreateTopicsCreatesOnlyValidTopics(t *testing.T) {
	type topic = messages.NewTopic
	tests := []struct {
		name string
		ask  topic
		want error
		text string
	}{
		{"defaults", topic{Name: "n", Partitions: -1, ReplicationFactor: -1}, nil, ""},
		{"explicit", topic{Name: "n", Partitions: 5, ReplicationFactor: 2}, nil, ""},
		{
			"configs", topic{
				Name: "n", Partitions: 1, ReplicationFactor: 1, Configs: map[string]*string{"retention.ms": new("5")},
			}, nil, "",
		},
		{"exists", topic{Name: "t", Partitions: 1, ReplicationFactor: 1}, messages.ErrTopicExists, ""},
		{
			"id exists", topic{Name: "n", ID: messages.TopicID{200}, Partitions: 1, ReplicationFactor: 1},
			messages.ErrTopicExists, "topic t",
		},
		{"name", topic{Name: "a b", Partitions: 1, ReplicationFactor: 1}, messages.ErrInvalidTopic, ""},
		{
			"internal", topic{Name: "__cluster_metadata", Partitions: 1, ReplicationFactor: 1},
			messages.ErrInvalidTopic, "",
		},
		{"no partitions", topic{Name: "n", Partitions: 0, ReplicationFactor: 1}, messages.ErrInvalidPartitions, ""},
		{
			"negative partitions", topic{Name: "n", Partitions: -2, ReplicationFactor: 1},
			messages.ErrInvalidPartitions, "",
		},
		{
			"too many", topic{Name: "n", Partitions: partitionsMax + 1, ReplicationFactor: 1},
			messages.ErrInvalidPartitions, "",
		},
		{"no replicas", topic{Name: "n", Partitions: 1, ReplicationFactor: 0}, messages.ErrInvalidReplication, ""},
		{
			"too many replicas", topic{Name: "n", Partitions: 1, ReplicationFactor: 3},
			messages.ErrInvalidReplication, "has 2 nodes",
		},
		{
			"bad config", topic{
				Name: "n", Partitions: 1, ReplicationFactor: 1, Configs: map[string]*string{"retention.ms": new("x")},
			}, messages.ErrInvalidConfig, "retention.ms",
		},
		{
			"unknown config", topic{
				Name: "n", Partitions: 1, ReplicationFactor: 1, Configs: map[string]*string{"x": new("x")},
			}, messages.ErrInvalidConfig, "",
		},
		{
			"null config", topic{
				Name: "n", Partitions: 1, ReplicationFactor: 1, Configs: map[string]*string{"retention.ms": nil},
			}, messages.ErrInvalidConfig, "",
		},
		{
			"manual assignment", topic{
				Name: "n", Partitions: -1, ReplicationFactor: -1,
				Assignment: map[int32][]messages.NodeID{0: {2, 1}, 1: {1, 2}},
			}, nil, "",
		},
		{
			"manual assignment with a count",
			topic{Name: "n", Partitions: 1, ReplicationFactor: -1, Assignment: map[int32][]messages.NodeID{0: {1}}},
			messages.ErrInvalidRequest, "",
		},
		{
			"manual assignment with a missing partition",
			topic{
				Name: "n", Partitions: -1, ReplicationFactor: -1,
				Assignment: map[int32][]messages.NodeID{0: {1}, 2: {1}},
			}, messages.ErrInvalidAssignment, "",
		},
		{
			"manual assignment to a dead node",
			topic{Name: "n", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32][]messages.NodeID{0: {9}}},
			messages.ErrInvalidAssignment, "",
		},
		{
			"manual assignment with a duplicate node",
			topic{Name: "n", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32][]messages.NodeID{0: {1, 1}}},
			messages.ErrInvalidAssignment, "",
		},
		{
			"manual assignment without replicas",
			topic{Name: "n", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32][]messages.NodeID{0: {}}},
			messages.ErrInvalidAssignment, "",
		},
		{
			"manual assignment with uneven replica counts",
			topic{
				Name: "n", Partitions: -1, ReplicationFactor: -1,
				Assignment: map[int32][]messages.NodeID{0: {1}, 1: {1, 2}},
			}, messages.ErrInvalidAssignment, "",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t, 1, 2)
			w.env.static = map[string]string{"num.partitions": "4", "default.replication.factor": "2"}
			w.createTopic("t", 1)
			before := w.img.Offset()
			dry := w.run(messages.CreateTopics{Topics: []topic{tt.ask}, ValidateOnly: true})
			requireItemErrors(t, dry, tt.want)
			if w.img.Offset() != before {
				t.Fatal("validate only, yet something was written")
			}
			out := w.run(messages.CreateTopics{Topics: []topic{tt.ask}})
			requireItemErrors(t, out, tt.want)
			if tt.want != nil {
				if w.img.Offset() != before || !strings.Contains(out.Items[0].Err.Error(), tt.text) {
					t.Fatalf("records were written, or the error text is wrong: %v", out.Items[0].Err)
				}
				return
			}
			created := w.img.Topic("n")
			item := out.Items[0]
			if int(item.Partitions) != len(created.Partitions) ||
				int(item.Replication) != len(created.Partitions[0].Replicas) || item.TopicID != created.ID {
				t.Fatalf("item %+v, topic %+v", item, created)
			}
			if tt.name == "defaults" && (item.Partitions != 4 || item.Replication != 2) {
				t.Fatalf("item %+v", item)
			}
			if p := created.Partitions[0]; p.Leader != p.Replicas[0] || p.LeaderEpoch != 0 {
				t.Fatalf("partition %+v", p)
			}
		})
	}
}

func TestTopicWithGivenIDNeedsLiveReplicas(t *testing.T) {
	w := newFixture(t, 1, 2)
	w.env.live = []messages.NodeID{1}
	out := w.run(messages.CreateTopics{Topics: []messages.NewTopic{
		{
			Name: "assigned", ID: messages.TopicID{1}, Partitions: -1, ReplicationFactor: -1,
			Assignment: map[int32][]messages.NodeID{0: {1, 2}},
		},
		{Name: "placed", ID: messages.TopicID{2}, Partitions: 1, ReplicationFactor: 2},
		{
			Name: "live", ID: messages.TopicID{3}, Partitions: -1, ReplicationFactor: -1,
			Assignment: map[int32][]messages.NodeID{0: {1}},
		},
	}})
	requireItemErrors(t, out, messages.ErrInvalidReplication, messages.ErrInvalidReplication, nil)
}

func TestNodeThatIsDownGetsReplicasOfNewPartitions(t *testing.T) {
	w := newFixture(t, 1, 2, 3)
	w.env.static = map[string]string{"default.replication.factor": "3"}
	w.createMirror("m")
	w.env.live = []messages.NodeID{1, 2}
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(2, "copied")})
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{
		{Name: "default", Partitions: 4, ReplicationFactor: -1},
		{Name: "explicit", Partitions: 2, ReplicationFactor: 3},
	}})
	w.mustRun(messages.CreatePartitions{Mirror: true, Topics: []messages.PartitionCount{{Topic: "copied", Count: 4}}})
	w.mustRun(messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "explicit", Count: 4}}})
	for _, name := range []string{"copied", "default", "explicit"} {
		for _, p := range w.img.Topic(name).Partitions {
			require.ElementsMatch(t, nodeList{1, 2, 3}, p.Replicas, name)
			require.Contains(t, w.env.live, p.Leader, name)
		}
	}
}

func TestDefaultReplicationFactorFitsSmallCluster(t *testing.T) {
	w := newFixture(t, 1, 2)
	w.env.static = map[string]string{"default.replication.factor": "3"}
	out := w.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{Name: "t", Partitions: 1, ReplicationFactor: -1}},
	})
	require.EqualValues(t, 2, out.Items[0].Replication)
}

func TestCreateTopicsRejectsConflictsWithinOneRequest(t *testing.T) {
	w := newFixture(t)
	requested := func(name string, id byte) messages.NewTopic {
		return messages.NewTopic{Name: name, ID: messages.TopicID{id}, Partitions: 1, ReplicationFactor: 1}
	}
	out := w.run(messages.CreateTopics{Topics: []messages.NewTopic{
		requested("a.b", 1), requested("a.b", 2), requested("a_b", 3), requested("c", 1), requested("d", 4),
	}})
	requireItemErrors(t, out, nil, messages.ErrTopicExists, messages.ErrInvalidTopic, messages.ErrTopicExists, nil)
}

func TestCommandWithTooManyRecordsIsRejected(t *testing.T) {
	w := newFixture(t)
	w.env.static = map[string]string{config.PartitionsMax: "1000000"}
	var cmd messages.CreateTopics
	for _, name := range []string{"a", "b", "c"} {
		cmd.Topics = append(cmd.Topics, messages.NewTopic{Name: name, Partitions: 70_000, ReplicationFactor: 1})
	}
	if out := w.run(cmd); !errors.Is(out.Err, messages.ErrInvalidRequest) || len(w.img.Topics()) != 0 {
		t.Fatalf("%v", out.Err)
	}
}

func BenchmarkControllerStartTopics(b *testing.B) {
	img, err := metadata.EmptyImage().Apply(0, append(claimRecords(metadata.EmptyImage(), 1, "c", 1),
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", new("h:1"))))
	if err != nil {
		b.Fatal(err)
	}
	var cmd messages.Command
	topics := make([]messages.MirrorTopic, 1000)
	for i := range topics {
		topics[i] = messages.MirrorTopic{Name: fmt.Sprintf("topic.%04d", i), NumPartitions: 100}
	}
	cmd = messages.StartMirrorTopics{Mirror: "m", Topics: topics}
	env := environment{node: 1, live: []messages.NodeID{1, 2, 3}, newID: messages.NewTopicID}
	b.ReportAllocs()
	for b.Loop() {
		d := decide(img.New, cmd, env)
		if _, err := img.New.Apply(10, d.records); err != nil || d.outcome.Err != nil || len(d.records) != 103_000 {
			b.Fatal(err, d.outcome.Err, len(d.records))
		}
	}
}

func TestDeleteTopicsByNameAndID(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "mirrored")
	w.createTopic("a", 2)
	id := w.img.Topic("mirrored").ID
	out := w.run(messages.DeleteTopics{
		Names: []string{"a", "none", "a", messages.MirrorStateTopic}, IDs: []messages.TopicID{id, {1, 2}},
	})
	requireItemErrors(t, out, nil, messages.ErrUnknownTopicOrPartition, messages.ErrUnknownTopicOrPartition,
		messages.ErrInvalidRequest, nil, messages.ErrUnknownTopicID)
	if w.img.Topic("a") != nil || w.img.Topic("mirrored") != nil || out.Items[4].Name != "mirrored" {
		t.Fatalf("items %+v", out.Items)
	}
	w.createTopic("a", 1) // recreate the topic with the same name and id
	if w.img.Topic("a").CreatedAt == 0 {
		t.Fatal("the recreated topic has no creation offset")
	}
}

func TestCreatePartitionsChecksCountAssignmentAndMirrorState(t *testing.T) {
	w := newFixture(t, 1, 2)
	w.createMirror("m")
	w.startTopics("m", "active", "paused", "stopped")
	w.mustRun(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "paused")})
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "stopped")})
	w.createTopic("t", 2)
	grow := func(topic string, n int32, a ...[]messages.NodeID) messages.Outcome {
		return w.run(messages.CreatePartitions{
			Topics: []messages.PartitionCount{{Topic: topic, Count: n, Assignment: a}},
		})
	}
	requireItemErrors(t, grow("none", 3), messages.ErrUnknownTopicOrPartition)
	requireItemErrors(t, grow(messages.MirrorStateTopic, 60), messages.ErrInvalidRequest)
	requireItemErrors(t, grow("t", 2), messages.ErrInvalidPartitions)
	requireItemErrors(t, grow("t", 1), messages.ErrInvalidPartitions)
	requireItemErrors(t, grow("t", partitionsMax+1), messages.ErrInvalidPartitions)
	requireItemErrors(t, grow("t", 4, []messages.NodeID{1}), messages.ErrInvalidAssignment)
	requireItemErrors(t, grow("t", 3, []messages.NodeID{1, 2}), messages.ErrInvalidAssignment)
	requireItemErrors(t, grow("t", 3, []messages.NodeID{7}), messages.ErrInvalidAssignment)
	out := grow("active", 3)
	requireItemErrors(t, out, messages.ErrReadOnlyTopic)
	if text := out.Items[0].Err.Error(); !strings.HasPrefix(text, "READ_ONLY_TOPIC: ") ||
		!strings.Contains(text, "mirror m") {
		t.Fatalf("unexpected error text: %s", text)
	}
	requireItemErrors(t, grow("paused", 3), messages.ErrReadOnlyTopic)
	requireItemErrors(t, grow("stopped", 3), nil)
	requireItemErrors(t, grow("t", 3, []messages.NodeID{2}), nil)
	requireItemErrors(t, grow("t", 10), nil)
	if got := w.img.Topic("t"); len(got.Partitions) != 10 || got.Partitions[2].Leader != 2 {
		t.Fatalf("%+v", got)
	}
	mirror := func(topic string, n int32) messages.Outcome {
		return w.run(messages.CreatePartitions{
			Mirror: true, Topics: []messages.PartitionCount{{Topic: topic, Count: n}},
		})
	}
	requireItemErrors(t, mirror("active", 3), nil)
	requireItemErrors(t, mirror("paused", 3), messages.ErrInvalidMirrorStates)
	twice := messages.CreatePartitions{Topics: []messages.PartitionCount{
		{Topic: "t", Count: 11}, {Topic: "t", Count: 12},
	}}
	requireItemErrors(t, w.run(twice), nil, messages.ErrInvalidRequest)
}

func TestBumpRaisesLeaderEpochAboveMinimum(t *testing.T) {
	w := newFixture(t)
	w.createTopic("t", 3)
	id := messages.TopicID{200}
	const highest = messages.SourceEpochMax + 10
	bump := func(p, lowest int32) messages.EpochBump {
		return messages.EpochBump{TopicID: id, Partition: p, MinLeaderEpoch: lowest}
	}
	out := w.run(messages.BumpLeaderEpochs{Bumps: []messages.EpochBump{
		bump(0, 10), bump(1, -1), {TopicID: messages.TopicID{9}}, bump(5, 0), bump(-1, 0),
		bump(2, math.MaxInt32-1), bump(2, highest),
	}})
	requireItemErrors(t, out, nil, nil, messages.ErrUnknownTopicID, messages.ErrUnknownTopicOrPartition,
		messages.ErrUnknownTopicOrPartition, messages.ErrInvalidRequest, nil)
	if out.Items[2].Name != "" || out.Items[0].Name != "t" {
		t.Fatalf("names %+v", out.Items)
	}
	// Each bump increments the leader epoch, even though the epoch already exceeds the requested
	// minimum of 5.
	w.mustRun(messages.BumpLeaderEpochs{Bumps: []messages.EpochBump{bump(0, 5), bump(0, 5)}})
	parts := w.img.Topic("t").Partitions
	if parts[0].LeaderEpoch != 13 || parts[0].PartitionEpoch != 3 || parts[1].LeaderEpoch != 1 ||
		parts[2].LeaderEpoch != highest+1 || parts[0].Leader != 1 {
		t.Fatalf("%+v", parts)
	}
	// A stop can always raise the epoch by one.
	requireItemErrors(t,
		w.run(messages.BumpLeaderEpochs{Bumps: []messages.EpochBump{bump(2, highest+2), bump(2, highest+1)}}),
		messages.ErrInvalidRequest, nil)
}

// Each cluster allocates producer ids from its own random range.
func TestProducerIDsComeFromRandomRange(t *testing.T) {
	w := newFixture(t)
	a := w.mustRun(messages.AllocateProducerIDs{Count: 5}).Items[0]
	b := w.mustRun(messages.AllocateProducerIDs{}).Items[0]
	first := a.FirstProducerID
	if first != messages.KagamiProducerIDMin || a.Count != 5 || b.FirstProducerID != first+5 || b.Count != 1000 ||
		w.img.NextProducerID() != first+1005 {
		t.Fatalf("%+v %+v", a, b)
	}
	other := newFixture(t)
	other.env.newID = func() messages.TopicID { return messages.TopicID{255, 255, 255, 255, 255, 255, 255} }
	if c := other.mustRun(messages.AllocateProducerIDs{Count: 5}).Items[0]; c.FirstProducerID !=
		messages.KagamiProducerIDMin+1<<52-16 {
		t.Fatalf("%+v", c)
	}
}
