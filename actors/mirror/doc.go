// Package mirror manages each mirror's connection to its source cluster. It corresponds to
// MirrorMetadataManager in KIP-1279.
//
// [Manager] runs one actor per mirror on every node; start with actor.go. The actor looks up the
// source's leaders (refresh*.go) and assigns partitions to fetchers (fetch*.go). On the node that
// coordinates the mirror, it also observes the source in rounds (observer.go), carries out what package
// fsm/source decides, syncs topic configs (sync*.go), and runs the syncs of packages access and groupsync.
//
// Partitions call a mirror through [Client] and are notified through [Listener].
package mirror
