// Package mirror manages each mirror's connection to its source cluster. It corresponds to
// MirrorMetadataManager in KIP-1279.
//
// [Manager] runs one actor per mirror on every node; start with actor.go. The actor refreshes the
// source's metadata (refresh*.go) and assigns partitions to fetchers (fetch*.go). On the node that
// coordinates the mirror, it also discovers topics and syncs topic configs and group offsets
// (sync*.go), and schedules the sync of package access. It holds progress back until its results
// have been copied (progress*.go).
//
// Partitions call a mirror through [Client] and are notified through [Listener].
package mirror
