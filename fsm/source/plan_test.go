package source

import (
	"errors"
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/fsm"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

var (
	idA = messages.TopicID{1}
	idB = messages.TopicID{2}
)

// imageTopic describes a local topic. mirror is its mirror.name value, and epochs has one leader
// epoch per partition.
type imageTopic struct {
	name   string
	id     messages.TopicID
	mirror string
	epochs []int32
}

func imageOf(t *testing.T, topics ...imageTopic) *metadata.Image {
	t.Helper()
	servers := "a:9092"
	records := []metadata.Record{
		&wire.ConfigRecord{
			ResourceType: int8(messages.ResourceClusterMirror), ResourceName: "m",
			Name: "bootstrap.servers", Value: &servers,
		},
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.source.cluster.id", new("A")),
		metadata.ConfigRecord(messages.ResourceClusterMirror, "same", "mirror.source.cluster.id", new("A")),
		metadata.ConfigRecord(messages.ResourceClusterMirror, "unreached", "bootstrap.servers", new("a2:9092,a:9092")),
		metadata.ConfigRecord(messages.ResourceClusterMirror, "foreign", "mirror.source.cluster.id", new("X")),
		metadata.ConfigRecord(messages.ResourceClusterMirror, "foreign", "bootstrap.servers", &servers),
	}
	for _, topic := range topics {
		records = append(records, &wire.TopicRecord{Name: topic.name, TopicID: topic.id, CreatedAt: -1})
		for i, e := range topic.epochs {
			records = append(records, &wire.PartitionRecord{
				PartitionID: int32(i), TopicID: topic.id, Replicas: []int32{1}, Isr: []int32{1},
				Leader: 1, LeaderEpoch: e,
			})
		}
		if topic.mirror != "" {
			records = append(records, &wire.ConfigRecord{
				ResourceType: int8(messages.ResourceTopic), ResourceName: topic.name, Name: messages.MirrorNameConfig,
				Value: &topic.mirror,
			})
		}
	}
	delta, err := metadata.EmptyImage().Apply(0, records)
	if err != nil {
		t.Fatal(err)
	}
	return delta.New
}

func localOf(t *testing.T, include, exclude string, topics ...imageTopic) Local {
	t.Helper()
	l, err := newLocal(imageOf(t, topics...), "m", messages.TopicPatterns{
		Include: messages.ParseList(include), Exclude: messages.ParseList(exclude),
	})
	require.NoError(t, err)
	return l
}

func newSourceTopic(name string, id messages.TopicID, epochs ...int32) sources.Topic {
	s := sources.Topic{Name: name, ID: id}
	for _, e := range epochs {
		s.Partitions = append(s.Partitions, sources.Partition{Leader: sources.Leader{ID: 1, Epoch: e}})
	}
	return s
}

func unknownTopic(name string) sources.Topic {
	return sources.Topic{Name: name, Err: kerr.UnknownTopicOrPartition}
}

func byName(topics ...sources.Topic) map[string]sources.Topic {
	m := map[string]sources.Topic{}
	for _, s := range topics {
		m[s.Name] = s
	}
	return m
}

func TestPlanReflectsSourceTopicChanges(t *testing.T) {
	a := imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{20, 20}}
	for _, tc := range []struct {
		name             string
		topics           []imageTopic
		described        map[string]sources.Topic
		listed           map[string]sources.Topic
		include, exclude string
		notCoordinator   bool
		want             Plan
	}{
		{
			name: "no change", topics: []imageTopic{a}, described: byName(newSourceTopic("a", idA, 5, 5)),
			want: Plan{Healthy: []string{"a"}},
		},
		{name: "source has more partitions", topics: []imageTopic{a},
			described: byName(newSourceTopic("a", idA, 5, 5, 0, 0)), want: Plan{
				Healthy: []string{"a"}, Grow: []messages.PartitionCount{{Topic: "a", Count: 4}},
			}},
		{name: "source has fewer partitions", topics: []imageTopic{a},
			described: byName(newSourceTopic("a", idA, 5)), want: Plan{
				Faults: []Fault{{
					Topic: "a", Hold: messages.HoldTopicMismatch,
					Text: "topic a has 2 partitions here, 1 on the source: " +
						"a mirror topic cannot have more than its source",
				}},
			}},
		{
			name: "recreated", topics: []imageTopic{a}, described: byName(newSourceTopic("a", idB, 0, 0)),
			want: Plan{
				Faults: []Fault{{
					Topic: "a", Hold: messages.HoldTopicMismatch,
					Text: "topic a was recreated on the source: its id there is " + idB.String() +
						", here " + idA.String(),
				}},
			},
		},
		{
			name: "source without ids", topics: []imageTopic{a},
			described: byName(newSourceTopic("a", messages.TopicID{}, 5, 5)), want: Plan{Healthy: []string{"a"}},
		},
		{name: "deletion confirmed by the full listing", topics: []imageTopic{a}, described: byName(unknownTopic("a")),
			listed: byName(), want: Plan{
				Faults: []Fault{{
					Topic: "a", Hold: messages.HoldTopicMissing, Text: "the source no longer lists topic a",
				}},
			}},
		{
			name: "gone, but the list has it", topics: []imageTopic{a}, described: byName(unknownTopic("a")),
			listed: byName(newSourceTopic("a", idA, 1, 1)),
		},
		{name: "gone, but the list failed", topics: []imageTopic{a}, described: byName(unknownTopic("a"))},
		{name: "gone, another node coordinates", topics: []imageTopic{a}, described: byName(unknownTopic("a")),
			listed: byName(), notCoordinator: true, want: Plan{
				Faults: []Fault{{
					Topic: "a", Hold: messages.HoldTopicMissing, Text: "the source no longer lists topic a",
				}},
			}},
		{
			name: "topic with an error is skipped", topics: []imageTopic{a},
			described: byName(sources.Topic{Name: "a", Err: errors.New("x")}), listed: byName(),
		},
		{name: "periodic bump at the threshold", topics: []imageTopic{a},
			described: byName(newSourceTopic("a", idA, 17, 18)), want: Plan{
				Healthy: []string{"a"}, Bumps: []messages.EpochBump{{TopicID: idA, Partition: 1, MinLeaderEpoch: 28}},
			}},
		{name: "paused and stopped topics take no part", topics: []imageTopic{
			{name: "a", id: idA, mirror: "m.paused", epochs: []int32{0}},
			{name: "b", id: idB, mirror: "m.stopped", epochs: []int32{0}},
		}, described: byName(newSourceTopic("a", idA, 50, 50), unknownTopic("b")), listed: byName(), include: ".*"},
		{name: "discovery skips mirrored and internal topics",
			topics:    []imageTopic{a, {name: "old", id: idB, mirror: "m.stopped", epochs: []int32{0}}},
			described: byName(newSourceTopic("a", idA, 1, 1)),
			listed: byName(newSourceTopic("a", idA, 1, 1), newSourceTopic("old", idB, 1),
				newSourceTopic("new2", messages.TopicID{9}, 1, 1), newSourceTopic("new1", messages.TopicID{8}, 1),
				newSourceTopic("__mirror_state", messages.TopicID{7}, 1),
				newSourceTopic("skip", messages.TopicID{6}, 1)),
			include: ".*", exclude: "sk.*", want: Plan{Healthy: []string{"a"}, Discovered: []messages.MirrorTopic{
				{Name: "new1", ID: messages.TopicID{8}, NumPartitions: 1},
				{Name: "new2", ID: messages.TopicID{9}, NumPartitions: 2},
			}}},
		{name: "discovery leaves foreign topics alone",
			topics: []imageTopic{
				{name: "x", id: idA, epochs: []int32{0}}, {name: "y", id: idB, mirror: "other", epochs: []int32{0}},
			},
			listed: byName(newSourceTopic("x", idB, 1), newSourceTopic("y", idB, 1)), include: ".*",
			want: Plan{Conflicts: []string{"x", "y"}}},
		{name: "discovery never adopts a local topic",
			topics: []imageTopic{{name: "x", id: idA, epochs: []int32{0}}, {name: "y", id: idB, epochs: []int32{0}}},
			listed: byName(newSourceTopic("x", idA, 1), newSourceTopic("y", messages.TopicID{}, 1)), include: ".*",
			want: Plan{Conflicts: []string{"x", "y"}}},
		{name: "an excluded topic stays active", topics: []imageTopic{a},
			described: byName(newSourceTopic("a", idA, 5, 5)), exclude: "a", want: Plan{
				Healthy: []string{"a"},
			}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := localOf(t, tc.include, tc.exclude, tc.topics...)
			in := Described{Topics: map[string]sources.Topic{}, All: tc.listed, Coordinator: !tc.notCoordinator}
			if tc.listed != nil {
				in.Listing = &Listing{Topics: tc.listed}
			}
			for _, name := range l.Names(in.Listing) {
				in.Topics[name] = tc.listed[name]
			}
			maps.Copy(in.Topics, tc.described)
			got := l.Plan(in)
			if d := cmp.Diff(tc.want, got, cmpopts.EquateEmpty()); d != "" {
				t.Errorf("plan (-want +got):\n%s", d)
			}
		})
	}
}

