// Package simjournal is a deterministic simulation of journal replication. It runs the rules of
// package cluster/journal and the catch-up machine of package fsm/catchup on three to five model nodes
// with disks, ordered streams and an unreliable network. Nodes crash between any two effects, lose power
// and pause. Disks fail to write and sync, lose unsynced data, are damaged and are replaced. Streams fail,
// are trimmed with or without carried operations, and are restored from older copies. Leaders, controllers
// and replica assignments change. Most appends are staged: their batches travel directly between the
// nodes (stage.go).
//
// An oracle applies every operation as it enters a stream, and each replica is compared with it
// after every step. At the end all faults stop, every replica must get in sync, and every partition must
// get a leader. Start with simulation.go, then node.go, replica.go, repair.go and oracle.go.
//
// Logs, checkpoints and the controller are models. They omit compaction, producer sequence numbers,
// heartbeat timeouts, unclean elections, truncations that fail partway and failures of the checkpoint file.
// The model's controller changes a replica set in one step, and does not record which replicas it has added. Unit tests
// in cluster/reconcile and cluster/replica therefore check that such a replica never starts empty. They also check that
// for one whose buffer was lost in a restart, which no seed is required to reach.
package simjournal
