package node

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"kagami/actors/controller"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Limits of one round of leader placement.
const (
	dutyMax  = 5000 // partitions changed
	dutyBack = 50   // leaderships moved away from live nodes
)

func partitionsOf(img *metadata.Image) iter.Seq[messages.PartitionKey] {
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
func (n *Node) duty(img *metadata.Image) messages.Command {
	cmd := messages.PlaceLeaders{Live: n.staying(), Behind: map[messages.NodeID][]messages.PartitionKey{}, Alone: n.journal.Alone(), Back: dutyBack, Max: dutyMax}
	beats := map[messages.NodeID]membership.Beat{}
	for _, id := range cmd.Live {
		if b, _, ok := n.members.Beat(id); ok {
			beats[id], cmd.Behind[id] = b, replica.ExpandBehind(replica.DecodeBehind(b.Extension), journalShards, partitionsOf(img))
		}
	}
	cmd.Lagging = n.ends.lagging(n.clock.Now(), beats)
	for _, id := range n.ends.sets.unheard(img, beats) {
		if !slices.Contains(cmd.Lagging, id) {
			cmd.Lagging = append(cmd.Lagging, id)
		}
	}
	slices.Sort(cmd.Lagging)
	seen := fmt.Sprint(img.Offset(), cmd.Live, cmd.Behind, cmd.Lagging)
	if n.placed == seen {
		return nil
	}
	if !controller.PlacementDue(img, cmd, n.cfg.NodeID, n.cfg.static) {
		n.placed = seen
		return nil
	}
	return cmd
}

// assignmentTracker remembers the metadata offset at which replica assignments last changed. A
// heartbeat from before that offset does not show whether the node's new replicas are complete
// enough to lead.
type replicaSets struct {
	image *metadata.Image
	at    int64
}

// staleNodes returns the nodes whose last heartbeat predates the latest assignment change.
func (s *replicaSets) unheard(img *metadata.Image, beats map[messages.NodeID]membership.Beat) []messages.NodeID {
	if s.image == nil || img != s.image && replicasDiffer(s.image, img) {
		s.at = img.Offset()
	}
	s.image = img
	var out []messages.NodeID
	for id, b := range beats {
		if opened, ok := replica.OpenedOf(b.Extension); ok && opened < s.at {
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
