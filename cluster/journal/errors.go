package journal

import "errors"

// ErrNotLogEnd means that the log end changed between proposing and applying an append or
// truncation. The proposing node should reread the log end and retry.
var ErrNotLogEnd = errors.New("base offset is not the log end")

// ErrDamagedMessage means that a message is corrupt. A node must not skip it, because other nodes
// may have applied it and the replicas would diverge.
var ErrDamagedMessage = errors.New("damaged journal message")

// ErrNewerMessage means that a newer version of Kagami wrote the message. This node stops reading
// the journal shard at that message until the node is upgraded.
var ErrNewerMessage = errors.New("journal message of a newer version")
