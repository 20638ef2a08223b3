package messages

import "encoding/json"

// UpstreamQuery is what a cluster asks about a mirror on its source, when the two form a chain.
type UpstreamQuery struct {
	Mirror string
	// Downstream has the IDs of the clusters through which the query has passed, separated by spaces. If it is not
	// empty, the mirror's topics are traced to the cluster that accepts their writes.
	Downstream string
	// Point requests the mirror's consistent point, without the topics and groups that MayRead and
	// MayDescribe reject.
	Point       bool
	MayRead     func(topic string) bool
	MayDescribe func(group string) bool
}

// Upstream is the answer to an [UpstreamQuery]. Clusters exchange it as JSON.
type Upstream struct {
	// Loops has the topics that come from a downstream cluster, and Chains those that come from another. A topic
	// is in neither if a cluster of the chain did not answer. Both are sorted.
	Loops, Chains []string
	// Leftovers has the sorted topics that are copies of deleted ones, if the first downstream cluster lacks them.
	Leftovers []string `json:",omitempty"`
	// Point is a cut.Point, and Now is the Unix time in milliseconds by the clock of its times.
	Point json.RawMessage `json:",omitempty"`
	Now   int64           `json:",omitempty"`
}

// StartOffsets holds, for each partition of a topic, the offset below which a start position has left out the
// source's records. 0 means that nothing was left out.
type StartOffsets []int64

// NewStartOffsets takes offsets that are indexed by partition. The result is nil if nothing was left out.
func NewStartOffsets(offsets []int64) (s StartOffsets) {
	for partition, offset := range offsets {
		if offset > 0 {
			s = append(s, make([]int64, partition+1-len(s))...)
			s[partition] = offset
		}
	}
	return s
}

// All returns a new slice with one offset for each of the given number of partitions.
func (s StartOffsets) All(partitions int) []int64 {
	out := make([]int64, partitions)
	copy(out, s)
	return out
}

// At returns the offset of one partition.
func (s StartOffsets) At(partition int32) int64 {
	if int(partition) >= len(s) {
		return 0
	}
	return s[partition]
}
