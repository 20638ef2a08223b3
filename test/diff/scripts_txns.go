package diff

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
)

// txnTopic is the two-partition topic that the test's transactions write to.
const txnTopic = "ledger"

// txnClient holds the API versions that one release of the Java transactional producer uses.
type txnClient struct {
	name                                            string
	init, add, produce, offsets, endTxn, addOffsets int16
	// Produce adds partitions to the transaction implicitly (KIP-890).
	implicitAdd bool
}

// txnClients imitates the Java clients of Kafka 3.x (transaction.version 0 and 1) and 4.x.
func txnClients() []txnClient {
	return []txnClient{
		{name: "older client", init: 4, add: 3, produce: 11, offsets: 3, endTxn: 4, addOffsets: 3},
		{name: "newer client", init: 5, add: 3, produce: 12, offsets: 5, endTxn: 5, addOffsets: 4, implicitAdd: true},
	}
}

func txnSteps() []step {
	all := slices.Concat(txnFixtures(), txnErrorSteps())
	for _, c := range txnClients() {
		all = slices.Concat(all, c.initSteps(), c.addSteps(), c.produceSteps(), c.endSteps(),
			c.offsetCommitSteps(), c.timeoutSteps())
	}
	return slices.Concat(all, txnMarkerSteps())
}

func txnFixtures() []step {
	metadata := func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrMetadataRequest()
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(s.scopedName(txnTopic))
		r.Topics = []kmsg.MetadataRequestTopic{t}
		return r
	}
	find := func(keys ...string) func(*side, int16) kmsg.Request {
		return func(s *side, version int16) kmsg.Request {
			r := kmsg.NewPtrFindCoordinatorRequest()
			r.CoordinatorType = 1
			for _, k := range keys {
				r.CoordinatorKeys = append(r.CoordinatorKeys, scopedOrEmpty(s, k))
			}
			if version < 4 {
				r.CoordinatorKey = r.CoordinatorKeys[0]
			}
			return r
		}
	}
	found := func(resp kmsg.Response) bool {
		r := resp.(*kmsg.FindCoordinatorResponse)
		return r.ErrorCode == 0 && !slices.ContainsFunc(r.Coordinators,
			func(c kmsg.FindCoordinatorResponseCoordinator) bool { return c.ErrorCode != 0 })
	}
	return []step{
		{name: "for transactions", once: true, req: func(s *side, _ int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.scopedName(txnTopic), 2, 1))
		}},
		{
			name: "of transactions", once: true, req: metadata,
			until: func(resp kmsg.Response) bool {
				return len(resp.(*kmsg.MetadataResponse).Topics[0].Partitions) == 2
			},
			save: func(s *side, resp kmsg.Response) {
				t := resp.(*kmsg.MetadataResponse).Topics[0]
				s.saveTopicID(*t.Topic, t.TopicID)
			},
		},
		{name: "coordinator lookup: first transactional id", req: find("t"), once: true, until: found},
		{name: "coordinator lookup: transactional id", req: find("t"), minVersion: 1, until: found},
		{name: "coordinator lookup: empty transactional id", req: find(""), minVersion: 1},
		{
			name: "until the coordinator of transactions has loaded", once: true, req: initTxn("loading", nil),
			until: coordinatorReady,
		},
	}
}

// txnProducer is the producer ID and epoch that a cluster assigned to a transactional ID.
type txnProducer struct {
	id    int64
	epoch int16
}

func (s *side) producer(txn string) txnProducer {
	p, ok := s.saved["producer "+txn].(txnProducer)
	if !ok {
		return txnProducer{-1, -1}
	}
	return p
}

func (s *side) saveProducer(txn string, id int64, epoch int16) {
	s.saved["producer "+txn] = txnProducer{id, epoch}
	s.producers[id] = txn
}

