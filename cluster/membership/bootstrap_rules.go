package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/messages"
)

// A cluster is bootstrapped by creating the metadata log's stream, which stores the cluster ID.
// JetStream creates it atomically, so if two nodes race, one wins and the other joins. Nodes
// exchange their status only to decide who should try:
//
//	the stream exists          join, unless this node has a different cluster ID
//	this node has data         create it with the stored ID (a single node is growing)
//	a peer has data            wait for that peer to create it
//	all nodes report no data   the node with the lowest ID creates it
//
// This file makes the decision and does no I/O. bootstrap.go gathers the input and acts on the
// result.

// nodeStatus is the message in which a starting node and its peers tell each other their cluster
// IDs.
type nodeStatus struct {
	Version    int             `json:"version"`
	Node       messages.NodeID `json:"node"`
	Process    string          `json:"process"`    // random ID of the process
	Stored     string          `json:"stored"`     // cluster ID in the data directory, if any
	Configured string          `json:"configured"` // cluster ID in the configuration, if any
	// Removed is set in a response to tell the requesting node that it was removed from the
	// cluster.
	Removed bool `json:"gone,omitempty"`
}

const statusVersion = 1

// requiredID returns the only cluster ID that the node accepts, or "" if it accepts any.
func (s nodeStatus) requiredID() string { return cmp.Or(s.Stored, s.Configured) }

// bootstrapView is what a node knows when it decides whether to join the cluster, create it or
// wait.
type bootstrapView struct {
	self     nodeStatus
	peers    []messages.NodeID // the other configured nodes
	statuses map[messages.NodeID]nodeStatus
	// streamKnown is true if JetStream responded. streamID is then the cluster ID stored with the
	// metadata stream, or "" if the stream does not exist.
	streamKnown bool
	streamID    string
}

type bootstrapAction int

const (
	actionWait   bootstrapAction = iota + 1 // check again later
	actionJoin                              // join the existing cluster
	actionCreate                            // create the cluster, with a random ID unless the decision names one
)

func (a bootstrapAction) String() string {
	switch a {
	case actionWait:
		return "wait"
	case actionJoin:
		return "join"
	case actionCreate:
		return "create"
	default:
		return fmt.Sprintf("action %d", int(a))
	}
}

// bootstrapDecision is the next action, with a reason to show to the operator.
type bootstrapDecision struct {
	action bootstrapAction
	id     string
	reason string
}

// decideBootstrap decides whether to join the cluster, create it or wait. An error means that this
// node has a different cluster ID and can never join its peers.
func decideBootstrap(v bootstrapView) (bootstrapDecision, error) {
	if v.streamID != "" {
		if v.self.conflictsWith(nodeStatus{Stored: v.streamID}) {
			return bootstrapDecision{}, fmt.Errorf("node %d %s: the cluster of its peers is %s: %w",
				v.self.Node, v.self.describeRequiredID(), v.streamID, ErrForeignCluster)
		}
		return bootstrapDecision{actionJoin, v.streamID, "the cluster exists"}, nil
	}
	for _, id := range slices.Sorted(maps.Keys(v.statuses)) {
		if peer := v.statuses[id]; v.self.conflictsWith(peer) {
			return bootstrapDecision{}, fmt.Errorf("node %d %s, node %d %s: %w",
				v.self.Node, v.self.describeRequiredID(), id, peer.describeRequiredID(), ErrForeignCluster)
		}
	}
	missing := messages.NodesExcept(v.peers, slices.Collect(maps.Keys(v.statuses)))
	switch {
	case !v.streamKnown && len(missing) > 0:
		return bootstrapDecision{
			actionWait, "", "the journal has no quorum; no status received from " + nodeList(missing),
		}, nil
	case !v.streamKnown:
		return bootstrapDecision{actionWait, "", "the journal has no leader yet"}, nil
	case v.self.Stored != "":
		return bootstrapDecision{actionCreate, v.self.Stored, "this node has data"}, nil
	default:
		return decideForEmptyNode(v, missing), nil
	}
}

// decideForEmptyNode decides whether a node without data creates the cluster, given that the
// cluster does not exist yet. The node waits until every peer has reported, because an unreachable
// peer may have the only copy of the data. missing lists the peers that have not reported.
func decideForEmptyNode(v bootstrapView, missing []messages.NodeID) bootstrapDecision {
	creator := v.self.Node
	configured := v.self.Configured
	var withData []messages.NodeID
	for _, id := range slices.Sorted(maps.Keys(v.statuses)) {
		peer := v.statuses[id]
		if peer.Stored != "" {
			withData = append(withData, id)
		}
		if slices.Contains(v.peers, id) {
			creator = min(creator, id)
			configured = cmp.Or(configured, peer.Configured)
		}
	}
	switch {
	case len(withData) > 0:
		return bootstrapDecision{actionWait, "", nodeList(withData) + " has data and bootstraps the cluster"}
	case len(missing) > 0:
		return bootstrapDecision{
			actionWait, "",
			"this node is empty and waits for all peers before bootstrapping; no status received from " +
				nodeList(missing),
		}
	case creator != v.self.Node:
		return bootstrapDecision{actionWait, "", fmt.Sprintf("node %d bootstraps the cluster", creator)}
	default:
		return bootstrapDecision{actionCreate, configured, "all nodes are empty"}
	}
}

// describeRequiredID explains, for error messages, where the node's cluster ID comes from.
func (s nodeStatus) describeRequiredID() string {
	if s.Stored != "" {
		return "has data of cluster " + s.Stored
	}
	return "is configured for cluster " + s.Configured
}

func nodeList(ids []messages.NodeID) string {
	words := make([]string, len(ids))
	for i, id := range ids {
		words[i] = fmt.Sprint(id)
	}
	if len(ids) == 1 {
		return "node " + words[0]
	}
	return "nodes " + strings.Join(words, ", ")
}
