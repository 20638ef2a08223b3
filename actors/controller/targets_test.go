package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

// withTarget returns a fixture whose mirror m feeds the topics a and b to a target.
func withTarget(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.createMirror("m")
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a", "b"), Include: []string{".*"}})
	f.mustRun(messages.StartTarget{Target: messages.Target{Mirror: "m", ID: "1", ClusterID: "c"}})
	f.mustRun(f.stageOfA(messages.TargetFed))
	return f
}

// stageOfA returns the command that stores the topics of a target.
func (f *fixture) stageOfA(stage messages.TargetStage) messages.ChangeTarget {
	return messages.ChangeTarget{Mirror: "m", ID: "1", IfRevision: new(f.img.Target("m").Revision),
		Topics: []messages.TargetTopic{
			{Name: "a", CreatedAt: f.img.Topic("a").CreatedAt, Stage: stage},
			{Name: "b", CreatedAt: f.img.Topic("b").CreatedAt},
		}}
}

func TestTargetNeverLeavesBothClustersWritable(t *testing.T) {
	fenced := func(f *fixture, topic string) bool { return f.img.Topic(topic).IsWriteFenced() }
	for _, stage := range []messages.TargetStage{
		messages.TargetFed, messages.TargetReleasing, messages.TargetReleased, messages.TargetPromoted,
	} {
		f := withTarget(t)
		f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
		require.True(t, fenced(f, "a") && fenced(f, "b"))
		f.mustRun(f.stageOfA(stage))
		late := f.stageOfA(messages.TargetReleasing)
		f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoving})
		require.Equal(t, stage != messages.TargetFed, fenced(f, "a"), stage)
		require.False(t, fenced(f, "b"))
		require.False(t, f.img.Topic("b").Fed, "retention must run while a lost target is being removed")
		require.ErrorIs(t, f.run(late).Err, messages.ErrInvalidRequest, "the release was decided before the removal")
	}
}

func TestPromotedTopicStaysReadOnlyAfterTheTargetIsRemoved(t *testing.T) {
	f := withTarget(t)
	f.mustRun(f.stageOfA(messages.TargetPromoted))
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoved})
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	require.True(t, f.img.Topic("a").IsWriteFenced())
	require.False(t, f.img.Topic("b").IsWriteFenced())
}

func TestTopicThatHasMovedToTheTargetIsNotMirroredAgain(t *testing.T) {
	f := withTarget(t)
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}})
	f.mustRun(f.stageOfA(messages.TargetReleased))
	require.ErrorContains(t,
		f.run(messages.StartMirrorTopics{
			Mirror: "m", Topics: []messages.MirrorTopic{{Name: "a", ID: f.img.Topic("a").ID}},
		}).Failure(), "has moved to the target")
}

// A reversal takes a topic that is retired, and that no switchover has stopped, for one that an operator has given up.
func TestSwitchoverRetiresNoTopicThatAFailoverHasMovedToTheTarget(t *testing.T) {
	f := withTarget(t)
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}, AtMillis: 1})
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"b"}, AtMillis: 1, Switchover: true})
	f.mustRun(messages.StopMirrorTopics{
		Mirror: "m", Topics: []messages.MirrorTopic{{Name: "a"}, {Name: "b"}}, Retire: true, Switchover: true,
	})
	require.False(t, f.img.Topic("a").Stop.Retired)
	require.True(t, f.img.Topic("b").Stop.Retired)
}

func TestLineageIsStoredOnlyWithALaterEpoch(t *testing.T) {
	f := withTarget(t)
	change := messages.ChangeTarget{
		Mirror: "m", ID: "1",
		Partitions: []messages.TargetPartition{{Topic: "a", Lineage: []messages.EpochStart{{Epoch: 3}}}},
	}
	f.mustRun(change)
	require.ErrorIs(t, f.run(change).Failure(), messages.ErrFencedLeaderEpoch)
}

func TestReversalExchangesSourceAndTargetAtOnce(t *testing.T) {
	f := withTarget(t)
	onA := f.img.Topic("a").SourceID()
	onC := messages.NewTopicID()
	reverse := messages.ReverseMirror{
		Mirror: "m", TargetID: "1", Source: map[string]string{config.BootstrapServers: "c:9092"},
		SourceIDs: map[string]messages.TopicID{"a": onC},
		Next:      messages.StartTarget{Settings: map[string]string{"kept": "value"}},
	}
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	released := f.stageOfA(messages.TargetReleased)
	released.Topics[0].TargetID = onC
	f.mustRun(released)
	require.ErrorContains(t, f.run(reverse).Err, "has the target")
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoved})
	both := reverse
	both.SourceIDs = map[string]messages.TopicID{"a": onC, "b": {1}}
	require.ErrorContains(t, f.run(both).Err, "topic b has not moved")

	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "b"}}, Retire: true})
	f.mustRun(reverse)
	a := f.img.Topic("a")
	m := f.img.Mirror("m")
	require.True(t, a.IsMirrored() && a.Move.IsZero() && a.IsCopyOf(onC))
	require.Equal(t, onA, a.Start.Reversal.HandedOverBy)
	require.Greater(t, a.MirroredSince(), f.img.Topic("b").MirroredSince(), "only a is known to be on the new source")
	require.Equal(t, [2]string{"c:9092", "c"}, [2]string{
		m.Configs[config.BootstrapServers], m.Configs[config.MirrorSourceClusterID],
	})
	require.Equal(t, []string{".*"}, m.Patterns().Include)
	require.Contains(t, m.Patterns().Exclude, "b")
	require.Nil(t, f.img.Target("m"))
	require.Error(t, f.run(reverse).Err, "a repeated command must not replace the log again")

	f.mustRun(messages.StartTarget{Target: messages.Target{Mirror: "m", ID: "2"}})
	require.Zero(t, f.img.Topic("a").Start.Reversal.HandedOverBy, "a handover justifies one adoption")
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "2", Phase: messages.TargetRemoved})
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	f.mustRun(messages.StartMirrorTopics{
		Mirror: "m", Topics: []messages.MirrorTopic{{Name: "a", ID: onC}}, Include: []string{".*"},
	})
	require.False(t, f.img.Topic("a").Start.ByReversal(), "an ordinary start keeps the log")
}

func TestExcludedTopicCanLeaveAnAdoptionUntilThisClusterHasCaughtUp(t *testing.T) {
	for _, caughtUp := range []bool{false, true} {
		f := withTarget(t)
		f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoved})
		adopted := []messages.AdoptedTopic{{Name: "a", Partitions: 1}, {Name: "b", Partitions: 1}}
		f.mustRun(messages.StartTarget{Target: messages.Target{Mirror: "m", ID: "1", Adopted: adopted}})
		f.mustRun(f.stageOfA(messages.TargetFed))
		f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "1", CaughtUp: caughtUp})
		f.mustRun(messages.StartMirrorTopics{Mirror: "m", Exclude: []string{"a"}})
		f.run(messages.DeleteTopics{Names: []string{"a", "b"}})
		require.Equal(t, caughtUp, f.img.Topic("a") != nil)
		require.NotNil(t, f.img.Topic("b"))
	}
}
