// Package shard runs the journal on a node of a multi-node cluster. Every partition belongs to
// one shard, and every shard is one ordered stream. A [Shard] publishes this node's proposals
// and delivers all nodes' entries in stream order. It also detects isolation through
// heartbeats and trims the stream. A [Set] owns the shards of a node and their goroutines.
//
// The package knows nothing about logs or checkpoint files, and it does not interpret
// operations. It calls its user through [Applier] and [Host]:
//
//	Shard.Propose ──▶ stream ──▶ Applier.Apply (on every node) ──▶ Proposal.Resolve
//	Shard.Checkpointed ──▶ membership heartbeats ──▶ Set.Trim
//
// Delivery and durability are separate. An Applier may accept an entry that it cannot write yet, so
// that one partition does not block its shard. Messages are trimmed only after the package's user
// has called [Shard.Checkpointed] to declare them durable on this node.
//
// Start with set.go, then read propose.go and shard.go. split.go adds shards to a running cluster.
package shard
