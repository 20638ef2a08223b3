// Package rewind keeps each mirror's history of restore points, and carries out what [kagami/fsm/rewind] decides.
// See docs/design/rewind.md.
//
// Start with [Manager]. On a mirror's coordinator, a session takes the points, stores them in __mirror_state, and
// responds to the requests about them. On every node, the manager follows what the window holds. The package never
// changes a log itself.
package rewind
