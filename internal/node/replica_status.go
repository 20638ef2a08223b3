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
		return reportFromHeartbeat(heartbeat, n.members.IsLive(id), key, position)
	}
}

func reportFromHeartbeat(heartbeat membership.Heartbeat, live bool, key messages.PartitionKey, position int64) partition.ReplicaReport {
	r := partition.ReplicaReport{Live: live, Behind: replica.NewBehindSet(heartbeat.Extension, journalShards).Has(key)}
	shard := journal.ShardOf(key, journalShards)
	for _, s := range heartbeat.Shards {
		if s.Shard == shard {
			r.Applied = s.Applied >= journal.SequenceOf(position)
		}
	}
	return r
}

// inSync returns a function that takes a snapshot of the in-sync replicas, or nil in a single-node
// cluster. A replica is in sync if its node is alive, its log has no gap, and it lags by no more
// than replica.lag.time.max.ms.
func (n *Node) inSync() func() func(messages.NodeID, messages.PartitionKey) bool {
	if n.journal == nil {
		return nil
	}
	return func() func(messages.NodeID, messages.PartitionKey) bool {
		live, heartbeats := map[messages.NodeID]replica.BehindSet{}, map[messages.NodeID]membership.Heartbeat{}
		for _, id := range n.members.Live() {
			heartbeats[id], _, _ = n.members.LastHeartbeat(id)
			live[id] = replica.NewBehindSet(heartbeats[id].Extension, journalShards)
		}
		return func(id messages.NodeID, key messages.PartitionKey) bool {
			behind, ok := live[id]
			return ok && !behind.Has(key) && n.lag.reached(heartbeats[id], journal.ShardOf(key, journalShards))
		}
	}
}

// replicaLag implements replica.lag.time.max.ms. A node is in sync for a journal shard if it has
// applied everything that the shard contained that long ago.
type replicaLag struct {
	samples  []lagSample // oldest first; used only by the watchLag goroutine
	required atomic.Pointer[map[int32]uint64]
}

// lagSample records the end of each shard at one time, as reported by heartbeats.
type lagSample struct {
	at   time.Time
	ends map[int32]uint64
}

// lagSamples is the number of samples taken per replica.lag.time.max.ms.
const lagSamples = 8

// record samples the current shard ends. The newest sample that is at least lag old becomes the
// position required to be in sync.
func (l *replicaLag) record(now time.Time, lag time.Duration, heartbeats map[messages.NodeID]membership.Heartbeat) {
	if n := len(l.samples); n == 0 || now.Sub(l.samples[n-1].at) >= lag/lagSamples {
		l.samples = append(l.samples, lagSample{now, shardEndsOf(heartbeats)})
	}
	for len(l.samples) > 1 && now.Sub(l.samples[1].at) >= lag {
		l.samples = l.samples[1:]
	}
	var required map[int32]uint64
	if first := l.samples[0]; now.Sub(first.at) >= lag {
		required = maps.Clone(first.ends)
	}
	l.required.Store(&required)
}

// reached reports whether a heartbeat shows that its node is in sync for a shard.
func (l *replicaLag) reached(heartbeat membership.Heartbeat, shard int32) bool {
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

// watchLag samples the shard ends in the background until the node is closed.
func (n *Node) watchLag(ctx context.Context) {
	n.background(ctx, func(ctx context.Context) {
		for {
			lag := time.Duration(config.BrokerValues(n.store.Image().BrokerConfig(n.cfg.NodeID), n.cfg.static).Int64(config.ReplicaLagMax)) * time.Millisecond
			heartbeats := map[messages.NodeID]membership.Heartbeat{}
			for _, id := range n.members.Live() {
				if b, _, ok := n.members.LastHeartbeat(id); ok {
					heartbeats[id] = b
				}
			}
			n.lag.record(n.clock.Now(), lag, heartbeats)
			if n.clock.Sleep(ctx, min(max(lag/lagSamples, 10*time.Millisecond), time.Second)) != nil {
				return
			}
		}
	})
}
