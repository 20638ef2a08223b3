// Package compare implements "kagami verify". It reads a topic from two clusters through the Kafka
// protocol and reports the first difference in each partition. Compacted topics are compared
// record by record, and all others batch by batch.
//
// Start with [Run], which takes one [Side] per cluster and returns one [Row] per partition. It
// changes nothing on either cluster. It holds one Fetch response per side in memory, plus a hash
// of every key for compacted topics.
package compare