// coordinatorReady reports whether a response is free of the retriable errors that a coordinator
// returns while it is loading or still completing the previous transaction.
func coordinatorReady(resp kmsg.Response) bool {
	code := int16(0)
	switch r := resp.(type) {
	case *kmsg.InitProducerIDResponse:
		code = r.ErrorCode
	case *kmsg.EndTxnResponse:
		code = r.ErrorCode
	case *kmsg.AddOffsetsToTxnResponse:
		code = r.ErrorCode
	case *kmsg.AddPartitionsToTxnResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				code = max(code, p.ErrorCode)
			}
		}
	case *kmsg.TxnOffsetCommitResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				code = max(code, p.ErrorCode)
			}
		}
	case *kmsg.ProduceResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				code = max(code, p.ErrorCode)
			}
		}
	}
	return code != kerr.ConcurrentTransactions.Code && code != kerr.CoordinatorLoadInProgress.Code &&
		code != kerr.CoordinatorNotAvailable.Code && code != kerr.NotCoordinator.Code
}

func initTxn(txn string, change func(s *side, r *kmsg.InitProducerIDRequest)) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrInitProducerIDRequest()
		r.TransactionalID = new(scopedOrEmpty(s, txn))
		r.TransactionTimeoutMillis = 60000
		r.ProducerID = -1
		r.ProducerEpoch = -1
		if change != nil {
			change(s, r)
		}
		return r
	}
}

func saveProducerID(txn string) func(*side, kmsg.Response) {
	return func(s *side, resp kmsg.Response) {
		if r := resp.(*kmsg.InitProducerIDResponse); r.ErrorCode == 0 {
			s.saveProducer(txn, r.ProducerID, r.ProducerEpoch)
		}
	}
}

// txnID returns a transactional ID that is unique to this client.
func (c txnClient) txnID(name string) string { return name + "-" + c.name[:1] }

func (c txnClient) step(name string, version int16, req func(*side, int16) kmsg.Request) step {
	return step{name: c.name + ": " + name, exactVersion: &version, req: req, until: coordinatorReady}
}

func (c txnClient) initProducerStep(name string) step {
	st := c.step("init "+name, c.init, initTxn(c.txnID(name), nil))
	st.save = saveProducerID(c.txnID(name))
	return st
}

// shiftedProducer returns the producer ID and epoch of a transactional ID, with ids added to the
// former and epochs to the latter. Nonzero values simulate a request with another producer's ID or
// a wrong epoch.
func shiftedProducer(s *side, txn string, epochs int16, ids int64) (int64, int16) {
	p := s.producer(txn)
	return p.id + ids, p.epoch + epochs
}

func txnErrorSteps() []step {
	return []step{
		{
			name:  "without a timeout",
			req:   initTxn("v", func(_ *side, r *kmsg.InitProducerIDRequest) { r.TransactionTimeoutMillis = 0 }),
			until: coordinatorReady,
		},
		{
			name:  "with a negative timeout",
			req:   initTxn("v", func(_ *side, r *kmsg.InitProducerIDRequest) { r.TransactionTimeoutMillis = -1 }),
			until: coordinatorReady,
		},
		{
			name:  "with a long timeout",
			req:   initTxn("v", func(_ *side, r *kmsg.InitProducerIDRequest) { r.TransactionTimeoutMillis = 1 << 30 }),
			until: coordinatorReady,
		},
		{name: "with an empty transactional id", req: initTxn("", nil), until: coordinatorReady},
		{name: "of a transaction", req: initTxn("v", nil), until: coordinatorReady},
		{
			name: "of a transaction, producer ID without epoch", minVersion: 3,
			req:   initTxn("v", func(_ *side, r *kmsg.InitProducerIDRequest) { r.ProducerID = 5 }),
			until: coordinatorReady,
		},
		{
			name: "of a transaction, epoch without producer ID", minVersion: 3,
			req:   initTxn("v", func(_ *side, r *kmsg.InitProducerIDRequest) { r.ProducerEpoch = 5 }),
			until: coordinatorReady,
		},
		{name: "of an unknown id", req: endTxn("nobody", true, 0, 0), until: coordinatorReady},
		{name: "of an empty id", req: endTxn("", true, 0, 0), until: coordinatorReady},
		{name: "of an unknown id", req: addOffsets("nobody", "g", 0, 0), until: coordinatorReady},
		{name: "of an empty group", req: addOffsets("nobody", "", 0, 0), until: coordinatorReady},
		{
			name: "of an unknown id", maxVersion: 3, req: addPartitions("nobody", 0, 0, txnTopic),
			until: coordinatorReady,
		},
		{name: "of an empty id", maxVersion: 3, req: addPartitions("", 0, 0, txnTopic), until: coordinatorReady},
		{name: "verified, of an unknown id", minVersion: 4, req: verifyPartitions("nobody", 0, 0, txnTopic)},
		{name: "transactions of unknown ids", req: describeTxns("nobody", ""), until: nil},
		{name: "transactions in an unknown state", req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrListTransactionsRequest()
			r.StateFilters = []string{"None", "Ongoing"}
			return r
		})},
		{name: "transactions of an unknown producer", req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrListTransactionsRequest()
			r.ProducerIDFilters = []int64{1 << 50}
			return r
		})},
		{name: "transactions by a bad pattern", minVersion: 2, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrListTransactionsRequest()
			r.TransactionalIDPattern = new("(")
			return r
		})},
	}
}

