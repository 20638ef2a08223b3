package controller

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func (f *fixture) positions() cycle.Positions { return locate.Mirror(f.img, "m", nil) }

func (f *fixture) targetWith(id, cluster string, topics ...string) messages.StartTarget {
	start := messages.StartTarget{Target: messages.Target{Mirror: "m", ID: id, ClusterID: cluster}}
	for _, name := range topics {
		stored := messages.TargetTopic{
			Name: name, CreatedAt: f.img.Topic(name).CreatedAt, TargetID: messages.TopicID{7},
		}
		start.Target.Topics = append(start.Target.Topics, stored)
	}
	return start
}

// oneTopic returns a fixture whose mirror copies the topic a from cluster A.
func oneTopic(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.createMirror("m")
	f.apply([]metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", config.MirrorSourceClusterID, new("A")),
	})
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a"), Include: []string{".*"}})
	return f
}

// perform sends the controller what an operator's command sends for topic a, and what the feed then stores. It
// returns false if the command would not reach the controller.
func (f *fixture) perform(c cycle.Command) (bool, error) {
	state := f.positions()["a"].State
	target := f.img.Target("m")
	topics := []messages.MirrorTopic{{Name: "a"}}
	id := fmt.Sprint(f.img.Offset())
	source := f.img.Mirror("m").Configs[config.MirrorSourceClusterID]
	other := map[string]string{"A": "C", "C": "A"}[source]
	send := func(cmd messages.Command) (bool, error) { return true, f.run(cmd).Failure() }
	stage := func(s messages.TargetStage, phase messages.TargetPhase) (bool, error) {
		stored := f.targetWith("", "", "a").Target.Topics
		stored[0].Stage = s
		return send(messages.ChangeTarget{Mirror: "m", ID: target.ID, Topics: stored, Phase: phase})
	}
	isAccepted := cycle.Decide(f.positions()["a"], c).Accepts()
	switch {
	case c == cycle.Start, c == cycle.ForceStart:
		if f.img.Topic("a").IsMirrored() { // the KIP has its own error for that
			return false, nil
		}
		topics[0].ID = f.img.Topic("a").SourceID()
		return send(messages.StartMirrorTopics{Mirror: "m", Topics: topics, Force: c == cycle.ForceStart})
	case c == cycle.Failover && (state == cycle.Moving || state == cycle.Releasing):
		return stage(messages.TargetReleased, messages.TargetFinished)
	case c == cycle.Failover, c == cycle.ToKagami, c == cycle.Reclaim:
		if cycle.Decide(f.positions()["a"], c).Refuses() { // the client refuses, because a stop always succeeds
			return false, nil
		}
		f.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: topics, AtMillis: 1, ToKagami: c != cycle.Failover})
		if c == cycle.Reclaim && !f.img.Topic("a").Move.IsZero() {
			return send(messages.ReclaimTopics{Mirror: "m", Topics: []string{"a"}})
		}
		return true, nil
	case c == cycle.AddTarget && !target.Runs() && (isAccepted || state.Writes() == cycle.Target):
		return send(f.targetWith(id, other, f.positions().In(cycle.Mirrored, cycle.Unadopted)...))
	case !isAccepted:
	case c == cycle.Wait && state == cycle.Moving:
		return stage(messages.TargetReleasing, "")
	case c == cycle.Promote && !target.Runs():
		return send(messages.ChangeTarget{Mirror: "m", ID: target.ID, Promoted: []string{"a"}})
	case c == cycle.Promote && state != cycle.Releasing:
		return stage(messages.TargetPromoted, "")
	case c == cycle.Remove && state == cycle.Returning:
		return send(f.changeOfReturn("REMOVED"))
	case c == cycle.Remove && (state != cycle.Promoted || f.img.Topic("a").IsMirrored()):
		return send(messages.ChangeTarget{Mirror: "m", ID: target.ID, Phase: messages.TargetRemoved})
	case c == cycle.Switchover && state == cycle.Returning:
		f.advanceReturn("fence RELEASING")
		return send(f.changeOfReturn("FINISHED"))
	case c == cycle.Reverse && state == cycle.OnKagami:
		start := f.startOfReturn("a")
		start.Target.ClusterID = source
		return send(start)
	case c == cycle.Reverse && state == cycle.Returned:
		return send(messages.MirrorReturned{Mirror: "m", ReturnID: "back", Topics: []string{"a"}})
	case slices.Contains([]cycle.Command{cycle.Reverse, cycle.NoTarget}, c) && state == cycle.OnTarget:
		swap := f.swapOf("a")
		if c == cycle.Reverse {
			swap.Next = f.targetWith(id, source, "a")
			swap.Next.Target.Adopted = []messages.AdoptedTopic{{
				Name: "a", TargetID: messages.TopicID{7}, Partitions: 1,
			}}
		}
		return send(swap)
	}
	return false, nil
}

func (f *fixture) swapOf(topic string) messages.ReverseMirror {
	return messages.ReverseMirror{
		Mirror: "m", TargetID: f.img.Target("m").ID, Source: map[string]string{config.BootstrapServers: "other:9092"},
		SourceIDs: map[string]messages.TopicID{topic: {7}},
	}
}

