package controller

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (p *plan) electLeaders(c messages.ElectLeaders) {
	for _, e := range c.Elections {
		item := messages.Item{TopicID: e.TopicID, Partition: e.Partition}
		t, part, err := p.findPartition(e.TopicID, e.Partition)
		switch {
		case err != nil:
			item.Err = err
		case !slices.Contains(part.Replicas, e.Node) || !slices.Contains(p.env.live, e.Node):
			item.Err = fmt.Errorf("%w: node %d is not a live replica of %s partition %d", messages.ErrInvalidRequest, e.Node, t.Name, e.Partition)
		case part.Leader != e.Node:
			p.addRecords(leaderChangeRecord(e.TopicID, e.Partition, e.Node))
		}
		p.items = append(p.items, item)
	}
}

func leaderChangeRecord(id messages.TopicID, partition int32, to messages.NodeID) *wire.PartitionChangeRecord {
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID, r.PartitionID, r.Leader = id, partition, int32(to)
	return r
}

func (p *plan) findPartition(id messages.TopicID, partition int32) (*metadata.Topic, metadata.Partition, error) {
	t := p.img.TopicByID(id)
	if t == nil {
		return nil, metadata.Partition{}, fmt.Errorf("%w: %s", messages.ErrUnknownTopicID, id)
	}
	part, ok := t.Partition(partition)
	if !ok {
		return t, part, fmt.Errorf("%w: %s has %d partitions", messages.ErrUnknownTopicOrPartition, t.Name, len(t.Partitions))
	}
	return t, part, nil
}

func (p *plan) reassign(c messages.ReassignPartitions) {
	for _, r := range c.Changes {
		before := len(p.records)
		err := p.reassignPartition(r)
		if err != nil {
			p.records = p.records[:before]
		}
		p.items = append(p.items, messages.Item{TopicID: r.TopicID, Partition: r.Partition, Err: err})
	}
}

// reassignPartition changes the replicas of one partition. If the leader is removed, a remaining in-sync
// replica takes over.
func (p *plan) reassignPartition(c messages.Reassignment) error {
	t, part, err := p.findPartition(c.TopicID, c.Partition)
	if err != nil {
		return err
	}
	if err := p.checkReassignment(c, part); err != nil {
		return err
	}
	if slices.Equal(part.Replicas, c.Replicas) {
		return nil
	}
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID, r.PartitionID = t.ID, c.Partition
	for _, n := range c.Replicas {
		r.Replicas = append(r.Replicas, int32(n))
	}
	r.Isr = r.Replicas
	if !slices.Contains(c.Replicas, part.Leader) {
		at := slices.IndexFunc(c.Replicas, func(n messages.NodeID) bool {
			return slices.Contains(c.InSync, n) && slices.Contains(p.env.live, n)
		})
		r.Leader = int32(c.Replicas[at]) // checkReassignment guarantees a live in-sync replica
	}
	p.addRecords(r)
	return nil
}

func (p *plan) checkReassignment(c messages.Reassignment, part metadata.Partition) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", messages.ErrInvalidAssignment, fmt.Sprintf(format, args...))
	}
	if len(c.Replicas) == 0 {
		return bad("no replicas")
	}
	added, removed, stays := 0, 0, false
	for i, n := range c.Replicas {
		switch {
		case n < 0:
			return bad("node %d", n)
		case slices.Contains(c.Replicas[:i], n):
			return bad("node %d is named twice", n)
		case !slices.Contains(part.Replicas, n) && !slices.Contains(p.env.live, n):
			return bad("node %d is not live", n)
		case !slices.Contains(part.Replicas, n):
			added++
		case slices.Contains(c.InSync, n) && slices.Contains(p.env.live, n):
			stays = true
		}
	}
	for _, n := range part.Replicas {
		if !slices.Contains(c.Replicas, n) {
			removed++
		}
	}
	switch {
	case !c.Resize && len(c.Replicas) != len(part.Replicas):
		return fmt.Errorf("%w: the partition has %d replicas and %d were requested, but the request does not allow changing the replication factor", messages.ErrInvalidReplication, len(part.Replicas), len(c.Replicas))
	case added > 0 && removed > 0:
		return bad("cannot add and remove replicas in one request: add the new ones first, and remove the old ones once the new ones are in sync")
	case removed > 0 && !stays:
		return bad("none of the remaining replicas is live and in sync")
	}
	return nil
}
