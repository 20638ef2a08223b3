// Package groupsync copies the offsets of a mirror's consumer and share groups. It also holds back an application's
// progress (its group offsets, progress topics and purges) until the records that the application produced before have
// been copied. See docs/design/metadata-sync.md.
//
// A [Gate] computes the horizon from the mirror's rounds. A [Sync] reads offsets from the source, holds them until the
// horizon has passed the time of the read, and then stores them in this cluster. Both last as long as the mirror. The
// mirror's actor runs them for each connection to the source, and never touches their state.
package groupsync
