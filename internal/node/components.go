package node

import (
	"kagami/actors"
	"kagami/admin"
	"kagami/cluster"
	"kagami/persistence/metadata"
)

// Components exposes the parts of a running node to in-process tests, which inspect them and
// inject faults. Streams and NATS are nil in a single-node cluster.
type Components struct {
	Store           *metadata.Store
	MetadataReplica *cluster.Replica
	Replicas        *cluster.Replicas
	Controller      *actors.Controller
	Mirroring       *actors.Node
	Members         *cluster.Membership
	Bus             *cluster.Bus
	Streams         *cluster.Streams
	NATS            *cluster.Server
	Admin           *admin.Server
}

// Components returns the node's parts. They remain owned by the node.
func (n *Node) Components() Components {
	return Components{
		Store: n.store, MetadataReplica: n.metaReplica, Replicas: n.replicas, Controller: n.controller, Mirroring: n.mirroring,
		Members: n.members, Bus: n.bus, Streams: n.streams, NATS: n.natsServer, Admin: n.admin,
	}
}
