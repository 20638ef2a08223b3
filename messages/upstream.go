package messages

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
)

// UpstreamQuery is what a cluster asks about a mirror on its source, when the two form a chain.
type UpstreamQuery struct {
	Mirror string
	// Downstream has the IDs of the clusters through which the query has passed, separated by spaces. If it is not empty, the
	// mirror's topics are traced to the cluster that accepts their writes.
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
	// is in neither if a cluster on the way did not answer. Both are sorted.
	Loops, Chains []string
	// Point is a cut.Point, and Now is the Unix time in milliseconds by the clock of its times.
	Point json.RawMessage `json:",omitempty"`
	Now   int64           `json:",omitempty"`
}

// StartOffsets holds, for each partition of a topic, the offset below which a start position has left out the
// source's records. The offsets are separated by spaces, and 0 means that nothing was left out.
type StartOffsets string

// StartOffsetsConfig is the topic config that holds [StartOffsets].
const StartOffsetsConfig = "mirror.start.offsets"

// startOffsetsBytesMax keeps [StartOffsets] within the limit of a config value.
const startOffsetsBytesMax = 30_000

// NewStartOffsets encodes offsets, which are indexed by partition. Partitions that do not fit get 0.
func NewStartOffsets(offsets []int64) StartOffsets {
	var text []byte
	used := 0
	for _, offset := range offsets {
		if text = append(strconv.AppendInt(text, max(0, offset), 10), ' '); len(text) > startOffsetsBytesMax {
			break
		} else if offset > 0 {
			used = len(text) - 1
		}
	}
	return StartOffsets(text[:used])
}

// All returns one offset for each of the given number of partitions. A malformed entry reads as 0.
func (s StartOffsets) All(partitions int) []int64 {
	out := make([]int64, 0, partitions)
	for field := range strings.FieldsSeq(string(s)) {
		if len(out) == partitions {
			break
		}
		offset, _ := strconv.ParseInt(field, 10, 64)
		out = append(out, offset)
	}
	return append(out, slices.Repeat([]int64{0}, partitions-len(out))...)
}

// At returns the offset of one partition.
func (s StartOffsets) At(partition int32) int64 {
	if s == "" {
		return 0
	}
	return s.All(int(partition) + 1)[partition]
}
