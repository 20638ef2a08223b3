package node

import (
	"cmp"
	"context"
	"fmt"
	"net"

	"kagami/actors/coordinator"
	"kagami/actors/mirrorservice"
	"kagami/actors/mirrorservice/check"
	"kagami/actors/partition"
	"kagami/broker"
	"kagami/cluster/journal"
	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// brokerPartitions gives the broker access to this node's replicas.
type brokerPartitions struct{ replicas *replica.Replicas }

func (p brokerPartitions) Partition(tp messages.TopicPartition, id messages.TopicID) (broker.Partition, error) {
	r, err := p.replicas.Leading(tp, id)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// brokerImages provides the metadata image to the broker. Its WaitFor also waits until the
// replicas have applied the image, so that a client can use a topic right after creating it.
type brokerImages struct {
	*metadata.Store
	replicas *replica.Replicas
}

func (i brokerImages) WaitFor(ctx context.Context, offset int64) error {
	if err := i.Store.WaitFor(ctx, offset); err != nil {
		return err
	}
	return i.replicas.WaitApplied(ctx, offset)
}

func (i brokerImages) WaitForStops(ctx context.Context, offset int64) error {
	if err := i.Store.WaitFor(ctx, offset); err != nil {
		return err
	}
	return i.replicas.WaitStopsApplied(ctx, offset)
}

// brokerMirrors gives the broker access to the mirroring actors.
type brokerMirrors struct {
	*mirrorservice.Node
	replicas *replica.Replicas
	store    *metadata.Store
	states   coordinator.Client
	clock    clock.Clock
}

func (m brokerMirrors) ReadMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error) {
	return m.states.ReadMirrorStates(ctx, mirror, body)
}

func (m brokerMirrors) WriteMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error) {
	return m.states.WriteMirrorStates(ctx, mirror, body)
}

// Describe lists the partitions of a mirror that this node leads.
func (m brokerMirrors) Describe(_ context.Context, mirror string) ([]broker.MirrorPartition, error) {
	var out []broker.MirrorPartition
	limits, image := m.ProtectionLimits(), m.store.Image()
	m.Partitions.Range(func(h *partition.Handle) bool {
		if h.Mirror != mirror {
			return true
		}
		health := h.Health(m.clock.Now())
		row := broker.MirrorPartition{
			Topic: h.TopicPartition.Topic, Partition: h.TopicPartition.Partition,
			SourceOffset: health.SourceOffset, DestinationOffset: health.End, Lag: health.Lag, Stale: health.Stale, Stalled: health.Stalled,
			LeaderEpoch: messages.NoEpoch, OpenTransactions: -1, State: h.Status().PartitionState,
			LogEnd: messages.NoOffset, SeenSourceOffset: health.SeenOffset, SeenSourceAge: health.SeenAge, SeenLag: health.SeenLag,
			CompactionRisk: health.CompactionRisk, Protection: ratePartition(image.Topic(h.TopicPartition.Topic), health, limits),
		}
		row.State.Error = cmp.Or(health.Cause, row.State.Error)
		if r, err := m.replicas.Get(h.TopicPartition); err == nil {
			st := r.State()
			row.LeaderEpoch, row.OpenTransactions, row.LogEnd = st.LeaderEpoch, int32(len(r.Log().OpenTransactions())), st.End
			if row.State.State == messages.StateStopped && st.ReadOnly && h.Status().Desired == messages.DesiredStopped {
				// Report STOPPING until the replica is writable. Otherwise a client could see
				// STOPPED, produce immediately, and get a read-only error that is not retriable.
				row.State.State = messages.StateStopping
			}
		}
		out = append(out, row)
		return true
	})
	return out, nil
}

// ratePartition returns the protection of a partition of t, which is nil if it has just been deleted.
func ratePartition(t *metadata.Topic, health partition.Health, limits protection.Limits) protection.Partition {
	p := health.Protection(limits)
	if t != nil && t.Desired == messages.DesiredActive && p.Level == protection.FailedOver {
		// The topic has been started again, and the partition's actor has not been notified yet.
		p.Level, p.Reason = protection.CatchingUp, "mirroring is starting"
	}
	return p
}

// State returns a partition's mirror state for use in error messages.
func (m brokerMirrors) State(tp messages.TopicPartition) messages.State {
	if h := m.Partitions.Get(tp); h != nil {
		return h.Status().State
	}
	return messages.StateUnknown
}

// brokerPlanner runs dry runs and source checks for the broker.
type brokerPlanner struct {
	*mirrorservice.Node
	node *Node
}

func (p brokerPlanner) CheckSource(ctx context.Context, request messages.SourceCheck, dir broker.LogDir) ([]messages.Finding, error) {
	cfg, image := p.node.cfg, p.node.store.Image()
	self := check.Node{
		ID: cfg.NodeID, Image: image, Settings: config.BrokerValues(image.BrokerConfig(cfg.NodeID), cfg.static), Secrets: cfg.secrets,
		Static: cfg.static, Clock: p.node.clock, FreeBytes: -1, LogBytes: map[messages.TopicPartition]int64{},
	}
	if size, free := p.node.spaceAboveReserve(); size > 0 {
		self.FreeBytes = max(free, 0)
	}
	for _, l := range dir.Logs {
		self.LogBytes[l.TopicPartition] = l.Bytes
	}
	return check.Run(ctx, self, request)
}

func (n *Node) brokerDeps() broker.Deps {
	m := brokerMirrors{Node: n.mirroring, replicas: n.replicas, store: n.store, states: n.mirroring.States(), clock: n.clock}
	return broker.Deps{
		Partitions: brokerPartitions{n.replicas}, Images: brokerImages{n.store, n.replicas}, Controller: n.controller, Mirrors: m, Planner: brokerPlanner{n.mirroring, n},
		History: n.store, Secrets: n.cfg.secrets, Bus: m, Groups: n.groups, Shares: n.shares, Transactions: brokerTxns{Coordinator: n.txns, node: n},
		Authorizer: n.authorizer(), Quarantine: n.quarantine, Handbacks: n.handbacks,
	}
}

func (p brokerPartitions) Follower(key messages.PartitionKey) (broker.Partition, bool) {
	r, err := p.replicas.ByID(key.TopicID, key.Partition)
	if err != nil || r.Key() != key || !r.Readable() {
		return nil, false
	}
	return r, true
}

func portOf(a net.Addr) (int32, error) {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return 0, fmt.Errorf("listener has no port: %v", a)
	}
	return int32(tcp.Port), nil
}

// describeLogDir describes the data directory for DescribeLogDirs.
func (n *Node) describeLogDir() broker.LogDir {
	d := broker.LogDir{Path: n.cfg.DataDir}
	d.Total, d.Usable = n.cfg.DiskSpace(n.cfg.DataDir)
	for _, i := range n.manager.Infos() {
		if r, err := n.replicas.Get(i.TopicPartition); err == nil {
			d.Logs = append(d.Logs, broker.LogSize{TopicPartition: i.TopicPartition, Bytes: r.Log().SizeBytes()})
		}
	}
	return d
}

// isAdvertised reports whether Metadata responses include the given node. Normally they include
// only live nodes. If this node is cut off from the majority, it considers its peers dead but lists
// them anyway, so that its clients can find the rest of the cluster.
func (n *Node) isAdvertised(id messages.NodeID) bool {
	if n.members.IsLive(id) || n.journal == nil {
		return true
	}
	return n.journal.Isolated(journal.MetadataShard) || 2*len(n.members.Live()) <= len(n.store.Image().Nodes())
}
