package controller

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func (f *fixture) startOfReturn(topics ...string) messages.StartTarget {
	start := messages.StartTarget{
		Target:   messages.Target{Mirror: "m", ID: "back", ClusterID: "A", Return: &messages.Return{}},
		Settings: map[string]string{"guest.port": "7"},
	}
	for _, name := range topics {
		stored := messages.TargetTopic{
			Name: name, CreatedAt: f.img.Topic(name).CreatedAt, TargetID: messages.TopicID{9},
		}
		start.Target.Topics = append(start.Target.Topics, stored)
	}
	return start
}

// failedOver returns a fixture whose mirror m has the stopped topics a and b.
func failedOver(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.createMirror("m")
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a", "b"), Include: []string{".*"}})
	require.ErrorIs(t, f.run(f.startOfReturn("a")).Err, messages.ErrInvalidRequest, "the topic is still mirrored")
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	return f
}

// changeOfReturn returns the command for "commits", "fence", a stage of all topics, or a phase.
func (f *fixture) changeOfReturn(step string) messages.ChangeTarget {
	c := messages.ChangeTarget{Mirror: "m", ID: "back"}
	switch step {
	case "fence":
		c.Return = &messages.ReturnChange{Fence: true}
	case "commits":
		c.Return = &messages.ReturnChange{Commits: messages.PlainCommits}
	case "RELEASING", "PROMOTED":
		for _, t := range f.img.Return("m").Topics {
			t.Stage = messages.TargetStage(step)
			c.Topics = append(c.Topics, t)
		}
	default:
		c.Phase = messages.TargetPhase(step)
	}
	return c
}

func (f *fixture) advanceReturn(steps string) {
	f.t.Helper()
	for step := range strings.FieldsSeq(steps) {
		f.mustRun(f.changeOfReturn(step))
	}
}

func TestReturnNeverLeavesBothClustersWritable(t *testing.T) {
	for steps, wantFenced := range map[string]bool{
		"fence":                            true,
		"fence REMOVING":                   false,
		"fence REMOVED":                    false,
		"fence PROMOTED REMOVING":          false,
		"fence RELEASING REMOVING REMOVED": true,
		"fence RELEASING REMOVED":          true,
		"fence RELEASING FINISHED":         true,
	} {
		f := failedOver(t)
		f.mustRun(f.startOfReturn("b"))
		f.advanceReturn(steps)
		require.Equal(t, wantFenced, f.img.Topic("b").IsWriteFenced(), steps)
		if !wantFenced {
			require.Error(t, f.run(f.changeOfReturn("RELEASING")).Err, "a late release must not unlock the target")
		}
	}
}

func TestStopDoesNothingToTheTopicsOfAReturn(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	for _, steps := range []string{"", "fence", "RELEASING", "FINISHED"} {
		f.advanceReturn(steps)
		before := f.img.Topic("a")
		for _, toKagami := range []bool{false, true} {
			f.run(messages.StopMirrorTopics{
				Mirror: "m", Topics: []messages.MirrorTopic{{Name: "a"}}, ToKagami: toKagami,
			})
			require.Equal(t, before, f.img.Topic("a"), steps)
		}
	}
}

func TestReturnedTopicIsMirroredOnlyOnRequest(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	again := messages.MirrorReturned{Mirror: "m", ReturnID: "back", Topics: []string{"a"}}
	again.Source = map[string]string{"bootstrap.servers": "a:1"}
	f.advanceReturn("fence RELEASING")
	require.ErrorIs(t, f.run(again).Err, messages.ErrInvalidRequest)
	f.advanceReturn("FINISHED")
	require.False(t, f.img.Topic("a").IsMirrored())
	f.mustRun(again)
	require.Equal(t, messages.DesiredActive, f.img.Topic("a").Desired)
	require.Equal(t, messages.TopicID{9}, f.img.Topic("a").SourceID())
	require.NotEmpty(t, f.img.Mirror("m").ReturnSettings)
	selector, err := f.img.Mirror("m").Patterns().Compile()
	require.NoError(t, err)
	require.True(t, selector.Discovers("new"), "discovery resumes even if a topic stays failed over")

	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}})
	require.False(t, f.img.Topic("a").IsWriteFenced())
	require.ErrorIs(t, f.run(again).Err, messages.ErrInvalidRequest, "a late repeat must not undo the next failover")
}

