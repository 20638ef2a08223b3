package persistence

import (
	"kagami/messages"
	"kagami/messages/txns"
)

// ReplicaState is a snapshot of a replica as its leader sees it.
type ReplicaState struct {
	LeaderEpoch int32 // leader epoch in this cluster, not the source's
	// Generation changes with the leader, the Mode or a truncation, and
	// appends that carry an earlier value are rejected.
	Generation    int64
	Mode          messages.Mode
	ModeOffset    int64 // the log end when the Mode last changed, or End if that is lower
	LogStart      int64
	HighWatermark int64
	End           int64
	Lineage       int64 // changes whenever the end of the log is removed or replaced
	ReadOnly      bool  // client writes are rejected because the mirror partition is not STOPPED
}

// Cut is a truncation to an offset, with [ReplicaState].Lineage before and after it.
type Cut struct{ Before, After, Offset int64 }

// ClientAppend is an append of a producer's batches, with its options and its result.
type ClientAppend struct {
	Batches []byte
	// LeaderEpoch is the expected leader epoch. NoEpoch skips the check.
	LeaderEpoch int32
	// LogAppendTime stamps batches with NowMillis (message.timestamp.type).
	LogAppendTime bool
	NowMillis     int64
	// MinReplicas is min.insync.replicas if the producer uses acks=all, and 0 otherwise.
	MinReplicas int
	// Txn lets the append detect that the transaction has ended since its coordinator verified it.
	// It is nil if the transaction is already open in the partition.
	Txn *TxnGuard

	// The append sets Err, and FirstOffset if Err is nil.
	FirstOffset int64
	Err         error
}

// TxnGuard detects that a transaction ended between its verification and the append of its first
// batch, like Kafka's VerificationGuard (KIP-890). The replica owns it.
type TxnGuard struct {
	Epoch int16
	// LowestSequence is the lowest sequence number among the producer's batches that are waiting for
	// the transaction coordinator to verify the transaction.
	LowestSequence int32
	Version        txns.Version
}
