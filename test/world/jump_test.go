package world

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/testkit"
)

// write produces records with the values prefix0, prefix1 and so on to partition 0.
func (s *site) write(topic, prefix string, count int) {
	cl := testkit.Client(s.t, s.address, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite())
	defer cl.Close()
	var records []*kgo.Record
	for i := range count {
		records = append(records, &kgo.Record{Topic: topic, Key: []byte("k"), Value: fmt.Append(nil, prefix, i)})
	}
	require.NoError(s.t, cl.ProduceSync(s.t.Context(), records...).FirstErr())
}

// consume returns what a client receives until it has been idle for some seconds.
func (s *site) consume(options ...kgo.Opt) (records []*kgo.Record) {
	cl := testkit.Client(s.t, s.address, options...)
	defer cl.Close()
	for {
		ctx, cancel := context.WithTimeout(s.t.Context(), 15*time.Second)
		polled := cl.PollFetches(ctx).Records()
		cancel()
		if len(polled) == 0 {
			return records
		}
		records = append(records, polled...)
	}
}

// resume is a consumer with a stored offset of partition 0, which it never resets.
func (s *site) resume(topic string, offset int64) []*kgo.Record {
	return s.consume(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(offset)}}),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()))
}

// addTeamWithUncopiedRecords returns an idle team. A has 1,200 records of its input, and B has 1,000.
func (w *world) addTeamWithUncopiedRecords() *team {
	red := w.addTeam("red", workload{})
	w.a.write(red.input(), "copied", 1000)
	w.protectAndSettle()
	red.pause(untilRepaired, red.input())
	w.a.write(red.input(), "lost", 200)
	w.wait(3 * time.Second)
	return red
}

func TestStoredOffsetsSkipNoNewRecord(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeamWithUncopiedRecords()
		w.b.mustRun("group reset app --topic %s --partition 0 --to 999 --execute", red.input())
		require.Regexp(w.t, `topic red-in: offsets jump by (10000 to )?10200 in each`,
			w.b.mustRun("failover --dry-run").out)
		m := w.loseAndFailOver(w.b)
		jump := messages.OffsetJump{From: 1000, To: 11_200}
		require.Equal(w.t, jump, m.report.Topics[0].Jumps[0])
		require.Equal(w.t, m.preview.Topics[0].Jumps, m.report.Topics[0].Jumps)
		require.EqualValues(w.t, 200, m.report.Topics[0].Missing)

		w.b.crash()
		w.b.start()
		w.b.mustRun("failover --yes")
		w.b.write(red.input(), "new", 500)
		for _, stored := range []int64{1000, 1200, jump.To} {
			records := w.b.resume(red.input(), stored)
			require.Len(w.t, records, 500)
			require.Equal(w.t, jump.To, records[0].Offset)
		}
		require.Regexp(w.t, `red-in +0 +999 +11700 +501\n`, w.b.mustRun("group lag app").out)
		require.Equal(w.t, 1500, strings.Count(w.b.runQuietly("", "topic consume "+red.input()).out, "\n"))
	})
}

// commit commits an offset of partition 0, with the group's name as its metadata.
func (s *site) commit(group, topic string, offset int64) {
	offsets := kadm.OffsetsList{{Topic: topic, At: offset, LeaderEpoch: -1, Metadata: group}}.Offsets()
	require.NoError(s.t, s.adm.CommitAllOffsets(s.t.Context(), group, offsets))
}