func TestReturnedTopicCanBeReclaimedOnceTheReturnHasEnded(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	reclaim := messages.ReclaimTopics{Mirror: "m", Topics: []string{"a"}}
	f.advanceReturn("fence RELEASING")
	require.ErrorIs(t, f.run(reclaim).Err, messages.ErrInvalidRequest)
	f.advanceReturn("REMOVED")
	f.mustRun(reclaim)
	require.False(t, f.img.Topic("a").IsWriteFenced())
}

func TestStandingTargetAndReturnRunAtOnce(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	settings := map[string]string{"guest.port": "8"}
	f.mustRun(messages.StartTarget{Target: messages.Target{Mirror: "m", ID: "standing"}, Settings: settings})
	f.advanceReturn("fence")
	require.Equal(t, settings, f.img.Mirror("m").TargetSettings)
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "standing", Phase: messages.TargetRemoved})
	require.True(t, f.img.Return("m").Feeds())
	require.True(t, f.img.Topic("a").IsWriteFenced())
	require.Equal(t, f.startOfReturn().Settings, f.img.Mirror("m").ReturnSettings)
}

func TestTopicsOfARunningReturnCannotBeChanged(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	for _, cmd := range []messages.Command{
		messages.DeleteTopics{Names: []string{"a"}},
		messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "a", Count: 2}}},
		messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a"), Force: true},
	} {
		requireItemErrors(t, f.run(cmd), messages.ErrInvalidRequest)
	}
	require.ErrorIs(t, f.run(messages.DeleteMirror{Name: "m"}).Err, messages.ErrInvalidRequest)
	require.ErrorIs(t, f.run(f.startOfReturn("b")).Err, messages.ErrInvalidRequest)

	f.advanceReturn("REMOVED")
	f.mustRun(messages.DeleteTopics{Names: []string{"a"}})
	f.mustRun(messages.DeleteMirror{Name: "m"})
	require.Nil(t, f.img.Return("m"))
	f.createMirror("m")
	require.Empty(t, f.img.Mirror("m").ReturnSettings)
}

func TestLineageAndHoldingDoNotOverwriteEachOther(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	tp := messages.TopicPartition{Topic: "a"}
	storeEpoch := func(epoch int32) {
		part := messages.TargetPartition{Topic: "a", Lineage: []messages.EpochStart{{Epoch: epoch}}}
		f.mustRun(messages.ChangeTarget{Mirror: "m", ID: "back", Partitions: []messages.TargetPartition{part}})
	}
	storeEpoch(5)
	fence := f.changeOfReturn("fence")
	fence.Return.Holdings = []messages.PartitionHolding{{TopicPartition: tp, Holding: messages.Holding{VerifiedTo: 7}}}
	f.mustRun(fence)
	fenced := f.img
	storeEpoch(6)
	require.EqualValues(t, 5, fenced.Return("m").Partitions[tp].Epoch())
	require.EqualValues(t, 7, f.img.Return("m").Partitions[tp].VerifiedTo)
}

func creationOf(name string) messages.CreateTopics {
	return messages.CreateTopics{Topics: []messages.NewTopic{{Name: name, Partitions: 1, ReplicationFactor: 1}}}
}

func TestOnlyTopicsFromAfterTheStopJoinTheNextReturn(t *testing.T) {
	f := newFixture(t)
	f.createMirror("m")
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a"), Include: []string{".*"}})
	f.mustRun(creationOf("before"))
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}, AtMillis: 1})
	f.mustRun(creationOf("since"))
	require.Equal(t, []string{"since"}, locate.JoiningNext(f.img, "m", locate.Mirror(f.img, "m", nil)))
}

