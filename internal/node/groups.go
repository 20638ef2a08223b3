package node

import (
	"context"
	"time"

	"kagami/actors/group"
	"kagami/actors/shard"
	"kagami/actors/share"
	"kagami/admin"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startGroups starts the consumer group and share group coordinators.
func (n *Node) startGroups(ctx context.Context) error {
	n.groups = group.New(ctx, group.Config{
		System: n.system, Node: n.cfg.NodeID, Static: n.cfg.static, Clock: n.clock, Log: n.log,
		Replica: func(tp messages.TopicPartition) (shard.Replica, error) {
			r, err := n.replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	n.groupsNow.Store(n.groups)
	n.defers(func(context.Context) error { return n.groups.Close() })
	n.shares = share.New(ctx, share.Config{
		System: n.system, Node: n.cfg.NodeID, Groups: n.groups, Bus: n.bus, Image: n.store.Image, Submit: n.controller.Submit, Clock: n.clock, Log: n.log,
		Replica: func(tp messages.TopicPartition) (shard.Replica, error) {
			r, err := n.replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	})
	n.sharesNow.Store(n.shares)
	n.defers(func(context.Context) error { return n.shares.Close() })
	settings := n.store.Subscribe(func(d metadata.Delta) {
		if d.Brokers || d.Groups {
			n.groups.Settle(d.New)
		}
	})
	n.groups.Settle(n.store.Image())
	applied := n.replicas.Subscribe(func(a replica.AppliedImage) {
		n.groups.Apply(a.Image, a.Topics)
		n.shares.Apply(a.Image, a.Topics)
	})
	n.defers(func(context.Context) error { settings(); applied(); return nil })
	return nil
}

// sampleTimeout bounds how long a metrics scrape waits for the coordinators.
const groupSampleLimit = time.Second

// groupSample counts groups by type and state. It returns nil while a coordinator is loading.
func (n *Node) groupSample() []admin.GroupSample {
	ctx, cancel := context.WithTimeoutCause(context.Background(), groupSampleLimit, messages.ErrTimedOut)
	defer cancel()
	listed, err := n.groups.List(ctx)
	if err != nil {
		return nil
	}
	byState := map[[2]string]*admin.GroupSample{}
	for _, l := range listed {
		key := [2]string{l.Type, l.State}
		if byState[key] == nil {
			byState[key] = &admin.GroupSample{Type: l.Type, State: l.State}
		}
		byState[key].Groups++
		byState[key].Members += l.Members
		byState[key].Offsets += l.Offsets
	}
	out := make([]admin.GroupSample, 0, len(byState))
	for _, s := range byState {
		out = append(out, *s)
	}
	return out
}
