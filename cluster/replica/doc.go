// Package replica manages the partitions stored on this node.
//
// A [Replica] is the local copy of one partition. It turns every append, truncation and
// leadership claim into a journal operation, and changes its log only by applying one. [Replicas]
// holds the replicas of all topics, and opens, claims and deletes them as package reconcile directs.
// In a multi-node cluster, [Replicator] connects them to the journal's shards. Package checkpoint
// stores their journal state. Package journal defines the terms generation, shard record and gap.
//
// To follow a write, read the first seven entries in order:
//
//	append.go            validates batches and submits an operation
//	orderer.go           what differs between one node and several, and the single node's side of it
//	stage_leader.go      sends large batches directly to the followers; stage.go stores them
//	proposals.go         the queue of operations in flight
//	shard.go             the interface to the journal, in both directions
//	apply_replicated.go  handles delivered operations
//	apply.go             changes the log
//	checkpoint_pass.go   makes applied operations durable, so the journal can be trimmed
//	catch_up.go          opens a replica, and performs the effects of the table in fsm/catchup
//	repair.go            retries until a replica is back in sync, using replay.go and copy.go
//	unclean_election.go  continues with an incomplete replica if an operator requests it
//	damage.go            restores damaged segments from other replicas
//	open.go              opens and deletes replicas; logs.go matches them with the logs on disk
//
// The package does not choose leaders and never contacts a source cluster.
package replica
