package config

import "slices"

// Deferred returns the topic configs that decide which timestamps produced records may have, and so
// when retention deletes them. KIP-1279 does not copy them to a mirror topic. They take the source's
// values when the topic is stopped, so that it accepts and keeps the same writes as on the source.
func Deferred() []string {
	return []string{MessageTimestampType, MessageTimestampBefore, MessageTimestampAfter}
}

// StandbyDecides reports whether a topic config follows the source neither while the topic is mirrored, nor at its
// stop.
func StandbyDecides(mirror map[string]string, topicConfig string) bool {
	return CopyExcluded(mirror, topicConfig) && !slices.Contains(Deferred(), topicConfig)
}
