package history

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

var (
	ops  = messages.Requester{Principal: "User:ops", Host: "10.0.0.7"}
	node = messages.Requester{Principal: "User:node-1"}
)

// script builds a history whose time begins at 1970-01-01T00:01:40Z.
type script struct {
	events []Event
	millis int64
}

func (s *script) add(kind Kind, log, topic string, partition int32, by messages.Requester) *Event {
	e := newEvent(kind, log, "m", 100_000+s.millis, int64(len(s.events)))
	e.Topic = topic
	e.Partition = partition
	e.By = by
	s.events = append(s.events, e)
	return &s.events[len(s.events)-1]
}

func (s *script) request(kind Kind, topic string, by messages.Requester) *Event {
	return s.add(kind, LogMetadata, topic, -1, by)
}

func (s *script) move(topic string, partition int32, to messages.State, cause string) *Event {
	e := s.add(KindTransition, LogStates, topic, partition, node)
	e.To = to.String()
	e.Cause = cause
	return e
}

// stop takes 10 ms to stop a partition that was last complete at 00:01:20.
func (s *script) stop(topic string, partition int32, lag, pointAt int64) *Event {
	s.move(topic, partition, messages.StateStopping, "desired stopped (stop)")
	s.add(messages.AuditLeader, LogMetadata, topic, partition, node)
	s.add(KindLastEpoch, LogStates, topic, partition, node)
	s.millis += 10
	e := s.move(topic, partition, messages.StateStopped, "stop done (finish-stop)")
	e.progress = &messages.Progress{
		SourceOffset: lag, SeenAt: 81_000, CoveredAt: 80_000, StoppedAt: e.Millis, PointAt: pointAt,
	}
	return e
}

