package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/handback"
	"kagami/internal/config"
	"kagami/messages"
)

func startOfHandback(topics ...string) messages.StartHandback {
	start := messages.StartHandback{Handback: messages.Handback{Mirror: "m", ID: "1"}, Settings: map[string]string{"guest.port": "1"}}
	for _, name := range topics {
		start.Handback.Topics = append(start.Handback.Topics, messages.HandbackTopic{Name: name, Partitions: 1, MirrorBack: name == "a"})
		start.Partitions = append(start.Partitions, messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: name}})
	}
	return start
}

// failedOver returns a fixture whose mirror m has the stopped topics a and b.
func failedOver(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.createMirror("m")
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a", "b"), Include: []string{".*"}})
	require.ErrorIs(t, f.run(startOfHandback("a")).Err, messages.ErrInvalidRequest, "the topic is still mirrored")
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	return f
}

func (f *fixture) raise(events ...messages.HandbackEvent) {
	f.t.Helper()
	for _, event := range events {
		f.mustRun(messages.ChangeHandback{Mirror: "m", ID: "1", Event: event})
	}
}

func TestHandbackNeverLeavesBothClustersWritable(t *testing.T) {
	toFence := []messages.HandbackEvent{handback.Prepared, handback.Finish, handback.FenceWrites}
	for _, tc := range []struct {
		name       string
		after      []messages.HandbackEvent
		wantFenced bool
	}{
		{"draining", nil, true},
		{"abort before the release", []messages.HandbackEvent{handback.Abort}, false},
		{"forced abort before the release", []messages.HandbackEvent{handback.Abandon}, false},
		{"abort after the release", []messages.HandbackEvent{handback.Release, handback.Abort, handback.Restored}, true},
		{"forced abort after the release", []messages.HandbackEvent{handback.Release, handback.Abandon}, true},
		{"finished without a mirror", []messages.HandbackEvent{handback.Release, handback.Restored}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := failedOver(t)
			f.mustRun(startOfHandback("b"))
			f.raise(toFence...)
			f.raise(tc.after...)
			require.Equal(t, tc.wantFenced, f.img.Topic("b").Configs[config.MirrorWriteFence] != "")
			if !tc.wantFenced {
				require.Error(t, f.run(messages.ChangeHandback{Mirror: "m", ID: "1", Event: handback.Release}).Err, "a late release must not unlock the target")
			}
		})
	}
}

func TestFinishedHandbackMirrorsAgainAndForgetsItsCredentials(t *testing.T) {
	for _, onlyTopic := range []bool{true, false} {
		f := failedOver(t)
		if onlyTopic {
			f.mustRun(messages.DeleteTopics{Names: []string{"b"}})
		}
		f.mustRun(startOfHandback("a"))
		f.raise(handback.Prepared, handback.Finish, handback.FenceWrites, handback.Release, handback.Restored)
		require.Equal(t, messages.DesiredActive, f.img.Topic("a").Desired)
		require.Empty(t, f.img.Topic("a").Handback)
		require.Empty(t, f.img.Mirror("m").TargetSettings)
		selector, err := f.img.Mirror("m").Patterns().Compile()
		require.NoError(t, err)
		require.True(t, selector.Discovers("new"), "discovery resumes even if a topic stays failed over")
	}
}

func TestTopicsOfARunningHandbackCannotBeChanged(t *testing.T) {
	f := failedOver(t)
	f.mustRun(startOfHandback("a"))
	requireItemErrors(t, f.run(messages.DeleteTopics{Names: []string{"a"}}), messages.ErrInvalidRequest)
	requireItemErrors(t, f.run(messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "a", Count: 2}}}), messages.ErrInvalidRequest)
	requireItemErrors(t, f.run(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a"), Force: true}), messages.ErrInvalidRequest)
	require.ErrorIs(t, f.run(messages.DeleteMirror{Name: "m"}).Err, messages.ErrInvalidRequest)
	require.ErrorIs(t, f.run(startOfHandback("b")).Err, messages.ErrInvalidRequest)

	f.raise(handback.Abandon)
	f.mustRun(messages.DeleteTopics{Names: []string{"a"}})
	f.mustRun(messages.DeleteMirror{Name: "m"})
	require.Nil(t, f.img.Handback("m"))
}

func TestHandbackKeepsTheLatestLineage(t *testing.T) {
	f := failedOver(t)
	f.mustRun(startOfHandback("a", "b"))
	before := f.img
	inEpoch := func(topic string, epoch int32) messages.TargetPartition {
		return messages.TargetPartition{Topic: topic, Lineage: []messages.EpochStart{{Epoch: epoch}}}
	}
	f.mustRun(messages.ChangeHandback{Mirror: "m", ID: "1", Lineages: []messages.TargetPartition{inEpoch("b", 5)}})
	requireItemErrors(t, f.run(messages.ChangeHandback{Mirror: "m", ID: "1", Lineages: []messages.TargetPartition{inEpoch("a", 5), inEpoch("b", 4)}}), nil, messages.ErrFencedLeaderEpoch)
	outdated := before.Handback("m").SortedPartitions()[0]
	outdated.VerifiedTo = 7
	f.mustRun(messages.ChangeHandback{Mirror: "m", ID: "1", Partitions: []messages.HandbackPartition{outdated}})
	require.Equal(t, []messages.HandbackPartition{{TargetPartition: inEpoch("a", 5), VerifiedTo: 7}, {TargetPartition: inEpoch("b", 5)}}, f.img.Handback("m").SortedPartitions())
	require.False(t, before.Handback("m").SortedPartitions()[0].Touched(), "an earlier image must not change")
	require.ErrorIs(t, f.run(messages.ChangeHandback{Mirror: "m", ID: "earlier", Event: handback.Abort}).Err, messages.ErrResourceNotFound)
}
