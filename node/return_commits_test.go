package node_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

func changeReturn(t *testing.T, p *nodetest.Pair, c messages.ChangeTarget) {
	t.Helper()
	c.Mirror = "m"
	c.ID = "1"
	require.NoError(t, p.Dst.Controller.Submit(t.Context(), messages.Requester{}, c).Failure())
	time.Sleep(time.Second) // for the coordinators, on virtual time
}

func fenceCommits(t *testing.T, p *nodetest.Pair, kind messages.CommitFence) {
	t.Helper()
	changeReturn(t, p, messages.ChangeTarget{Return: &messages.ReturnChange{Commits: kind}})
}

func TestReturnRejectsPlainCommitsBeforeThoseOfTransactions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		p.StoreStuckReturn("secret")
		nodetest.CreateTopic(t, p.DstClient, "stays", 1, 0, nil)
		commit := func(topic string, at int64) error {
			var offsets kadm.Offsets
			offsets.AddOffset(topic, 0, at, -1)
			return kadm.NewClient(p.DstClient).CommitAllOffsets(t.Context(), "g", offsets)
		}
		require.NoError(t, commit("t", 1))

		fenceCommits(t, p, messages.PlainCommits)
		p.RestartDestination()
		require.ErrorIs(t, commit("t", 2), kerr.PolicyViolation)
		require.NoError(t, commit("stays", 2))
		require.NoError(t, p.WriteDestination("t"))
		txn := newRawTxn(t, p.DstClient, "app")
		txn.commitOffset("g", "t", 3)

		fenceCommits(t, p, messages.TransactionalCommits)
		txn.end(true)
		late, err := (&kmsg.TxnOffsetCommitRequest{
			TransactionalID: txn.id, Group: "g", ProducerID: txn.pid, ProducerEpoch: txn.epoch, Generation: -1,
			Topics: []kmsg.TxnOffsetCommitRequestTopic{{
				Topic: "t", TopicID: p.Dst.Store.Image().Topic("t").ID,
				Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 4}},
			}},
		}).RequestWith(t.Context(), p.DstClient)
		require.NoError(t, err)
		require.Equal(t, kerr.PolicyViolation.Code, late.Topics[0].Partitions[0].ErrorCode)
		fetched, err := kadm.NewClient(p.DstClient).FetchOffsets(t.Context(), "g")
		require.NoError(t, err)
		require.EqualValues(t, 3, fetched["t"][0].At)

		changeReturn(t, p, messages.ChangeTarget{Phase: messages.TargetRemoving})
		require.NoError(t, commit("t", 5))
	})
}

func TestShareGroupMakesNoProgressOnceAReturnRejectsCommits(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		p.StoreStuckReturn("secret")
		require.NoError(t, p.WriteDestination("t"))
		require.Zero(t, setShareStart(t, p.DstClient, 0))
		consumer := nodetest.Dial(t, p.Dst.Kafka(), kgo.ShareGroup("g"), kgo.ConsumeTopics("t"))
		held := consumer.PollFetches(t.Context()).Records()
		require.NotEmpty(t, held)

		fenceCommits(t, p, messages.PlainCommits)
		for _, r := range held {
			r.Ack(kgo.AckAccept)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_ = consumer.FlushAcks(ctx) // the stored start offset shows the outcome
		described, err := kadm.NewClient(p.DstClient).DescribeShareGroupOffsets(t.Context(), "g")
		require.NoError(t, errors.Join(err, described["g"].Err))
		require.Zero(t, described["g"].Offsets["t"][0].StartOffset)
	})
}