func TestEventsAreFoldedIntoIncidents(t *testing.T) {
	for _, tc := range []struct {
		name  string
		write func(*script)
		want  string
	}{
		{"a failover of 21 partitions", func(s *script) {
			s.request(messages.AuditSourceLost, "", node).Error = "refused"
			s.request(messages.AuditStop, "orders", ops).change.Partitions = 20
			s.request(messages.AuditStop, "pay", ops).change.Partitions = 1
			s.add(KindPoint, LogStates, "", -1, messages.Requester{}).Detail = "topic pay: the failover rolls back"
			for p := range int32(20) {
				s.stop("orders", p, 1, 0)
			}
			s.stop("pay", 0, 4, 70_000).Truncation = &Truncation{Records: 3}
		}, `
source lost
    error=refused
stop by User:ops (2 topics, 21 partitions, 0.3s)
    orders-[0-19], pay-0: STOPPED
    lost: 24 records known to be missing, and any that the source accepted after 1970-01-01T00:01:10Z (30.3s before the stop)
    1 partition rolled back to the consistent point of 1970-01-01T00:01:10Z
    topic pay: the failover rolls back
    pay-0: truncated`},
		{"a partition that does not stop", func(s *script) {
			s.request(messages.AuditStop, "t", ops).change.Partitions = 3
			s.stop("t", 0, 1, -1)
			s.move("t", 1, messages.StateStopping, "desired stopped (stop)")
			s.move("t", 1, messages.StateFailed, "error").Error = "disk\nfull"
		}, `
stop by User:ops (1 topic, 2 partitions, 0.1s)
    t-1: FAILED
    t-0: STOPPED
    lost: unknown, because 2 of 3 partitions did not report a completed stop; known to be missing: 1 record
    1 partition with transactions did NOT reach a consistent point, so exactly-once applications may repeat work
    t-1: failed: "disk\nfull"`},
		{"a stop during the first copy, whose request is not readable", func(s *script) {
			s.stop("t", 0, 5, 0).progress.CoveredAt = 0
		}, `
stop by an unknown user (1 topic, 1 partition, 0.1s)
    t-0: STOPPED
    lost: unknown, because the copy of 1 partition was promoted, damaged or never known to be complete; known to be missing: 5 records`},
		{"a later failure is not blamed on the last request", func(s *script) {
			s.request(messages.AuditResume, "t", ops)
			s.add(messages.AuditLeader, LogMetadata, "t", 0, node)
			s.move("t", 0, messages.StateMirroring, "desired active (resume)")
			for range 2 {
				s.millis += 600_000
				for _, p := range []int32{0, 1, 3} {
					s.move("t", p, messages.StateFailed, "error").Error = "broken"
				}
			}
			e := s.move("t", 3, messages.StateMirroring, "recover --force")
			e.By = ops
			e.Command = recoveryOf(*e)
		}, `
resume by User:ops (1 topic, 1 partition)
    t-0: MIRRORING
partition failure (1 topic, 3 partitions, 10m0s)
    t-[0-1,3]: FAILED
    t-[0-1,3]: failed: broken
recover by User:ops (1 topic, 1 partition)
    t-3: MIRRORING
    accepted: force`},
		{"a later election is not part of the last request", func(s *script) {
			s.request(messages.AuditResume, "t", ops)
			s.move("t", 0, messages.StateMirroring, "desired active (resume)")
			e := s.add(messages.AuditLeader, LogMetadata, "t", 0, node)
			e.From = "node 2"
			e.To = "node 1"
		}, `
resume by User:ops (1 topic, 1 partition)
    t-0: MIRRORING
leader change (1 topic, 1 partition)
    t-0: leader node 2 -> node 1`},
		{"a partition that is added later is not part of the stop", func(s *script) {
			s.request(messages.AuditStop, "t", ops).change.Partitions = 1
			s.stop("t", 0, 0, 0)
			s.millis += 600_000
			stopped := &messages.Membership{Desired: messages.DesiredStopped, Partitions: 1}
			s.request(messages.AuditPartitionsAdded, "t", ops).change.Was = stopped
			s.stop("t", 1, 0, 0)
		}, `
stop by User:ops (1 topic, 1 partition, 0.1s)
    t-0: STOPPED
    lost: 0 records known to be missing, and any that the source accepted after 1970-01-01T00:01:20Z (20.1s before the stop)
partitions by User:ops (1 topic, 1 partition, 0.1s)
    t-1: STOPPED`},
		{"a deleted topic takes its epochs with it", func(s *script) {
			s.request(messages.AuditTopicDeleted, "t", ops)
			s.add(KindLastEpochDeleted, LogStates, "t", 0, node)
		}, `
topic deleted by User:ops (1 topic)
    t: topic deleted`},
		{"names cannot reverse a line", func(s *script) {
			s.request(messages.AuditACLsCopied, "", messages.Requester{Principal: "User:\u202ea"}).Detail = "b\u202ec"
		}, `
acls copied by "User:\u202ea"
    b c`},
		{"the fence of an undo does not claim that it is unfinished", func(s *script) {
			fence := map[string]string{"mirror.write.fence": messages.UndoFence}
			s.request(messages.AuditTopicConfigs, "t", ops).Configs = fence
		}, `
topic configs by User:ops (1 topic)
    t: write fence set for an undo`},
		{"a start after a stop", func(s *script) {
			s.request(messages.AuditStop, "t", ops).change.Partitions = 1
			s.request(messages.AuditStart, "t", ops)
		}, `
stop by User:ops (1 topic)
    lost: unknown, because 1 of 1 partition did not report a completed stop; known to be missing: 0 records
    a later start has mirrored 1 topic again, so whatever the source still had of those records is not lost
    t: stop
start by User:ops (1 topic)
    t: start`},
		{"requests of different users or with another one between them stay apart", func(s *script) {
			s.request(messages.AuditPause, "a", ops)
			s.request(messages.AuditPause, "b", messages.Requester{Principal: "User:eve\nx"})
			s.request(messages.AuditResume, "a", ops)
			s.request(messages.AuditPause, "c", messages.Requester{Principal: "User:eve\nx"})
		}, `
pause by User:ops (1 topic)
    a: pause
pause by "User:eve\nx" (1 topic)
    b: pause
resume by User:ops (1 topic)
    a: resume
pause by "User:eve\nx" (1 topic)
    c: pause`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var s script
			tc.write(&s)
			byID := map[string]int{}
			tl := newTimeline(func(_ Event, id string) { byID[id]++ })
			for _, e := range s.events {
				tl.add(e)
			}
			got := ""
			events := 0
			for _, in := range tl.finish() {
				got = got + "\n" + strings.TrimPrefix(in.String(), in.Time+"  ")
				events = events + in.Events
				require.Equal(t, in.Events, byID[in.ID])
			}
			require.Equal(t, tc.want, got)
			require.Len(t, s.events, events)
		})
	}
}

func TestIncidentStaysShortWithManyPartitions(t *testing.T) {
	var s script
	for i := range int32(5000) {
		s.move("t"+strings.Repeat("x", int(i%7)), i*2, messages.StateFailed, "error").Error = FormatTime(int64(i))
	}
	tl := newTimeline(nil)
	for _, e := range s.events {
		tl.add(e)
	}
	incidents := tl.finish()
	require.Len(t, incidents, 1)
	require.Less(t, len(incidents[0].String()), 1000)
	require.Contains(t, incidents[0].String(), "t-[0,14,28,42,56, and 710 more]")
	require.Contains(t, incidents[0].String(), "and 2 more topics: FAILED")
}

func TestOnlyThePartitionIsReplacedInAnError(t *testing.T) {
	const others = "kafka-1:9092, kafka-1.example.com, my-kafka-1, kafka-10, /data/kafka-1/0.log"
	got := withoutPartition("fetch kafka-1: "+others+" and kafka-1.",
		messages.TopicPartition{Topic: "kafka", Partition: 1})
	require.Equal(t, "fetch the partition: "+others+" and the partition.", got)
}
