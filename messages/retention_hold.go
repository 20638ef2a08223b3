package messages

import "maps"

// neverMillis is the highest value of a compaction lag.
const neverMillis = "9223372036854775807"

var retentionHold = map[string]string{
	"retention.ms": "-1", "retention.bytes": "-1", "min.compaction.lag.ms": neverMillis,
	"max.compaction.lag.ms": neverMillis,
}

// RetentionHold returns the topic configs under which Kafka removes no record, whatever the cleanup.policy.
func RetentionHold() map[string]string { return maps.Clone(retentionHold) }

// HasRetentionHold reports whether a topic's config overrides include all of [RetentionHold].
func HasRetentionHold(configs map[string]string) bool {
	for key, value := range retentionHold {
		if configs[key] != value {
			return false
		}
	}
	return true
}

// AdoptionLock returns the configs that a topic gets when its adoption begins: [TargetLock] and [RetentionHold].
func AdoptionLock() map[string]string {
	lock := TargetLock()
	maps.Copy(lock, retentionHold)
	return lock
}

// IsRetentionKey reports whether a topic config is in [RetentionHold], or is the cleanup.policy that decides which of
// those apply.
func IsRetentionKey(key string) bool { return retentionHold[key] != "" || key == "cleanup.policy" }

// RetentionOf returns the configs for which [IsRetentionKey] is true. The result is not nil.
func RetentionOf(configs map[string]string) map[string]string {
	retention := map[string]string{}
	for key, value := range configs {
		if IsRetentionKey(key) {
			retention[key] = value
		}
	}
	return retention
}

// Lock returns [AdoptionLock] together with t.Interim.
func (t AdoptedTopic) Lock() map[string]string {
	lock := AdoptionLock()
	maps.Copy(lock, t.Interim)
	return lock
}
