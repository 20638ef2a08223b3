// Package placement decides when leaderships and replicas move, from what package health reports,
// and asks the controller to move them. [Leaders] replaces and rebalances leaders, [Reassigner]
// advances reassignments, [Elector] runs unclean elections, and [Handover] empties a node that stops.
//
// The package keeps nothing durable. The controller validates every command and writes the metadata.
package placement

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/actors/controller"
	"kagami/cluster/disk"
	"kagami/cluster/health"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Interval is how often the controller's node looks for leaderships and replicas to move.
const Interval = 250 * time.Millisecond

// Controller submits a command to the active controller, which may be on another node.
type Controller interface {
	Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
}

// These limits apply to a single PlaceLeaders command.
const (
	placementChangesMax = 5000 // maximum number of partitions that one command changes
	rebalanceMovesMax   = 50   // maximum number of leaderships that one command moves away from live nodes
)

// Leaders finds the partitions whose leader must change. All fields are required. It is not safe for
// concurrent use.
type Leaders struct {
	*health.Monitor

	// settled summarizes the last cluster state in which no leader had to move, so that Reconcile
	// need not examine the same state again.
	settled     string
	progress    journalProgress
	assignments assignmentTracker
}

// Reconcile returns the command that the controller should run to elect or rebalance
// leaders, or nil if nothing needs to change.
func (l *Leaders) Reconcile(img *metadata.Image) messages.Command {
	cmd := messages.PlaceLeaders{
		Live:   l.Members.Active(),
		Behind: map[messages.NodeID][]messages.PartitionKey{},
		Alone:  l.Journal.SingleNodeEnd(),
		Back:   rebalanceMovesMax,
		Max:    placementChangesMax,
	}
	heartbeats := map[messages.NodeID]membership.Heartbeat{}
	for _, id := range cmd.Live {
		if b, _, ok := l.Members.LastHeartbeat(id); ok {
			heartbeats[id] = b
			cmd.Behind[id] = replica.ExpandBehind(replica.DecodeBehind(b.Extension), img.PartitionKeys)
		}
	}
	cmd.Lagging = l.progress.laggingNodes(l.Clock.Now(), heartbeats)
	cmd.Full = l.Disks.Reached(disk.ProduceReserve)
	// A node gets leaderships back only once it is above the higher reserve too. Otherwise they would
	// move back and forth while its free space hovers around the lower one.
	low := l.Disks.Reached(disk.MirrorReserve)
	if len(low) >= len(cmd.Live) {
		low = cmd.Full
	}
	cmd.Unfit = messages.NodesExcept(cmd.Live,
		messages.NodesExcept(l.Members.Fit(), health.StaleDNS(l.Members.Heartbeats())))
	for _, id := range slices.Concat(l.assignments.staleNodes(img, heartbeats), low, cmd.Unfit, l.Resting()) {
		if !slices.Contains(cmd.Lagging, id) {
			cmd.Lagging = append(cmd.Lagging, id)
		}
	}
	slices.Sort(cmd.Lagging)
	seen := fmt.Sprint(img.Offset(), cmd.Live, cmd.Behind, cmd.Lagging, cmd.Full, cmd.Unfit)
	if l.settled == seen {
		return nil
	}
	if !controller.PlacementDue(img, cmd, l.Members.Self(), l.Static) {
		l.settled = seen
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
func (t *assignmentTracker) staleNodes(
	img *metadata.Image, heartbeats map[messages.NodeID]membership.Heartbeat,
) []messages.NodeID {
	if t.image == nil || (img != t.image && replicasDiffer(t.image, img)) {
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
	sorted := func(ids []messages.NodeID) []messages.NodeID {
		return slices.SortedFunc(slices.Values(ids), cmp.Compare)
	}
	for _, t := range now.Topics() {
		old := before.TopicByID(t.ID)
		if old == t {
			continue
		}
		if old == nil || old.CreatedAt != t.CreatedAt || len(old.Partitions) != len(t.Partitions) {
			return true
		}
		for i, p := range t.Partitions {
			was := old.Partitions[i].Replicas
			if !slices.Equal(was, p.Replicas) && !slices.Equal(sorted(was), sorted(p.Replicas)) {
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
}

// laggingNodes returns the sorted IDs of the nodes that are still starting or trail the journal by more
// than leaderLagMax.
func (p *journalProgress) laggingNodes(
	now time.Time, heartbeats map[messages.NodeID]membership.Heartbeat,
) []messages.NodeID {
	ends := health.ShardEnds(heartbeats)
	switch {
	case p.latest == nil:
		p.previous = ends
		p.latest = ends
		p.sampledAt = now
	case now.Sub(p.sampledAt) >= leaderLagMax:
		p.previous = p.latest
		p.latest = ends
		p.sampledAt = now
	}
	var out []messages.NodeID
	for _, id := range slices.Sorted(maps.Keys(heartbeats)) {
		b := heartbeats[id]
		reached := 0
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