func TestFailoverMovesCaughtUpGroupsAndItsUndoingMovesThemBack(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		topic := red.input()
		w.a.write(topic, "copied", 100)
		w.a.commit("red-caught-up", topic, 100)
		w.a.commit("red-behind", topic, 99)
		w.protectAndSettle()
		w.b.commit("red-local"+readerSuffix, topic, 100)
		w.wait(time.Second)

		w.b.mustRun("failover --yes")
		w.b.crash()
		w.b.start()
		detail, _ := w.b.topic(topic)
		for group, want := range map[string]int64{
			"red-caught-up": 10_100, "red-behind": 99, "red-local" + readerSuffix: 10_100,
		} {
			require.Equal(w.t, want, w.b.offsets(group, topic)[0], group)
		}
		fetched, err := w.b.adm.FetchOffsets(w.t.Context(), "red-caught-up")
		require.NoError(w.t, err)
		require.Equal(w.t, "red-caught-up", fetched[topic][0].Metadata)
		require.Greater(w.t, fetched[topic][0].LeaderEpoch, int32(1000))
		require.LessOrEqual(w.t, fetched[topic][0].LeaderEpoch, detail.Partitions[0].LeaderEpoch)

		w.a.write(topic, "late", 10)
		w.b.mustRun("mirror start --topics %s", topic)
		w.wait(settleTime)
		for _, group := range []string{"red-caught-up", "red-local" + readerSuffix} {
			require.EqualValues(w.t, 100, w.b.offsets(group, topic)[0], group)
		}
	})
}

func TestCheckNamesTheGroupsThatWouldGetTheMarker(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		w.a.mustRun("topic create red-table --config cleanup.policy=compact")
		const kafkaGo = "app@host (github.com/segmentio/kafka-go)"
		for group, member := range map[string][2]string{
			"red-go": {kafkaGo, red.input()}, "red-old": {"kafka-python-2.0.2", red.input()},
			"red-older": {"kafka-python-1.4.7", red.input()},
			"red-new":   {"kafka-python-2.2.15", red.input()}, "red-exempt": {kafkaGo, "red-table"},
			"red-x" + readerSuffix: {kafkaGo, red.input()},
		} {
			cl := testkit.Client(w.t, w.a.address, kgo.ConsumerGroup(group), kgo.ClientID(member[0]),
				kgo.ConsumeTopics(member[1]))
			defer cl.Close()
		}
		w.protectAndSettle()
		out := w.b.mustRun("check").out
		require.Contains(w.t, out, "group red-go: the client IDs show kafka-go,")
		require.Contains(w.t, out, "2 groups (red-old, red-older): the client IDs show kafka-python before 2.0.6,")
		require.Contains(w.t, out, "add entries such as !red-in to the mirror config mirror.offset.jump.topics")

		w.b.mustRun("kafka-configs --alter --entity-type cluster-mirrors --entity-name %s --add-config "+
			"mirror.offset.jump.topics=!red-in", mirrorName)
		require.NotContains(w.t, w.b.mustRun("check").out, "client IDs")

		require.NoError(w.t, w.a.cl.ProduceSync(w.t.Context(), &kgo.Record{
			Topic: "red-table", Key: []byte("k"), Value: []byte("idempotent"),
		}).FirstErr())
		out = w.b.mustRun("check").out
		require.Contains(w.t, out, "group red-exempt: the client IDs show kafka-go,")
		require.NotContains(w.t, out, "mirror.offset.jump.topics", "an exemption does not remove this marker")
	})
}

// The switchover leaves no marker whose timestamp would tell the failback that it cannot have missed a tombstone.
func TestFailbackAfterASwitchoverCopiesOnlyTheDifference(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		const topic = "red-changelog"
		w.a.mustRun("topic create %s --partitions 1 --config cleanup.policy=compact --config "+
			"delete.retention.ms=180000 --config segment.ms=1000 --config min.cleanable.dirty.ratio=0", topic)
		producer := testkit.Client(w.t, w.a.address)
		require.NoError(w.t, producer.ProduceSync(w.t.Context(), &kgo.Record{
			Topic: topic, Key: []byte("old"), Value: []byte("copied"),
		}).FirstErr())
		producer.Close()
		w.protect()
		w.wait(4 * time.Minute)
		require.True(w.t, (&move{to: w.b, teams: w.teams}).switchOver(false))
		require.EqualValues(w.t, 1, w.b.read(topic).end[0], "the log has no marker")

		for i := range 3 {
			w.b.write(topic, fmt.Sprint("new", i), 1)
			w.wait(20 * time.Second)
		}
		require.Len(w.t, w.b.resume(topic, 1), 2, "the first new record is compacted")
		red.failBack()
		w.wait(settleTime)
		w.a.mustRun("verify --mirror " + mirrorName)
		require.Empty(w.t, w.a.runQuietly("", "quarantine export --topic "+topic).out)
	})
}

