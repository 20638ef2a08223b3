// Package compact decides which records a compacted log retains. It follows Kafka's log cleaner,
// including transactions (KIP-98) and delete horizons (KIP-534).
//
// Start with [Pass], which collects the latest offset of each key in a [Map] and then filters the
// batches. A [Rule] defines what counts as a key. The package does no I/O; package persistence
// reads and replaces the segments.
package compact
