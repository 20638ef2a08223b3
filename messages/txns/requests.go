package txns

import "kagami/messages"

// Request is a request to a transaction coordinator.
type Request interface {
	// TransactionalID returns the ID that determines the coordinator.
	TransactionalID() string
}

// Response is a coordinator's response. Each request documents its response type.
type Response interface{ response() }

// Txn is a transactional id, as part of a request.
type Txn string

// TransactionalID implements [Request].
func (t Txn) TransactionalID() string { return string(t) }

// Init is an InitProducerId request. The response is *Initialized.
type Init struct {
	Txn
	TimeoutMillis int32
	// Producer is the client's current ID and epoch (KIP-360), or None for a new producer.
	Producer
}

// Initialized is the response to Init, with the producer ID and epoch to use.
type Initialized struct {
	Err error
	Producer
}

// Add is an AddPartitionsToTxn request, either explicit or implied by a produce or offset commit.
// The response is *Added.
type Add struct {
	Txn
	Producer
	Version    Version
	VerifyOnly bool // only check that the partitions are in the transaction
	Partitions []messages.TopicPartition
}

// Added is the response to Add. If Err is set, the entire request failed. For a VerifyOnly request,
// Partitions has one result per partition.
type Added struct {
	Err        error
	Partitions []error
}

// End is an EndTxn request. The response is *Ended.
type End struct {
	Txn
	Producer
	Version Version
	Commit  bool
}

// Ended is the response to End. With V2, Producer is the ID and epoch for the next transaction.
type Ended struct {
	Err error
	Producer
}

// Describe is a DescribeTransactions request for one ID. The response is *Described.
type Describe struct{ Txn }

// Described is the response to Describe. While a transaction is ending, Partitions lists those
// that still lack a marker.
type Described struct {
	Err error
	State
}

// Listed describes one transactional ID in a ListTransactions response.
type Listed struct {
	ID            string
	ProducerID    int64
	Status        Status
	StartedMillis int64 // -1 without a transaction
}

func (*Initialized) response() {}
func (*Added) response()       {}
func (*Ended) response()       {}
func (*Described) response()   {}

// ErrorResponse returns a response of the right type that fails r with err.
func ErrorResponse(r Request, err error) Response {
	switch r.(type) {
	case Init:
		return &Initialized{Err: err, Producer: None()}
	case Add:
		return &Added{Err: err}
	case End:
		return &Ended{Err: err, Producer: None()}
	default:
		return &Described{Err: err}
	}
}

// Marker ends the transaction of a producer in some partitions
// (WriteTxnMarkers).
type Marker struct {
	Producer
	Commit           bool
	CoordinatorEpoch int32
	Version          Version
	Partitions       []messages.TopicPartition
}
