package controller

import (
	"context"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/admin/history"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/sample"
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
		for offset, b := range states {
			binary.BigEndian.PutUint64(b, uint64(offset))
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
	return stateBatch(millis, messages.TopicPartition{Topic: "a"}, messages.StateStopped)
}

func stateBatch(millis int64, tp messages.TopicPartition, state messages.State) []byte {
	key := wire.MirrorPartitionStateKey{MirrorName: "m"}
	value := wire.MirrorPartitionStateValue{
		TopicName: tp.Topic, Partition: tp.Partition, State: int8(state), PreviousState: int8(messages.StateUnknown),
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
	require.Contains(t, got[2].String(), "c:9092 (cluster C)")
}

func TestAuditNamesThePromotedCluster(t *testing.T) {
	f := withTarget(t)
	f.runAs(theFeed, f.stageOfA(messages.TargetPromoted))
	require.Regexp(t, `a: PROMOTED on the target .*\(cluster c\)`, f.incidents()[0].String())
}

func TestAuditLeavesOutTheBookkeepingOfASwitchover(t *testing.T) {
	f := withTarget(t)
	f.runAs(operator, messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}, Switchover: true})
	f.runAs(operator, messages.StopMirrorTopics{
		Mirror: "m", Topics: mirrorTopics(0, "a", "b"), Switchover: true, Retire: true,
	})
	require.NotRegexp(t, "retired|exclude", fmt.Sprint(f.incidents()))
}

