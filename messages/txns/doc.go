// Package txns defines the version-independent requests and responses of the transaction
// coordinator, and the records of __transaction_state with their encoding. Start with [Request]
// and [Record].
//
// Values are immutable by convention. The coordinator's logic is in fsm/txn.
package txns
