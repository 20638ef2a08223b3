package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
)

// First Produce versions that support each part of KIP-890.
const (
	produceAbortable = 11 // TRANSACTION_ABORTABLE
	produceJoins     = 12 // partitions are added to the transaction implicitly
)

// txnProduce holds a verification guard or an error for each transactional batch of a Produce
// request, keyed by topic and partition index.
type txnProduce struct {
	guards map[[2]int]*persistence.TxnGuard
	errs   map[[2]int]error
	end    []func()
	// forbidden means that the client lacks WRITE on the transactional ID, which fails every
	// partition.
	forbidden bool
}

func (t *txnProduce) fail(at [2]int, err error) {
	if t.errs == nil {
		t.errs = map[[2]int]error{}
	}
	t.errs[at] = err
}

func (t *txnProduce) release() {
	for _, f := range t.end {
		f()
	}
}

// joinTxn finds the partitions that this request is the transaction's first write to. It has the
// coordinator add them or, for older clients, verify that they were added. It skips invalid
// partitions, which produceOne reports.
func (s *Server) joinTxn(ctx context.Context, r *request, req *kmsg.ProduceRequest) *txnProduce {
	out := &txnProduce{}
	add := txns.Add{Producer: txns.None(), Version: txns.V2}
	if add.VerifyOnly = req.Version < produceJoins; add.VerifyOnly {
		add.Version = txns.V0
	}
	img := s.image()
	var places [][2]int
	for i := range req.Topics {
		t := &req.Topics[i]
		for j := range t.Partitions {
			p := &t.Partitions[j]
			h, err := batch.ParseHeader(p.Records)
			if err != nil || !h.IsTransactional() || h.IsControl() {
				continue
			}
			at := [2]int{i, j}
			producer := txns.Producer{ID: h.ProducerID, Epoch: h.ProducerEpoch}
			switch {
			case req.TransactionID == nil || !s.allowed(r, OpWrite, KindTxn, *req.TransactionID):
				out.forbidden = true
				return out
			case h.ProducerID < 0:
				continue // batch validation rejects this
			case add.Producer != txns.None() && add.Producer != producer:
				out.fail(at, fmt.Errorf("%w: transactional batches of more than one producer", messages.ErrInvalidProducerIDMapping))
				continue
			}
			add.Txn, add.Producer = txns.Txn(*req.TransactionID), producer
			topic, err := topicOf(img, keyOf(t.Topic, t.TopicID, p.Partition, req.Version >= produceTopicIDs), req.Version >= produceTopicIDs)
			if err != nil || s.checkProduce(r, req, topic) != nil {
				continue
			}
			part, err := s.checkPartition(topic, p.Partition, messages.NoEpoch)
			if err != nil || s.awaitWritable(ctx, topic, p.Partition, part) != nil {
				continue
			}
			guard := part.GuardTxn(producer, add.Version, h.BaseSequence)
			if guard == nil {
				continue // the transaction is already open in this partition
			}
			if out.guards == nil {
				out.guards = map[[2]int]*persistence.TxnGuard{}
			}
			out.guards[at] = guard
			out.end = append(out.end, func() { part.ReleaseTxn(producer.ID, guard) })
			places = append(places, at)
			add.Partitions = append(add.Partitions, messages.TopicPartition{Topic: topic.Name, Partition: p.Partition})
		}
	}
	if len(places) == 0 || add.VerifyOnly && s.brokerConfig(config.TransactionVerification) == "false" {
		return out
	}
	added := s.join(ctx, add)
	for n, at := range places {
		err := added.Err
		if err == nil && n < len(added.Partitions) {
			err = added.Partitions[n]
		}
		if err != nil {
			out.fail(at, txnProduceError(err, req.Version >= produceAbortable, add.Version))
		}
	}
	return out
}

// joinPauseMin is the initial retry backoff. It is short because most transactions complete within
// a few milliseconds.
const joinPauseMin = time.Millisecond

// join sends add to the coordinator. For KIP-890 clients it retries with exponential backoff while
// the previous transaction is still completing.
func (s *Server) join(ctx context.Context, add txns.Add) *txns.Added {
	left := s.brokerMillis(config.TransactionAddBackoffMax)
	longest := s.brokerMillis(config.TransactionAddBackoff)
	for pause := min(joinPauseMin, longest); ; pause = min(2*pause, longest) {
		out := s.deps.Transactions.Join(ctx, add)
		if !errors.Is(out.Err, messages.ErrConcurrentTransactions) || !add.Version.Bumps() || left < pause {
			return out
		}
		left -= pause
		if s.clock.Sleep(ctx, pause) != nil {
			return out
		}
	}
}

// txnProduceError translates a transaction coordinator's error for Produce. Transient errors
// become NOT_ENOUGH_REPLICAS, which producers retry without refreshing metadata.
func txnProduceError(err error, abortable bool, v txns.Version) error {
	switch {
	case transientTxnError(err, v):
		return kafkaError(kerr.NotEnoughReplicas, "can't verify that the partition is in the transaction: "+err.Error())
	case errors.Is(err, messages.ErrProducerFenced):
		return kafkaError(kerr.InvalidProducerEpoch, err.Error())
	case errors.Is(err, messages.ErrTransactionAbortable) && !abortable:
		return kafkaError(kerr.InvalidTxnState, err.Error())
	default:
		return err
	}
}
