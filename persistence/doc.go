// Package persistence stores partition logs on local disk in Kafka's formats: segments, offset,
// time and transaction indexes, producer snapshots, the leader epoch checkpoint and
// partition.metadata.
//
// [Log] is the contract of one replica's log; start reading there. segmentLog implements it, with
// one file per operation (append.go, read.go, truncate.go, retention.go, compaction.go, flush.go,
// recovery.go). [Manager] owns a data directory. It creates, opens and deletes logs, flushes them
// in the background and limits the number of open files.
//
// The package never assigns offsets, and only compaction changes the bytes of a batch.
//
// # The manifest
//
// Each log has one manifest (manifest.go), which lists its segments with their flushed sizes and
// checksums. A synced edit of it is the only commit point of a roll, a compaction swap, a truncation or a
// deletion of segments; segment_set.go has all edits. The manifest also has two offsets:
//
//	recovery point    batches below it are synced
//	index checkpoint  indexes, epochs and a producer snapshot are synced up to it
//
// After a crash, recovery (recovery.go) finishes the last edit, rebuilds indexes and producer state from
// the index checkpoint, and verifies CRCs from the recovery point. A clean shutdown (clean_shutdown.go)
// makes recovery unnecessary.
//
// # Damage
//
// Reads (verify.go), recovery (recovery_damage.go) and a background check called the scrub (scrub.go)
// compare segments with the manifest. repair.go restores damaged segments from another replica's batches.
package persistence
