// Package share is the share coordinator (KIP-932). It stores the start offsets and delivery states of
// share groups for their consumers, for mirrors and for administrators. Start with [Coordinator]. The
// state machine is in fsm/sharestate, the members are in fsm/group, and broker/share delivers records.
package share
