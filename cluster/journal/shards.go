package journal

import (
	"encoding/binary"
	"strconv"

	"kagami/messages"
)

// MetadataShard is the ID of the metadata log's shard. Data shards are numbered from 0.
const MetadataShard int32 = -1

// ShardOf returns the journal shard that carries a partition's operations, given the number of
// shards. Stored data depends on this mapping, so it must never change.
func ShardOf(key messages.PartitionKey, shards int32) int32 {
	h := binary.BigEndian.Uint64(key.TopicID[:8]) ^ binary.BigEndian.Uint64(key.TopicID[8:])
	h += uint64(uint32(key.Partition)) * 0x9e3779b97f4a7c15
	h ^= h >> 33 // mix the bits so that consecutive partitions spread over the shards
	h *= 0xff51afd7ed558ccd
	h ^= h >> 33
	return int32(h % uint64(shards))
}

// ShardKey returns the reserved partition key that stands for a whole shard. The checkpoint file
// stores a node's position in the shard under it.
func ShardKey(shard int32) messages.PartitionKey {
	return messages.PartitionKey{TopicID: messages.TopicID{15: 3}, Partition: shard}
}

// IsShardKey reports whether key is a result of ShardKey.
func IsShardKey(key messages.PartitionKey) bool { return key.TopicID == ShardKey(0).TopicID }

// ShardName returns the name of a shard's stream.
func ShardName(shard int32) string {
	if shard == MetadataShard {
		return "meta"
	}
	return strconv.Itoa(int(shard))
}

// ShardProgress is a node's position in one shard, as reported in its membership heartbeat.
type ShardProgress struct {
	Shard        int32
	Applied      uint64 // sequence of the last message applied
	Checkpointed uint64 // first sequence that the node would have to reread after a crash
}
