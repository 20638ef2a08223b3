package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
)

// txnClient sends the requests of one transactional producer.
type txnClient struct {
	t  *testing.T
	c  *rawConn
	id string
	txns.Producer
}

func (c *txnClient) initProducerID(version int16) int16 {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.Version = version
	req.TransactionalID = &c.id
	req.TransactionTimeoutMillis = 60_000
	resp := c.c.call(req).(*kmsg.InitProducerIDResponse)
	c.Producer = txns.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
	return resp.ErrorCode
}

func (c *txnClient) addPartitions(version int16, topics ...string) []int16 {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.Version = version
	req.TransactionalID = c.id
	req.ProducerID = c.ID
	req.ProducerEpoch = c.Epoch
	for _, name := range topics {
		t := kmsg.NewAddPartitionsToTxnRequestTopic()
		t.Topic = name
		t.Partitions = []int32{0}
		req.Topics = append(req.Topics, t)
	}
	var codes []int16
	for _, t := range c.c.call(req).(*kmsg.AddPartitionsToTxnResponse).Topics {
		for _, part := range t.Partitions {
			codes = append(codes, part.ErrorCode)
		}
	}
	return codes
}

func (c *txnClient) produce(version int16, topic string, sequence int32, value string) int16 {
	req := produceRequest(version, -1, topic, messages.TopicID{}, 0,
		idempotentBatch(c.ID, c.Epoch, sequence, batch.AttrTransactional, value))
	req.TransactionID = &c.id
	return produceOne(c.t, c.c, req).ErrorCode
}

func (c *txnClient) endTxn(version int16, commit bool) int16 {
	req := kmsg.NewPtrEndTxnRequest()
	req.Version = version
	req.TransactionalID = c.id
	req.ProducerID = c.ID
	req.ProducerEpoch = c.Epoch
	req.Commit = commit
	resp := c.c.call(req).(*kmsg.EndTxnResponse)
	if version >= endTxnBumps && resp.ErrorCode == 0 {
		c.Producer = txns.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
	}
	return resp.ErrorCode
}

// Before Produce v12, a client must add a partition before writing to it.
func TestOlderProducerMustAddPartitionToTransaction(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	p := &txnClient{t: t, c: w.dial(), id: "x"}
	require.Zero(t, p.initProducerID(4))
	require.Equal(t, int16(0), p.Epoch)
	require.Equal(t, kerr.InvalidTxnState.Code, p.produce(9, "t", 0, "early"),
		"not added; this client doesn't know TRANSACTION_ABORTABLE")
	require.Equal(t, kerr.TransactionAbortable.Code, p.produce(11, "t", 0, "early"))
	require.Equal(t, []int16{0}, p.addPartitions(3, "t"))
	require.Zero(t, p.produce(11, "t", 0, "a"))
	require.Zero(t, p.produce(11, "t", 1, "b"))
	require.Len(t, w.txns.joins, 3, "the second batch needs no verification")
	require.Zero(t, p.endTxn(4, true))
	require.Equal(t, kerr.InvalidTxnState.Code, p.endTxn(4, false))
	require.Zero(t, p.endTxn(4, true), "a repetition")
	log := w.parts[messages.TopicPartition{Topic: "t"}].log
	require.Equal(t, int64(3), log.End())
	require.Empty(t, log.OpenTransactions())

	require.Equal(t, []int16{kerr.UnknownTopicOrPartition.Code, kerr.OperationNotAttempted.Code},
		p.addPartitions(3, "none", "t"))
	old := *p
	require.Zero(t, p.initProducerID(4))
	require.Equal(t, []int16{kerr.ProducerFenced.Code}, old.addPartitions(3, "t"))
	require.Equal(t, []int16{kerr.InvalidProducerEpoch.Code}, old.addPartitions(1, "t"))
	require.Equal(t, kerr.InvalidProducerEpoch.Code, old.produce(11, "t", 2, "fenced"))
	require.Equal(t, kerr.ProducerFenced.Code, old.endTxn(4, true))
	require.Equal(t, kerr.InvalidProducerEpoch.Code, old.endTxn(1, true))
}

// From Produce v12, writing adds the partition, and every transaction gets a new epoch.
func TestProduceV12AddsPartitionToTransaction(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	p := &txnClient{t: t, c: w.dial(), id: "x"}
	require.Zero(t, p.initProducerID(5))
	for n := range int16(3) {
		require.Equal(t, n, p.Epoch)
		require.Zero(t, p.produce(12, "t", 0, "v"))
		require.Zero(t, p.endTxn(5, n != 1))
	}
	aborted, err := w.parts[messages.TopicPartition{Topic: "t"}].log.AbortedTxns(0, 6)
	require.NoError(t, err)
	require.Len(t, aborted, 1)
	require.Equal(t, int64(2), aborted[0].FirstOffset)

	w.txns.hold = true
	require.Zero(t, p.produce(12, "t", 0, "v"))
	require.Zero(t, p.endTxn(5, true))
	require.Equal(t, kerr.ConcurrentTransactions.Code, p.produce(12, "t", 0, "too soon"),
		"returned once the retries are exhausted")
	w.txns.writeDelayedMarkers()
	require.Zero(t, p.produce(12, "t", 0, "v"))
}

