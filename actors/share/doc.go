// Package share stores the start offsets of share groups (KIP-932), so that mirrors can copy them
// and administrators can inspect and change them. Consuming through a share group is not
// supported. Start with [Coordinator]; the state machine is in fsm/sharestate.
package share
