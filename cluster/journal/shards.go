package journal

import (
	"encoding/binary"
	"strconv"

	"kagami/messages"
)

// MetadataShard is the shard of the metadata log; data shards count from 0.
const MetadataShard int32 = -1

// ShardOf is the data shard that a partition's operations go through.
func ShardOf(key messages.PartitionKey, shards int32) int32 {
	h := binary.BigEndian.Uint64(key.TopicID[:8]) ^ binary.BigEndian.Uint64(key.TopicID[8:])
	h += uint64(uint32(key.Partition)) * 0x9e3779b97f4a7c15
	h ^= h >> 33 // the finaliser of a 64-bit mix: neighbours go to different shards
	h *= 0xff51afd7ed558ccd
	h ^= h >> 33
	return int32(h % uint64(shards))
}

// ShardName is the name of a shard's stream.
func ShardName(shard int32) string {
	if shard == MetadataShard {
		return "meta"
	}
	return strconv.Itoa(int(shard))
}

// ShardProgress is how far a node is in a journal.
type ShardProgress struct {
	Shard        int32
	Applied      uint64 // sequence of the last message applied
	Checkpointed uint64 // sequence that all replicas of the shard have synced
}
