// Package metadata stores the cluster's metadata: topics, partitions, configs, mirrors, nodes,
// ACLs, credentials and the current controller.
//
// As in KRaft, the source of truth is a log of typed records in which each batch is one atomic
// change. An [Image] is the immutable result of replaying that log up to an offset. [Store]
// appends to the log, replays it, sends each [Delta] to subscribers and manages snapshots. Start
// with store.go and image.go.
//
// Only the controller appends, and it decides which changes are allowed. A node becomes controller
// by appending a ControllerClaimRecord with its ID and a higher controller epoch. Replay ignores
// later batches from an older epoch, which fences the previous controller.
package metadata
