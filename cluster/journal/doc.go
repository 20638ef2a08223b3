// Package journal defines how changes to a partition are ordered and validated. It is pure, with
// no clock, network, disk or goroutine, so the same operations in the same order produce the same
// [State] on every replica. Start with [Decide] in rules.go. Subpackages shard and stream move the
// messages, and package replica applies them to logs.
//
// # Terms
//
// An [Operation] is a proposed change, such as an append, a truncation or a leader's claim.
// Partitions are hashed to shards, and each shard is one [OrderedStream] of [Message] values. A
// position identifies an operation within its stream.
//
// A generation is a fencing token. Every claim, truncation and mode change starts a new one, and
// operations proposed under an older one are refused.
//
// A [ShardRecord] is the position up to which a node has checkpointed a shard. Streams are trimmed
// up to the oldest record. A node that finds its next message trimmed has a gap. Its replicas are
// then behind and must be copied from peers.
//
// # Rules for code that applies operations
//
// The simulation in test/sim/journal injects a violation of most of these.
//
// A checkpoint is durable before a truncation removes data. An older checkpoint never replaces a
// newer one. A shard record is written only after the checkpoints that it covers are durable.
//
// A node that skips an operation because it has no replica records that durably. A replica opened
// later must then be copied; see [StartsEmpty].
//
// A replica that is behind buffers every operation, whatever its state says. Its checkpoint shows
// it as in sync only after the buffer is applied and flushed.
//
// A baseline carries no records, so only its author is in sync after it. The author checkpoints it
// before the next operation.
//
// After a restart, a node catches up with the metadata before it reads data shards or deletes
// replicas.
//
// Proposals that were in flight across a gap have an unknown outcome. An abandoned proposal may
// still be delivered, and only its generation and base offset can fence it.
//
// A stream is never trimmed past a node that has the only in-sync replica of a partition.
package journal
