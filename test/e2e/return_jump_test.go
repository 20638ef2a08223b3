//go:build integration

package e2e

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// The offset jump lies between the ABORT marker of the target's open transaction and MIRROR_PID_RESET.
func TestReturnCopiesTheOffsetJump(t *testing.T) {
	t.Parallel()
	const topic, copied, written = "orders", 20, 30
	target := kafka.Start(t, kafka.Options{Properties: settings(patientController)})
	fix := newFixtureFor(t, target, NodeOptions{})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: copied})
	open := fix.beginTransaction(target.Bootstrap(), topic)
	fix.createMirror("m")
	fix.start("m", topic)
	testkit.Await(t, "mirrored records", func() error { return AwaitEnds(fix.ctx, fix.a, fix.b, topic) })
	res, err := Run(fix.ctx, "kagami", "failover", "--yes", "--latest", "-b", fix.bootstrap())
	require.NoError(t, err)
	require.Contains(t, res.Stdout, "topic orders: offsets jump by", res.Stderr)
	ends, err := fix.b.TopicEnds(fix.ctx, topic)
	require.NoError(t, err)
	firstNew := ends[0].End
	failedOver := time.Now().Add(time.Second)
	require.Greater(t, firstNew, int64(10_000))

	require.NoError(t, open.EndTransaction(fix.ctx, kgo.TryCommit))
	testkit.Await(t, "the COMMIT marker", func() error { return fix.a.checkNoOpenTransaction(fix.ctx, topic) })
	producer := fix.dial(fix.bootstrap())
	for range written {
		record := &kgo.Record{Topic: topic, Value: []byte("new"), Timestamp: failedOver}
		require.NoError(t, producer.ProduceSync(fix.ctx, record).FirstErr())
	}
	logs := fix.snapshotLogs(fix.b, topic)
	started := fix.startReturn("m", acceptAnyRisk)
	require.EqualValues(t, copied+5, started.Partitions[0].Stored.CopyFrom,
		"the target keeps the records of the open transaction")
	fix.finishReturn("m")
	fix.requireReturned(logs)
	require.Len(t, logs[messages.TopicPartition{Topic: topic}].records[1], copied+written)
	require.NoError(t, fix.a.checkNoOpenTransaction(fix.ctx, topic))

	// B mirrors the returned records again.
	fix.awaitState("m", "MIRRORING", topic)
	require.NoError(t, AwaitConverged(fix.ctx, fix.a, fix.b, topic))
	for _, side := range []*Side{fix.a, fix.b} {
		found, err := side.Admin.ListOffsetsAfterMilli(fix.ctx, failedOver.UnixMilli(), topic)
		require.NoError(t, errors.Join(err, found.Error()))
		require.Equal(t, firstNew, found[topic][0].Offset, side.Name)
	}

	fix.configureShareGroups(fix.a, topic, "share.auto.offset.reset=earliest", "share.isolation.level=read_committed")
	share := fix.newShareClient(target.Bootstrap(), shareGroupsOf(topic)[1], topic)
	delivered := map[int64]bool{}
	for len(delivered) < copied+written {
		for r := range share.PollFetches(fix.ctx).RecordsAll() {
			delivered[r.Offset] = true
		}
		require.NoError(t, fix.ctx.Err(), "the share group has received %d records", len(delivered))
	}
	require.True(t, delivered[firstNew] && delivered[firstNew+written-1])
}