func (c txnClient) initSteps() []step {
	id := c.txnID("a")
	keep := func(st step) step { st.save = saveProducerID(id); return st }
	known := func(name string, epochs int16, ids int64) step {
		return c.step(name, c.init, initTxn(id, func(s *side, r *kmsg.InitProducerIDRequest) {
			r.ProducerID, r.ProducerEpoch = shiftedProducer(s, id, epochs, ids)
		}))
	}
	return []step{
		c.initProducerStep("a"),
		c.initProducerStep("a"),
		known("init with an older epoch", -1, 0),
		known("init with a newer epoch", 1, 0),
		known("init with another producer's id", 0, 7),
		keep(known("init with its identity", 0, 0)),
		known("init with the epoch before", -1, 0),
		known("init with a fenced epoch", -2, 0),
		c.initProducerStep("f"),
		c.step("add before being fenced", c.add, addPartitions(c.txnID("f"), 0, 0, txnTopic)),
		c.step("init over an open transaction", c.init, initTxn(c.txnID("f"), nil)),
		c.step("init by the fenced producer", c.init,
			initTxn(c.txnID("f"), func(s *side, r *kmsg.InitProducerIDRequest) {
				r.ProducerID, r.ProducerEpoch = shiftedProducer(s, c.txnID("f"), 0, 0)
			})),
		c.initProducerStep("f"),
		c.step("add after a new init", c.add, addPartitions(c.txnID("f"), 0, 0, txnTopic)),
		c.step("init of an open transaction with its identity", c.init,
			initTxn(c.txnID("f"), func(s *side, r *kmsg.InitProducerIDRequest) {
				r.ProducerID, r.ProducerEpoch = shiftedProducer(s, c.txnID("f"), 0, 0)
			})),
	}
}

// addPartitions builds an AddPartitionsToTxn request as a client sends it (v3 and earlier).
func addPartitions(txn string, epochs int16, ids int64, topics ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrAddPartitionsToTxnRequest()
		r.TransactionalID = scopedOrEmpty(s, txn)
		r.ProducerID, r.ProducerEpoch = shiftedProducer(s, txn, epochs, ids)
		for _, topic := range topics {
			t := kmsg.NewAddPartitionsToTxnRequestTopic()
			t.Topic = s.scopedName(topic)
			t.Partitions = []int32{0}
			r.Topics = append(r.Topics, t)
		}
		return r
	}
}

