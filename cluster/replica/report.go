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

// behindMax bounds the replicas that a beat names. Of a node that is behind with more,
// the shards with the most of them are named instead ([ExpandBehind]).
const behindMax = 1024

const behindKeySize = 28

// Behind is the replicas of this node that can't lead, for its beat's extension.
func (rep *Journal) Behind() []byte {
	rep.mu.Lock()
	keys := make([]messages.PartitionKey, 0, len(rep.repairs))
	for o := range rep.repairs {
		keys = append(keys, o.local.key)
	}
	data := rep.data
	rep.mu.Unlock()
	if data != nil {
		keys = slices.AppendSeq(keys, maps.Keys(data.unopened()))
	}
	return encodeBehind(keys, rep.opts.Shards)
}

func encodeBehind(keys []messages.PartitionKey, shards int32) []byte {
	if len(keys) > behindMax {
		keys = byShard(keys, shards)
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

// byShard names whole shards, those with the most keys first, until few enough are left.
func byShard(keys []messages.PartitionKey, shards int32) []messages.PartitionKey {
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
		in[id] = []messages.PartitionKey{shardKey(id)}
	}
	return slices.Concat(slices.Collect(maps.Values(in))...)
}

func compareKeys(a, b messages.PartitionKey) int {
	return cmp.Or(slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.CreatedAt, b.CreatedAt), cmp.Compare(a.Partition, b.Partition))
}

// BehindSet is what a beat says of replicas that can't lead.
type BehindSet struct {
	keys   map[messages.PartitionKey]bool
	shards int32
}

// NewBehindSet reads the extension of a beat.
func NewBehindSet(extension []byte, shards int32) BehindSet {
	b := BehindSet{keys: make(map[messages.PartitionKey]bool), shards: shards}
	for _, key := range DecodeBehind(extension) {
		b.keys[key] = true
	}
	return b
}

// Has reports whether the replica of a topic's partition is named, or its shard.
func (b BehindSet) Has(key messages.PartitionKey) bool {
	return len(b.keys) > 0 && (b.keys[key] || b.keys[shardKey(journal.ShardOf(key, b.shards))])
}

// ExpandBehind puts the partitions of a shard in place of its name: whoever names a
// shard is taken to be behind with all of it. all are the partitions that are asked about.
func ExpandBehind(keys []messages.PartitionKey, shards int32, all iter.Seq[messages.PartitionKey]) []messages.PartitionKey {
	named := make(map[int32]bool)
	keys = slices.DeleteFunc(keys, func(key messages.PartitionKey) bool {
		if isShardKey(key) {
			named[key.Partition] = true
		}
		return isShardKey(key)
	})
	if len(named) == 0 {
		return keys
	}
	for key := range all {
		if named[journal.ShardOf(key, shards)] {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, compareKeys)
	return slices.Compact(keys)
}

// DecodeBehind reads the extension of a beat; [ExpandBehind] what it says of whole shards.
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

// What the placement of leaders has to know of a node's journal and replicas.

// openedSize is that of an offset behind the replicas in a beat's extension, which are
// longer: programs that don't know it pass it by.
const openedSize = 8

// AppendOpened adds to a beat's extension how far this node's replicas follow the
// metadata (Replicas.Opened, read before [Journal.Behind]): of replicas that it got
// later the beat says nothing.
func AppendOpened(extension []byte, offset int64) []byte {
	return binary.BigEndian.AppendUint64(extension, uint64(offset))
}

// OpenedOf is what AppendOpened added; ok is false for a beat of an older program.
func OpenedOf(extension []byte) (offset int64, ok bool) {
	if len(extension)%behindKeySize != openedSize {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(extension[len(extension)-openedSize:])), true
}

// Opened is the metadata offset of the last image whose replicas on this node are open
// and, as far as they lack something, told of by [Journal.Behind].
func (rs *Replicas) Opened() int64 {
	rs.work.Lock()
	defer rs.work.Unlock()
	return rs.opened
}
