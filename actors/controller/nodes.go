package controller

import (
	"fmt"
	"math"
	"slices"

	"kagami/cluster/racks"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// clusterPlanner registers nodes, sets feature levels and allocates producer IDs.
type clusterPlanner struct {
	*draft
	node  messages.NodeID // the controller's
	live  []messages.NodeID
	newID func() messages.TopicID
}

func (p *clusterPlanner) registerNode(c messages.RegisterNode) error {
	n := c.Node
	if n.ID < 0 || len(n.Endpoints) == 0 {
		return fmt.Errorf("%w: node %d needs a non-negative id and at least one endpoint",
			messages.ErrInvalidRequest, n.ID)
	}
	for _, e := range n.Endpoints {
		hasPort := e.Port > 0 && e.Port <= math.MaxUint16
		if e.Listener == "" || e.Host == "" || !hasPort {
			return fmt.Errorf("%w: node %d: endpoint %s of listener %q is not a valid address",
				messages.ErrInvalidRequest, n.ID, e.Host, e.Listener)
		}
	}
	p.items = []messages.Item{{}}
	old := p.img.Node(n.ID)
	sameIncarnation := old != nil && old.Incarnation == n.Incarnation
	if sameIncarnation && old.Rack == n.Rack && slices.Equal(old.Endpoints, n.Endpoints) {
		return nil
	}
	p.addRecords(metadata.NodeRecord(n))
	return nil
}

// unregisterNode removes a permanently failed node. Later PlaceLeaders commands move its
// leaderships and then its replicas to other nodes.
func (p *clusterPlanner) unregisterNode(c messages.UnregisterNode) error {
	switch {
	case p.img.Node(c.ID) == nil:
		return fmt.Errorf("%w: node %d is not in this cluster", messages.ErrBrokerNotRegistered, c.ID)
	case slices.Contains(p.live, c.ID) || c.ID == p.node:
		return fmt.Errorf("%w: node %d is alive: stop it first, and unregister it only if it will not return",
			messages.ErrInvalidRequest, c.ID)
	}
	p.items = []messages.Item{{}}
	r := wire.NewPtrUnregisterNodeRecord()
	r.NodeID = int32(c.ID)
	p.addRecords(r)
	// A cordoned node gets no new replicas. Clear that setting, because a new node may reuse the
	// ID.
	if p.img.Cordoned(c.ID) {
		p.setConfig(messages.ResourceBroker, fmt.Sprint(int32(c.ID)), config.CordonedLogDirs, nil)
	}
	return nil
}

// layoutOf returns each node's rack and the nodes that may receive new replicas, which are the live
// nodes that are not cordoned. In a cluster with racks, a node must also have registered, because
// its rack is unknown until then.
func layoutOf(img *metadata.Image, live []messages.NodeID) racks.Layout {
	hasRacks := slices.ContainsFunc(img.Nodes(), func(n messages.Node) bool { return n.Rack != "" })
	return racks.Layout{Racks: img.Racks(),
		Eligible: slices.DeleteFunc(slices.Clone(live), func(n messages.NodeID) bool {
			return img.Cordoned(n) || (hasRacks && img.Node(n) == nil)
		})}
}

// rankedFor returns l with its eligible nodes ordered by their rendezvous hash for partition n.
func rankedFor(l racks.Layout, id messages.TopicID, n int32) racks.Layout {
	l.Eligible = rankNodes(id, n, l.Eligible)
	return l
}

func cordonedError(n messages.NodeID) error {
	return fmt.Errorf("%w: node %d is cordoned: choose another node, or delete its %s config",
		messages.ErrInvalidAssignment, n, config.CordonedLogDirs)
}