// verifyPartitions builds an AddPartitionsToTxn request as a broker sends it (v4 and later), with
// VerifyOnly set.
func verifyPartitions(txn string, epochs int16, ids int64, topics ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrAddPartitionsToTxnRequest()
		t := kmsg.NewAddPartitionsToTxnRequestTransaction()
		t.TransactionalID = scopedOrEmpty(s, txn)
		t.VerifyOnly = true
		t.ProducerID, t.ProducerEpoch = shiftedProducer(s, txn, epochs, ids)
		for _, topic := range topics {
			rt := kmsg.NewAddPartitionsToTxnRequestTransactionTopic()
			rt.Topic = s.scopedName(topic)
			rt.Partitions = []int32{0, 1}
			t.Topics = append(t.Topics, rt)
		}
		r.Transactions = append(r.Transactions, t)
		return r
	}
}

func endTxn(txn string, commit bool, epochs int16, ids int64) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrEndTxnRequest()
		r.TransactionalID = scopedOrEmpty(s, txn)
		r.Commit = commit
		r.ProducerID, r.ProducerEpoch = shiftedProducer(s, txn, epochs, ids)
		return r
	}
}

func addOffsets(txn, group string, epochs int16, ids int64) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrAddOffsetsToTxnRequest()
		r.TransactionalID, r.Group = scopedOrEmpty(s, txn), scopedOrEmpty(s, group)
		r.ProducerID, r.ProducerEpoch = shiftedProducer(s, txn, epochs, ids)
		return r
	}
}

func describeTxns(ids ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrDescribeTransactionsRequest()
		for _, id := range ids {
			r.TransactionalIDs = append(r.TransactionalIDs, scopedOrEmpty(s, id))
		}
		return r
	}
}

// addSteps tests which producers may add partitions, and how the transaction is described
// afterwards.
func (c txnClient) addSteps() []step {
	id := c.txnID("a")
	add := func(name string, epochs int16, ids int64, topics ...string) step {
		return c.step(name, c.add, addPartitions(id, epochs, ids, topics...))
	}
	describe := func(name string) step {
		return step{name: c.name + ": transaction " + name, req: describeTxns(id)}
	}
	return []step{
		describe("that is empty"),
		add("add with an older epoch", -1, 0, txnTopic),
		add("add with a newer epoch", 1, 0, txnTopic),
		add("add with another producer's id", 0, 7, txnTopic),
		add("add an unknown topic", 0, 0, "nowhere"),
		add("add one and an unknown topic", 0, 0, txnTopic, "nowhere"),
		add("add nothing", 0, 0),
		describe("that is still empty"),
		add("add a partition", 0, 0, txnTopic),
		add("add it again", 0, 0, txnTopic),
		describe("that is open"),
		{name: c.name + ": verified", minVersion: 4, req: verifyPartitions(id, 0, 0, txnTopic)},
		{name: c.name + ": verified with an older epoch", minVersion: 4, req: verifyPartitions(id, -1, 0, txnTopic)},
		{
			name: c.name + ": verified with another producer's id", minVersion: 4,
			req: verifyPartitions(id, 0, 7, txnTopic),
		},
		c.listTxnsStep("that is open", id, "Ongoing"),
		c.listTxnsStep("in another state", id, "PrepareCommit"),
	}
}

func (c txnClient) listTxnsStep(name, txn string, states ...string) step {
	return step{name: c.name + ": transactions " + name, once: true, req: func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrListTransactionsRequest()
		r.StateFilters, r.ProducerIDFilters, r.DurationFilterMillis = states, []int64{s.producer(txn).id}, -1
		return r
	}}
}

func txnBatch(s *side, txn string, epochs int16, ids int64, sequence int32) []byte {
	id, epoch := shiftedProducer(s, txn, epochs, ids)
	return batch.Append(nil, batch.Props{
		ProducerID:    id,
		ProducerEpoch: epoch,
		BaseSequence:  sequence,
		Attributes:    batch.AttrTransactional,
	}, makeRecords(2, 5)...)
}

func (c txnClient) produceStep(name, txn string, partition int32, epochs int16, ids int64, sequence int32) step {
	return c.step(name, c.produce, func(s *side, v int16) kmsg.Request {
		r := produceRequest(s, v, txnTopic, partition, txnBatch(s, txn, epochs, ids, sequence))
		r.TransactionID = new(scopedOrEmpty(s, txn))
		return r
	})
}

