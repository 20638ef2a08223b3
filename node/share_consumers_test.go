package node_test

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func setShareStart(t *testing.T, cl *kgo.Client, start int64) (code int16) {
	t.Helper()
	req := &kmsg.AlterShareGroupOffsetsRequest{GroupID: "g", Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: "t", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: start}}},
	}}
	testkit.Await(t, "the group's coordinator responds", func() error {
		resp, err := req.RequestWith(t.Context(), cl)
		if err != nil {
			return err
		}
		if code, err = resp.ErrorCode, kerr.ErrorForCode(resp.ErrorCode); kerr.IsRetriable(err) {
			return err
		}
		return nil
	})
	return code
}

func TestShareConsumerContinuesAfterARestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		cl := nodetest.Dial(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
		require.Zero(t, setShareStart(t, cl, 4))

		// consume returns the next deliveries as offset/count. It releases offset 5 and rejects offset 6.
		consume := func(want int) (got []string) {
			consumer := nodetest.Dial(t, n.Kafka(), kgo.ShareGroup("g"), kgo.ConsumeTopics("t"),
				kgo.ShareMaxRecords(100))
			defer consumer.Close()
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			defer cancel()
			for len(got) < want {
				fetches := consumer.PollFetches(ctx)
				require.NoError(t, fetches.Err())
				for _, r := range fetches.Records() {
					got = append(got, fmt.Sprint(r.Offset, "/", r.DeliveryCount()))
					status, special := map[int64]kgo.AckStatus{5: kgo.AckRelease, 6: kgo.AckReject}[r.Offset]
					if !special {
						status = kgo.AckAccept
					}
					r.Ack(status)
				}
				require.NoError(t, consumer.FlushAcks(ctx))
			}
			require.Equal(t, kerr.NonEmptyGroup.Code, setShareStart(t, cl, 0))
			return got
		}
		require.Equal(t, []string{"4/1", "5/1", "6/1", "7/1", "8/1", "9/1", "5/2", "5/3", "5/4", "5/5"}, consume(10))

		nodetest.Stop(t, n)
		n = nodetest.Start(t, dir)
		cl = nodetest.Dial(t, n.Kafka())
		nodetest.Produce(t, cl, "t", 1)
		require.Equal(t, []string{"10/1"}, consume(1))
	})
}

func TestMalformedShareRequestsChangeNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		cl := nodetest.Dial(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
		require.Zero(t, setShareStart(t, cl, 0))
		long := strings.Repeat("g", 1<<15)
		joined, err := (&kmsg.ShareGroupHeartbeatRequest{
			GroupID: long, MemberID: "m", SubscribedTopicNames: []string{"t"},
		}).RequestWith(t.Context(), cl.SeedBrokers()[0])
		require.NoError(t, err)
		require.Equal(t, kerr.InvalidGroupID.Code, joined.ErrorCode, "the ID does not fit in a record key")
		topics, err := kadm.NewClient(cl).ListTopics(t.Context(), "t")
		require.NoError(t, err)
		type ack = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch
		epoch := int32(0)
		fetch := func(acks ...ack) kmsg.ShareFetchResponseTopicPartition {
			wait := map[bool]int32{true: 60_000}[epoch == 0] // the first fetch loads the share-partition
			resp, err := (&kmsg.ShareFetchRequest{
				GroupID: new("g"), MemberID: new("m"), ShareSessionEpoch: epoch, MaxRecords: math.MaxInt32,
				MaxBytes: math.MaxInt32, MaxWaitMillis: wait,
				Topics: []kmsg.ShareFetchRequestTopic{{
					TopicID:    topics["t"].ID,
					Partitions: []kmsg.ShareFetchRequestTopicPartition{{AcknowledgementBatches: acks}},
				}},
			}).RequestWith(t.Context(), cl.SeedBrokers()[0])
			require.NoError(t, err)
			require.Zero(t, resp.ErrorCode)
			epoch++
			return resp.Topics[0].Partitions[0]
		}
		require.EqualValues(t, 9, fetch().AcquiredRecords[0].LastOffset)
		batch := func(first, last int64, types ...int8) ack {
			return ack{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
		}
		for _, acks := range [][]ack{
			{batch(5, 4, 1)}, {batch(-1, 4, 1)}, {batch(0, math.MaxInt64, 1)}, {batch(0, 4)}, {batch(0, 4, 1, 1)},
			{batch(0, 4, 9)}, {batch(0, 4, 4)}, {batch(0, 4, 1), batch(4, 5, 1)},
		} {
			require.Equal(t, kerr.InvalidRequest.Code, fetch(acks...).AcknowledgeErrorCode, "%v", acks)
		}
		require.Equal(t, kerr.InvalidRecordState.Code, fetch(batch(0, math.MaxInt64-1, 0)).AcknowledgeErrorCode)
		require.EqualValues(t, 2, fetch(batch(0, 9, 2)).AcquiredRecords[0].DeliveryCount,
			"the member still held all records")
	})
}