func TestControllerDoesWhatTheCycleSays(t *testing.T) {
	commands := []cycle.Command{
		cycle.Start, cycle.ForceStart, cycle.Failover, cycle.ToKagami, cycle.Reclaim, cycle.AddTarget, cycle.Wait,
		cycle.Promote, cycle.Remove, cycle.Switchover, cycle.Reverse, cycle.NoTarget,
	}
	seen := map[cycle.Position]bool{}
	states := map[cycle.State]bool{}
	for queue := []fixture{*oneTopic(t)}; len(queue) > 0; queue = queue[1:] {
		before := queue[0].positions()["a"]
		states[before.State] = true
		for _, c := range commands {
			f := queue[0]
			sent, err := f.perform(c)
			if !sent {
				continue
			}
			row := cycle.Decide(before, c)
			after := f.positions()["a"]
			want := cmp.Or(row.To, before.State)
			if want == cycle.Mirrored && after.Has(cycle.HasTarget) { // the target follows by itself
				want = cycle.Fed
			}
			if row.Refuses() != (err != nil) || after.State != want {
				t.Errorf("%s in %+v: got %s and error %v, want %s", c, before, after.State, err, want)
			}
			a := f.img.Topic("a")
			require.Equal(t, after.State.Writes() == cycle.Kagami, !a.IsMirrored() && !a.IsWriteFenced(), after.State)
			if !seen[after] {
				seen[after] = true
				queue = append(queue, f)
			}
		}
	}
	require.Len(t, states, 14, "all but those of a failback, and those within a return")
}

func movedToTarget(t *testing.T) *fixture {
	t.Helper()
	f := oneTopic(t)
	f.performAll(cycle.AddTarget, cycle.Failover, cycle.Failover)
	return f
}

func (f *fixture) performAll(commands ...cycle.Command) {
	f.t.Helper()
	for _, c := range commands {
		sent, err := f.perform(c)
		require.NoError(f.t, err)
		require.True(f.t, sent, c)
	}
}

func TestRepeatedStartAddsOnlyNewTopicsWhichTheTargetGetsToo(t *testing.T) {
	f := movedToTarget(t)
	f.mustRun(messages.ApplyMirror{Name: "m", Configs: map[string]*string{
		config.BootstrapServers: new("h:9092"), config.MirrorTopicsInclude: new(".*"),
	}})
	start := messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a"), CreateOnly: true}
	requireItemErrors(t, f.run(start), messages.ErrTopicExists)
	start = messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a", "new"), Include: []string{".*"}}
	requireItemErrors(t, f.run(start), messages.ErrInvalidRequest, nil)
	require.Equal(t, cycle.OnTarget, f.positions()["a"].State)
	require.Equal(t, cycle.Fed, f.positions()["new"].State)

	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: f.img.Target("m").ID, Phase: messages.TargetRemoved})
	require.ErrorContains(t, f.run(f.swapOf("a")).Err, "a mirror has one source")
}

func TestNewMirrorDoesNotStartAMovedTopic(t *testing.T) {
	f := movedToTarget(t)
	f.mustRun(messages.DeleteMirror{Name: "m"})
	f.createMirror("m")
	start := messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a")}
	require.ErrorContains(t, f.run(start).Failure(), "--force")
}

func TestMirrorRemembersItsFirstSource(t *testing.T) {
	f := movedToTarget(t)
	f.performAll(cycle.Reverse)
	require.True(t, f.positions()["a"].Has(cycle.Away))
	f.performAll(cycle.Remove, cycle.Promote, cycle.Failover, cycle.Reverse)
	require.False(t, f.positions()["a"].Has(cycle.Away))
}

func TestTargetThatIsRemovedEarlyInAReversalHasTheUsableCopyUntilThisClusterHasCaughtUp(t *testing.T) {
	f := movedToTarget(t)
	f.performAll(cycle.Reverse, cycle.Remove)
	copied := messages.StartUpdate{Topic: "a", OffsetsCopied: f.img.Topic("a").Start.OffsetsPending}
	f.mustRun(messages.UpdateTopicStarts{Topics: []messages.StartUpdate{copied}})
	require.Equal(t, cycle.Unadopted, f.positions()["a"].State, "without groups, the offsets are copied at once")
	f.mustRun(messages.ChangeTarget{Mirror: "m", ID: f.img.Target("m").ID, CaughtUp: true})
	require.Equal(t, cycle.Mirrored, f.positions()["a"].State)
}

func TestReversalForgetsWhatWasObservedOnTheFormerSource(t *testing.T) {
	f := movedToTarget(t)
	risks := &messages.KnownRisks{Items: []messages.KnownRisk{{Kind: "deleted"}}}
	f.mustRun(messages.UpdateMirrorState{Mirror: "m", Outage: &messages.SourceOutage{Since: 1}, Risks: risks})
	f.performAll(cycle.NoTarget)
	require.Zero(t, f.img.Mirror("m").State.Outage)
	require.Nil(t, f.img.Mirror("m").State.Risks)
}

func TestReversalForgetsTheSettingsOfAnEarlierReturn(t *testing.T) {
	f := movedToTarget(t)
	f.apply([]metadata.Record{metadata.SettingsRecord("m", true, map[string]string{"guest.port": "1"})})
	f.performAll(cycle.Reverse)
	require.Empty(t, f.img.Mirror("m").Settings(true))
}