// readCommittedSteps returns steps that read the last stable offset, the committed records and the
// producer state. If settled is true, the first step polls until no transaction is open.
func (c txnClient) readCommittedSteps(name string, partition int32, settled bool) []step {
	ends := step{name: c.name + ": last stable offset " + name, once: true, req: func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrListOffsetsRequest()
		r.ReplicaID = -1
		r.IsolationLevel = 1
		t := kmsg.NewListOffsetsRequestTopic()
		t.Topic = s.scopedName(txnTopic)
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition = partition
		p.Timestamp = -1
		p.CurrentLeaderEpoch = -1
		t.Partitions = append(t.Partitions, p)
		r.Topics = append(r.Topics, t)
		return r
	}}
	fetch := step{name: c.name + ": committed records " + name, once: true, req: func(s *side, v int16) kmsg.Request {
		r := fetchRequest(s, v, txnTopic, partition, 0)
		r.IsolationLevel = 1
		return r
	}}
	producers := step{name: c.name + ": producers " + name, once: true, req: func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrDescribeProducersRequest()
		t := kmsg.NewDescribeProducersRequestTopic()
		t.Topic = s.scopedName(txnTopic)
		t.Partitions = []int32{partition, 9}
		r.Topics = append(r.Topics, t)
		return r
	}}
	if settled {
		open := func(resp kmsg.Response) bool {
			for _, p := range resp.(*kmsg.DescribeProducersResponse).Topics[0].Partitions {
				for _, a := range p.ActiveProducers {
					if a.CurrentTxnStartOffset >= 0 {
						return false
					}
				}
			}
			return true
		}
		producers.until = open
		return []step{producers, ends, fetch}
	}
	return []step{ends, fetch, producers}
}

// produceSteps writes to the transaction that addSteps opened.
func (c txnClient) produceSteps() []step {
	id := c.txnID("a")
	bare := c.step("a transactional batch without transactional id", c.produce, func(s *side, v int16) kmsg.Request {
		return produceRequest(s, v, txnTopic, 0, txnBatch(s, id, 0, 0, 0))
	})
	other := c.step("a batch of another transactional id", c.produce, func(s *side, v int16) kmsg.Request {
		r := produceRequest(s, v, txnTopic, 0, txnBatch(s, id, 0, 0, 0))
		r.TransactionID = new(scopedOrEmpty(s, "nobody"))
		return r
	})
	mixed := c.step("a batch that isn't transactional", c.produce, func(s *side, v int16) kmsg.Request {
		p := s.producer(id)
		r := produceRequest(s, v, txnTopic, 0, batch.Append(nil,
			batch.Props{ProducerID: p.id, ProducerEpoch: p.epoch, BaseSequence: 4}, makeRecords(1, 5)...))
		r.TransactionID = new(scopedOrEmpty(s, id))
		return r
	})
	return slices.Concat([]step{
		bare, other,
		c.produceStep("a batch with a sequence above 0", id, 0, 0, 0, 5),
		c.produceStep("a batch", id, 0, 0, 0, 0),
		c.produceStep("a batch again", id, 0, 0, 0, 0),
		c.produceStep("a batch with a gap in its sequence", id, 0, 0, 0, 9),
		c.produceStep("a batch of an older epoch", id, 0, -1, 0, 0),
		c.produceStep("a batch of a newer epoch", id, 0, 1, 0, 0),
		c.produceStep("a batch of another producer", id, 0, 0, 7, 0),
		mixed,
		c.produceStep("a batch for a partition that wasn't added", id, 1, 0, 0, 0),
	}, c.readCommittedSteps("of an open transaction", 0, false))
}

func (c txnClient) endTxnStep(name, txn string, commit bool, epochs int16, ids int64) step {
	return c.step(name, c.endTxn, endTxn(txn, commit, epochs, ids))
}

