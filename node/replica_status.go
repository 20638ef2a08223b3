package node

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	"kagami/actors/partition"
	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/internal/config"
	"kagami/messages"
)

// replicaReporter returns a function that derives a replica's status from its node's last
// heartbeat. It returns nil in a single-node cluster.
func (n *Node) replicaReporter() func(messages.NodeID, messages.PartitionKey, int64) partition.ReplicaReport {
	if n.journal == nil {
		return nil
	}
	return func(id messages.NodeID, key messages.PartitionKey, position int64) partition.ReplicaReport {
		heartbeat, _, ok := n.members.LastHeartbeat(id)
		if !ok {
			return partition.ReplicaReport{}
		}
		return reportFromHeartbeat(heartbeat, n.members.IsLive(id), key, n.formed.Shards, position)
	}
}

func reportFromHeartbeat(heartbeat membership.Heartbeat, live bool, key messages.PartitionKey, shards int32, position int64) partition.ReplicaReport {
	r := partition.ReplicaReport{Live: live, Behind: replica.NewBehindSet(heartbeat.Extension, shards).Has(key)}
	shard := journal.ShardOf(key, shards)
	for _, s := range heartbeat.Shards {
		if s.Shard == shard {
			r.Applied = s.Applied >= journal.SequenceOf(position)
		}
	}
	return r
}

// inSyncSnapshotter returns nil in a single-node cluster. Otherwise, each call of the returned
// function captures the latest heartbeats and yields a predicate for whether a replica is in sync.
// A replica is in sync if its node is alive, its log is not missing records, and it lags by no
// more than replica.lag.time.max.ms.
func (n *Node) inSyncSnapshotter() func() func(messages.NodeID, messages.PartitionKey) bool {
	if n.journal == nil {
		return nil
	}
	return func() func(messages.NodeID, messages.PartitionKey) bool {
		live, heartbeats := map[messages.NodeID]replica.BehindSet{}, map[messages.NodeID]membership.Heartbeat{}
		for _, id := range n.members.Live() {
			heartbeats[id], _, _ = n.members.LastHeartbeat(id)
			live[id] = replica.NewBehindSet(heartbeats[id].Extension, n.formed.Shards)
		}
		if len(n.members.Rewound()) > 0 {
			// The journal has lost messages that some nodes had already applied. The nodes'
			// progress can no longer be compared, so report no replica as in sync.
			clear(live)
		}
		return func(id messages.NodeID, key messages.PartitionKey) bool {
			behind, ok := live[id]
			return ok && !behind.Has(key) && n.lag.isInSync(heartbeats[id], journal.ShardOf(key, n.formed.Shards))
		}
	}
}

// replicaLag decides which nodes are in sync for a journal shard (one stream of the replication
// journal). A node is in sync if it has applied all messages that were in the shard
// replica.lag.time.max.ms ago.
type replicaLag struct {
	samples  []lagSample // recent journal end positions, oldest first; used only by the watchLag goroutine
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
func (l *replicaLag) addSample(now time.Time, maxLag time.Duration, heartbeats map[messages.NodeID]membership.Heartbeat) {
	if n := len(l.samples); n == 0 || now.Sub(l.samples[n-1].at) >= maxLag/lagSamples {
		l.samples = append(l.samples, lagSample{now, journalShardEnds(heartbeats)})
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

// watchLag periodically samples the end of each journal shard for the in-sync check, until the
// node is closed.
func (n *Node) watchLag(ctx context.Context) {
	n.runInBackground(ctx, func(ctx context.Context) {
		for {
			maxLag := time.Duration(config.BrokerValues(n.store.Image().BrokerConfig(n.cfg.NodeID), n.cfg.static).Int64(config.ReplicaLagMax)) * time.Millisecond
			heartbeats := map[messages.NodeID]membership.Heartbeat{}
			for _, id := range n.members.Live() {
				if b, _, ok := n.members.LastHeartbeat(id); ok {
					heartbeats[id] = b
				}
			}
			n.lag.addSample(n.clock.Now(), maxLag, heartbeats)
			if n.clock.Sleep(ctx, min(max(maxLag/lagSamples, 10*time.Millisecond), time.Second)) != nil {
				return
			}
		}
	})
}
