// Package groupsync copies the offsets of a mirror's consumer and share groups, and keeps progress
// from overtaking its results. See docs/design/metadata-sync.md.
//
// A [Gate] computes the horizon from the mirror's rounds. A [Sync] reads offsets from the source, holds
// them until the horizon has passed the read, and then stores them in this cluster. Both last as long
// as the mirror. Its actor runs them for each connection to the source, and never touches their state.
package groupsync
