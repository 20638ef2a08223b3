package world

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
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
	return s.consume(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(offset)}}), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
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
		w.b.mustRun("group reset app --topic %s --partition 0 --to 1000 --execute", red.input())
		require.Regexp(w.t, `topic red-in: offsets jump by (10000 to )?10200 in each`, w.b.mustRun("failover --dry-run").out)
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
			require.Equal(w.t, jump.To+1, records[0].Offset, "only MIRROR_PID_RESET follows the jump")
		}
		require.Regexp(w.t, `red-in +0 +1000 +11701 +501\n`, w.b.mustRun("group lag app").out)
		require.Equal(w.t, 1500, strings.Count(w.b.runQuietly("", "topic consume "+red.input()).out, "\n"))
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
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}},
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
		w.a.mustRun("topic create %s --partitions 1 --config cleanup.policy=compact --config delete.retention.ms=30000", topic)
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
		}
	})
}
