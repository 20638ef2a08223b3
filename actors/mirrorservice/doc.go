// Package mirrorservice connects a node's coordinator, mirror and partition actors to each other and
// to the metadata log. Start with [NewNode].
//
// [Node] also implements the operations that span several actors or nodes: the safety check before
// a start, the final offset sync before a stop, recovery, health and status queries.
package mirrorservice
