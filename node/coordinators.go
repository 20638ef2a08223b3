package node

import (
	"context"
	"path/filepath"

	"kagami/actors/group"
	"kagami/actors/guest"
	"kagami/actors/lifecycle"
	"kagami/actors/mirrorservice"
	"kagami/actors/share"
	"kagami/actors/target"
	"kagami/actors/txn"
	"kagami/admin/query"
	"kagami/broker/listener"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/internal/config"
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
		System: n.system, Node: n.cfg.NodeID, Groups: n.groups, Bus: n.bus, Image: n.store.Image,
		Submit: n.controller.Submit, Clock: n.clock, Log: n.log,
		Replica: n.stateReplica,
	})
	n.onClose(func(context.Context) error { return n.shares.Close() })
	n.followSettings(n.groups.ApplySettings)
	n.onStop(n.replicas.Subscribe(func(a replica.AppliedImage) {
		n.groups.Apply(a.Image, a.Topics)
		n.shares.Apply(a.Image, a.Topics)
	}))
	return n.serve(n.bus.Handle(append(n.groups.Routes(), n.shares.Routes()...)...))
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
		txn.Config{
			System:  n.system,
			Node:    n.cfg.NodeID,
			Replica: n.stateReplica,
			Static:  n.cfg.static,
			Clock:   n.clock,
			Log:     n.log,
		},
		txn.Cluster{
			Bus:           n.bus,
			Image:         n.store.Image,
			Markers:       markers,
			Submit:        n.controller.Submit,
			ConfirmCommit: n.mirroring.Points.ConfirmCommit,
		})
	n.onClose(func(context.Context) error { return n.txns.Close() })
	n.followSettings(n.txns.ApplySettings)
	n.onStop(n.replicas.Subscribe(func(a replica.AppliedImage) { n.txns.Apply(a.Image) }))
	n.mirroring.SetClientCoordinators(mirrorservice.ClientCoordinators{Groups: n.groups, Transactions: n.txns})
	return n.serve(n.bus.Handle(n.txns.Routes()...))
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

// startGuests starts the services that feed standing targets and returns.
func (n *Node) startGuests(ctx context.Context) (err error) {
	host := listener.Host{
		Node:       n.cfg.NodeID,
		Listeners:  n.cfg.listeners,
		Advertised: n.cfg.Advertised,
		Security:   n.listenerSecurity(),
	}
	n.guests, err = guest.New(guest.Config{
		OldSourceClients: n.mirroring.OldSourceClients,
		Node:             n.cfg.NodeID, Bus: n.bus, Peers: n.peers, Store: n.store, Replicas: n.replicas,
		Secrets:      n.cfg.secrets,
		IsController: func() bool { return n.store.Image().Controller() == n.cfg.NodeID && n.metaReplica.Leads() },
		Submit:       n.controller.Submit, IsLive: n.members.IsLive,
		NodeConfigs: func() map[string]string {
			return config.BrokerMap(n.store.Image().BrokerConfig(n.cfg.NodeID), n.cfg.static)
		},
		Listen: func(
			ctx context.Context, identity messages.Guest, settings kraft.ListenerSettings, b *guest.Broker,
		) (guest.Listener, error) {
			l, err := host.ListenAsGuest(ctx, identity, settings, b)
			return guest.Listener(l), err
		},
		Quarantine: n.quarantine, ReportRemovals: n.removals.Flush,
		TempDir: filepath.Join(n.cfg.DataDir, "handback.tmp"),
		Groups:  n.groups, Shares: n.shares, Clock: n.clock, Log: n.log,
	})
	if err != nil {
		return err
	}
	n.onStop(n.guests.Close)
	n.feeds, err = target.New(ctx, target.Config{Guests: n.guests, System: n.system, Transactions: n.txns,
		Targets: &n.targets, Mirrors: target.Mirrors{
			Stops: n.mirroring.Stops, OnOldSource: n.mirroring.OnOldSource, PlanUndo: n.mirroring.PlanUndo,
			PointEnds: n.mirroring.Points.Ends, CompleteAt: n.mirroring.CompleteAt, Report: n.mirroring.Report,
			Resync:   n.mirroring.Mirrors.Resync,
			LogStart: n.mirroring.Partitions.TargetStart, CopiedEnds: n.mirroring.CopiedEnds,
			OffsetsAt:      n.mirroring.OffsetsAt,
			OffsetsCurrent: n.mirroring.Mirrors.TopicOffsetsCurrent,
			LastEpochs:     n.mirroring.LastMirrorEpochs,
		}})
	if err == nil {
		n.onStop(n.feeds.Close)
	}
	return err
}

// serveQueries serves the web consoles of all nodes. The components that it reads must have started.
func (n *Node) serveQueries(context.Context) error {
	n.queries = query.New(query.Config{
		Monitor: n.health, Version: Version(), Store: n.store, Replicas: n.replicas, Mirroring: n.mirroring,
		Groups: n.groups, Quarantine: n.quarantine, Custody: n.custody,
	})
	return n.serve(n.bus.Handle(n.queries.Console.Routes()...))
}
