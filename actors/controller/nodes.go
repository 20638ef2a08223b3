package controller

import (
	"fmt"
	"math"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (p *plan) registerNode(c messages.RegisterNode) error {
	n := c.Node
	if n.ID < 0 || len(n.Endpoints) == 0 {
		return fmt.Errorf("%w: node %d needs an id from 0 and at least one endpoint", messages.ErrInvalidRequest, n.ID)
	}
	for _, e := range n.Endpoints {
		if e.Listener == "" || e.Host == "" || e.Port <= 0 || e.Port > math.MaxUint16 {
			return fmt.Errorf("%w: node %d: endpoint %s of listener %q is no address", messages.ErrInvalidRequest, n.ID, e.Host, e.Listener)
		}
	}
	p.items = []messages.Item{{}}
	if old := p.img.Node(n.ID); old != nil && old.Rack == n.Rack && old.Incarnation == n.Incarnation && slices.Equal(old.Endpoints, n.Endpoints) {
		return nil
	}
	p.add(metadata.NodeRecord(n))
	return nil
}

// unregisterNode takes out a node that is dead for good. What it leads goes to others
// when the leaders are placed next, and then its replicas do.
func (p *plan) unregisterNode(c messages.UnregisterNode) error {
	switch {
	case p.img.Node(c.ID) == nil:
		return fmt.Errorf("%w: node %d isn't in this cluster", messages.ErrBrokerNotRegistered, c.ID)
	case slices.Contains(p.env.live, c.ID) || c.ID == p.env.node:
		return fmt.Errorf("%w: node %d is alive: stop it first, only a node that is gone for good is taken out", messages.ErrInvalidRequest, c.ID)
	}
	p.items = []messages.Item{{}}
	r := wire.NewPtrUnregisterNodeRecord()
	r.NodeID = int32(c.ID)
	p.add(r)
	return nil
}
