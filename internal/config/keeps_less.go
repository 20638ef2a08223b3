package config

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"kagami/messages"
)

// SegmentBytesMin is the lowest segment.bytes since Apache Kafka 4.0.
const SegmentBytesMin = 1 << 20

// DecidesRemoval reports whether a topic config decides which records retention or compaction may remove.
func DecidesRemoval(key string) bool {
	return slices.Contains([]string{
		CleanupPolicy, RetentionMs, RetentionBytes, DeleteRetentionMs, MinCompactionLagMs,
	}, key)
}

// KeepsLess reports whether a value of a topic config can remove records that another value keeps.
func KeepsLess(key, value, other string) bool {
	if key == CleanupPolicy {
		isAdditional := func(policy string) bool { return !slices.Contains(messages.ParseList(other), policy) }
		return slices.ContainsFunc(messages.ParseList(value), isAdditional)
	}
	return DecidesRemoval(key) && ParseLimit(value) < ParseLimit(other)
}

// ParseLimit returns math.MaxInt64 for a negative value, which means no limit, and 0 for one that is not a number.
func ParseLimit(value string) int64 {
	if n, err := strconv.ParseInt(strings.TrimSpace(value), 10, 64); err != nil || n >= 0 {
		return n
	}
	return math.MaxInt64
}
