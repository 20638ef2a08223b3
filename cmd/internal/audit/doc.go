// Package audit implements "kagami audit". It prints the history of one mirror: its incidents, or
// every partition state transition with its cause and every admin request with its principal.
//
// Start with [Run]. It reads __mirror_state and the metadata log from a data directory or from a
// running cluster, and never writes to either. Package history replays the two logs.
package audit
