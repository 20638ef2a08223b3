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
	produceAbortable = 11 // first Produce version whose clients understand TRANSACTION_ABORTABLE
	produceJoins     = 12 // first Produce version that adds partitions to the transaction implicitly
)

// txnProduce holds a verification guard (KIP-890) or an error for each transactional batch of a
// Produce request. The map keys are {topic index, partition index} in the request.
type txnProduce struct {
	guards map[[2]int]*persistence.TxnGuard
	errs   map[[2]int]error
	end    []func()
	// unauthorized is true if the client lacks WRITE on the transactional ID. Every partition of
	// the request then fails.
	unauthorized bool
}

func (t *txnProduce) fail(at [2]int, err error) {
	if t.errs == nil {
		t.errs = map[[2]int]error{}
	}
	t.errs[at] = err
}

func (t *txnProduce) releaseGuards() {
	for _, f := range t.end {
		f()
	}
}

// prepareTxnProduce handles the partitions to which a transaction is writing for the first time. It
// asks the transaction coordinator to add them to the transaction or, before Produce v12, to verify
// that the client has added them. A partition that is not writable now fails, even if it becomes
// writable during the request, because its unverified batch would get the fatal INVALID_TXN_STATE.
func (s *Server) prepareTxnProduce(ctx context.Context, r *request, req *kmsg.ProduceRequest) *txnProduce {
	out := &txnProduce{}
	add := txns.Add{Producer: txns.None(), Version: txns.V2}
	add.VerifyOnly = req.Version < produceJoins
	if add.VerifyOnly {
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
				out.unauthorized = true
				return out
			case h.ProducerID < 0:
				continue // producePartition later rejects a transactional batch without a producer ID
			case add.Producer != txns.None() && add.Producer != producer:
				out.fail(at, fmt.Errorf("%w: transactional batches of more than one producer",
					messages.ErrInvalidProducerIDMapping))
				continue
			}
			add.Txn = txns.Txn(*req.TransactionID)
			add.Producer = producer
			topic, err := lookUpTopic(img, newPartitionRef(t.Topic, t.TopicID, p.Partition,
				req.Version >= produceTopicIDs), req.Version >= produceTopicIDs)
			var part Partition
			if err == nil {
				part, err = s.writableReplica(ctx, r, req, topic, p.Partition)
			}
			if err != nil {
				out.fail(at, err)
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
	if len(places) == 0 || (add.VerifyOnly && s.brokerConfig(config.TransactionVerification) == "false") {
		return out
	}
	added := s.addToTxnWithRetry(ctx, add)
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

// addToTxnBackoffMin is the first retry delay of addToTxnWithRetry. It is short because the
// producer's previous transaction usually completes within a few milliseconds.
const addToTxnBackoffMin = time.Millisecond

// addToTxnWithRetry asks the coordinator to add partitions to a transaction, or to verify them.
// When adding for a KIP-890 client, it retries with exponential backoff while the previous
// transaction is still completing.
func (s *Server) addToTxnWithRetry(ctx context.Context, add txns.Add) *txns.Added {
	left := s.brokerConfigDuration(config.TransactionAddBackoffMax)
	longest := s.brokerConfigDuration(config.TransactionAddBackoff)
	for pause := min(addToTxnBackoffMin, longest); ; pause = min(2*pause, longest) {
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
	case isTransientTxnError(err, v):
		return kafkaError(kerr.NotEnoughReplicas, "can't verify that the partition is in the transaction: "+err.Error())
	case errors.Is(err, messages.ErrProducerFenced):
		return kafkaError(kerr.InvalidProducerEpoch, err.Error())
	case errors.Is(err, messages.ErrTransactionAbortable) && !abortable:
		return kafkaError(kerr.InvalidTxnState, err.Error())
	default:
		return err
	}
}
