package node

import (
	"context"

	"kagami/actors/group"
	"kagami/actors/lifecycle"
	"kagami/actors/share"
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
	n.startedGroups.Store(n.groups)
	n.onClose(func(context.Context) error { return n.groups.Close() })
	n.shares = share.New(ctx, share.Config{
		System: n.system, Node: n.cfg.NodeID, Groups: n.groups, Bus: n.bus, Image: n.store.Image, Submit: n.controller.Submit, Clock: n.clock, Log: n.log,
		Replica: n.stateReplica,
	})
	n.startedShares.Store(n.shares)
	n.onClose(func(context.Context) error { return n.shares.Close() })
	stopLogEnds, err := n.shares.ServeLogEnds()
	if err != nil {
		return err
	}
	n.onStop(stopLogEnds)
	unsubscribeConfigs := n.store.Subscribe(func(d metadata.Delta) {
		if d.Brokers || d.Groups {
			n.groups.ApplySettings(d.New)
		}
	})
	n.groups.ApplySettings(n.store.Image())
	unsubscribeReplicas := n.replicas.Subscribe(func(a replica.AppliedImage) {
		n.groups.Apply(a.Image, a.Topics)
		n.shares.Apply(a.Image, a.Topics)
	})
	n.onStop(unsubscribeReplicas)
	n.onStop(unsubscribeConfigs)
	return nil
}

// stateReplica returns the local replica of a partition in which a coordinator stores its state.
func (n *Node) stateReplica(tp messages.TopicPartition) (lifecycle.Replica, error) {
	r, err := n.replicas.Get(tp)
	if err != nil {
		return nil, err
	}
	return r, nil
}
