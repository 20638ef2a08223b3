// Package coordinator is the mirror coordinator of KIP-1279. It stores partition states and last
// mirror epochs in the internal topic __mirror_state.
//
// [Coordinator] runs an actor for each partition of that topic that this node leads; start with
// shard.go. Partition leaders reach it through a [Client] with [ReadStates] and [WriteStates]. The
// rules that accept or reject a write are in fsm/mirrorstate.
package coordinator
