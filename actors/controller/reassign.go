package controller

import (
	"fmt"
	"slices"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// A reassignment takes three metadata changes. This example moves a partition from [1 2] to [2 3]:
//
//	         Replicas  Target  Adding  Former
//	start    [1 2 3]   [2 3]   [3]
//	switch   [2 3]     [2 3]           [1]     with a new leader epoch
//	release  [2 3]                             node 1 deletes its log
//
// The switch and the release each wait until the target replicas confirm that they are in sync.
// The second confirmation is needed because, until the switch, the leader can still commit records
// that are stored on only a majority of the old replicas. Deleting node 1's log at the switch could
// lose those records.

func (p *partitionPlanner) reassign(c messages.ReassignPartitions) {
	seen := make(map[messages.PartitionKey]bool)
	for _, r := range c.Changes {
		t, part, err := findPartition(p.img, r.TopicID, r.Partition)
		switch {
		case err != nil:
		case seen[t.Key(r.Partition)]:
			err = fmt.Errorf("%w: %s-%d is named twice", messages.ErrInvalidRequest, t.Name, r.Partition)
		case r.Cancel:
			err = p.cancelReassignment(r, part)
		default:
			if err = checkReassignment(p.img, r, part); err == nil && !slices.Equal(part.Intended(), r.Replicas) {
				part.Manual = part.Manual || !c.Automatic
				p.addRecords(startReassignment(t.ID, r.Partition, part, r.Replicas))
			}
		}
		if err == nil {
			seen[t.Key(r.Partition)] = true
		}
		p.items = append(p.items, messages.Item{TopicID: r.TopicID, Partition: r.Partition, Err: err})
	}
}

func checkReassignment(img *metadata.Image, c messages.Reassignment, part metadata.Partition) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", messages.ErrInvalidAssignment, fmt.Sprintf(format, args...))
	}
	if len(c.Replicas) == 0 {
		return bad("no replicas")
	}
	for i, n := range c.Replicas {
		switch {
		case slices.Contains(c.Replicas[:i], n):
			return bad("node %d is named twice", n)
		case slices.Contains(part.Replicas, n):
		case img.Node(n) == nil:
			return bad("node %d is not in this cluster", n)
		case img.Cordoned(n):
			return cordonedError(n)
		}
	}
	if have := len(part.Intended()); !c.Resize && len(c.Replicas) != have {
		return fmt.Errorf("%w: the partition has %s and %s requested, but the request does not allow changing the "+
			"replication factor",
			messages.ErrInvalidReplication, plural.Count(have, "replica"),
			plural.Phrase(len(c.Replicas), "was", "were"))
	}
	return nil
}

// startReassignment returns the record that starts moving a partition to the target replicas,
// replacing any reassignment in progress. If target only reorders the current replicas, the record
// applies the new order at once.
func startReassignment(
	id messages.TopicID, n int32, part metadata.Partition, target []messages.NodeID,
) *wire.PartitionChangeRecord {
	added := messages.NodesExcept(target, part.Replicas)
	if part.Target == nil && len(added) == 0 && len(target) == len(part.Replicas) {
		part.Replicas = target
	} else {
		part.Replicas = slices.Concat(part.Replicas, added)
		part.Adding = slices.Concat(part.Adding, added)
		part.Target = target
	}
	return metadata.ReassignmentRecord(id, n, part)
}

// awaitsSwitch reports whether a reassignment has started but the partition has not yet switched to
// the target replicas. Such a reassignment can still be cancelled.
func awaitsSwitch(part metadata.Partition) bool {
	return part.Adding != nil || !slices.Equal(part.Replicas, part.Intended())
}

// switchReplicas returns the record that makes the nodes in keep the partition's only replicas. The
// other nodes become former replicas, which keep their logs until the reassignment ends. The record
// names the leader even if the leader is unchanged, in order to bump the leader epoch.
func switchReplicas(id messages.TopicID, n int32, part metadata.Partition, keep []messages.NodeID) metadata.Record {
	part.Former = messages.NodesExcept(part.Holders(), keep)
	part.Replicas = keep
	part.Adding = nil
	r := metadata.ReassignmentRecord(id, n, part)
	r.Leader = int32(part.Leader)
	return r
}

func (p *partitionPlanner) cancelReassignment(c messages.Reassignment, part metadata.Partition) error {
	if !awaitsSwitch(part) {
		return fmt.Errorf("%w: the partition has the replicas %v", messages.ErrNoReassignment, part.Replicas)
	}
	original := part.Established()
	if !slices.Contains(original, part.Leader) {
		at := slices.IndexFunc(original, func(n messages.NodeID) bool {
			return slices.Contains(c.InSync, n) && slices.Contains(p.live, n)
		})
		if at < 0 {
			return fmt.Errorf("%w: none of the original replicas %v is live and in sync: "+
				"restore one, or let the reassignment complete", messages.ErrInvalidAssignment, original)
		}
		part.Leader = original[at]
	}
	part.Target = nil
	p.addRecords(switchReplicas(c.TopicID, c.Partition, part, original))
	return nil
}

// advanceReassignments takes the next reassignment step for each partition whose target replicas
// have confirmed that they are in sync. It switches to the target replicas or, if that is already
// done, lets the former replicas delete their logs. It skips a partition that has changed since the
// confirmation or whose target replicas are not all live.
func (p *partitionPlanner) advanceReassignments(c messages.AdvanceReassignments) {
	for _, v := range c.Confirmed {
		n := v.Key.Partition
		t, part, err := findPartition(p.img, v.Key.TopicID, n)
		switch {
		case err != nil, t.Key(n) != v.Key, part.PartitionEpoch != v.PartitionEpoch,
			len(messages.NodesExcept(part.Intended(), p.live)) > 0:
		case awaitsSwitch(part):
			part.Leader = part.Target[0]
			p.addRecords(switchReplicas(t.ID, n, part, part.Target))
		default:
			part.Target = nil
			part.Former = nil
			p.addRecords(metadata.ReassignmentRecord(t.ID, n, part))
		}
	}
}