// endSteps tests EndTxn with wrong producers and with retries.
func (c txnClient) endSteps() []step {
	id := c.txnID("a")
	done := func(st step) step {
		st.save = func(s *side, resp kmsg.Response) {
			if r := resp.(*kmsg.EndTxnResponse); r.ErrorCode == 0 && r.ProducerID >= 0 && c.implicitAdd {
				s.saveProducer(id, r.ProducerID, r.ProducerEpoch)
			}
		}
		return st
	}
	// before is added to the current producer epoch when EndTxn is retried. It is -1 for a client
	// that uses EndTxn v5, because v5 bumps the epoch but a retry still carries the old epoch.
	before := int16(0)
	if c.implicitAdd {
		before = -1
	}
	again := func(name string, commit bool) step { return c.endTxnStep(name, id, commit, before, 0) }
	describe := func(name, state string) step {
		return step{name: c.name + ": transaction " + name, once: true, req: describeTxns(id),
			until: func(resp kmsg.Response) bool {
				return resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].State == state
			}}
	}
	return slices.Concat([]step{
		c.endTxnStep("end with an older epoch", id, true, -1, 0),
		c.endTxnStep("end with a newer epoch", id, true, 1, 0),
		c.endTxnStep("end with another producer's id", id, true, 0, 7),
		done(c.endTxnStep("commit", id, true, 0, 0)),
		describe("that is committed", "CompleteCommit"),
		again("commit again", true),
		again("abort after the commit", false),
	}, c.readCommittedSteps("of a committed transaction", 0, true), []step{
		c.endTxnStep("commit of nothing", id, true, 0, 0),
		done(c.endTxnStep("abort of nothing", id, false, 0, 0)),
		c.step("add after that", c.add, addPartitions(id, 0, 0, txnTopic)),
		c.produceStep("a batch of the next transaction", id, 0, 0, 0, c.nextSequence(2)),
		done(c.endTxnStep("abort", id, false, 0, 0)),
		describe("that is aborted", "CompleteAbort"),
		again("abort again", false),
		again("commit after the abort", true),
	}, c.readCommittedSteps("of an aborted transaction", 0, true))
}

// nextSequence returns the sequence number with which the next transaction starts. That is the
// given one, or 0 with KIP-890, which bumps the producer epoch after every transaction.
func (c txnClient) nextSequence(sequence int32) int32 {
	if c.implicitAdd {
		return 0
	}
	return sequence
}

func txnOffsetCommit(
	txn, group, member string, generation int32, epochs int16, ids int64, topics ...string,
) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrTxnOffsetCommitRequest()
		r.TransactionalID, r.Group, r.MemberID, r.Generation = scopedOrEmpty(s, txn), scopedOrEmpty(s, group),
			savedMemberID(s, member), generation
		r.ProducerID, r.ProducerEpoch = shiftedProducer(s, txn, epochs, ids)
		for _, topic := range topics {
			t := kmsg.NewTxnOffsetCommitRequestTopic()
			t.Topic = s.scopedName(topic)
			p := kmsg.NewTxnOffsetCommitRequestTopicPartition()
			p.Offset = 3
			p.LeaderEpoch = -1
			p.Metadata = new("m")
			t.Partitions = append(t.Partitions, p)
			r.Topics = append(r.Topics, t)
		}
		return r
	}
}

