// Package health tells which nodes and replicas are up to date. A [Monitor] fills this node's
// heartbeats and interprets those of all nodes: whether this node is ready (monitor.go), and which
// replicas are in sync (replicas.go). A heartbeat is always slightly old, so a decision that could
// lose records asks the node itself (confirm.go). A [Disks] does the same for free space. A [Checker]
// tests whether this node can work, and sick.go fences the nodes that cannot.
//
// The package changes no metadata. Packages placement and upkeep act on what it reports.
package health

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kagami/cluster/bus"
	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Monitor is one node's view of the cluster's health. All fields are required, and it is safe for
// concurrent use. In a single-node cluster, Journal is nil and only Ready, UpToDate, Sick, NodeFenced and
// Warnings may be called.
type Monitor struct {
	Members *membership.Membership
	Checker *Checker
	Journal *replica.Replicator
	// Copying reports whether this node's NATS server is still copying the journal from its peers.
	Copying func() bool
	Disks   *disk.Guard
	Bus     *bus.Bus
	Image   func() *metadata.Image
	Static  map[string]string // settings from the node's config file
	Clock   clock.Clock
	// ConfiguredNodes has the IDs in cluster.peers.
	ConfiguredNodes []messages.NodeID
	// DNSStaleUntil is when no cache has an earlier address for this node's host name any more.
	DNSStaleUntil time.Time

	caughtUp  atomic.Bool // this node has caught up with the journal since its start
	lag       replicaLag
	published atomic.Pointer[nodeFences]
}

// ExpectedNodes returns the sorted IDs of the nodes that are registered in img, and of the configured ones that have
// yet to register.
func (m *Monitor) ExpectedNodes(img *metadata.Image) []messages.NodeID {
	ids := slices.DeleteFunc(slices.Clone(m.ConfiguredNodes), func(id messages.NodeID) bool {
		return slices.Contains(img.UnregisteredNodes(), id)
	})
	for _, node := range img.Nodes() {
		ids = append(ids, node.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Heartbeat returns the state of this node's journal and disk for its next heartbeat.
func (m *Monitor) Heartbeat() membership.Heartbeat {
	return membership.Heartbeat{
		Shards: m.Journal.Shards(), Rewound: m.Journal.Rewound(), CatchingUp: !m.caughtUp.Load() || m.Copying(),
		Disk: m.Disks.Local(), Extension: m.Journal.Behind(),
		Checks: m.Checker.Result(), StaleDNS: m.hasStaleDNS(),
	}
}

func (m *Monitor) hasStaleDNS() bool { return m.Clock.Now().Before(m.DNSStaleUntil) }

// StaleDNS returns the live nodes that clients should avoid, because they may resolve their names to earlier addresses.
// Such nodes have to serve as usual if they are the majority, as when the whole cluster has just started.
func StaleDNS(live map[messages.NodeID]membership.Heartbeat) (stale []messages.NodeID) {
	for _, id := range slices.Sorted(maps.Keys(live)) {
		if live[id].StaleDNS {
			stale = append(stale, id)
		}
	}
	if 2*len(stale) > len(live) {
		return nil
	}
	return stale
}

// catchUpPoll is how often a starting node checks whether it has caught up with the journal.
const catchUpPoll = 50 * time.Millisecond

// Ready implements the readiness check. An orchestrator stops or replaces the next node once this
// one is ready, so the check passes only if this node has complete copies of the journal and of its
// partitions, is not sick, and can be found by clients. A node that is not ready still serves them. The health of
// mirrors is ignored, and other nodes matter only if the journal stops without them.
func (m *Monitor) Ready(ctx context.Context) error {
	if err := m.UpToDate(ctx); err != nil || m.Journal == nil {
		return err
	}
	img := m.Image()
	err := checkReplicasComplete(img, replica.ExpandBehind(replica.DecodeBehind(m.Journal.Behind()), img.PartitionKeys))
	if err == nil && m.hasStaleDNS() {
		return errors.New("DNS may still have this node's earlier address, for up to " + config.DNSCacheMs +
			" after its start")
	}
	return err
}

// UpToDate returns an error if this node's view of the cluster may be outdated.
func (m *Monitor) UpToDate(context.Context) error {
	fault, sick := m.Sick()[m.Members.Self()]
	switch {
	case m.Members.Leaving(m.Members.Self()):
		return errors.New("this node is shutting down")
	case m.lacksQuorum():
		return errors.New("this node cannot reach a majority of its cluster")
	case sick:
		return errors.New("this node is sick: " + fault.Text)
	case m.Journal != nil && !m.caughtUp.Load():
		return errors.New("this node is still copying the journal from its peers")
	}
	return nil
}

// checkReplicasComplete returns an error if any of the out-of-sync replicas in behind depends on
// another node's copy. A partition's only replica does not, so waiting for it would protect nothing.
func checkReplicasComplete(img *metadata.Image, behind []messages.PartitionKey) error {
	count := 0
	for _, key := range behind {
		if key.TopicID == messages.MetadataTopicID {
			count++
		} else if t := img.TopicByID(key.TopicID); t != nil {
			if p, ok := t.Partition(key.Partition); ok && len(p.Holders()) > 1 {
				count++
			}
		}
	}
	if count == 0 {
		return nil
	}
	// The error has no topic names, because the readiness endpoint needs no authentication.
	return fmt.Errorf("this node has yet to copy %s from its peers; if a partition has no leader, "+
		"see docs/how-to/recover-a-cluster.md",
		plural.Count(count, "replica"))
}

// WatchCatchUp returns once this node has applied everything that the journal had at its start, and
// its embedded NATS server has a complete copy of the journal. Until then the node is not up to date:
// a replica may appear to be in sync only because the node has not yet noticed what it has missed.
func (m *Monitor) WatchCatchUp(ctx context.Context) {
	for s := range m.Journal.All() {
		for s.CatchUp(ctx) != nil || m.Copying() {
			if m.Clock.Sleep(ctx, catchUpPoll) != nil {
				return
			}
		}
	}
	m.caughtUp.Store(true)
}

// Advertised reports whether Metadata responses include the given node. Normally they include
// only running nodes. If this node is cut off from the majority, it considers its peers dead but lists
// them anyway, so that its clients can find the rest of the cluster.
//
// A fenced node is listed only if it keeps a partition, and never by itself, because its metadata may be outdated.
// A node with [StaleDNS] is listed only if it has a role, because a client that tries its earlier address waits for a
// timeout.
func (m *Monitor) Advertised(id messages.NodeID) bool {
	fences := m.fences()
	if f, fenced := fences.fenced[id]; fenced {
		return len(f.keeps) > 0 && id != m.Members.Self()
	}
	if slices.Contains(fences.unlisted, id) {
		return false
	}
	return m.Members.Running(id) || m.Journal.Isolated(journal.MetadataShard) || m.inMinority()
}

// lacksQuorum reports whether this node has lost contact with the journal and also sees no majority of live nodes. Both
// conditions are required, because healthy nodes also lose contact with the journal while JetStream elects a stream
// leader.
func (m *Monitor) lacksQuorum() bool {
	return m.Journal != nil && m.Journal.Isolated(journal.MetadataShard) && m.inMinority()
}

// inMinority reports whether this node sees no majority of live nodes.
func (m *Monitor) inMinority() bool { return 2*len(m.Members.Live()) <= len(m.Image().Nodes()) }
