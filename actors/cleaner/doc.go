// Package cleaner decides when to compact each of a node's logs and throttles the work, like
// Kafka's LogCleaner. Start with [Cleaner]. The compaction algorithm is in persistence/compact.
package cleaner
