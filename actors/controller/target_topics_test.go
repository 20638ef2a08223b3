package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

var takeA = messages.StopMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "a"}}, ToKagami: true}

func TestStopToKagamiTakesOnlyItsTopicsFromTheTarget(t *testing.T) {
	f := withTarget(t)
	f.mustRun(takeA)
	require.False(t, f.img.Topic("a").IsWriteFenced())
	require.False(t, f.img.Topic("a").Fed, "it can be returned, and retention runs")
	require.True(t, f.img.Target("m").Named("a").Taken)
	require.True(t, f.img.Topic("b").Fed)
}

func TestStopToKagamiTakesNoTopicThatMayBeWritableOnTheTarget(t *testing.T) {
	for _, stage := range []messages.TargetStage{
		messages.TargetFed, messages.TargetReleasing, messages.TargetReleased, messages.TargetPromoted,
	} {
		f := withTarget(t)
		f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}})
		f.mustRun(f.stageOfA(stage))
		late := f.stageOfA(messages.TargetReleasing)
		f.mustRun(takeA)
		require.Equal(t, stage != messages.TargetFed, f.img.Topic("a").IsWriteFenced(), stage)
		if stage == messages.TargetFed {
			require.ErrorIs(t, f.run(late).Err, messages.ErrInvalidRequest, "the release was decided before")
		}
	}
}

func TestReclaimedTopicIsNoLongerTheTargetsCopy(t *testing.T) {
	f := withTarget(t)
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}})
	f.mustRun(f.stageOfA(messages.TargetReleasing))
	f.mustRun(messages.ReclaimTopics{Mirror: "m", Topics: []string{"a"}})
	require.False(t, f.img.Topic("a").IsWriteFenced())
	require.True(t, f.img.Topic("a").IsReclaimed())

	a := messages.MirrorTopic{Name: "a", ID: f.img.Topic("a").ID}
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{a}, Force: true})
	require.Zero(t, f.img.Target("m").Named("a"))
	require.False(t, f.img.Topic("a").IsReclaimed())
	require.True(t, f.img.Topic("b").Fed)
}

func TestTopicThatHasNotMovedIsNotMarkedAsReclaimed(t *testing.T) {
	f := withTarget(t)
	f.mustRun(takeA)
	f.mustRun(messages.ReclaimTopics{Mirror: "m", Topics: []string{"a"}})
	require.False(t, f.img.Topic("a").IsReclaimed())
}

func TestRejoinedTopicIsAdoptedWithoutItsLineages(t *testing.T) {
	f := withTarget(t)
	lineage := []messages.EpochStart{{Epoch: 3}}
	partitions := []messages.TargetPartition{{Topic: "a", Lineage: lineage}, {Topic: "b", Lineage: lineage}}
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Partitions: partitions})
	f.mustRun(takeA)
	require.Len(t, f.img.Target("m").Partitions, 2)

	rejoin := f.stageOfA(messages.TargetFed)
	rejoin.Adopted = []messages.AdoptedTopic{{Name: "a", Partitions: 1}}
	f.mustRun(rejoin)
	target := f.img.Target("m")
	require.True(t, target.IsAdopting(target.Named("a")))
	require.Len(t, target.Partitions, 1)
}

func TestReversalDoesNotExcludeADeletedTopic(t *testing.T) {
	f := withTarget(t)
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	f.mustRun(f.stageOfA(messages.TargetReleased))
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoved})
	reverse := messages.ReverseMirror{
		Mirror: "m", TargetID: "1", Source: map[string]string{config.BootstrapServers: "c:9092"},
		Deleted:  []string{"b"},
		AtMillis: 1,
	}
	require.ErrorContains(t, f.run(reverse).Err, "topic b has not moved")

	reverse.Deleted = []string{"a"}
	f.mustRun(reverse)
	require.Nil(t, f.img.Topic("a"))
	require.True(t, f.img.HasQuarantined("a"))
	selector, err := f.img.Mirror("m").Patterns().Compile()
	require.NoError(t, err)
	require.True(t, selector.Discovers("a"))
}

func TestReclaimKeepsATargetThatHadFinished(t *testing.T) {
	for phase, feeds := range map[messages.TargetPhase]bool{
		messages.TargetFinished: true, messages.TargetRemoved: false,
	} {
		f := withTarget(t)
		f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}})
		f.mustRun(f.stageOfA(messages.TargetReleased))
		f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: phase})
		f.mustRun(messages.ReclaimTopics{Mirror: "m", Topics: []string{"a"}})
		require.False(t, f.img.Topic("a").IsWriteFenced())
		require.Equal(t, feeds, f.img.Target("m").Feeds())
	}
}
