// Package quarantine keeps the records that mirroring removes from this node's logs, so
// that an operator can read them later. See docs/design/quarantine.md.
//
//	quarantine/
//	  policies.json        current and recent cleanup settings of mirror topics
//	  <entry id>/
//	    manifest.json      written last; a directory without it is deleted at startup
//	    <offset>.log       record batches in Kafka's segment format
//
// A [Store] owns the directory. A [Request] adds a range of a log to it. Segments are
// hard-linked, and the log unlinks them afterwards. That is a rename in which the file has
// at least one name after a crash at any point. The package never changes a log's records.
package quarantine
