// Package persistence stores partition logs on local disk in Kafka's formats: segments, offset,
// time and transaction indexes, producer snapshots, the leader epoch checkpoint and
// partition.metadata.
//
// [Log] is the contract of one replica's log; start reading there. [Manager] owns a data directory.
// It creates, opens and deletes logs, flushes them in the background and limits the number of open files.
//
// The package never assigns offsets, and only compaction changes the bytes of a batch.
//
// # The parts of a log
//
// segmentLog implements [Log] by connecting these parts. A part refers only to parts below it:
//
//	logWriter    append.go, stage.go   appends, rolls and the queue of staged appends
//	logFlusher   flush.go              syncs, and the manifest with its edits (segmentSet)
//	logReader    read.go, verify.go    lookups by offset and time, and verification
//	logContents  contents.go           segments, offsets, leader epochs and producer state in memory
//	logFiles     log_files.go          file names and file operations in the log's directory
//
// A longer operation is a value of its own that uses the parts and ends with the call: recovery
// (recovery.go), truncation (truncate.go), cleaner (compaction.go) and patch (repair.go).
//
// Locks are taken in this order:
//
//	compactMu    serializes compactions
//	writer.mu    serializes appends, truncations, rolls and Close
//	flusher.mu   serializes syncs and edits of the manifest
//	contents.mu  guards the state in memory; not held while batches are written or synced
//
// An append takes flusher.mu only to start a segment or for Config.FlushAlways, so a flush does not block
// it. A read takes only contents.mu, and is repeated if batches were removed meanwhile (read_retry.go).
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
