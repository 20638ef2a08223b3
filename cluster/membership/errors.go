package membership

import "errors"

var (
	// ErrTakenOut: this node was taken out of the cluster, and has a folder of before.
	ErrTakenOut = errors.New("this node was taken out of the cluster")
	// ErrForeignCluster: the data folder or the configuration has the id of another
	// cluster than the other nodes have. Give the node an empty folder, or the right
	// peers.
	ErrForeignCluster = errors.New("node belongs to another cluster")
)
