// Package partition runs the KIP-1279 state machine for every mirror partition that this node
// leads.
//
// [Manager] starts one actor per partition and exposes its status through a [Handle]. The actor
// (actor.go) feeds events to fsm.Partition and performs the resulting effects as background jobs:
// LOG_TRUNCATION in truncation.go, EPOCH_FENCING in epoch_bump.go, and the failover in stop.go.
// State changes reach the coordinator through batcher.go. Fetched batches bypass the actor and
// enter the log through sink.go.
package partition
