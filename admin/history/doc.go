// Package history replays what happened to one mirror, for "kagami audit" and the web console.
//
// A [History] merges two logs into a sequence of [Event] values, or reconstructs the partition
// states at a given time. Transitions come from __mirror_state, replayed with the coordinator's own
// code (state_events.go). Admin requests come from the metadata log (metadata_events.go).
// [History.Incidents] folds the events into what an operator would name, such as a failover (timeline.go).
//
// The caller supplies the batches of both logs, so the package does no I/O. It hides the values of
// sensitive and unknown configs.
package history