func TestShareGroupReadsAnAddedPartitionFromItsBeginning(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		cl := nodetest.Dial(t, n.Kafka(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		nodetest.CreateTopic(t, cl, "t", 1, 0, nil)
		require.Zero(t, setShareStart(t, cl, 0))
		_, err := kadm.NewClient(cl).UpdatePartitions(t.Context(), 2, "t")
		require.NoError(t, err)
		testkit.Await(t, "the new partition accepts a record", func() error {
			cl.ForceMetadataRefresh()
			return cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: 1}).FirstErr()
		})
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		fetches := nodetest.Dial(t, n.Kafka(), kgo.ShareGroup("g"), kgo.ConsumeTopics("t")).PollFetches(ctx)
		require.NoError(t, fetches.Err())
		require.EqualValues(t, 1, fetches.Records()[0].Partition)
	})
}

func TestShareFetchNeedsReadOnTheTopicAndCountsItsBytes(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const bytesOut = "kafka_server_broker_topic_metrics_bytes_out_total"
		n := nodetest.StartWithUsers(t, t.TempDir())
		admin := n.DialAs(t, "admin")
		alice := n.DialAs(t, "alice")
		nodetest.CreateTopic(t, admin, "t", 1, 10, nil)
		require.Zero(t, setShareStart(t, admin, 0))
		topics, err := kadm.NewClient(admin).ListTopics(t.Context(), "t")
		require.NoError(t, err)
		fetchWithRead := func(
			kind kmsg.ACLResourceType, name string, waitMillis int32,
		) kmsg.ShareFetchResponseTopicPartition {
			nodetest.CreateACLs(t, admin, nodetest.Allow("alice", messages.ACLResourceType(kind), name,
				messages.ACLOperation(kmsg.ACLOperationRead)))
			resp, err := (&kmsg.ShareFetchRequest{
				GroupID: new("g"), MemberID: new("m"), MaxRecords: 10, MaxBytes: 1 << 20, MaxWaitMillis: waitMillis,
				Topics: []kmsg.ShareFetchRequestTopic{{
					TopicID: topics["t"].ID, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}},
				}},
			}).RequestWith(t.Context(), alice.SeedBrokers()[0])
			require.NoError(t, err)
			require.Zero(t, resp.ErrorCode)
			return resp.Topics[0].Partitions[0]
		}
		denied := fetchWithRead(kmsg.ACLResourceTypeGroup, "g", 0)
		require.Equal(t, kerr.TopicAuthorizationFailed.Code, denied.ErrorCode)
		require.Empty(t, denied.Records)
		allowed := fetchWithRead(kmsg.ACLResourceTypeTopic, "t", 60_000)
		require.NotEmpty(t, allowed.Records)
		require.Equal(t, len(allowed.Records), n.Counter(t, bytesOut))
	})
}
