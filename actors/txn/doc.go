// Package txn runs the transaction coordinator on top of __transaction_state. [Coordinator] routes
// each request to the shard that owns the transactional id. The shard's actor (shard.go) drives
// the state machine in fsm/txn and sends COMMIT and ABORT markers to the partition leaders, where
// a [MarkerWriter] appends them.
package txn
