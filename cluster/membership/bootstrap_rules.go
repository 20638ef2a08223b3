package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/messages"
)

// A cluster is formed once: by the stream of its metadata log, which carries the
// cluster's id. Making that stream is one step that JetStream's own quorum orders,
// so of two founders one wins and the other joins it, and one that is killed has
// either founded or not. Nodes tell one another what their folders hold only to
// know when it is right to found:
//
//	the stream is there         join, if the own folder is empty or has that id
//	the folder has an id        found with that id: a node that was alone grows
//	a peer's folder has an id   wait for that peer to found
//	all folders are empty,      the lowest node founds with a new id
//	and all peers said so
//
// This file decides, formationrun.go asks and acts.

// nodeStatus is what a node that looks for its cluster tells the others.
type nodeStatus struct {
	Version    int             `json:"version"`
	Node       messages.NodeID `json:"node"`
	Process    string          `json:"process"`        // random
	Stored     string          `json:"stored"`         // cluster id in the data folder; "" if it is empty
	Configured string          `json:"configured"`     // cluster id that the configuration demands
	Removed    bool            `json:"gone,omitempty"` // of an answer: the asker was taken out of the cluster
}

const statusVersion = 1

// requiredID is the cluster id that the node insists on, "" if it takes any.
func (s nodeStatus) requiredID() string { return cmp.Or(s.Stored, s.Configured) }

// bootstrapView is what a node knows at one moment.
type bootstrapView struct {
	self     nodeStatus
	peers    []messages.NodeID // the other configured nodes
	statuses map[messages.NodeID]nodeStatus
	// stream of the metadata log: whether JetStream could say anything, and the
	// cluster id of the stream, "" if there is none.
	streamKnown bool
	streamID    string
}

type bootstrapAction int

const (
	actionWait   bootstrapAction = iota + 1 // ask again
	actionJoin                              // the cluster of streamID
	actionCreate                            // make the stream with this id; "" for a new one
)

func (a bootstrapAction) String() string {
	switch a {
	case actionWait:
		return "wait"
	case actionJoin:
		return "join"
	case actionCreate:
		return "found"
	default:
		return fmt.Sprintf("action %d", int(a))
	}
}

// bootstrapDecision is what to do; why is for people, and says for whom a wait is.
type bootstrapDecision struct {
	action bootstrapAction
	id     string
	reason string
}

// decideBootstrap is pure. An error is final: this node can't be in that cluster.
func decideBootstrap(v bootstrapView) (bootstrapDecision, error) {
	if v.streamID != "" {
		if want := v.self.requiredID(); want != "" && want != v.streamID {
			return bootstrapDecision{}, fmt.Errorf("node %d %s: the cluster of its peers is %s: %w",
				v.self.Node, v.self.requirement(), v.streamID, ErrForeignCluster)
		}
		return bootstrapDecision{actionJoin, v.streamID, "the cluster is there"}, nil
	}
	for _, id := range slices.Sorted(maps.Keys(v.statuses)) {
		if peer := v.statuses[id]; peer.requiredID() != "" && v.self.requiredID() != "" && peer.requiredID() != v.self.requiredID() {
			return bootstrapDecision{}, fmt.Errorf("node %d %s, node %d %s: %w",
				v.self.Node, v.self.requirement(), id, peer.requirement(), ErrForeignCluster)
		}
	}
	missing := slices.DeleteFunc(slices.Clone(v.peers), func(id messages.NodeID) bool { _, ok := v.statuses[id]; return ok })
	switch {
	case !v.streamKnown && len(missing) > 0:
		return bootstrapDecision{actionWait, "", "the journal has no quorum; nothing was heard of " + nodeList(missing)}, nil
	case !v.streamKnown:
		return bootstrapDecision{actionWait, "", "the journal has no leader yet"}, nil
	case v.self.Stored != "":
		return bootstrapDecision{actionCreate, v.self.Stored, "this node has data"}, nil
	default:
		return decideEmpty(v, missing), nil
	}
}

// decideEmpty is for a node with an empty folder and no stream. It never founds
// while a node may have data: what is missing may be all that is left.
func decideEmpty(v bootstrapView, missing []messages.NodeID) bootstrapDecision {
	creator, configured := v.self.Node, v.self.Configured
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
		return bootstrapDecision{actionWait, "", nodeList(withData) + " has data and founds the cluster"}
	case len(missing) > 0:
		return bootstrapDecision{actionWait, "", "this node is empty; a cluster is founded when all have said so, nothing was heard of " + nodeList(missing)}
	case creator != v.self.Node:
		return bootstrapDecision{actionWait, "", fmt.Sprintf("node %d founds the cluster", creator)}
	default:
		return bootstrapDecision{actionCreate, configured, "all nodes are empty"}
	}
}

// requirement says why the node takes no other id.
func (s nodeStatus) requirement() string {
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
