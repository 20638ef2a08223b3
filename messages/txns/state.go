package txns

import (
	"fmt"

	"kagami/messages"
)

// Status is the state of a transactional ID. The values are those of Kafka's TransactionState.
type Status int8

// The statuses. PrepareEpochFence is never stored.
//
//	Empty -> Ongoing -> PrepareCommit -> CompleteCommit -> Ongoing, Empty, Dead
//	                 -> PrepareAbort  -> CompleteAbort  -> Ongoing, Empty, Dead
const (
	Empty             Status = 0
	Ongoing           Status = 1
	PrepareCommit     Status = 2
	PrepareAbort      Status = 3
	CompleteCommit    Status = 4
	CompleteAbort     Status = 5
	Dead              Status = 6
	PrepareEpochFence Status = 7
)

var statusNames = [...]string{
	"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", "Dead", "PrepareEpochFence",
}

// String returns the name that clients see.
func (s Status) String() string {
	if s < 0 || int(s) >= len(statusNames) {
		return fmt.Sprintf("Status(%d)", int8(s))
	}
	return statusNames[s]
}

// StatusOf finds a status by its name.
func StatusOf(name string) (Status, bool) {
	for i, n := range statusNames {
		if n == name {
			return Status(i), true
		}
	}
	return 0, false
}

// Preparing reports whether the outcome is decided but its markers are not all written.
func (s Status) Preparing() bool { return s == PrepareCommit || s == PrepareAbort }

// Version is the transaction.version level that a client uses. With V2, every transaction has a
// new producer epoch (KIP-890).
type Version int8

// The transaction versions that differ in client behaviour.
const (
	V0 Version = 0
	V2 Version = 2
)

// Bumps reports whether the producer epoch is bumped after every transaction.
func (v Version) Bumps() bool { return v >= V2 }

// The producer ID and epoch of an absent producer.
const (
	NoProducer int64 = -1
	NoEpoch    int16 = -1
)

// Producer is a producer id with its epoch.
type Producer struct {
	ID    int64
	Epoch int16
}

// None returns the Producer with ID and epoch -1, which stands for no producer.
func None() Producer { return Producer{ID: NoProducer, Epoch: NoEpoch} }

// State is the stored state of a transactional ID.
type State struct {
	Producer
	PreviousID    int64 // previous producer ID, or NoProducer
	NextID        int64 // producer ID to use after this transaction, or NoProducer
	TimeoutMillis int32
	Status        Status
	Partitions    []messages.TopicPartition // partitions in the transaction, sorted
	UpdatedMillis int64
	StartedMillis int64 // start time of the transaction, or -1
	Version       Version
}

// Record is one record of __transaction_state; State is nil in a tombstone.
type Record struct {
	ID    string // transactional id
	State *State
}
