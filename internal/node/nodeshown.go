package node

import (
	"kagami/cluster/journal"
	"kagami/messages"
)

// isAdvertised reports whether Metadata responses include a node. An isolated node considers all
// its peers dead but still lists them. Otherwise its clients could never find the rest of the
// cluster again.
func (n *Node) shown(id messages.NodeID) bool {
	if n.members.IsLive(id) || n.journal == nil {
		return true
	}
	return n.journal.Isolated(journal.MetadataShard) || 2*len(n.members.Live()) <= len(n.store.Image().Nodes())
}
