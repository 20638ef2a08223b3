package cluster

import "errors"

// Sentinels of this package.
var (
	// ErrClosed: the replica, bus or store was closed.
	ErrClosed = errors.New("closed")

	// ErrBadOption: an option of the cluster can't be used; the text says which.
	ErrBadOption = errors.New("bad option")
	// ErrNodeIDTaken: another process runs under the same node id. Each node needs
	// an id of its own.
	ErrNodeIDTaken = errors.New("another process runs under this node id")
)
