package messages

// A mirror's standing target is an Apache Kafka cluster that is fed while the topics are still mirrored, and
// that a stop makes writable instead of this cluster. It is stored as a [Handback] with Standing set. See
// docs/design/target.md.

import "strings"

// TargetStage says how far a topic of a standing target has moved there.
type TargetStage string

// The stages of a topic.
const (
	// TargetFed is locked on the target, and follows this cluster.
	TargetFed TargetStage = ""
	// TargetReleasing is complete on the target and may accept writes there, so it stays read-only on this cluster.
	TargetReleasing TargetStage = "RELEASING"
	// TargetReleased accepts writes on the target.
	TargetReleased TargetStage = "RELEASED"
	// TargetPromoted was unlocked on the target without this cluster, and is no longer fed.
	TargetPromoted TargetStage = "PROMOTED"
)

// Ended reports whether the topic belongs to the target's own brokers.
func (s TargetStage) Ended() bool { return s == TargetReleased || s == TargetPromoted }

// markerBytes is the size of a batch with a transaction marker.
const markerBytes = "78"

// TargetLock returns the configs that a topic of a standing target has until it is released. They reject every
// batch of a producer, whatever its acks, but not the transaction markers that an early application causes.
//
// A batch of data that is no larger than a marker exceeds the limit once the broker has compressed it. Kafka does not
// compress markers. The other configs are those of [HandbackLock].
func TargetLock() map[string]string {
	lock := HandbackLock()
	lock[HandbackWriteLock], lock["compression.type"] = markerBytes, "gzip"
	return lock
}

// IsWriteLock reports whether a value of [HandbackWriteLock] is that of [HandbackLock] or [TargetLock].
func IsWriteLock(value string) bool { return value == "0" || value == markerBytes }

const targetFencePrefix = "moved to the target cluster "

// WriteFence returns the value of mirror.write.fence with which the topics that h moves reject writes on this cluster.
func (h Handback) WriteFence() string {
	if h.Standing {
		return targetFencePrefix + h.TargetClusterID + " in handover " + h.ID
	}
	return "handback to cluster " + h.TargetClusterID
}

// IsTargetFence reports whether a value of mirror.write.fence is the [Handback.WriteFence] of a standing target.
func IsTargetFence(value string) bool { return strings.HasPrefix(value, targetFencePrefix) }

// Feeds reports whether h is a standing target that is not being removed.
func (h Handback) Feeds() bool { return h.Standing && h.Phase == HandbackCopying }

// EpochStart is an entry of a partition's lineage: the batches from offset Start on have the leader epoch Epoch on the
// target, up to the Start of the next entry.
type EpochStart struct {
	Epoch int32 `json:"epoch"`
	Start int64 `json:"start"`
}

// TargetConnection says how a standing target is reached.
type TargetConnection struct {
	Target      string            // see [Handback]
	Controllers []string          // see [Handback]
	Settings    map[string]string // stored like passwords
}