func TestTransactionalProducerRetriesIfLeadershipArrivesDuringItsRequest(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	p := &txnClient{t: t, c: w.dial(), id: "x"}
	require.Zero(t, p.initProducerID(5))
	w.mu.Lock()
	w.lookUpErr = messages.ErrNotLeader
	w.mu.Unlock()
	require.Equal(t, kerr.NotLeaderForPartition.Code, p.produce(12, "t", 0, "v"))
	require.Zero(t, p.produce(12, "t", 0, "v"))
}

func TestMirrorTopicRejectsTransactions(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("u", 1, nil)
	w.createMirror("m", nil)
	w.createTopic("t", 1, map[string]string{"mirror.name": "m"})
	w.partition("t", 0).updateState(func(s *persistence.ReplicaState) { s.ReadOnly = true })
	p := &txnClient{t: t, c: w.dial(), id: "x"}
	require.Zero(t, p.initProducerID(4))
	require.Equal(t, []int16{kerr.OperationNotAttempted.Code, kerr.PolicyViolation.Code}, p.addPartitions(3, "u", "t"))
	require.Equal(t, kerr.PolicyViolation.Code, p.produce(12, "t", 0, "v"))
	require.Empty(t, w.txns.joins)
}

// Every transaction that adds a partition ends with a marker there, so the log of a fenced topic would keep growing.
func TestFencedTopicJoinsNoTransaction(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, map[string]string{"mirror.write.fence": "switchover"})
	p := &txnClient{t: t, c: w.dial(), id: "x"}
	require.Zero(t, p.initProducerID(4))
	require.Equal(t, []int16{kerr.PolicyViolation.Code}, p.addPartitions(3, "t"))
	require.Equal(t, kerr.PolicyViolation.Code, p.produce(12, "t", 0, "v"))
	require.Empty(t, w.txns.joins)
}

// The expected error codes are those that Kafka 4.4 returned in the comparison tests in test/diff.
func TestTransactionErrorCodesMatchKafka(t *testing.T) {
	w := newFakeNode(t)
	w.groups.image = w.Image
	w.createTopic("t", 2, nil)
	w.createTopic(messages.ConsumerOffsetsTopic, 1, nil)
	p := &txnClient{t: t, c: w.dial(), id: "x"}
	require.Zero(t, p.initProducerID(4))
	join := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	join.Version = 1
	join.Group = "g"
	join.MemberID = "m"
	join.RebalanceTimeoutMillis = 1000
	join.SubscribedTopicNames = []string{"t"}
	join.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	joined := p.c.call(join).(*kmsg.ConsumerGroupHeartbeatResponse)
	require.Zero(t, joined.ErrorCode)
	commit := func(group, member string, epoch int32) int16 {
		r := kmsg.NewPtrTxnOffsetCommitRequest()
		r.Version = 5
		r.TransactionalID = p.id
		r.ProducerID = p.ID
		r.ProducerEpoch = p.Epoch
		r.Group = group
		r.MemberID = member
		r.Generation = epoch
		r.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
			Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 3}},
		}}
		return p.c.call(r).(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
	}
	require.Zero(t, commit("g", "m", joined.MemberEpoch))
	require.Equal(t, kerr.IllegalGeneration.Code, commit("g", "m", joined.MemberEpoch+1),
		"producers don't know STALE_MEMBER_EPOCH")
	require.Equal(t, kerr.InvalidGroupID.Code, commit("", "m", 1))

	describe := kmsg.NewPtrDescribeTransactionsRequest()
	describe.TransactionalIDs = []string{"nobody", ""}
	states := p.c.call(describe).(*kmsg.DescribeTransactionsResponse).TransactionStates
	require.Equal(t, []int16{kerr.TransactionalIDNotFound.Code, kerr.InvalidRequest.Code}, []int16{
		states[0].ErrorCode, states[1].ErrorCode,
	})

	verify := kmsg.NewPtrAddPartitionsToTxnRequest()
	verify.Version = 4
	verify.Transactions = []kmsg.AddPartitionsToTxnRequestTransaction{{
		TransactionalID: p.id, ProducerID: p.ID, ProducerEpoch: p.Epoch, VerifyOnly: true,
		Topics: []kmsg.AddPartitionsToTxnRequestTransactionTopic{{Topic: "t", Partitions: []int32{1}}},
	}}
	got := p.c.call(verify).(*kmsg.AddPartitionsToTxnResponse).Transactions[0].Topics[0].Partitions[0]
	require.Equal(t, kerr.TransactionAbortable.Code, got.ErrorCode, "the partition is not in the transaction")

	markers := kmsg.NewPtrWriteTxnMarkersRequest()
	markers.Version = 1
	markers.Markers = []kmsg.WriteTxnMarkersRequestMarker{{ProducerID: 99}}
	require.Empty(t, p.c.call(markers).(*kmsg.WriteTxnMarkersResponse).Markers,
		"a marker without partitions is omitted")
}
