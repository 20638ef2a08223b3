package node

import (
	"context"

	"kagami/actors"
	"kagami/actors/group"
	"kagami/actors/lifecycle"
	"kagami/actors/mirrorservice"
	"kagami/actors/share"
	"kagami/actors/txn"
	"kagami/admin/query"
	"kagami/cluster/bus"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startGroups starts the consumer group and share group coordinators.
func (n *Node) startGroups(ctx context.Context) error {
	n.groups = group.New(ctx, group.Config{
		System: n.system, Node: n.cfg.NodeID, Static: n.cfg.static, Clock: n.clock, Log: n.log,
		Replica: n.stateReplica,
	})
	n.onClose(func(context.Context) error { return n.groups.Close() })
	n.shares = share.New(ctx, share.Config{
		System: n.system, Node: n.cfg.NodeID, Groups: n.groups, Bus: n.bus, Image: n.store.Image, Submit: n.controller.Submit, Clock: n.clock, Log: n.log,
		Replica: n.stateReplica,
	})
	n.onClose(func(context.Context) error { return n.shares.Close() })
	if err := n.serve(n.shares.ServeLogEnds()); err != nil {
		return err
	}
	n.followSettings(n.groups.ApplySettings)
	n.onStop(n.replicas.Subscribe(func(a replica.AppliedImage) {
		n.groups.Apply(a.Image, a.Topics)
		n.shares.Apply(a.Image, a.Topics)
	}))
	return nil
}

// startTxns starts the transaction coordinators and serves the transaction requests of other
// nodes.
func (n *Node) startTxns(ctx context.Context) error {
	markers := &txn.MarkerWriter{
		Offsets: n.groups.EndTxn, Clock: n.clock,
		Replica: func(tp messages.TopicPartition) (txn.MarkerReplica, error) {
			r, err := n.replicas.Leading(tp, messages.TopicID{})
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	}
	n.txns = txn.NewService(ctx,
		txn.Config{System: n.system, Node: n.cfg.NodeID, Replica: n.stateReplica, Static: n.cfg.static, Clock: n.clock, Log: n.log},
		txn.Cluster{Bus: n.bus, Image: n.store.Image, Markers: markers, Submit: n.controller.Submit})
	n.onClose(func(context.Context) error { return n.txns.Close() })
	n.followSettings(n.txns.ApplySettings)
	n.onStop(n.replicas.Subscribe(func(a replica.AppliedImage) { n.txns.Apply(a.Image) }))
	n.mirroring.SetClientCoordinators(mirrorservice.ClientCoordinators{Groups: n.groups, Transactions: n.txns})
	return n.serve(n.txns.Serve())
}

// followSettings calls apply now and whenever dynamic broker or group configs change.
func (n *Node) followSettings(apply func(*metadata.Image)) {
	n.onStop(n.store.Subscribe(func(d metadata.Delta) {
		if d.Brokers || d.Groups {
			apply(d.New)
		}
	}))
	apply(n.store.Image())
}

// stateReplica returns the local replica of a partition in which a coordinator stores its state.
func (n *Node) stateReplica(tp messages.TopicPartition) (lifecycle.Replica, error) {
	r, err := n.replicas.Get(tp)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// serveQueries serves the requests of all nodes to this node's actors, which must have started.
func (n *Node) serveQueries(context.Context) error {
	rpc := bus.NewActorRPC(n.bus)
	n.queries = query.New(query.Config{
		Version: Version(), Members: n.members, Health: n.health, Journal: n.journal, Store: n.store, Replicas: n.replicas, Mirroring: n.mirroring,
		Groups: n.groups, Handbacks: n.handbacks, Quarantine: n.quarantine, Disks: &n.disks, RPC: rpc, Clock: n.clock,
	})
	n.onStop(rpc.Close)
	return rpc.RegisterActorHandler(n.handleQuery)
}

// handleQuery routes a query from the bus to the named local actor.
func (n *Node) handleQuery(ctx context.Context, name string, msg []byte) ([]byte, error) {
	switch name {
	case actors.GroupsActor:
		return n.groups.HandleQuery(ctx, msg)
	case actors.SharesActor:
		return n.shares.HandleQuery(ctx, msg)
	case actors.ConsoleActor:
		return n.queries.Console.HandleRequest(ctx, msg)
	}
	return n.mirroring.HandleQuery(ctx, name, msg)
}
