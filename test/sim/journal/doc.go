// Package simjournal is a deterministic simulation of journal replication. It runs the rules of
// package cluster/journal on three to five model nodes with disks, ordered streams and an
// unreliable network. Nodes crash between any two effects, lose power and pause. Streams fail, are
// trimmed and are restored from older copies. Leaders, controllers and replica assignments change.
// Most appends are staged: their batches travel directly between the nodes (stage.go).
//
// An oracle applies every operation as it enters a stream, and each replica is compared with it
// after every step. At the end all faults stop, and the nodes must converge. Start with
// simulation.go, then node.go, replica.go and oracle.go.
//
// The model omits disk errors without a crash, compaction, producer sequence numbers and heartbeat timeouts.
package simjournal
