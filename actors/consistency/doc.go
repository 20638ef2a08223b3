// Package consistency maintains the consistent point of each mirror, to which a failover rolls back so that
// exactly-once applications stay exact. See docs/design/consistent-point.md.
//
// [Manager] runs one actor per mirror. On the mirror's coordinator, the actor repeats a step (session.go): it
// collects the leaders' reports (copies.go), reads the source's internal topics (source.go), has fsm/cut compute
// the point and stores that in __mirror_state. A mirror without transactions sends no request to its source.
// For the topics of a chain, the step takes the point of the source's mirror instead (chain.go). At a failover it
// commits the point's group offsets (decide.go).
package consistency
