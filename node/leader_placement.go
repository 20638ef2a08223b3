package node

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"kagami/actors/controller"
	"kagami/cluster/disk"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// These limits apply to a single PlaceLeaders command.
const (
	placementChangesMax = 5000 // maximum number of partitions that one command changes
	rebalanceMovesMax   = 50   // maximum number of leaderships that one command moves away from live nodes
)

func allPartitions(img *metadata.Image) iter.Seq[messages.PartitionKey] {
	return func(yield func(messages.PartitionKey) bool) {
		for _, t := range img.Topics() {
			for i := range t.Partitions {
				if !yield(t.Key(int32(i))) {
					return
				}
			}
		}
	}
}

// reconcileLeaders returns the command that the controller should run to elect or rebalance
// leaders, or nil if nothing needs to change.
func (n *Node) reconcileLeaders(img *metadata.Image) messages.Command {
	cmd := messages.PlaceLeaders{Live: n.activeNodes(), Behind: map[messages.NodeID][]messages.PartitionKey{}, Alone: n.journal.SingleNodeEnd(), Back: rebalanceMovesMax, Max: placementChangesMax}
	heartbeats := map[messages.NodeID]membership.Heartbeat{}
	for _, id := range cmd.Live {
		if b, _, ok := n.members.LastHeartbeat(id); ok {
			heartbeats[id], cmd.Behind[id] = b, replica.ExpandBehind(replica.DecodeBehind(b.Extension), n.formed.Shards, allPartitions(img))
		}
	}
	cmd.Lagging = n.progress.laggingNodes(n.clock.Now(), heartbeats)
	cmd.Full = n.disks.Reached(disk.ProduceReserve)
	// A node gets leaderships back only once it is above the higher reserve too. Otherwise they would
	// move back and forth while its free space hovers around the lower one.
	low := n.disks.Reached(disk.MirrorReserve)
	if len(low) >= len(cmd.Live) {
		low = cmd.Full
	}
	for _, id := range append(n.progress.assignments.staleNodes(img, heartbeats), low...) {
		if !slices.Contains(cmd.Lagging, id) {
			cmd.Lagging = append(cmd.Lagging, id)
		}
	}
	slices.Sort(cmd.Lagging)
	seen := fmt.Sprint(img.Offset(), cmd.Live, cmd.Behind, cmd.Lagging, cmd.Full)
	if n.lastPlacement == seen {
		return nil
	}
	if !controller.PlacementDue(img, cmd, n.cfg.NodeID, n.cfg.static) {
		n.lastPlacement = seen
		return nil
	}
	return cmd
}

// assignmentTracker remembers the metadata offset at which replica assignments last changed. A
// heartbeat that a node sent before applying that offset says nothing about its new replicas. The
// node is therefore not given leaderships until it sends a newer heartbeat.
type assignmentTracker struct {
	image     *metadata.Image
	changedAt int64
}

// staleNodes returns the nodes that, according to their last heartbeat, have not yet opened the
// replicas of the latest assignment change. It first checks img for a new change.
func (t *assignmentTracker) staleNodes(img *metadata.Image, heartbeats map[messages.NodeID]membership.Heartbeat) []messages.NodeID {
	if t.image == nil || img != t.image && replicasDiffer(t.image, img) {
		t.changedAt = img.Offset()
	}
	t.image = img
	var out []messages.NodeID
	for id, b := range heartbeats {
		if opened, ok := replica.OpenedOf(b.Extension); ok && opened < t.changedAt {
			out = append(out, id)
		}
	}
	return out
}

// replicasDiffer reports whether any partition is new or has a different set of replicas.
func replicasDiffer(before, now *metadata.Image) bool {
	for _, t := range now.Topics() {
		old := before.TopicByID(t.ID)
		if old == t {
			continue
		}
		if old == nil || old.CreatedAt != t.CreatedAt || len(old.Partitions) != len(t.Partitions) {
			return true
		}
		for i, p := range t.Partitions {
			if was := old.Partitions[i].Replicas; !slices.Equal(was, p.Replicas) &&
				!slices.Equal(slices.SortedFunc(slices.Values(was), cmp.Compare), slices.SortedFunc(slices.Values(p.Replicas), cmp.Compare)) {
				return true
			}
		}
	}
	return false
}

// leaderLagMax is how long a node may lag behind the other nodes in applying the replication
// journal and still be given leaderships. It equals four heartbeats at the default interval.
const leaderLagMax = time.Second

// journalProgress detects nodes that lag behind in applying the replication journal. For each of
// the journal's streams (shards), it keeps the last two samples of the highest sequence number that
// any node has applied, as reported by heartbeats.
type journalProgress struct {
	sampledAt        time.Time // time of the latest sample
	previous, latest map[int32]uint64
	assignments      assignmentTracker
}

// laggingNodes returns the sorted IDs of the nodes that are still starting or trail the journal by more
// than leaderLagMax.
func (p *journalProgress) laggingNodes(now time.Time, heartbeats map[messages.NodeID]membership.Heartbeat) []messages.NodeID {
	ends := journalShardEnds(heartbeats)
	switch {
	case p.latest == nil:
		p.previous, p.latest, p.sampledAt = ends, ends, now
	case now.Sub(p.sampledAt) >= leaderLagMax:
		p.previous, p.latest, p.sampledAt = p.latest, ends, now
	}
	var out []messages.NodeID
	for _, id := range slices.Sorted(maps.Keys(heartbeats)) {
		b, reached := heartbeats[id], 0
		for _, s := range b.Shards {
			if s.Applied >= p.previous[s.Shard] {
				reached++
			}
		}
		if b.Starting || reached < len(ends) {
			out = append(out, id)
		}
	}
	return out
}

// journalShardEnds returns, for each journal shard, the highest sequence number that any node has
// applied.
func journalShardEnds(heartbeats map[messages.NodeID]membership.Heartbeat) map[int32]uint64 {
	ends := map[int32]uint64{}
	for _, b := range heartbeats {
		for _, s := range b.Shards {
			ends[s.Shard] = max(ends[s.Shard], s.Applied)
		}
	}
	return ends
}
