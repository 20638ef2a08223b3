package membership

import "errors"

var (
	// ErrNodeRemoved means that a node was removed from the cluster and then restarted with its
	// old data.
	ErrNodeRemoved = errors.New("this node was removed from the cluster")
	// ErrRestored means that a node has joined the journal with an old copy of its disk. At its next
	// start, it waits until the others have a quorum without it.
	ErrRestored = errors.New("this node's data directory is older than what another node has seen of it, " +
		"so it must leave the journal; after a restart, it rejoins once the other nodes have a quorum without it")
	// ErrForeignCluster means that the stored or configured cluster ID differs from that of the
	// peers. The node needs an empty data directory or the correct peers.
	ErrForeignCluster = errors.New("node belongs to another cluster, or its data predates a rebuild: " +
		"correct its peers or give it an empty data directory")
)
