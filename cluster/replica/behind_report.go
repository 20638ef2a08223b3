package replica

import (
	"cmp"
	"encoding/binary"
	"iter"
	"maps"
	"slices"

	"kagami/messages"
)

// behindMax limits the out-of-sync replicas listed in a membership heartbeat. If there are more,
// the heartbeat reports all replicas of topics as out of sync.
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
	for id := range rep.stalled {
		if rep.stalled[id].Load() {
			for _, o := range rep.routed(shardApplier{rep, int32(id)}.has) {
				keys = append(keys, o.local.key)
			}
		}
	}
	return binary.BigEndian.AppendUint64(encodeBehind(keys), uint64(opened))
}

// allTopics stands for every partition except that of the metadata log.
var allTopics = messages.PartitionKey{TopicID: messages.TopicID{15: 3}}

func encodeBehind(keys []messages.PartitionKey) []byte {
	if len(keys) > behindMax {
		keys = append(slices.DeleteFunc(keys, isTopicKey), allTopics)
	}
	slices.SortFunc(keys, compareKeys)
	out, _ := binary.Append(nil, binary.BigEndian, slices.Compact(keys)) // keys have a fixed size
	return out
}

func isTopicKey(key messages.PartitionKey) bool { return key.TopicID != messages.MetadataTopicID }

func compareKeys(a, b messages.PartitionKey) int {
	return cmp.Or(slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.CreatedAt, b.CreatedAt),
		cmp.Compare(a.Partition, b.Partition))
}

// BehindSet is the set of replicas that a node's heartbeat reports as unable to lead.
type BehindSet map[messages.PartitionKey]bool

// NewBehindSet decodes the list of out-of-sync replicas in a node's Heartbeat.Extension.
func NewBehindSet(extension []byte) BehindSet {
	b := BehindSet{}
	for _, key := range DecodeBehind(extension) {
		b[key] = true
	}
	return b
}

// Has reports whether the set includes the partition, either by its own key or by the key that
// stands for all topics.
func (b BehindSet) Has(key messages.PartitionKey) bool {
	return b[key] || (b[allTopics] && isTopicKey(key))
}

// ExpandBehind replaces the key that stands for all topics with allPartitions.
func ExpandBehind(keys []messages.PartitionKey, allPartitions iter.Seq[messages.PartitionKey]) []messages.PartitionKey {
	if slices.Contains(keys, allTopics) {
		keys = slices.AppendSeq(slices.DeleteFunc(keys, isTopicKey), allPartitions)
		slices.SortFunc(keys, compareKeys)
	}
	return keys
}

// DecodeBehind returns the sorted keys of the out-of-sync replicas in a node's
// Heartbeat.Extension. A key can stand for all topics; see [ExpandBehind].
func DecodeBehind(b []byte) []messages.PartitionKey {
	out := make([]messages.PartitionKey, 0, len(b)/behindKeySize)
	for ; len(b) >= behindKeySize; b = b[behindKeySize:] {
		var key messages.PartitionKey
		copy(key.TopicID[:], b)
		key.CreatedAt = int64(binary.BigEndian.Uint64(b[16:]))
		key.Partition = int32(binary.BigEndian.Uint32(b[24:]))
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
