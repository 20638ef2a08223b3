// Package actors holds what all actors of a node share: the actor system, supervision, leadership
// notifications and request helpers. The actors themselves are in its subpackages:
//
//	mirroring    assembles the next four packages on a node and serves queries about them
//	partition    one actor per mirror partition; runs the KIP-1279 state machine
//	mirror       one actor per mirror; source metadata, discovery, config, offset and ACL sync
//	fetcher      one actor per fetch worker
//	coordinator  stores partition states in __mirror_state
//	controller   turns admin commands into metadata records and places leaders
//	group        consumer group coordinator (__consumer_offsets)
//	txn          transaction coordinator (__transaction_state)
//	share        share coordinator (__share_group_state)
//	shard        the lifecycle common to all four coordinators
//	cleaner      schedules log compaction
//
// An actor's state is accessed only from Receive, which never blocks. Disk, journal and network
// calls run in worker goroutines that report back with a message. Every actor can rebuild its
// state from the logs, so [Props] simply restarts one that panics. Record batches never pass
// through a mailbox.
package actors
