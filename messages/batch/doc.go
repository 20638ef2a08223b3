// Package batch encodes and decodes Kafka record batches (magic 2, KIP-98), including compressed
// and control batches.
//
// Start with [ParseHeader] and [Records] for reading, and [Append] for writing. Only the Set
// functions modify a batch in place.
package batch
