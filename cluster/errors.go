package cluster

import "errors"

var (
	// ErrClosed means that the replica, bus, stream client or checkpoint file has been closed.
	ErrClosed = errors.New("closed")

	// ErrBadOption is wrapped by errors about invalid cluster settings.
	ErrBadOption = errors.New("bad option")
	// ErrNodeIDTaken means that another running process has the same node ID.
	ErrNodeIDTaken = errors.New("another process runs under this node id")
)
