package replica

import (
	"cmp"
	"encoding/binary"
	"iter"
	"maps"
	"slices"

	"kagami/cluster/journal"
	"kagami/messages"
)

// behindMax limits the out-of-sync replicas listed in a membership heartbeat. If there are more,
// the heartbeat lists journal shards, each of which stands for all of its partitions.
const behindMax = 1024

// These are the encoded sizes of a partition key and of the metadata offset that follows the keys.
const (
	behindKeySize = 28
	openedSize    = 8
)

// Behind returns the extension of this node's membership heartbeat. It lists the local replicas that
// are out of sync or failed to open, and the controller does not make those replicas leaders.
//
// The list is followed by the metadata offset up to which this node has opened its replicas. It says
// nothing about replicas assigned later, so receivers must not assume that those are in sync.
func (rep *Replicator) Behind() []byte {
	opened := messages.NoOffset
	var keys []messages.PartitionKey
	if _, data := rep.attachedReplicas(); data != nil {
		// Read the offset first, so that the list is at least as recent. A replica that opens late is
		// scheduled for repair before it stops counting as unopened, so this order cannot miss it.
		opened = data.Opened()
		keys = slices.Collect(maps.Keys(data.unopenedKeys()))
	}
	rep.mu.Lock()
	for o := range rep.repairs {
		keys = append(keys, o.local.key)
	}
	rep.mu.Unlock()
	for key := range rep.yielding.Range {
		keys = append(keys, key.(messages.PartitionKey))
	}
	return binary.BigEndian.AppendUint64(encodeBehind(keys, rep.opts.Shards), uint64(opened))
}

func encodeBehind(keys []messages.PartitionKey, shards int32) []byte {
	if len(keys) > behindMax {
		keys = collapseToShardKeys(keys, shards)
	}
	slices.SortFunc(keys, compareKeys)
	out, _ := binary.Append(nil, binary.BigEndian, keys) // keys have a fixed size
	return out
}

// collapseToShardKeys shortens a list of partitions to at most behindMax keys. It replaces all
// partitions of a journal shard with one key that stands for the whole shard, starting with the
// shard that has the most partitions in the list.
func collapseToShardKeys(keys []messages.PartitionKey, shards int32) []messages.PartitionKey {
	in := make(map[int32][]messages.PartitionKey)
	for _, key := range keys {
		shard := journal.MetadataShard
		if key.TopicID != messages.MetadataTopicID {
			shard = journal.ShardOf(key, shards)
		}
		in[shard] = append(in[shard], key)
	}
	ids := slices.SortedFunc(maps.Keys(in), func(a, b int32) int {
		return cmp.Or(cmp.Compare(len(in[b]), len(in[a])), cmp.Compare(a, b))
	})
	left := len(keys)
	for _, id := range ids {
		if left <= behindMax {
			break
		}
		left += 1 - len(in[id])
		in[id] = []messages.PartitionKey{journal.ShardKey(id)}
	}
	return slices.Concat(slices.Collect(maps.Values(in))...)
}

func compareKeys(a, b messages.PartitionKey) int {
	return cmp.Or(slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.CreatedAt, b.CreatedAt), cmp.Compare(a.Partition, b.Partition))
}

// BehindSet is the set of replicas that a node's heartbeat reports as unable to lead.
type BehindSet struct {
	keys   map[messages.PartitionKey]bool
	shards int32
}

// NewBehindSet decodes the list of out-of-sync replicas in a node's Heartbeat.Extension.
func NewBehindSet(extension []byte, shards int32) BehindSet {
	b := BehindSet{keys: make(map[messages.PartitionKey]bool), shards: shards}
	for _, key := range DecodeBehind(extension) {
		b.keys[key] = true
	}
	return b
}

// Has reports whether the set includes the partition, either by its own key or by the key that
// stands for all partitions of its journal shard.
func (b BehindSet) Has(key messages.PartitionKey) bool {
	return len(b.keys) > 0 && (b.keys[key] || b.keys[journal.ShardKey(journal.ShardOf(key, b.shards))])
}

// ExpandBehind replaces every key that stands for a whole journal shard with the keys of that
// shard's partitions, which it selects from allPartitions.
func ExpandBehind(keys []messages.PartitionKey, shards int32, allPartitions iter.Seq[messages.PartitionKey]) []messages.PartitionKey {
	named := make(map[int32]bool)
	keys = slices.DeleteFunc(keys, func(key messages.PartitionKey) bool {
		if journal.IsShardKey(key) {
			named[key.Partition] = true
		}
		return journal.IsShardKey(key)
	})
	if len(named) == 0 {
		return keys
	}
	for key := range allPartitions {
		if named[journal.ShardOf(key, shards)] {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, compareKeys)
	return slices.Compact(keys)
}

// DecodeBehind returns the sorted keys of the out-of-sync replicas in a node's
// Heartbeat.Extension. A key can stand for a whole journal shard; see [ExpandBehind].
func DecodeBehind(b []byte) []messages.PartitionKey {
	out := make([]messages.PartitionKey, 0, len(b)/behindKeySize)
	for ; len(b) >= behindKeySize; b = b[behindKeySize:] {
		var key messages.PartitionKey
		copy(key.TopicID[:], b)
		key.CreatedAt, key.Partition = int64(binary.BigEndian.Uint64(b[16:])), int32(binary.BigEndian.Uint32(b[24:]))
		out = append(out, key)
	}
	slices.SortFunc(out, compareKeys)
	return out
}

// OpenedOf returns the metadata offset in a node's Heartbeat.Extension; see [Replicator.Behind]. ok is
// false if there is none, as in the heartbeats that a node sends before it has opened the journal.
func OpenedOf(extension []byte) (offset int64, ok bool) {
	if len(extension)%behindKeySize != openedSize {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(extension[len(extension)-openedSize:])), true
}
