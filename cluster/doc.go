// Package cluster holds the errors shared by its subpackages, which together turn nodes into a
// replicated cluster:
//
//	bus             NATS server and connections, request-reply, actor RPC
//	membership      cluster bootstrap, and heartbeats that show which nodes are alive
//	journal         pure rules that validate and order the changes to a partition
//	journal/stream  ordered, replicated streams on JetStream
//	journal/shard   publishes proposals to the streams and delivers them in order
//	replica         the partitions on this node: append, checkpoint, repair
//	health          which nodes and replicas are up to date, according to the heartbeats
//	upkeep          how far the journal may be trimmed, and which nodes hold its streams
//
// Unlike in Kafka, followers do not normally fetch from the leader. The leader proposes each
// change to a stream, and every replica applies it when the stream delivers it. The metadata image
// decides who leads. A single-node cluster uses the same rules without a stream.
//
// Start with package replica to follow a write, or with package journal for the terminology.
package cluster
