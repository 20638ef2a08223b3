package health

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// ReplicaReport describes a replica according to its node's latest heartbeat.
type ReplicaReport struct {
	Live    bool // the replica's node is alive and its disk works
	Behind  bool // the replica is missing records and is being repaired
	Applied bool // the replica has applied the leader's truncation
}

// Report derives a replica's status from its node's last heartbeat. position is the place of the
// leader's truncation in the journal.
func (m *Monitor) Report(id messages.NodeID, key messages.PartitionKey, position int64) ReplicaReport {
	heartbeat, _, ok := m.Members.LastHeartbeat(id)
	if !ok {
		return ReplicaReport{}
	}
	return reportFromHeartbeat(heartbeat, m.Stores(id), key, position)
}

func reportFromHeartbeat(
	heartbeat membership.Heartbeat, live bool, key messages.PartitionKey, position int64,
) ReplicaReport {
	r := ReplicaReport{Live: live, Behind: replica.NewBehindSet(heartbeat.Extension).Has(key)}
	shard := journal.LayoutOf(heartbeat.Shards).ShardOf(key)
	for _, s := range heartbeat.Shards {
		if s.Shard == shard {
			r.Applied = s.Applied >= journal.SequenceOf(position)
		}
	}
	return r
}

// InSync captures the latest heartbeats and returns a predicate for whether a replica is in sync.
// A replica is in sync if its node is alive, its log is not missing records, and it lags by no
// more than replica.lag.time.max.ms.
func (m *Monitor) InSync() func(messages.NodeID, messages.PartitionKey) bool {
	heartbeats := m.Members.Heartbeats()
	live := m.Behind(heartbeats)
	if len(m.Members.Rewound()) > 0 {
		// The journal has lost messages that some nodes had already applied. The nodes'
		// progress can no longer be compared, so report no replica as in sync.
		clear(live)
	}
	return func(id messages.NodeID, key messages.PartitionKey) bool {
		behind, ok := live[id]
		return ok && !behind.Has(key) && m.lag.isInSync(heartbeats[id], m.Journal.Layout().ShardOf(key))
	}
}

// Behind returns the replicas that each of the heartbeats reports as missing records.
func (m *Monitor) Behind(heartbeats map[messages.NodeID]membership.Heartbeat) map[messages.NodeID]replica.BehindSet {
	behind := map[messages.NodeID]replica.BehindSet{}
	for id, b := range heartbeats {
		behind[id] = replica.NewBehindSet(b.Extension)
	}
	return behind
}

// OutOfSync reports whether a node's last heartbeat lists its replica of a partition as out of
// sync.
func (m *Monitor) OutOfSync(id messages.NodeID, key messages.PartitionKey) bool {
	heartbeat, _, _ := m.Members.LastHeartbeat(id)
	return slices.Contains(replica.DecodeBehind(heartbeat.Extension), key)
}

// replicaLag decides which nodes are in sync for a journal shard (one stream of the replication
// journal). A node is in sync if it has applied all messages that were in the shard
// replica.lag.time.max.ms ago.
type replicaLag struct {
	samples  []lagSample // recent journal end positions, oldest first; used only by the WatchLag goroutine
	required atomic.Pointer[map[int32]uint64]
}

// lagSample holds each journal shard's highest applied sequence number at one time, as reported by
// heartbeats.
type lagSample struct {
	at   time.Time
	ends map[int32]uint64
}

// lagSamples is the number of samples taken per replica.lag.time.max.ms.
const lagSamples = 8

// addSample records the highest sequence number that any node has applied in each journal shard. It
// then sets the position that an in-sync node must have reached to the newest sample that is at
// least maxLag old. Until such a sample exists, no position is required.
func (l *replicaLag) addSample(
	now time.Time, maxLag time.Duration, heartbeats map[messages.NodeID]membership.Heartbeat,
) {
	if n := len(l.samples); n == 0 || now.Sub(l.samples[n-1].at) >= maxLag/lagSamples {
		l.samples = append(l.samples, lagSample{now, ShardEnds(heartbeats)})
	}
	for len(l.samples) > 1 && now.Sub(l.samples[1].at) >= maxLag {
		l.samples = l.samples[1:]
	}
	var required map[int32]uint64
	if first := l.samples[0]; now.Sub(first.at) >= maxLag {
		required = maps.Clone(first.ends)
	}
	l.required.Store(&required)
}

// isInSync reports whether the node that sent heartbeat has applied the given journal shard (one
// stream of the replication journal) up to the position that addSample requires.
func (l *replicaLag) isInSync(heartbeat membership.Heartbeat, shard int32) bool {
	required := l.required.Load()
	if required == nil || (*required)[shard] == 0 {
		return true
	}
	for _, s := range heartbeat.Shards {
		if s.Shard == shard {
			return s.Applied >= (*required)[shard]
		}
	}
	return false
}

// WatchLag samples the end of each journal shard for InSync, until ctx ends.
func (m *Monitor) WatchLag(ctx context.Context) {
	for {
		maxLag := time.Duration(config.BrokerValues(m.Image().BrokerConfig(m.Members.Self()),
			m.Static).Int64(config.ReplicaLagMax)) * time.Millisecond
		m.lag.addSample(m.Clock.Now(), maxLag, m.Members.Heartbeats())
		if m.Clock.Sleep(ctx, min(max(maxLag/lagSamples, 10*time.Millisecond), time.Second)) != nil {
			return
		}
	}
}

// ShardEnds returns, for each journal shard, the highest sequence number that any node has
// applied.
func ShardEnds(heartbeats map[messages.NodeID]membership.Heartbeat) map[int32]uint64 {
	ends := map[int32]uint64{}
	for _, b := range heartbeats {
		for _, s := range b.Shards {
			ends[s.Shard] = max(ends[s.Shard], s.Applied)
		}
	}
	return ends
}

// Peers returns the other nodes that host a partition, leader first. img is nil until the metadata
// is open. The result is nil if the partition is unknown, and empty but not nil if this node has its
// only replica. [replica.NewPeerClient] relies on that difference.
func Peers(members *membership.Membership, img *metadata.Image, key messages.PartitionKey) []messages.NodeID {
	if key.TopicID == messages.MetadataTopicID {
		return members.Others()
	}
	if img == nil || img.TopicByID(key.TopicID) == nil {
		return nil
	}
	p, ok := img.TopicByID(key.TopicID).Partition(key.Partition)
	if !ok {
		return nil
	}
	peers := []messages.NodeID{}
	for _, id := range append([]messages.NodeID{p.Leader}, p.Holders()...) {
		if id != members.Self() && !slices.Contains(peers, id) {
			peers = append(peers, id)
		}
	}
	return peers
}

// PeersOpened reports whether the other active nodes have opened their replicas up to a metadata offset, according to
// their last heartbeats.
func PeersOpened(members *membership.Membership, offset int64) bool {
	return !slices.ContainsFunc(members.Active(), func(id messages.NodeID) bool {
		heartbeat, _, _ := members.LastHeartbeat(id)
		opened, known := replica.OpenedOf(heartbeat.Extension)
		return id != members.Self() && known && opened < offset
	})
}
