package config

// Node config keys of the transaction coordinator.
const (
	TransactionTopicPartitions   = "transaction.state.log.num.partitions"
	TransactionTopicRF           = "transaction.state.log.replication.factor"
	TransactionTopicSegmentBytes = "transaction.state.log.segment.bytes"
	TransactionMaxTimeout        = "transaction.max.timeout.ms"
	TransactionalIDExpiration    = "transactional.id.expiration.ms"
	TransactionalIDCheck         = "transaction.remove.expired.transaction.cleanup.interval.ms"
	TransactionVerification      = "transaction.partition.verification.enable"
	TransactionAddBackoff        = "add.partitions.to.txn.retry.backoff.ms"
	TransactionAddBackoffMax     = "add.partitions.to.txn.retry.backoff.max.ms"
)

func brokerTxnDefs() []Def {
	return []Def{
		{
			Name: TransactionTopicPartitions, Type: TypeInt, Default: new("50"), Change: ChangeRestart,
			check: atLeast(1),
			Doc:   "Number of partitions of __transaction_state. It must not change after the topic is created.",
		},
		{
			Name: TransactionTopicRF, Type: TypeShort, Default: new("3"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Replication factor of __transaction_state. At creation, it is limited to the number of live nodes.",
		},
		{
			Name: TransactionTopicSegmentBytes, Type: TypeInt, Default: new("104857600"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Segment size with which __transaction_state is created.",
		},
		{
			Name: TransactionMaxTimeout, Type: TypeInt, Default: new("900000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Maximum transaction.timeout.ms that a producer may request.",
		},
		{
			Name: TransactionalIDExpiration, Type: TypeInt, Default: new("604800000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Time after which an idle transactional ID expires.",
		},
		{
			Name: TransactionalIDCheck, Type: TypeInt, Default: new("3600000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Interval between checks for expired transactional IDs.",
		},
		{
			Name: TransactionVerification, Type: TypeBoolean, Default: new("true"), Change: ChangeRestart,
			Doc: "Whether a partition verifies with the coordinator that it belongs to an open transaction before it " +
				"accepts the transaction's first batch. This prevents hanging transactions (KIP-890).",
		},
		{
			Name: TransactionAddBackoff, Type: TypeInt, Default: new("20"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Maximum delay between attempts to add a partition to a transaction while the producer's previous " +
				"transaction is still completing.",
		},
		{
			Name: TransactionAddBackoffMax, Type: TypeInt, Default: new("100"), Change: ChangeRestart,
			check: atLeast(0),
			Doc: "How long a node retries adding a partition to a transaction before it returns the error to " +
				"the producer.",
		},
	}
}