// offsetCommitSteps commits transactional offsets for classic, consumer and memberless groups.
func (c txnClient) offsetCommitSteps() []step {
	id := c.txnID("o")
	classic := c.txnID("tc")
	consumer := c.txnID("tk")
	none := c.txnID("tn")
	commit := func(name, group, member string, generation int32, epochs int16, ids int64, topics ...string) step {
		if topics == nil {
			topics = []string{txnTopic}
		}
		return c.step(name, c.offsets, txnOffsetCommit(id, group, member, generation, epochs, ids, topics...))
	}
	offsets := func(name, group string, stable bool, want int64) step {
		st := step{name: c.name + ": " + name, once: true, req: func(s *side, v int16) kmsg.Request {
			r := offsetFetch(group, "", -1, txnTopic)(s, v).(*kmsg.OffsetFetchRequest)
			r.RequireStable = stable
			return r
		}}
		if want >= -1 {
			st.until = func(resp kmsg.Response) bool {
				p := resp.(*kmsg.OffsetFetchResponse).Groups[0].Topics[0].Partitions[0]
				return p.ErrorCode == 0 && p.Offset == want
			}
		}
		return st
	}
	return []step{
		c.initProducerStep("o"),
		commit("offsets without a transaction", none, "", -1, 0, 0),
		c.step("add the offsets of a group, with an older epoch", c.addOffsets, addOffsets(id, none, -1, 0)),
		c.step("add the offsets of a group, with another producer's id", c.addOffsets, addOffsets(id, none, 0, 7)),
		c.step("add the offsets of a group", c.addOffsets, addOffsets(id, none, 0, 0)),
		c.step("add the offsets of a classic group", c.addOffsets, addOffsets(id, classic, 0, 0)),
		c.step("add the offsets of a consumer group", c.addOffsets, addOffsets(id, consumer, 0, 0)),
		commit("offsets of a memberless group", none, "", -1, 0, 0),
		commit("offsets of a generation of a memberless group", none, "", 1, 0, 0),
		commit("offsets of a member of a memberless group", none, "x", 1, 0, 0),
		commit("offsets of an unknown topic", none, "", -1, 0, 0, "nowhere", txnTopic),
		commit("offsets with an older epoch", none, "", -1, -1, 0),
		commit("offsets with another producer's id", none, "", -1, 0, 7),
		commit("offsets without a group", "", "", -1, 0, 0),
		{
			name: c.name + ": receives its member ID", once: true, req: joinGroup(classic, "", nil),
			save: saveMember(classic),
		},
		{name: c.name + ": leads", once: true, req: joinGroup(classic, classic, nil), save: saveMember(classic)},
		{name: c.name + ": syncs", once: true, req: syncGroup(classic, 1, classic, 0)},
		commit("offsets of a classic member", classic, classic, 1, 0, 0),
		commit("offsets of a classic member, another generation", classic, classic, 2, 0, 0),
		commit("offsets of an unknown classic member", classic, "x", 1, 0, 0),
		commit("offsets of a classic group from outside", classic, "", -1, 0, 0),
		{name: c.name + ": joins the consumer group", once: true,
			req: consumerHeartbeat("m1", 0, func(s *side, r *kmsg.ConsumerGroupHeartbeatRequest) {
				r.Group, r.SubscribedTopicNames = s.scopedName(consumer), []string{s.scopedName(txnTopic)}
			}), save: func(s *side, resp kmsg.Response) {
				s.saved["epoch "+consumer] = resp.(*kmsg.ConsumerGroupHeartbeatResponse).MemberEpoch
			}},
		c.memberOffsetCommitStep("offsets of a consumer member", id, consumer, "m1", 0),
		c.memberOffsetCommitStep("offsets of a consumer member, an older epoch", id, consumer, "m1", -1),
		c.memberOffsetCommitStep("offsets of a consumer member, a newer epoch", id, consumer, "m1", 1),
		c.memberOffsetCommitStep("offsets of an unknown consumer member", id, consumer, "m9", 0),
		commit("offsets of a consumer group from outside", consumer, "", -1, 0, 0),
		offsets("pending offsets", none, false, -2),
		offsets("pending offsets, stable ones wanted", none, true, -2),
		{name: c.name + ": with offsets of an open transaction", once: true, req: deleteOffsets(none, txnTopic, 0)},
		{name: c.name + ": with offsets of an open transaction", once: true, req: deleteGroups(none)},
		{name: c.name + ": transaction with offsets", once: true, req: describeTxns(id)},
		c.endTxnStep("commit of offsets", id, true, 0, 0),
		offsets("offsets that were deleted before the commit", none, true, -1),
		offsets("offsets of the classic group", classic, true, 3),
		offsets("offsets of the consumer group", consumer, true, 3),
		{name: c.name + ": the classic member", once: true, req: leaveGroup(classic, [2]string{classic, ""})},
		{
			name: c.name + ": leaves the consumer group", once: true,
			req: consumerHeartbeat("m1", -1, func(s *side, r *kmsg.ConsumerGroupHeartbeatRequest) {
				r.Group = s.scopedName(consumer)
			}),
		},
		{name: c.name + ": groups of transactions", once: true, req: deleteGroups(none, classic, consumer)},
	}
}

