package metadata

import "kagami/messages"

// PartitionKeys yields the key of every partition.
func (i *Image) PartitionKeys(yield func(messages.PartitionKey) bool) {
	for _, t := range i.Topics() {
		for p := range t.Partitions {
			if !yield(t.Key(int32(p))) {
				return
			}
		}
	}
}

// Coordinator returns the partition of an internal topic that stores key, such as a mirror's name,
// and the leader of that partition. It returns NoNode and -1 until the topic exists.
func (i *Image) Coordinator(topic, key string) (leader messages.NodeID, partition int32) {
	t := i.Topic(topic)
	if t == nil || len(t.Partitions) == 0 {
		return messages.NoNode, -1
	}
	partition = messages.CoordinatorShard(key, int32(len(t.Partitions)))
	return t.Partitions[partition].Leader, partition
}