func TestSwitchoverOfAReturnLeavesNoNewTopicBehindUnnoticed(t *testing.T) {
	f := failedOver(t)
	start := f.startOfReturn("a")
	start.Target.Return = &messages.Return{PlannedAt: f.img.Offset(), Selection: []string{"a", "new.*"}}
	start.Exclude = []string{"new-excluded"}
	f.mustRun(creationOf("new")) // during the plan
	f.mustRun(start)
	f.mustRun(creationOf("new-excluded"))
	f.mustRun(creationOf("unselected"))
	require.ErrorContains(t, f.run(f.changeOfReturn("commits")).Err, "have changed")

	join := messages.ChangeTarget{Mirror: "m", ID: "back", Topics: f.startOfReturn("a", "new").Target.Topics}
	f.mustRun(messages.DeleteTopics{Names: []string{"new"}})
	f.mustRun(creationOf("new"))
	require.ErrorContains(t, f.run(join).Err, "have changed")
	join.Topics = f.startOfReturn("a", "new").Target.Topics
	f.mustRun(join)

	f.advanceReturn("commits fence")
	require.True(t, f.img.Topic("new").IsWriteFenced())
	require.Len(t, f.img.Return("m").Notes, 1)
	require.Contains(t, f.img.Return("m").Notes[0], ": new-excluded, unselected")
	requireItemErrors(t, f.run(creationOf("newer")), messages.ErrPolicyViolation)
	f.mustRun(creationOf("other"))
	f.advanceReturn("REMOVING")
	f.mustRun(creationOf("newer"))
}

func TestMirrorFollowsTheNewClusterOfAReturnOnceNothingDependsOnItsSource(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("a"))
	f.advanceReturn("fence RELEASING FINISHED")
	require.Equal(t, cycle.Relocated, locate.Mirror(f.img, "m", nil)["a"].State)
	follow := messages.MirrorReturned{
		Mirror: "m", ReturnID: "back", Topics: []string{"a"}, Source: map[string]string{"bootstrap.servers": "n:1"},
	}
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "c")})
	require.ErrorContains(t, f.run(follow).Err, "topic c is still mirrored")

	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"c"}})
	reversed, err := f.img.Apply(f.img.Offset()+1, []metadata.Record{
		metadata.MirrorStateRecord("m", metadata.MirrorState{FirstSource: "A"}),
		metadata.TargetSettingsRecord("m", map[string]string{"bootstrap.servers": "n:1"}),
	})
	require.NoError(t, err)
	f.img = reversed.New
	f.mustRun(follow)
	require.Empty(t, f.img.Mirror("m").TargetSettings, "a reversal would feed the source from itself")
	require.Equal(t, "n:1", f.img.Mirror("m").Configs["bootstrap.servers"])
	require.Equal(t, "A", f.img.Mirror("m").Configs["mirror.source.cluster.id"])
	position := locate.Mirror(f.img, "m", nil)["a"]
	require.Equal(t, cycle.Mirrored, position.State)
	require.False(t, position.Has(cycle.Reversed), "the former source is not to become a target")
}

func TestWhatAReturnHasDeliveredFollowsTheSourceAfterwards(t *testing.T) {
	grant := func(user string) messages.ACL {
		return messages.ACL{
			Type: messages.ACLTopic, Pattern: messages.ACLLiteral, Name: "a", Principal: "User:" + user, Host: "*",
			Operation: messages.ACLRead, Permission: messages.ACLAllow,
		}
	}
	f := failedOver(t)
	f.mustRun(messages.CreateACLs{Entries: []messages.ACL{grant("delivered"), grant("withheld")}})
	f.mustRun(f.startOfReturn("a"))
	f.advanceReturn("fence RELEASING")
	finish := f.changeOfReturn("FINISHED")
	finish.Return = &messages.ReturnChange{Delivered: []int64{messages.TargetCopy{ACL: grant("delivered")}.Hash()}}
	f.mustRun(finish)
	require.False(t, f.img.ACL(grant("delivered")).IsCopied(), "the mirror may still have another source")

	f.mustRun(messages.MirrorReturned{
		Mirror: "m", ReturnID: "back", Topics: []string{"a"}, Source: map[string]string{"bootstrap.servers": "a:1"},
	})
	require.Equal(t, []string{"m"}, f.img.ACL(grant("delivered")).Mirrors)
	require.False(t, f.img.ACL(grant("withheld")).IsCopied())
}
