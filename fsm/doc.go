// Package fsm implements the state machine of a mirror partition (KIP-1279).
//
// Start with table.go, which lists every [Transition] with its guard and effects. [Machine] runs
// that table on looplab/fsm. [Partition] drives one Machine on the partition's leader: it takes an
// [Input] and returns the [Output] values that its owner must carry out. A new state is always
// persisted at the mirror coordinator before the machine moves and the work of that state begins.
//
// The package uses no clock, network, goroutine or logger. Time and randomness are arguments, so
// the partition actor and the simulation in test/sim run the same code. The subpackages hold the
// state machines of the coordinators and of a replica's catch-up in the same style.
//
// Three terms recur. The last mirror epoch is the leader epoch of the last batch mirrored before a
// stop; a failback truncates the log to the end of that epoch. The gate is the check that admits
// or rejects client writes. A hold is a FAILED state that is not retried on a timer.
package fsm
