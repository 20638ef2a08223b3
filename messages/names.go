package messages

import (
	"fmt"
	"strings"
	"unicode/utf16"
)

// JavaHash returns Java's String.hashCode, which Kafka uses to choose a coordinator partition.
func JavaHash(s string) int32 {
	var h int32
	for _, c := range utf16.Encode([]rune(s)) {
		h = h*31 + int32(c)
	}
	return h
}

// JavaAbs returns Kafka's Utils.abs: the absolute value, except that math.MinInt32 yields 0. Masking
// the sign bit would give different results.
func JavaAbs(v int32) int32 {
	if v == -1<<31 {
		return 0
	}
	if v < 0 {
		return -v
	}
	return v
}

// CoordinatorShard returns the partition of __mirror_state that stores a mirror's state. shards is
// the topic's partition count, at least 1. The same hash maps group IDs and transactional IDs to
// the partitions of their internal topics.
func CoordinatorShard(mirror string, shards int32) int32 {
	return JavaAbs(JavaHash(mirror)) % shards
}

// FetcherNumber returns the index of the fetcher that copies tp. fetchers is the value of
// mirror.num.replica.fetchers and must be at least 1.
func FetcherNumber(tp TopicPartition, fetchers int32) int32 {
	return JavaAbs(31*JavaHash(tp.Topic)+tp.Partition) % fetchers
}

const nameLengthMax = 249

// CheckTopicName returns nil for a legal topic name, else an error that wraps
// [ErrInvalidTopic] and says what is wrong.
func CheckTopicName(name string) error {
	if why := nameProblem(name); why != "" {
		return fmt.Errorf("%w: topic name %s", ErrInvalidTopic, why)
	}
	return nil
}

// CheckMirrorName validates a mirror name. The name must be a legal topic name and must not end in
// ".stopped" or ".paused". The error wraps [ErrInvalidMirrorName].
func CheckMirrorName(name string) error {
	why := nameProblem(name)
	if why == "" && (strings.HasSuffix(name, StoppedSuffix) || strings.HasSuffix(name, PausedSuffix)) {
		why = fmt.Sprintf("%q ends in %s or %s, which mark stopped and paused topics",
			name, StoppedSuffix, PausedSuffix)
	}
	if why != "" {
		return fmt.Errorf("%w: mirror name %s", ErrInvalidMirrorName, why)
	}
	return nil
}

func nameProblem(name string) string {
	switch {
	case name == "":
		return "is empty"
	case name == "." || name == "..":
		return fmt.Sprintf("can't be %q", name)
	case len(name) > nameLengthMax:
		return fmt.Sprintf("has %d characters, at most %d are allowed", len(name), nameLengthMax)
	}
	for _, r := range name {
		isLetter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
		isDigit := r >= '0' && r <= '9'
		isPunctuation := r == '.' || r == '_' || r == '-'
		ok := isLetter || isDigit || isPunctuation
		if !ok {
			return fmt.Sprintf("%q has a character other than letters, digits, '.', '_' and '-'", name)
		}
	}
	return ""
}