func TestEpochBumpTargetRejectsOverflow(t *testing.T) {
	for _, tc := range []struct {
		name        string
		sourceEpoch int32
		want        int32
		err         bool
	}{
		{name: "ordinary", sourceEpoch: 5, want: 15},
		{name: "the last that fits", sourceEpoch: messages.SourceEpochMax, want: messages.SourceEpochMax + 10},
		{name: "overflow", sourceEpoch: messages.SourceEpochMax + 1, err: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := fsm.BumpTarget(tc.sourceEpoch)
			if got != tc.want || (err != nil) != tc.err {
				t.Errorf("got %d, %v", got, err)
			}
		})
	}
}

func TestOnlyAConfirmedDeletionRemovesAnEphemeralCopy(t *testing.T) {
	setSource := func(id *string) metadata.Record {
		return metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.source.cluster.id", id)
	}
	promoted := messages.Target{
		Mirror: "m", ID: "1", Topics: []messages.TargetTopic{{Name: "a", Stage: messages.TargetPromoted}},
	}
	for _, tc := range []struct {
		name, mirror string
		change       func(*Described)
		records      []metadata.Record
		want         bool
	}{
		{name: "deleted", mirror: "m", want: true},
		{
			name: "recreated", mirror: "m", change: func(d *Described) {
				d.Topics = byName(newSourceTopic("a", idB, 0))
			}, want: true,
		},
		{
			name: "the same source at a new address", mirror: "m",
			records: []metadata.Record{setSource(nil), setSource(new("A"))}, want: true,
		},
		{
			name: "still there", mirror: "m", change: func(d *Described) {
				d.Topics = byName(newSourceTopic("a", idA, 0))
			},
		},
		{name: "still listed", mirror: "m", change: func(d *Described) { d.All = byName(newSourceTopic("a", idA, 0)) }},
		{name: "one broker", mirror: "m", change: func(d *Described) { d.Confirmed = false }},
		{name: "no cluster ID", mirror: "m", change: func(d *Described) { d.ClusterID = "" }},
		{name: "a rebuilt source", mirror: "m", records: []metadata.Record{setSource(new("B"))}},
		{
			name: "another source at a new address", mirror: "m",
			records: []metadata.Record{setSource(nil), setSource(new("B"))},
		},
		{name: "paused", mirror: "m.paused"},
		{name: "stopped", mirror: "m.stopped"},
		{name: "promoted", mirror: "m"},
	} {
		image := imageOf(t, imageTopic{name: "a", id: idA, mirror: tc.mirror, epochs: []int32{20}})
		records := append(tc.records,
			metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.topics.ephemeral", new("a.*")))
		if tc.name == "promoted" {
			promoted.Topics[0].CreatedAt = image.Topic("a").CreatedAt
			records = append(records, metadata.TargetRecord(promoted))
		}
		delta, err := image.Apply(image.Offset()+1, records)
		require.NoError(t, err)
		l, err := NewLocal(delta.New, "m")
		require.NoError(t, err)
		in := Described{
			ClusterID: "A", Topics: byName(unknownTopic("a")), All: byName(), Confirmed: true, Coordinator: true,
		}
		if tc.change != nil {
			tc.change(&in)
		}
		plan := l.Plan(in)
		require.Equal(t, tc.want, len(plan.Removed) > 0, tc.name)
		require.False(t, tc.want && len(plan.Faults) > 0, tc.name)
	}
}
