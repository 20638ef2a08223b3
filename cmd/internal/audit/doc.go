// Package audit implements "kagami audit". It prints the history of one mirror: every partition
// state transition with its cause, and every admin request with its principal.
//
// Start with [Run]. It merges two logs into a sequence of [Event] values (history.go). Transitions
// come from __mirror_state, replayed with the coordinator's own code (state_events.go). Requests
// come from the metadata log (metadata_events.go). Both logs can be read from a data directory or
// from a running cluster, with the same output.
//
// The package never writes to either. It hides the values of sensitive and unknown configs.
package audit
