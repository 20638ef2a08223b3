package node

import (
	"kagami/actors/controller"
	"kagami/actors/mirrorservice"
	"kagami/admin"
	"kagami/cluster/bus"
	"kagami/cluster/disk"
	"kagami/cluster/journal/stream"
	"kagami/cluster/membership"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/persistence/metadata"
)

// Components exposes the parts of a running node to in-process tests, which inspect them and
// inject faults. Peers, Streams and NATS are nil in a single-node cluster.
type Components struct {
	Store           *metadata.Store
	MetadataReplica *replica.Replica
	Replicas        *replica.Replicas
	Controller      *controller.Controller
	Mirroring       *mirrorservice.Node
	Members         *membership.Membership
	Bus             *bus.Bus
	Peers           *peer.Transport
	Streams         *stream.Client
	NATS            *bus.Server
	Admin           *admin.Server
	Disks           *disk.Guard
}

// Components returns the node's parts. The caller must not close them; Node.Close does that.
func (n *Node) Components() Components {
	return Components{
		Store: n.store, MetadataReplica: n.metaReplica, Replicas: n.replicas, Controller: n.controller,
		Mirroring: n.mirroring,
		Members:   n.members, Bus: n.bus, Peers: n.peers, Streams: n.streams, NATS: n.natsServer,
		Admin: n.admin, Disks: &n.disks,
	}
}
