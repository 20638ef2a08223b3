// Package journal defines how changes to a partition are ordered and validated. It is pure, with
// no clock, network, disk or goroutine, so the same operations in the same order produce the same
// [State] on every replica. Start with [Decide] in rules.go. Subpackages shard and stream move the
// messages, and package replica applies them to logs.
//
// # Terms
//
// An [Operation] is a proposed change, such as an append, a truncation or a leader's claim.
// Partitions are hashed to shards (see [Layout]), and each shard is one [OrderedStream] of [Message] values. A
// position identifies an operation within its stream.
//
// Every claim, truncation and mode change starts a new generation of the partition, and
// operations proposed under an older one are refused.
//
// A [ShardRecord] is the position up to which a node has checkpointed a shard. Each stream is
// trimmed up to the lowest such position among the nodes. A node has a gap if messages were trimmed
// before it read them. Its replicas are then behind (out of sync) and must be copied from peers.
//
// # Rules for code that applies operations
//
// The simulation in test/sim/journal injects a violation of most of these.
//
// A checkpoint must be durable before a truncation removes data. An older checkpoint must never
// replace a newer one. A shard record is written only after the partition checkpoints include every
// operation up to its position and are durable.
//
// If a node skips an operation because it has no replica of the partition, the node must record
// that fact durably. If the node later opens a replica of that partition, it must copy the log from
// a peer; see [StartsEmpty].
//
// A replica that is behind buffers every operation, even one that it has already applied, because
// it may copy an older state from a peer. Its checkpoint shows it as in sync only after the buffer
// is applied and flushed.
//
// A Baseline operation announces a log that dates from when the cluster had one node. It carries no
// records, so only the proposing node is in sync afterwards. That node must write a checkpoint
// before it applies the next operation.
//
// After a restart, a node catches up with the metadata before it reads data shards or deletes
// replicas.
//
// If a node has a gap, the outcome of its proposals in flight is unknown. A proposal that the node
// has given up on may still be delivered. Only the checks of its generation and base offset can
// then keep it from taking effect.
//
// A node reads a shard that was split off another (see [Split]) only after its checkpoints of the
// moved partitions include all their operations in the parent, or say that they are behind.
//
// A stream is never trimmed past a node that has the only in-sync replica of a partition.
package journal
