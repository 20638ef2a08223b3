// Package soak runs three Kagami processes with default settings under load and random faults, for
// an hour or for a week. `make soak` runs it, and CONTRIBUTING.md describes its options.
//
// There are two workloads. One writes to Apache Kafka, from which the nodes mirror it, and the other
// writes to the nodes directly. A read_committed consumer on the nodes checks every record against a
// ledger of what the producers were told. Between faults, the segment files of all replicas and of
// the source are compared byte for byte. In the last quarter, three nodes are added and one is drained.
//
// Nodes are killed, paused and isolated. Partial faults leave a node running: its disk fails, hangs, is
// frozen or is filled, or its link to one peer is cut. The test is also the nodes' supervisor, and restarts
// one that exits after a disk error or a full disk. Any other exit fails the run.
//
// With FAULTS=cpu, busy processes replace all faults and the cluster keeps its three nodes. No role may
// then move back and forth.
//
// The ledger forgets a record once it is checked, and producers wait if retention could overtake the
// checks. Memory and disk use therefore do not depend on the duration.
package soak
