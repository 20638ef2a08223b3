// Package upkeep supplies the cluster state from which the controller's node maintains the journal:
// how far it may be trimmed (trim.go), and which nodes hold its streams (streams.go). Package shard
// carries out both.
package upkeep

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"kagami/cluster/disk"
	"kagami/cluster/health"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Keeper maintains the journal of a multi-node cluster. All fields are required.
type Keeper struct {
	*health.Monitor
	// Replicas is the replication factor of the journal's streams.
	Replicas int
	Log      *zap.Logger
}

// TrimView returns the cluster state that decides which old journal messages can be deleted
// (trimmed). Only the controller trims the journal.
func (k *Keeper) TrimView() shard.TrimView {
	img := k.Image()
	v := shard.TrimView{
		IsController: img.Controller() == k.Members.Self(), Nodes: k.ExpectedNodes(img), SoleCopies: k.soleCopies,
		Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
			b, _, ok := k.Members.LastHeartbeat(id)
			return b.Shards, k.Members.IsLive(id), ok
		},
	}
	if len(k.Disks.Reached(disk.MirrorReserve)) > 0 {
		// Messages that are kept for a dead node must not use up the reserves of the live ones.
		v.BytesMax = k.Disks.Local().ProduceReserve / 2
	}
	return v
}

// soleCopies returns the partitions of a journal shard (one stream of the journal) of which only
// the given nodes may have some committed records.
func (k *Keeper) soleCopies(
	ctx context.Context, nodes []messages.NodeID, inShard func(messages.PartitionKey) bool,
) (sole []messages.PartitionKey) {
	behind := k.Behind(k.Members.Heartbeats())
	given := func(id messages.NodeID) bool { return slices.Contains(nodes, id) }
	img := k.Image()
	checks := map[messages.NodeID][]messages.PartitionKey{}
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			key := t.Key(int32(i))
			inSync := func(id messages.NodeID) bool { b, live := behind[id]; return live && !given(id) && !b.Has(key) }
			switch {
			case !inShard(key), !slices.ContainsFunc(p.Holders(), given), holdAllRecords(t.Name, p, inSync):
			case !inSync(p.Leader):
				sole = append(sole, key)
			default:
				// The leader's heartbeat says that it is in sync. Ask it to confirm that it has all
				// committed records.
				checks[p.Leader] = append(checks[p.Leader], key)
			}
		}
	}
	for leader, list := range checks {
		keys, _ := k.Confirm(ctx, leader, img, list) // an error confirms nothing
		confirmed := make(map[messages.PartitionKey]bool, len(keys))
		for _, key := range keys {
			confirmed[key] = true
		}
		sole = append(sole, slices.DeleteFunc(list, func(key messages.PartitionKey) bool { return confirmed[key] })...)
	}
	return sole
}

// holdAllRecords reports whether so many replicas are in sync that at least one of them must have
// all committed records. For a user topic, the in-sync replicas must overlap every majority of the
// replicas, and no reassignment may be in progress. The check needs no leader.
func holdAllRecords(topic string, p metadata.Partition, inSync func(messages.NodeID) bool) bool {
	count := 0
	for _, id := range p.Established() {
		if inSync(id) {
			count++
		}
	}
	// Batches of internal topics always travel through the journal, so any one in-sync replica has
	// all of them.
	if messages.IsInternalTopic(topic) {
		return count > 0
	}
	return !p.Moving() && journal.OverlapsEveryMajority(count, len(p.Replicas))
}
