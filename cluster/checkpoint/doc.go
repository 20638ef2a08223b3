// Package checkpoint stores how far each replica of a node has applied the journal.
//
// A [Record] is the durable state of one partition. The [Store] keeps the records of a data directory
// in one file, together with the node's position in each journal shard. After a restart, the node
// restores its replicas from their records and replays the journal from those positions.
//
// The package does not decide when a record is written, and never touches a partition's log.
package checkpoint
