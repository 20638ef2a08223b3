package node

import (
	"context"

	"go.uber.org/zap"

	"kagami/actors/mirrorservice"
	"kagami/actors/mirrorservice/check"
	"kagami/broker"
	"kagami/cluster/custody"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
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

// brokerPlanner runs dry runs and source checks for the broker.
type brokerPlanner struct {
	*mirrorservice.Node
	node *Node
}

func (p brokerPlanner) CheckSource(
	ctx context.Context, request messages.SourceCheck, dir broker.LogDir,
) ([]messages.Finding, error) {
	cfg := p.node.cfg
	image := p.node.store.Image()
	self := check.Node{
		ID: cfg.NodeID, Image: image, Settings: config.BrokerValues(image.BrokerConfig(cfg.NodeID), cfg.static),
		Secrets: cfg.secrets,
		Static:  cfg.static, Clock: p.node.clock, FreeBytes: -1, LogBytes: map[messages.TopicPartition]int64{},
	}
	self.CheckNow = p.CheckNow
	if u := p.node.meter.Measure(); u.Size > 0 {
		self.FreeBytes = max(u.Free-u.MirrorReserve, 0)
	}
	for _, l := range dir.Logs {
		self.LogBytes[l.TopicPartition] = l.Bytes
	}
	return check.Run(ctx, self, request)
}

func (p brokerPlanner) OpenSource(ctx context.Context, m *metadata.Mirror) (broker.Source, error) {
	configs, err := metadata.OpenConfigs(p.node.cfg.secrets, messages.ResourceClusterMirror, m.Name, m.Configs)
	if err != nil {
		return nil, err
	}
	conn, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, err
	}
	return fetch.NewSource(ctx, fetch.SourceConfig{
		Source: conn.Reachable(ctx),
		Mirror: m.Name,
		Node:   p.node.cfg.NodeID,
		Role:   "relay",
		Log:    zap.NewNop(),
	})
}

func (n *Node) brokerDeps() broker.Deps {
	return broker.Deps{
		Partitions: brokerPartitions{n.replicas}, Images: brokerImages{n.store, n.replicas}, Controller: n.controller,
		Mirrors: n.mirroring, Planner: brokerPlanner{n.mirroring, n},
		History: n.store, Secrets: n.cfg.secrets, Bus: n.mirroring.States(), Groups: n.groups, Shares: n.shares,
		Transactions: n.txns,
		Authorizer:   n.authorizer(), Quarantine: resolvedQuarantine{n.quarantine, n.replicas, n.removals},
		Targets: n.feeds, Rewinds: n.mirroring.Rewinds,
	}
}

func (p brokerPartitions) Follower(key messages.PartitionKey) (broker.Partition, bool) {
	r, err := p.replicas.ByID(key.TopicID, key.Partition)
	if err != nil || r.Key() != key || !r.Readable() {
		return nil, false
	}
	return r, true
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

// resolvedQuarantine brings the outcomes of transactions up to date for an export, which begins with a list.
// It also lets the audit show a drop or a restore by the time that the command ends.
type resolvedQuarantine struct {
	*quarantine.Store
	replicas *replica.Replicas
	removals *custody.Reporter
}

// List implements [broker.Quarantine].
func (q resolvedQuarantine) List() []messages.QuarantineEntry {
	_ = q.replicas.ResolveQuarantine() // the periodic cleanup retries, and logs the error
	return q.Store.List()
}

// Drop implements [broker.Quarantine].
func (q resolvedQuarantine) Drop(ctx context.Context, topic, id string, by messages.Requester) error {
	defer q.removals.Flush(ctx)
	return q.Store.Drop(topic, id, by)
}

// NoteRestore implements [broker.Quarantine].
func (q resolvedQuarantine) NoteRestore(ctx context.Context, id string, next int64, by messages.Requester) {
	q.Store.NoteRestore(id, next, by)
	q.removals.Flush(ctx)
}
