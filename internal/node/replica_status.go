package node

import (
	"kagami/actors/partition"
	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
)

// replicaReporter returns a function that derives a replica's status from its node's last
// heartbeat. It returns nil in a single-node cluster.
func (n *Node) replicaReporter() func(messages.NodeID, messages.PartitionKey, int64) partition.ReplicaReport {
	if n.journal == nil {
		return nil
	}
	return func(id messages.NodeID, key messages.PartitionKey, position int64) partition.ReplicaReport {
		heartbeat, _, ok := n.members.Beat(id)
		if !ok {
			return partition.ReplicaReport{}
		}
		return reportFromHeartbeat(heartbeat, n.members.IsLive(id), key, position)
	}
}

func reportFromHeartbeat(heartbeat membership.Beat, live bool, key messages.PartitionKey, position int64) partition.ReplicaReport {
	r := partition.ReplicaReport{Live: live, Behind: replica.NewBehindSet(heartbeat.Extension, journalShards).Has(key)}
	shard := journal.ShardOf(key, journalShards)
	for _, s := range heartbeat.Shards {
		if s.Shard == shard {
			r.There = s.Applied >= journal.SequenceOf(position)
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
		live, heartbeats := map[messages.NodeID]replica.BehindSet{}, map[messages.NodeID]membership.Beat{}
		for _, id := range n.members.Live() {
			heartbeats[id], _, _ = n.members.Beat(id)
			live[id] = replica.NewBehindSet(heartbeats[id].Extension, journalShards)
		}
		return func(id messages.NodeID, key messages.PartitionKey) bool {
			behind, ok := live[id]
			return ok && !behind.Has(key) && n.lag.reached(heartbeats[id], journal.ShardOf(key, journalShards))
		}
	}
}
