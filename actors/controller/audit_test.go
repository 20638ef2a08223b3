package controller

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/admin/history"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

var (
	operator = messages.Requester{Principal: "User:ops", Host: "10.0.0.7"}
	theFeed  = messages.NodeRequester(1, "target")

	failOverA = messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "a"), Consistent: true, OffsetJump: true}
)

// runAs runs a command with its audit events, a second after the previous one.
func (f *fixture) runAs(who messages.Requester, cmd messages.Command) {
	f.t.Helper()
	f.env.who = who
	f.env.nowMillis += 1000
	var d decision
	d, f.img = decideAndApply(f.img, cmd, f.env)
	require.NoError(f.t, d.outcome.Err)
}

// incidents returns the audit of the waiting events of mirror m, and of batches of __mirror_state.
func (f *fixture) incidents(states ...[]byte) []history.Incident {
	f.t.Helper()
	h := history.New("m")
	h.AddMetadataLog(f.img, nil)
	read := func(yield func([]byte, error) bool) {
		for _, b := range states {
			if !yield(b, nil) {
				return
			}
		}
	}
	h.AddStateLog(func() history.Batches { return func(context.Context) iter.Seq2[[]byte, error] { return read } })
	incidents, err := h.Incidents(f.t.Context(), nil)
	require.NoError(f.t, err)
	return incidents
}

// stoppedA returns the record with which partition a-0 becomes STOPPED.
func stoppedA(millis int64) []byte {
	key := wire.MirrorPartitionStateKey{MirrorName: "m"}
	value := wire.MirrorPartitionStateValue{
		TopicName: "a", State: int8(messages.StateStopped), PreviousState: int8(messages.StateStopping),
	}
	return batch.Single(millis, key.AppendTo(nil), value.AppendTo(nil))
}

func outcomes(incidents []history.Incident) (out []string) {
	for _, in := range incidents {
		out = append(out, in.Name+": "+string(in.Outcome))
	}
	return out
}

func TestAuditFilesTheHandoverUnderItsFailover(t *testing.T) {
	f := newFixture(t)
	f.createMirror("m")
	f.startTopics("m", "a", "b")
	f.runAs(operator, messages.StartTarget{Target: messages.Target{
		Mirror: "m", ID: "1", Address: "c:9092", ClusterID: "C",
	}})
	f.runAs(theFeed, f.stageOfA(messages.TargetFed))
	f.runAs(operator, failOverA)
	stopped := stoppedA(f.env.nowMillis)
	f.runAs(operator, failOverA) // a repeat
	require.Equal(t, []string{"target add: done", "failover: unfinished"}, outcomes(f.incidents(stopped)))

	f.runAs(theFeed, f.stageOfA(messages.TargetReleased))
	f.runAs(operator, messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoving})
	f.runAs(theFeed, messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoved})
	got := f.incidents(stopped)
	require.Equal(t, []string{"target add: done", "failover: done", "target remove: done"}, outcomes(got))
	require.Contains(t, got[1].String(), "destination: c:9092 (cluster C)")
	require.Contains(t, got[1].String(), "a: RELEASED on the target")
}

func TestAuditLeavesAFailoverUnfinishedWhoseTopicWasTakenBack(t *testing.T) {
	f := withTarget(t)
	f.runAs(operator, failOverA)
	stopped := stoppedA(f.env.nowMillis)
	toKagami := failOverA
	toKagami.ToKagami = true
	f.runAs(operator, toKagami)
	got := f.incidents(stopped)
	require.Equal(t, []string{"failover: unfinished", "failover: done"}, outcomes(got))
	require.Equal(t, &messages.Destination{ClusterID: f.img.ClusterID()}, got[1].Destination)
}

func TestAuditFilesTheEndOfAReturnUnderItsSwitchover(t *testing.T) {
	f := failedOver(t)
	f.runAs(operator, f.startOfReturn("a"))
	f.runAs(operator, messages.ChangeTarget{Mirror: "m", ID: "back", Return: &messages.ReturnChange{SwitchOver: true}})
	for _, step := range []string{"fence", "RELEASING", "FINISHED"} {
		require.Equal(t, []string{"reverse: done", "switchover: unfinished"}, outcomes(f.incidents()))
		f.runAs(theFeed, f.changeOfReturn(step))
	}
	got := f.incidents()
	require.Equal(t, []string{"reverse: done", "switchover: done"}, outcomes(got))
	require.Equal(t, "A", got[1].Destination.ClusterID)
	require.Equal(t, []string{"a"}, got[1].Topics)
}

func TestAuditFindsTheCommandOfATransitionDespiteClockSkew(t *testing.T) {
	f := withTarget(t)
	f.runAs(operator, takeA)
	require.Equal(t, []string{"stop: done"}, outcomes(f.incidents(stoppedA(f.env.nowMillis-500))))
}

func TestAuditNamesDrillsAndWaivers(t *testing.T) {
	f := withTarget(t)
	f.runAs(operator,
		alter(messages.ResourceClusterMirror, "m", set(config.MirrorLastDrill, "2026-03-01T12:00:00Z passed")...))
	f.runAs(operator, alter(messages.ResourceClusterMirror, "m", set(config.MirrorChecksWaived, "topic-missing")...))
	require.Equal(t, []string{"drill: done", "waive: done"}, outcomes(f.incidents()))
}

func TestInvocationNeitherHidesARequestNorJoinsAnotherUsers(t *testing.T) {
	f := withTarget(t)
	who := operator
	who.Invocation = &messages.Invocation{ID: "1", Command: "drill", Options: []string{"--to=elsewhere"}}
	f.runAs(who, messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "a")})
	f.runAs(who, takeA)
	who.Principal = "User:eve"
	f.runAs(who, messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "b")})
	f.env.nowMillis += 24 * 3_600_000
	f.runAs(who, messages.ResumeMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "b")})
	got := f.incidents()
	require.Len(t, got, 3)
	require.Contains(t, got[0].String(), "requests: pause, stop")
	require.Contains(t, got[0].Options, "--to=kagami")
	require.Equal(t, "drill by User:eve", got[1].Title)
}

func TestLargeFailoverIsOneIncidentInSmallRecords(t *testing.T) {
	f := newFixture(t)
	f.createMirror("m")
	f.env.newID = messages.NewTopicID
	var topics []string
	for i := range 1000 {
		topics = append(topics, fmt.Sprintf("%0100d", i))
	}
	f.startTopics("m", topics...)
	f.runAs(operator, messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	for _, e := range f.img.WaitingEvents() {
		require.Less(t, len(e.JSON), 2*eventBytesMax)
	}
	got := f.incidents()
	require.Len(t, got, 1)
	require.Equal(t, topics, got[0].Topics)
}

func TestWaitingEventsAreBoundedAndNeverRefuseAFailover(t *testing.T) {
	backlog := metadata.StoredEvent{Mirror: "other", JSON: strings.Repeat(" ", waitingBytesMax)}.Record()
	f := withTarget(t)
	f.apply([]metadata.Record{backlog})
	require.ErrorIs(t, f.run(messages.RecordAuditEvents{Mirror: "m"}).Err, messages.ErrCoordinatorNotAvailable)
	f.runAs(operator, failOverA)
	require.Equal(t, []string{"failover: unknown"}, outcomes(f.incidents()))

	f.apply([]metadata.Record{backlog})
	f.runAs(operator, messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"b"}})
	require.False(t, f.img.Topic("b").IsMirrored())
	f.runAs(theFeed, messages.ReleaseAuditEvents{Mirror: "other", Through: f.img.Offset()})
	require.Len(t, f.img.WaitingEvents(), 1)
}
