package membership

import "errors"

var (
	// ErrNodeRemoved means that a node was removed from the cluster and then restarted with its
	// old data.
	ErrNodeRemoved = errors.New("this node was removed from the cluster")
	// ErrForeignCluster means that the stored or configured cluster ID differs from that of the
	// peers. The node needs an empty data directory or the correct peers.
	ErrForeignCluster = errors.New("node belongs to another cluster, or its data predates a rebuild: correct its peers or give it an empty data directory")
)
