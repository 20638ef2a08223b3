// Package catchup decides how a replica that has fallen behind the journal gets back in sync.
//
// Start with table.go, which has the states, the events and every [Transition]. A [Machine] runs the
// table for one replica. It owns the replica's catch-up state and its buffer of unapplied operations,
// and it changes the log only through the [Replica] interface. Package cluster/replica implements that
// interface on real logs, and the simulation in test/sim/journal on model logs.
//
// The package uses no file, clock, network, goroutine or logger. It does not use looplab/fsm, whose
// machines are too large for a node with 100,000 replicas. See docs/design/replication.md.
package catchup
