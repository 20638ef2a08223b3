// Package quarantine keeps the records that mirroring removes from this node's logs, so
// that an operator can read them later. See docs/design/quarantine.md.
//
//	quarantine/
//	  policies.json        current and recent cleanup settings of mirror topics
//	  <entry id>/
//	    manifest.json      lists the segments; an entry that lists none is deleted at startup
//	    <offset>.log       record batches in Kafka's segment format
//
// A [Store] owns the directory, and [Store.Keep] adds a range of a log to it. The store
// hard-links the segment files before the log deletes them, so a crash at any point leaves each
// file in at least one of the two places. The package never changes a log's records.
package quarantine
