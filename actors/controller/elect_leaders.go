package controller

import (
	"fmt"
	"slices"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (p *partitionPlanner) electLeaders(c messages.ElectLeaders) {
	for _, e := range c.Elections {
		item := messages.Item{TopicID: e.TopicID, Partition: e.Partition}
		t, part, err := findPartition(p.img, e.TopicID, e.Partition)
		switch {
		case err != nil:
			item.Err = err
		case !slices.Contains(part.Replicas, e.Node) || !slices.Contains(p.live, e.Node):
			item.Err = fmt.Errorf("%w: node %d is not a live replica of %s partition %d",
				messages.ErrInvalidRequest, e.Node, t.Name, e.Partition)
		case part.Leader != e.Node:
			p.addRecords(leaderChangeRecord(e.TopicID, e.Partition, e.Node))
		}
		p.items = append(p.items, item)
	}
}

func leaderChangeRecord(id messages.TopicID, partition int32, to messages.NodeID) *wire.PartitionChangeRecord {
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = id
	r.PartitionID = partition
	r.Leader = int32(to)
	return r
}

func findPartition(
	img *metadata.Image, id messages.TopicID, partition int32,
) (*metadata.Topic, metadata.Partition, error) {
	t := img.TopicByID(id)
	if t == nil {
		return nil, metadata.Partition{}, fmt.Errorf("%w: %s", messages.ErrUnknownTopicID, id)
	}
	part, ok := t.Partition(partition)
	if !ok {
		return t, part, fmt.Errorf("%w: %s has %s",
			messages.ErrUnknownTopicOrPartition, t.Name, plural.Count(len(t.Partitions), "partition"))
	}
	return t, part, nil
}
