package history

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/admin/history/cost"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/sample"
)

func TestRemovalsOfAllReplicasJoinTheirCauseOnce(t *testing.T) {
	trail := newTrail("m")
	var id int64
	record := func(e messages.AuditEvent, c messages.AuditChange) {
		id++
		e.Mirror = "m"
		e.ID = id
		e.AtMillis = id
		e.Changes = []messages.AuditChange{c}
		trail.add(metadata.EncodeEvent(e), 0)
	}
	command := func(action messages.AuditAction, kind Kind) {
		by := messages.Requester{Principal: "User:ops"}
		record(messages.AuditEvent{Action: action, By: by}, messages.AuditChange{Kind: kind, Topic: "t"})
	}
	report := func(reason messages.RemovalReason, records int64, fate messages.EntryFate) {
		r := messages.RemovedRecords{ID: string(reason), Topic: "t", Reason: reason, Records: records, Fate: fate}
		for range 3 {
			record(messages.AuditEvent{}, messages.AuditChange{Kind: messages.AuditRemoved, Removed: &r})
		}
	}
	command(messages.ActionStart, messages.AuditStart)
	report(messages.RemovalFailback, 9, "")
	report(messages.RemovalSourceDiverged, 2, "")
	command(messages.ActionTargetAdd, messages.AuditReplaced)
	command(messages.ActionRetire, messages.AuditQuarantined)
	report(messages.RemovalFailback, 1, "") // a correction
	report(messages.RemovalTargetTail, 3, "")
	report(messages.RemovalTopicRetired, 4, "")
	report(messages.RemovalTopicRetired, 4, messages.EntryExpired)

	line := newTimeline(nil)
	for _, a := range trail.unread {
		for _, e := range expand(a) {
			line.add(e)
		}
	}
	var got []string
	for _, in := range line.finish() {
		got = append(got, fmt.Sprintf("%s: %s, events=%d", in.Name, in.Summary, in.Events))
	}
	require.Equal(t, []string{
		"start: 1 topic, 1 record removed, events=4",
		"divergence: 1 topic, 2 records removed, events=1",
		"target add: 1 topic, 3 records removed, events=3",
		"retire: 1 topic, 4 records removed, events=3",
		"quarantine entries expired: 1 topic, events=1",
	}, got)
}

func TestTakingATopicBackHasALossOnlyIfTheTargetWasUnlocked(t *testing.T) {
	for action, wantLoss := range map[messages.AuditAction]bool{
		messages.ActionReclaim:      true,
		messages.ActionTargetRemove: false, // it ends a handover that has not unlocked the target
	} {
		trail := newTrail("m")
		trail.add(metadata.EncodeEvent(messages.AuditEvent{
			Mirror: "m", ID: 1, AtMillis: 1, Action: action, By: messages.Requester{Principal: "User:ops"},
			Changes: []messages.AuditChange{{Kind: messages.AuditReclaimed, Topic: "t"}},
		}), 0)
		line := newTimeline(nil)
		for _, e := range expand(trail.unread[0]) {
			line.add(e)
		}
		text := line.finish()[0].String()
		require.Equal(t, wantLoss, strings.Contains(text, "lost: unknown, because 1 topic was taken back"), text)
	}
}

func TestRemovalsFromAHundredThousandPartitionsShareALine(t *testing.T) {
	sample.Skip(t, "TestRemovalsOfAllReplicasJoinTheirCauseOnce")
	trail := newTrail("m")
	line := newTimeline(nil)
	record := func(a messages.AuditEvent) {
		trail.dropRepeats(&a)
		for _, e := range expand(&a) {
			line.add(e)
		}
	}
	stop := messages.AuditEvent{Action: messages.ActionRewind, By: ops}
	for i := range 1000 {
		stop.Changes = append(stop.Changes,
			messages.AuditChange{Kind: messages.AuditStop, Topic: fmt.Sprint("t", i), Partitions: 100})
	}
	record(stop)
	for i, c := range stop.Changes {
		report := messages.AuditEvent{ID: int64(i + 1)}
		for n := range c.Partitions {
			r := messages.RemovedRecords{
				ID: fmt.Sprint(i, "-", n), Topic: c.Topic, Partition: n, Reason: messages.RemovalRollback, Records: 2,
			}
			report.Changes = append(report.Changes, messages.AuditChange{Kind: messages.AuditRemoved, Removed: &r})
		}
		record(report)
	}
	got := line.finish()
	require.Len(t, got, 1)
	require.EqualValues(t, 200_000, got[0].Cost.Records)
	require.Less(t, len(got[0].String()), 1000)
}

func (s *script) remove(reason messages.RemovalReason, partition int32, records int64) {
	s.add(messages.AuditRemoved, LogMetadata, "t", partition, messages.Requester{}).Removed = &messages.RemovedRecords{
		ID: fmt.Sprint(partition), Reason: reason, Topic: "t", Partition: partition,
		EndOffset: records, Records: records,
	}
}

// requireCost checks the only incident.
func (s *script) requireCost(t *testing.T, want cost.Cost) {
	t.Helper()
	line := newTimeline(nil)
	for _, e := range s.events {
		line.add(e)
	}
	got := line.finish()
	require.Len(t, got, 1)
	require.Equal(t, &want, got[0].Cost)
	require.Equal(t, !want.Exact, strings.Contains(got[0].String(), "the count is not exact"), got[0])
	require.Equal(t, !want.Exact && want.Records > 0, strings.Contains(got[0].Summary, "at least"), got[0])
}

func TestUncleanElectionCostsAtLeastWhatReplicasReturnWith(t *testing.T) {
	var s script
	by := ops
	by.RequestID = "unclean-election-at-offset-1"
	s.add(messages.AuditLeader, LogMetadata, "t", 0, by)
	s.requireCost(t, cost.Cost{})
	s.millis += 600_000
	for _, records := range []int64{2, 5, 3} {
		s.remove(messages.RemovalUncleanElection, 0, records)
	}
	s.requireCost(t, cost.Cost{Records: 5})
}

func TestDeletionIsExactOnceEveryPartitionIsCounted(t *testing.T) {
	var s script
	s.request(messages.AuditTopicDeleted, "t", ops).change.Was = &messages.Membership{Partitions: 2}
	s.requireCost(t, cost.Cost{})
	s.remove(messages.RemovalDeleteTopic, 0, 7)
	s.requireCost(t, cost.Cost{Records: 7})
	s.remove(messages.RemovalDeleteTopic, 1, 0)
	s.requireCost(t, cost.Cost{Records: 7, Exact: true})
}

func TestStartIsExactOnlyIfItIsFinishedAndFullyRecorded(t *testing.T) {
	for omitted := range 2 {
		s := script{events: expand(&messages.AuditEvent{
			Action: messages.ActionStart, By: ops, Omitted: omitted,
			Changes: []messages.AuditChange{{Kind: messages.AuditStart, Topic: "t", Partitions: 1}},
		})}
		s.move("t", 0, messages.StateLogTruncation, "desired active (start)")
		s.remove(messages.RemovalFailback, 0, 7)
		s.requireCost(t, cost.Cost{Records: 7})
		s.move("t", 0, messages.StateMirroring, "aligned")
		s.requireCost(t, cost.Cost{Records: 7, Exact: omitted == 0})
	}
}
