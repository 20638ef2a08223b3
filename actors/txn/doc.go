// Package txn runs the transaction coordinator on top of __transaction_state. [Coordinator] routes
// each request to the actor of the transactional id's __transaction_state partition (shard.go).
// That actor drives the state machine in fsm/txn and sends COMMIT and ABORT markers to the
// partition leaders, where a [MarkerWriter] appends them. A [Service] connects both to those of the
// other nodes.
package txn