func TestShareGroupPassesTheOffsetJump(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeamWithUncopiedRecords()
		w.loseAndFailOver(w.b)
		w.b.startSharingAtEarliest("share")
		w.b.write(red.input(), "new", 500)
		require.Len(w.t, w.b.consume(kgo.ShareGroup("share"), kgo.ConsumeTopics(red.input())), 1500)
	})
}

func (s *site) startSharingAtEarliest(group string) {
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{
			Name: "share.auto.offset.reset", Value: new("earliest"),
		}},
	}}
	resp, err := req.RequestWith(s.t.Context(), s.cl.SeedBrokers()[0])
	require.NoError(s.t, err)
	require.Zero(s.t, resp.Resources[0].ErrorCode)
}

func TestOffsetJumpGrowsWithTheRateAndTheOutage(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		w.protectAndSettle()
		for i := range 12 {
			w.a.write(red.input(), fmt.Sprint("r", i, "-"), 200)
			w.wait(time.Second)
		}
		jump := w.failOverLater(w.b, 100*time.Second).report.Topics[0].Jumps[0]
		require.InEpsilon(w.t, 2*200*100, jump.Size(), 0.3)
	})
}

func TestExemptTopicsGetNoOffsetJump(t *testing.T) {
	script(t, func(w *world) {
		w.addTeam("red", workload{})
		for topic, options := range map[string]string{
			"compacted": "2 --config cleanup.policy=compact", "history": "1 --config retention.ms=9223372036854775807",
			"archive": "2 --config retention.ms=-1", "chosen": "1 --config retention.ms=-1", "excluded": "2",
		} {
			w.a.mustRun("topic create red-%s --partitions %s", topic, options)
		}
		w.protect("mirror.offset.jump.topics=red-chosen,!red-(chosen|excluded)")
		w.wait(settleTime)
		m := w.loseAndFailOver(w.b)
		require.Equal(w.t, []string{"red-compacted", "red-excluded", "red-history"}, m.report.WithoutJump)
		require.Equal(w.t, m.report.WithoutJump, m.preview.WithoutJump)
	})
}

func TestUndoingAFailoverRemovesTheOffsetJumpWithoutForce(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeamWithUncopiedRecords()
		for range 2 {
			w.b.mustRun("failover --yes")
			w.b.mustRun("mirror start --topics %s", red.input())
			w.wait(settleTime)
			w.b.mustRun("verify --mirror " + mirrorName)
		}
		require.Len(w.t, w.b.resume(red.input(), 0), 1200)
		require.Empty(w.t, w.b.runQuietly("", "quarantine export --topic "+red.input()).out)
	})
}

// The jump must not look like compaction, although the failback is later than delete.retention.ms.
func TestChainAndLateFailbackCopyTheOffsetJump(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		const topic = "red-changelog"
		w.a.mustRun("topic create %s --partitions 1 --config cleanup.policy=compact --config delete.retention.ms=30000",
			topic)
		w.a.write(topic, "copied", 10)
		w.protect("mirror.offset.jump.topics=.*")
		w.addChain()
		w.wait(settleTime)
		w.loseAndFailOver(w.b)
		w.b.write(topic, "new", 5)
		w.wait(time.Minute)
		w.endFaults(everyFault)
		red.failBack()
		w.wait(settleTime)
		for _, s := range []*site{w.a, w.c} {
			s.mustRun("verify --mirror " + mirrorName)
			require.Len(w.t, s.resume(topic, 500), 5)
			s.commit("late"+readerSuffix, topic, 8)
			require.Regexp(w.t, topic+` +0 +8 +\d{5} +7\n`, s.mustRun("group lag late"+readerSuffix).out)
		}
	})
}
