//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	pendingTopic = "pending-orders"
	pendingGroup = "pending-app"
	pendingText  = "offsets in an open transaction on the target"
)

// beginOffsetCommit commits an offset of partition 0 in a transaction that stays open until abort is called. To a
// consumer, that is the same as the hanging transaction that a broker's crash can leave.
func (fix *fixture) beginOffsetCommit(side *Side, group, topic string) (abort func()) {
	fix.t.Helper()
	initProducer := func() (producer *kmsg.InitProducerIDResponse) {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID = &group
		req.TransactionTimeoutMillis = 600_000
		testkit.Eventually(fix.t, func() bool {
			var err error
			producer, err = req.RequestWith(fix.ctx, side.cl)
			return err == nil && producer.ErrorCode == 0
		}, "a new epoch of the producer")
		return producer
	}
	producer := initProducer()
	add := kmsg.NewPtrAddOffsetsToTxnRequest()
	add.TransactionalID = group
	add.ProducerID = producer.ProducerID
	add.ProducerEpoch = producer.ProducerEpoch
	add.Group = group
	_, err := add.RequestWith(fix.ctx, side.cl)
	require.NoError(fix.t, err)
	topics, err := side.Admin.ListTopics(fix.ctx, topic)
	require.NoError(fix.t, err)
	commit := kmsg.NewPtrTxnOffsetCommitRequest()
	commit.TransactionalID = group
	commit.ProducerID = producer.ProducerID
	commit.ProducerEpoch = producer.ProducerEpoch
	commit.Group = group
	commit.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
		Topic: topic, TopicID: topics[topic].ID,
		Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{kmsg.NewTxnOffsetCommitRequestTopicPartition()},
	}}
	committed, err := commit.RequestWith(fix.ctx, side.cl)
	require.NoError(fix.t, err)
	require.Zero(fix.t, committed.Topics[0].Partitions[0].ErrorCode)
	return func() { initProducer() }
}

// newPendingOffsets mirrors a topic and a group to a target, where it then begins to commit an offset of the group. It
// returns once the status reports that.
func newPendingOffsets(t *testing.T) (w *fedTarget, abort func()) {
	t.Helper()
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: settings(patientController)}), NodeOptions{})
	fix.createMirror("m")
	fix.createTopic(pendingTopic, 1, 1)
	fix.produceToSource(pendingTopic, Records{Count: 10})
	fix.commitOffset(fix.a, pendingGroup, pendingTopic, 7)

	w = fix.addTarget(kafka.Start(t, kafka.Options{
		ClusterID: kafka.OtherClusterID, Properties: settings(patientController),
	}), "pending-")
	w.awaitGroupOffset(pendingGroup, pendingTopic, 7)
	abort = fix.beginOffsetCommit(w.onTarget.a, pendingGroup, pendingTopic)
	w.awaitOutput(pendingText, 1, "status")
	return w, abort
}

func TestPendingOffsetsOnTheTargetAreARiskAndHoldAReturn(t *testing.T) {
	t.Parallel()
	w, abort := newPendingOffsets(t)
	abort()
	w.awaitProtected()

	w.kagami(0, "failover", "--yes", "--to", "kagami")
	abort = w.beginOffsetCommit(w.a, pendingGroup, pendingTopic)
	w.awaitOutput(pendingText, 0, "reverse",
		"--dry-run", "--target-config="+w.writeMirrorConfig("bootstrap.servers="+w.source.Bootstrap()))
	w.startReturn("m", acceptAnyRisk)
	require.Contains(t, w.kagami(1, "switchover", "--yes", "--timeout", "10s"), pendingText)
	abort()
	w.finishReturn("m")
}

func TestPendingOffsetsOnTheTargetDoNotBlockAFailover(t *testing.T) {
	t.Parallel()
	w, _ := newPendingOffsets(t)

	require.Contains(t, w.kagami(0, "failover", "--yes", "--timeout", "30s"), pendingText)
	_, err := w.write(pendingTopic)
	require.NoError(t, err)
}
