// Package history replays what happened to one mirror, for "kagami audit" and the web console.
//
// A [History] merges audit events and transitions into a sequence of [Event] values, or reconstructs the partition
// states at a given time. Transitions come from __mirror_state, replayed with the coordinator's own
// code (state_events.go). Audit events come from there too, or from the metadata until they are copied (trail.go).
// [History.Incidents] folds the events into what an operator would name, such as a failover (timeline.go).
//
// The caller supplies the batches of both logs, so the package does no I/O. See docs/design/audit.md.
package history
