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

const behindKeySize = 28

// Behind encodes the list of local replicas that are out of sync or failed to open. The node sends
// the list in its membership heartbeat, and the controller does not make those replicas leaders.
func (rep *Replicator) Behind() []byte {
	rep.mu.Lock()
	keys := make([]messages.PartitionKey, 0, len(rep.repairs))
	for o := range rep.repairs {
		keys = append(keys, o.local.key)
	}
	data := rep.data
	rep.mu.Unlock()
	for key := range rep.yielding.Range {
		keys = append(keys, key.(messages.PartitionKey))
	}
	if data != nil {
		keys = slices.AppendSeq(keys, maps.Keys(data.unopenedKeys()))
	}
	return encodeBehind(keys, rep.opts.Shards)
}

func encodeBehind(keys []messages.PartitionKey, shards int32) []byte {
	if len(keys) > behindMax {
		keys = collapseToShardKeys(keys, shards)
	}
	slices.SortFunc(keys, compareKeys)
	out := make([]byte, 0, behindKeySize*len(keys))
	for _, key := range keys {
		out = append(out, key.TopicID[:]...)
		out = binary.BigEndian.AppendUint64(out, uint64(key.CreatedAt))
		out = binary.BigEndian.AppendUint32(out, uint32(key.Partition))
	}
	return out
}

// collapseToShardKeys shortens a list of partitions to at most behindMax keys. It replaces all
// partitions of a journal shard with one key that stands for the whole shard, starting with the
// shard that has the most partitions in the list.
func collapseToShardKeys(keys []messages.PartitionKey, shards int32) []messages.PartitionKey {
	in := make(map[int32][]messages.PartitionKey)
	for _, key := range keys {
		shard := journal.MetadataShard
		if key.TopicID != MetadataTopicID {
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

// openedSize is the size of the metadata offset that follows the partition keys in a heartbeat
// extension. The offset is shorter than a key, so older versions of Kagami ignore it.
const openedSize = 8

// AppendOpened appends offset to the list of out-of-sync replicas in a heartbeat. offset is the
// metadata offset up to which this node has opened its replicas (Replicas.Opened). The list says
// nothing about replicas assigned later, so receivers must not assume that those are in sync. Read
// the offset before building the list with Replicator.Behind, so that the list is at least as
// recent.
func AppendOpened(extension []byte, offset int64) []byte {
	return binary.BigEndian.AppendUint64(extension, uint64(offset))
}

// OpenedOf returns the offset that AppendOpened added. ok is false if the extension has none.
func OpenedOf(extension []byte) (offset int64, ok bool) {
	if len(extension)%behindKeySize != openedSize {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(extension[len(extension)-openedSize:])), true
}