func (c txnClient) memberOffsetCommitStep(name, txn, group, member string, epochs int32) step {
	return c.step(name, c.offsets, func(s *side, v int16) kmsg.Request {
		epoch, _ := s.saved["epoch "+group].(int32)
		return txnOffsetCommit(txn, group, member, epoch+epochs, 0, 0, txnTopic)(s, v)
	})
}

// timeoutSteps tests the errors that a producer gets after its transaction has timed out.
func (c txnClient) timeoutSteps() []step {
	id := c.txnID("late")
	short := c.step("init with a short timeout", c.init, initTxn(id, func(_ *side, r *kmsg.InitProducerIDRequest) {
		r.TransactionTimeoutMillis = 5000
	}))
	short.save = saveProducerID(id)
	open := c.step("add before the timeout", c.add, addPartitions(id, 0, 0, txnTopic))
	if c.implicitAdd {
		open = c.produceStep("the first batch before the timeout", id, 1, 0, 0, 0)
	}
	return []step{
		short,
		open,
		c.produceStep("a batch before the timeout", id, 0, 0, 0, 0),
		{name: c.name + ": transaction that timed out", once: true, req: describeTxns(id),
			until: func(resp kmsg.Response) bool {
				return resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].State == "CompleteAbort"
			}},
		c.produceStep("a batch after the timeout", id, 0, 0, 0, 2),
		c.step("add after the timeout", c.add, addPartitions(id, 0, 0, txnTopic)),
		c.step("add offsets after the timeout", c.addOffsets, addOffsets(id, "g", 0, 0)),
		c.endTxnStep("commit after the timeout", id, true, 0, 0),
		c.endTxnStep("abort after the timeout", id, false, 0, 0),
		c.step("init after the timeout, with the old identity", c.init,
			initTxn(id, func(s *side, r *kmsg.InitProducerIDRequest) {
				r.ProducerID, r.ProducerEpoch = shiftedProducer(s, id, 0, 0)
			})),
		c.initProducerStep("late"),
	}
}

// txnMarkerSteps sends invalid WriteTxnMarkers requests.
func txnMarkerSteps() []step {
	marker := func(name string, change func(s *side, m *kmsg.WriteTxnMarkersRequestMarker)) step {
		return step{name: name, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrWriteTxnMarkersRequest()
			m := kmsg.NewWriteTxnMarkersRequestMarker()
			t := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
			t.Topic = s.scopedName(txnTopic)
			t.Partitions = []int32{0}
			m.Topics = append(m.Topics, t)
			p := s.producer("late-o")
			m.ProducerID = p.id
			m.ProducerEpoch = p.epoch
			m.CoordinatorEpoch = 1 << 20
			change(s, &m)
			r.Markers = append(r.Markers, m)
			return r
		}}
	}
	return []step{
		marker("of an unknown topic", func(s *side, m *kmsg.WriteTxnMarkersRequestMarker) {
			m.Topics[0].Topic = s.scopedName("nowhere")
		}),
		marker("of an unknown partition", func(_ *side, m *kmsg.WriteTxnMarkersRequestMarker) {
			m.Topics[0].Partitions = []int32{9}
		}),
		marker("of an older epoch", func(_ *side, m *kmsg.WriteTxnMarkersRequestMarker) { m.ProducerEpoch = 0 }),
		marker("of an older coordinator", func(_ *side, m *kmsg.WriteTxnMarkersRequestMarker) {
			m.CoordinatorEpoch = -1
		}),
		marker("without partitions", func(_ *side, m *kmsg.WriteTxnMarkersRequestMarker) { m.Topics = nil }),
	}
}
