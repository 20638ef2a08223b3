package journal

import (
	"encoding/binary"
	"math/bits"
	"strconv"

	"kagami/messages"
)

// MetadataShard is the ID of the metadata log's shard. Data shards are numbered from 0.
const MetadataShard int32 = -1

// ShardsMax limits the number of data shards.
const ShardsMax = 64

// Layout is a set of data shards, with one bit for each ID.
//
// Shard s has the partitions whose hash ends in the binary digits of s, except those that a shard
// with more digits has. Adding a shard therefore takes half of the partitions of one other shard,
// its parent, and moves no others. Stored data depends on this mapping, so it must never change.
type Layout uint64

// LayoutOf returns the data shards for which a node reports its progress.
func LayoutOf(progress []ShardProgress) (l Layout) {
	for _, p := range progress {
		l = l.With(p.Shard)
	}
	return l
}

// With returns the layout with a shard added. It ignores an ID that no data shard can have.
func (l Layout) With(shard int32) Layout { return l | 1<<uint32(shard) }

// Has reports whether the layout includes a data shard.
func (l Layout) Has(shard int32) bool { return l.With(shard) == l }

// Next returns the lowest ID that is not in the layout.
func (l Layout) Next() int32 { return int32(bits.TrailingZeros64(^uint64(l))) }

// ShardOf returns the shard that carries a partition's operations.
func (l Layout) ShardOf(key messages.PartitionKey) int32 {
	if key.TopicID == messages.MetadataTopicID {
		return MetadataShard
	}
	h := binary.BigEndian.Uint64(key.TopicID[:8]) ^ binary.BigEndian.Uint64(key.TopicID[8:])
	h += uint64(uint32(key.Partition)) * 0x9e3779b97f4a7c15
	h ^= h >> 33 // mix the bits so that consecutive partitions spread over the shards
	h *= 0xff51afd7ed558ccd
	h ^= h >> 33
	shard := int32(h % ShardsMax)
	for shard > 0 && !l.Has(shard) {
		shard = Parent(shard)
	}
	return shard
}

// Parent returns the shard from which shard, which must be positive, takes its partitions.
func Parent(shard int32) int32 { return shard &^ (1 << (bits.Len32(uint32(shard)) - 1)) }

// StreamMessagesMax limits the number of messages that one stream can ever have.
const StreamMessagesMax = 1 << 47

// SplitBase returns the sequence before the first message of a shard that was split off another. It
// exceeds all sequences of the parent, so a partition's positions keep increasing when it moves.
func SplitBase(shard int32) uint64 { return uint64(bits.Len32(uint32(shard))) * StreamMessagesMax }

// ShardsFor returns the number of data shards that spreads the journal over the given number of
// nodes: about one for every three nodes, rounded up to a power of two so that they are equally large.
// Fewer than six nodes get one shard, because with more shards each replication round trip carries less.
func ShardsFor(nodes int) int32 { return 1 << bits.Len(uint(min(max(nodes/3, 1), ShardsMax)-1)) }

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
