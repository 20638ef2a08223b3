// Package lifecycle implements the lifecycle common to the mirror, group, transaction and share
// coordinators. A shard is the actor for one partition of an internal topic.
//
// A [Set] starts and stops shards as this node gains and loses leadership. Each shard embeds a
// [Lifecycle], or a [Server] if it serves Kafka clients, which moves through these states:
//
//	loading --log replayed--> idle <--Append, Appended--> appending
//	   ^                       |                              |
//	   +---log has grown-------+--------append failed---------+
//
// Returning to loading discards the in-memory state, fails pending requests and drops the results
// of earlier workers and timers.
package lifecycle