func TestAuditCountsTheRefusalsOfTheNodeAndTheController(t *testing.T) {
	f := newFixture(t)
	f.createMirror("m")
	f.runAs(operator, messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a", "no name"), Refused: 2})
	got := f.incidents(stateBatch(f.env.nowMillis, messages.TopicPartition{Topic: "a"}, messages.StateMirroring))
	require.Equal(t, "start: partly refused", outcomes(got)[0])
	require.Contains(t, got[0].String(), "outcome: refused for 3 other topics")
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

func TestAbortedReturnCostsOnlyWhatItHasTruncated(t *testing.T) {
	for truncated := range int32(3) {
		f := failedOver(t)
		start := f.startOfReturn("a")
		start.Target.Adopted = []messages.AdoptedTopic{
			{
				Name: "a", TargetID: start.Target.Topics[0].TargetID, Partitions: 2,
				CopiedEnds: make([]messages.CopiedEnd, 2),
			},
		}
		f.runAs(operator, start)
		for n := range int32(2) {
			tail := messages.RemovedRecords{
				ID: fmt.Sprint(n), Reason: messages.RemovalTargetTail, Cluster: "A", Topic: "a",
				Partition: n, Records: 5,
			}
			saved := messages.AuditEvent{Changes: []messages.AuditChange{{Kind: messages.AuditRemoved, Removed: &tail}}}
			f.runAs(theFeed, messages.RecordAuditEvents{Mirror: "m", Events: []messages.AuditEvent{saved}})
		}
		require.False(t, f.incidents()[0].Cost.Exact)
		for n := range truncated {
			taken := messages.TargetPartition{Topic: "a", Partition: n, Lineage: []messages.EpochStart{{Epoch: 1}}}
			f.runAs(theFeed, messages.ChangeTarget{
				Mirror: "m", ID: "back", Partitions: []messages.TargetPartition{taken},
			})
		}
		f.runAs(operator, f.changeOfReturn("REMOVING"))
		f.runAs(theFeed, f.changeOfReturn("REMOVED"))
		got := f.incidents()
		require.Equal(t, []string{"reverse: done", "target remove: done"}, outcomes(got))
		require.EqualValues(t, 5*truncated, got[0].Cost.Records)
		require.True(t, got[0].Cost.Exact)
		require.Equal(t, truncated < 2, strings.Contains(got[0].String(), "but not removed"))
	}
}

// costs returns the costs in the audit, each as its records and whether that is exact.
func (f *fixture) costs() (out []string) {
	for _, in := range f.incidents() {
		if in.Cost != nil {
			out = append(out, fmt.Sprint(in.Cost.Records, in.Cost.Exact))
		}
	}
	return out
}

func TestSavedRecordsCountForTheTargetThatRemovesThem(t *testing.T) {
	for _, replaces := range []bool{false, true} {
		f := newFixture(t)
		f.createMirror("m")
		f.startTopics("m", "a")
		own := messages.TopicID{9}
		topics := func(id messages.TopicID) []messages.TargetTopic {
			return []messages.TargetTopic{{Name: "a", CreatedAt: f.img.Topic("a").CreatedAt, TargetID: id}}
		}
		addAndSave := func(id string) {
			target := messages.Target{Mirror: "m", ID: id, ClusterID: "C"}
			if replaces {
				target.Replaced = map[string]messages.TopicID{"a": own}
			} else {
				target.Topics = topics(own)
				target.Adopted = []messages.AdoptedTopic{{Name: "a", TargetID: own, Partitions: 1}}
			}
			f.runAs(operator, messages.StartTarget{Target: target})
			tail := messages.RemovedRecords{
				ID: "e", Reason: messages.RemovalTargetTail, Cluster: "C", Topic: "a", Namesake: replaces, Records: 5,
			}
			saved := messages.AuditEvent{Changes: []messages.AuditChange{{Kind: messages.AuditRemoved, Removed: &tail}}}
			f.runAs(theFeed, messages.RecordAuditEvents{Mirror: "m", Events: []messages.AuditEvent{saved, saved}})
		}
		remove := func(id string) {
			f.runAs(operator, messages.ChangeTarget{Mirror: "m", ID: id, Phase: messages.TargetRemoving})
			f.runAs(theFeed, messages.ChangeTarget{Mirror: "m", ID: id, Phase: messages.TargetRemoved})
		}

		addAndSave("1")
		require.Equal(t, []string{"5 false"}, f.costs())
		remove("1")
		aborted := fmt.Sprint(0, !replaces)
		require.Equal(t, []string{aborted}, f.costs())

		addAndSave("2")
		finish := messages.ChangeTarget{Mirror: "m", ID: "2"}
		if replaces {
			finish.Topics = topics(messages.TopicID{10})
		} else {
			finish.Partitions = []messages.TargetPartition{{Topic: "a", Lineage: []messages.EpochStart{{Epoch: 1}}}}
		}
		f.runAs(theFeed, finish)
		require.Equal(t, []string{aborted, "5 true"}, f.costs())
		remove("2")
		require.Equal(t, []string{aborted, "5 true"}, f.costs())
		require.Len(t, f.incidents(), 4)
	}
}

func TestComparisonWithAnIncompleteSourceLeavesTheLossABound(t *testing.T) {
	const copied = 10
	for name, c := range map[string]struct {
		source           messages.Divergence
		compacted, exact bool
	}{
		"complete":            {source: messages.Divergence{TargetEnd: copied, DivergedAt: copied}, exact: true},
		"purged":              {source: messages.Divergence{TargetStart: 11, TargetEnd: 11, DivergedAt: 11}},
		"shortened":           {source: messages.Divergence{TargetEnd: 7, DivergedAt: 7}, compacted: true},
		"shortened and grown": {source: messages.Divergence{TargetEnd: 12, DivergedAt: 7}},
		"compacted": {
			source: messages.Divergence{TargetEnd: 12, DivergedAt: 7}, compacted: true, exact: true,
		},
	} {
		f := newFixture(t)
		f.createMirror("m")
		f.startTopics("m", "a")
		f.runAs(operator, failOverA)
		start := f.startOfReturn("a")
		start.Target.Adopted = []messages.AdoptedTopic{{
			Name: "a", TargetID: start.Target.Topics[0].TargetID, Partitions: 1, Compacted: c.compacted,
			CopiedEnds: []messages.CopiedEnd{{Offset: copied}},
		}}
		f.runAs(operator, start)
		p := messages.TargetPartition{Topic: "a", Lineage: []messages.EpochStart{{Epoch: 1}}}
		p.Divergence = c.source
		f.runAs(theFeed, messages.ChangeTarget{Mirror: "m", ID: "back", Partitions: []messages.TargetPartition{p}})
		require.Equal(t, []string{fmt.Sprint(0, c.exact), "0 true"}, f.costs(), name)
	}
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

func TestAuditOfAHundredThousandPartitionsIsCompleteAndShort(t *testing.T) {
	sample.Skip(t, "TestLargeFailoverIsOneIncidentInSmallRecords")
	const topicCount, partitionCount, topicsPerWrite = 1000, 100, 20
	f := newFixture(t)
	f.env.static = map[string]string{config.PartitionsMax: "100000"}
	f.createMirror("m")
	f.env.newID = messages.NewTopicID
	var topics []string
	for i := range topicCount {
		topics = append(topics, fmt.Sprintf("%0100d", i))
	}
	for some := range slices.Chunk(topics, 100) {
		f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(partitionCount, some...)})
	}
	f.runAs(operator, messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}, OffsetJump: true})
	require.Less(t, waitingBytes(f.img), commandEventBytesMax/4)
	for _, e := range f.img.WaitingEvents() {
		require.Less(t, len(e.JSON), 2*eventBytesMax)
	}

	var states [][]byte
	key := wire.LastMirrorEpochsKey{MirrorName: "m"}
	var epochs wire.LastMirrorEpochsValue // each record repeats all earlier ones
	for i, topic := range topics {
		entry := wire.LastMirrorEpochsValueTopicEpochs{Name: topic}
		for n := range int32(partitionCount) {
			tp := messages.TopicPartition{Topic: topic, Partition: n}
			states = append(states, stateBatch(f.env.nowMillis, tp, messages.StateStopped))
			entry.Partitions = append(entry.Partitions, wire.LastMirrorEpochsValuePartitionEpoch{PartitionIndex: n})
		}
		epochs.Topics = append(epochs.Topics, entry)
		if (i+1)%topicsPerWrite == 0 {
			states = append(states, batch.Single(f.env.nowMillis, key.AppendTo(nil), epochs.AppendTo(nil)))
		}
	}
	got := f.incidents(states...)
	require.Equal(t, []string{"failover: done"}, outcomes(got))
	require.Equal(t, topicCount*partitionCount, got[0].Loss.Partitions)
	require.Less(t, len(got[0].String()), 2000)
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
