package targets

import "time"

// LoggedProducer is what the target's logs hold of one transactional producer ID.
type LoggedProducer struct {
	Epoch  int16     // the highest of any partition; a partition rejects batches with a lower epoch than its own
	LastAt time.Time // the timestamp of the latest batch or marker
}

// TransactionalID is what the target's transaction coordinator holds of a transactional ID, as DescribeTransactions
// reports it.
type TransactionalID struct {
	Name       string
	ProducerID int64
	Epoch      int16
	// Open means that a transaction has not completed.
	Open bool
	// StartedAt is when the latest transaction began. It is zero if there has been none since InitProducerId.
	StartedAt time.Time
	Timeout   time.Duration // the producer's transaction.timeout.ms
}

// RaiseTimeout is the transaction timeout with which Kagami sends InitProducerId to raise an epoch. The coordinator
// stores it until a producer starts, so this unusual value tells Kagami's requests from those of a producer.
const RaiseTimeout = 1279 * time.Millisecond
